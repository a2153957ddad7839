"""Routes for the faucet and the test accounts. They return 404 except on development networks."""

import secrets
from typing import Final

from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from ledger.errors import InsufficientBalance
from ledger.instruments.accounts import RegisterAccount, address_of
from ledger.instruments.assets import Transfer
from ledger.operation import Operation
from ledger.records import KeyWeight
from ledger.transaction import sign_transaction
from ledger.values import Address, Amount, AmountField, AssetField, PublicKey, format_address
from node.core.clock import now_ms
from node.http.problems import InvalidBody, NotFound
from node.http.request_body import json_body
from node.http.routes.submission import rejection_problem, submit_for_client, wait_for_outcome
from node.http.routing import ItemList, ResponseModel, get, post
from node.http.transaction_models import Outcome
from node.node import Node

FAUCET_VALID_MS: Final = 60_000
"""Time after which a payment from the faucet expires."""
FAUCET_WAIT_S: Final = 5.0
"""Longest wait for the payment to become final. The client usually wants to spend it right away."""


class FaucetRequest(Struct):
    """A request for test money. It must contain either an address or a public key."""

    amount: AmountField
    """The amount in minor units."""
    address: Address | None = None
    """The address of an existing account."""
    public_key: PublicKey | None = None
    """An Ed25519 public key. The faucet pays the account whose address is derived from this key,
    and first registers it if necessary."""
    asset: AssetField | None = None
    """The asset id. The default is the asset of which the genesis gives the faucet the most."""


class FaucetPayment(ResponseModel):
    """A payment from the faucet."""

    address: Address
    """The account that was paid."""
    asset: str
    amount: Amount
    """The amount in minor units."""
    outcome: Outcome
    """The status of the faucet's transaction."""


@post("/dev/faucet", json_body(FaucetRequest))
async def faucet(node: Node, request: web.Request, body: FaucetRequest) -> FaucetPayment:
    """Get test money on a development network.

    The node waits up to 5 seconds for the payment to become final.
    """
    faucet_key = node.home.faucet_key()
    faucet_address = node.genesis.faucet
    if faucet_key is None or faucet_address is None:
        raise NotFound("this node has no faucet; only nodes of a development network have one")
    recipient = address_of(body.public_key) if body.public_key else body.address
    if recipient is None or (body.public_key and body.address):
        raise InvalidBody("the request must contain either an address or a public_key")
    asset = body.asset or node.home.faucet_asset
    if asset is None:
        raise InvalidBody(
            "the request must name an asset, because the genesis gives the faucet none"
        )

    # With `source=None`, an operation acts for the transaction's sender, which is the faucet.
    operations: list[Operation] = []
    faucet_account = node.state.account(faucet_address)
    if body.public_key and faucet_account and node.state.account(recipient) is None:
        registration = RegisterAccount(
            source=None,
            organisation=faucet_account.organisation,
            keys=(KeyWeight(public_key=body.public_key, weight=1),),
            transfer_threshold=1,
            admin_threshold=1,
        )
        operations.append(registration)
    operations.append(Transfer(source=None, to=recipient, asset=asset, amount=body.amount))

    nonce = secrets.randbits(64)
    until_ms = now_ms() + FAUCET_VALID_MS
    wire = sign_transaction(
        node.chain_id,
        faucet_address,
        nonce,
        until_ms,
        operations,
        memo="faucet",
        keys=(faucet_key,),
    )
    (result,) = await submit_for_client(node, request, [wire])
    if result.id is None or result.status == "rejected":
        raise rejection_problem(result)
    outcome = await wait_for_outcome(node, result.id, FAUCET_WAIT_S)
    if outcome.code == InsufficientBalance.code:
        detail = (
            f"the faucet has less than {body.amount} minor units of {asset}; ask for less, or pay "
            f"more to its account {format_address(faucet_address)}"
        )
        outcome = replace(outcome, detail=detail)
    return FaucetPayment(address=recipient, asset=asset, amount=body.amount, outcome=outcome)


class DevelopmentAccount(ResponseModel):
    """A test account of a development network. Its private key is not secret."""

    name: str
    address: str


@get("/dev/accounts")
async def known_accounts(node: Node) -> ItemList[DevelopmentAccount]:
    """List the test accounts of a development network."""
    if not node.genesis.dev:
        raise NotFound("this route exists only on development networks")
    names = node.home.config.http.names
    accounts = [DevelopmentAccount(name=name, address=address) for address, name in names.items()]
    return ItemList(accounts)
