"""The faucet and the known accounts: on development networks only, everywhere else 404."""

from __future__ import annotations

import secrets
from typing import Final

from aiohttp import web
from msgspec import Struct

from ledger.accounts import KeyWeight, RegisterAccount, address_of
from ledger.assets import HOLDING_ASSET_OFFSET, Holding, Transfer
from ledger.errors import LedgerError
from ledger.forms import from_json
from ledger.instrument import Operation
from ledger.transaction import sign_transaction
from ledger.values import Address, Amount, AmountField, PublicKey
from node.clock import now_ms
from node.http.problems import InvalidBody, NotFound
from node.http.transactions import Outcome, outcome_of, read_json, refusal
from node.http.web import Answer, Body, get, post
from node.node import Node

VALID_MS: Final = 60_000
GIVEN_S: Final = 5.0
"""Longest wait for the gift to be final: who asks wants to spend it."""


class GiftRequest(Struct):
    """Who gets how much: an account, or the holder of a key, who gets one if need be."""

    amount: AmountField
    """Minor units."""
    address: Address | None = None
    public_key: PublicKey | None = None
    asset: str | None = None
    """The first asset of the network if not given."""


class Gift(Answer):
    """What the faucet gave."""

    address: Address
    asset: str
    amount: Amount
    outcome: Outcome


async def _read(request: web.Request) -> GiftRequest:
    try:
        return from_json(GiftRequest, await read_json(request))
    except LedgerError as error:
        raise InvalidBody(str(error)) from error


@post("/dev/faucet", Body(_read, GiftRequest, {"address": "mbi1...", "amount": "1000"}))
async def faucet(node: Node, body: GiftRequest) -> Gift:
    """Give money for trying out, to an account that is there or to the holder of a new key."""
    key, giver = node.home.faucet_key(), node.genesis.faucet
    if key is None or giver is None:
        raise NotFound("this node has no faucet")
    first = next(node.state.keys(Holding.prefix + giver), b"")
    asset = body.asset or first[HOLDING_ASSET_OFFSET:].decode()
    address = address_of(body.public_key) if body.public_key else body.address
    if address is None:
        raise InvalidBody("expected an address or a public_key")
    operations: list[Operation] = []
    sponsor = node.state.account(giver)
    if body.public_key and sponsor and node.state.account(address) is None:
        keys = (KeyWeight(body.public_key, 1),)
        operations.append(RegisterAccount(None, sponsor.organisation, keys, 1, 1))
    operations.append(Transfer(source=None, to=address, asset=asset, amount=body.amount))
    until_ms, nonce = now_ms() + VALID_MS, secrets.randbits(64)
    wire = sign_transaction(node.chain_id, giver, nonce, until_ms, operations, "faucet", (key,))
    (result,) = await node.intake.submit([wire])
    if result.id is None or result.status == "rejected":
        raise refusal(result)
    await node.progress.wait_transaction(result.id, GIVEN_S)
    outcome = outcome_of(node, result.id)
    return Gift(address=address, asset=asset, amount=body.amount, outcome=outcome)


class Known(Answer):
    """An account whose key everybody may use."""

    name: str
    address: str


@get("/dev/accounts")
async def known_accounts(node: Node) -> dict[str, list[Known]]:
    """List the accounts that a development network begins with."""
    if not node.genesis.dev:
        raise NotFound("this is no development network")
    names = node.home.config.http.names
    return {"items": [Known(name=name, address=address) for address, name in names.items()]}
