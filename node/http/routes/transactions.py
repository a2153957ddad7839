"""Transactions: handing them in, what became of them, lists of them, and those of the faucet.

One form everywhere, in lists, histories and the event stream: what people signed, what happened,
and who took part by name, so that a page of twenty is one request.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Annotated, Any, Final, Literal

import msgspec
from aiohttp import web
from msgspec import Meta, Struct, field

from ledger.block import Block
from ledger.errors import InvalidSignature, InvariantViolation, LedgerError
from ledger.execution import AdmissionRules, simulate
from ledger.instruments.accounts import RegisterAccount, address_of
from ledger.instruments.assets import Transfer
from ledger.json_codec import from_json, load_json
from ledger.operation import Operation
from ledger.records import HOLDING_ASSET_OFFSET, Holding, KeyWeight
from ledger.registry import AnyEvent, AnyOperation, event_accounts
from ledger.transaction import (
    OK_CODE,
    DecodedTransaction,
    Receipt,
    decode_transaction,
    sign_transaction,
)
from ledger.values import (
    ADDRESS_BYTES,
    Address,
    Amount,
    AmountField,
    Digest,
    Height,
    PublicKey,
    TimeMs,
    encode,
    format_address,
)
from node.admission.queue import SubmitResult
from node.core.clock import now_ms
from node.core.mempool import Entry
from node.http.problems import (
    BodyTimeout,
    BodyTooLarge,
    InvalidBody,
    LengthRequired,
    NotFound,
    Problem,
    UnsupportedMediaType,
)
from node.http.routing import (
    JSON_TYPE,
    MSGPACK_TYPE,
    PAGE_ITEMS,
    Body,
    Page,
    PageRequest,
    Reply,
    ResponseModel,
    Seconds,
    get,
    position,
    post,
    read_position,
    writer_of,
)
from node.node import Node
from storage.schema import Location

BATCH_TRANSACTIONS_MAX: Final = 1000
"""Transactions of one request: some 20 ms of signature checks."""
WAITERS_MAX: Final = 1000
"""Requests that wait for finality at a time; one more is answered as if its time were over."""
WAIT_S: Final = 10.0
WAIT_S_MAX: Final = 30.0
BODY_S: Final = 15.0
"""The largest body passes in this time at 70 KB/s."""
BODY_BYTES_MAX: Final = 1024 * 1024
SCAN_BLOCKS_MAX: Final = 256
"""Blocks looked at for one page; a chain may be idle for long."""
PAGE_BYTES: Final = 64 * 1024
"""Operations and events, as on the wire, after which a page ends early: up to 0.1 s of work."""

TransactionStatus = Literal["pending", "finalized", "failed", "rejected", "expired", "unknown"]
"""failed: final, but without effect. expired: a final block is past its end, so it is dead."""


class Outcome(ResponseModel):
    """What this node knows of a transaction."""

    id: Digest | None
    """None if the bytes are no transaction."""
    status: TransactionStatus
    code: str | None = None
    """Why it failed or was rejected; explained at /problems/CODE."""
    detail: str | None = None
    """The same in words; of a pending one, why nothing becomes final now."""
    height: Height | None = None
    """Block that contains it."""
    index: int | None = None
    """Position in that block, from 0."""
    retry_after_s: int | None = None
    """Set if it was refused for now: send the same bytes again then."""


class BalanceChange(ResponseModel):
    """What a transaction did to one holding."""

    account: Address
    asset: str
    amount: str
    """Minor units with their sign, as a decimal string."""


class Party(ResponseModel):
    """An account that a transaction names."""

    organisation: str
    """Sponsor of the account."""
    organisation_name: str
    name: str | None
    """What this node calls the account (http.names in its configuration), or its organisation if it
    acts for it. Others have none: whose sponsor an organisation is, is not that organisation."""


class Transaction(Outcome):
    """What people signed, and what it did."""

    time_ms: TimeMs | None = None
    """Time of its block."""
    sender: Address | None = None
    memo: str | None = None
    until_ms: TimeMs | None = None
    """Last block time at which it can be included."""
    operations: tuple[AnyOperation, ...] = ()
    events: tuple[AnyEvent, ...] = ()
    """What it did, in order."""
    changes: tuple[BalanceChange, ...] = ()
    """What it did to balances; value that is set aside has left its holding."""
    parties: dict[str, Party] = field(default_factory=dict)
    """Every account that it names, by address."""
    decimals: dict[str, int] = field(default_factory=dict)
    """Places after the point in amounts of the assets that it names."""


class Times(ResponseModel):
    """When this node saw each stage."""

    received_ms: TimeMs | None = None
    """It was admitted to this node's mempool."""
    proposed_ms: TimeMs | None = None
    """Time in the header of its block."""
    finalized_ms: TimeMs | None = None
    executed_ms: TimeMs | None = None


class TransactionDetail(Transaction):
    """Everything about a transaction."""

    times: Times = field(default_factory=Times)
    wire: bytes | None = None
    """The signed bytes, while this node has them."""


# --- The one form ---------------------------------------------------------------------------------


def describe(node: Node, decoded: DecodedTransaction, events: Sequence[AnyEvent]) -> dict[str, Any]:
    """Return the fields of :class:`Transaction` that say what it is about."""
    body = decoded.transaction
    named: list[Address] = [body.sender]
    for operation in body.operations:
        values = (one for one in msgspec.structs.astuple(operation) if type(one) is bytes)
        named += [Address(value) for value in values if len(value) == ADDRESS_BYTES]
    for event in events:
        named += event_accounts(event)
    assets = [getattr(item, "asset", "") for item in (*body.operations, *events)]
    return {
        "sender": body.sender,
        "memo": body.memo or None,
        "until_ms": body.until_ms,
        "operations": body.operations,
        "events": tuple(events),
        "changes": tuple(changes_of(events)),
        "parties": parties_of(node, named),
        "decimals": decimals_of(node, assets),
    }


def changes_of(events: Iterable[Any]) -> Iterator[BalanceChange]:
    """Yield what events did to balances."""
    for event in events:
        for role, sign in ((event.debited_field, "-"), (event.credited_field, "")):
            if role:
                amount = f"{sign}{event.amount}"
                yield BalanceChange(account=getattr(event, role), asset=event.asset, amount=amount)


def parties_of(node: Node, addresses: Iterable[Address]) -> dict[str, Party]:
    """Return who the accounts are, as far as they are registered."""
    names, found = node.home.config.http.names, {}
    for address in dict.fromkeys(addresses):
        account = node.state.account(address)
        if account is not None:
            text = format_address(address)
            sponsor = node.state.organisation(account.organisation)
            acts_for = sponsor.name if sponsor and sponsor.admin == address else None
            found[text] = Party(
                organisation=account.organisation,
                organisation_name=name_of_organisation(node, account.organisation),
                name=names.get(text, acts_for),
            )
    return found


def name_of_organisation(node: Node, organisation: str) -> str:
    """Return what people call an organisation."""
    found = node.state.organisation(organisation)
    return organisation if found is None else found.name


def decimals_of(node: Node, assets: Iterable[str]) -> dict[str, int]:
    """Return how many places after the point people write amounts of each asset with."""
    return {id: asset.decimals for id in assets if (asset := node.state.asset(id))}


def _body(node: Node, height: Height) -> Block:
    block = node.chain.block(height)
    if block is None:
        raise InvariantViolation("chain_index", f"height {height} has no body")
    return block


def final_transactions(node: Node, height: Height, indices: Iterable[int]) -> Iterator[Transaction]:
    """Yield some transactions of a final block, which is read once for all of them."""
    block, receipts = _body(node, height), node.chain.receipts(height)
    for index in indices:
        decoded = decode_transaction(node.chain_id, block.transactions[index], validate_keys=False)
        outcome = _final(receipts[index], Location(height, index))
        about = describe(node, decoded, receipts[index].events)
        yield Transaction(time_ms=block.header.time_ms, **outcome, **about)


def is_full(items: Sequence[Transaction], page: PageRequest) -> bool:
    """Tell whether a page ends here: one transaction can be as large as a thousand others."""
    contents = [(item.operations, item.events) for item in items]
    return len(items) == page.limit or len(encode(contents)) >= PAGE_BYTES


def _final(receipt: Receipt, at: Location) -> dict[str, Any]:
    """Return the fields of the outcome of a final transaction."""
    is_ok = receipt.code == OK_CODE
    return {
        "id": receipt.transaction_id,
        "status": "finalized" if is_ok else "failed",
        "code": None if is_ok else receipt.code,
        "height": at.height,
        "index": at.index,
    }


def outcome_of(node: Node, id: Digest) -> Outcome:
    """Return what became of a transaction, cheaply."""
    if (location := node.chain.locate_transaction(id)) is not None:
        receipt = node.chain.receipt(location.height, location.index)
        if receipt is None:
            raise InvariantViolation("chain_index", f"height {location.height} lacks receipts")
        return Outcome(**_final(receipt, location))
    if node.mempool.get_by_id(id) is not None:
        return Outcome(id=id, status="pending", detail=node.readiness.reason)
    if (dropped := node.mempool.drop_reason(id)) is not None:
        return Outcome(id=id, status=dropped.stage, code=dropped.code, detail=dropped.detail)
    return Outcome(id=id, status="unknown")


# --- Handing in -----------------------------------------------------------------------------------


async def read_body(request: web.Request) -> bytes:
    """Return the whole body; raises Problem before any of it is looked at."""
    length = request.content_length
    if length is None:
        raise LengthRequired("expected a Content-Length header and a body")
    if length > BODY_BYTES_MAX:
        raise BodyTooLarge(f"expected at most {BODY_BYTES_MAX} bytes, got {length}")
    if request.content.is_eof():  # it came with its head: a timer would cost more than the rest
        return await request.read()
    try:
        async with asyncio.timeout(BODY_S):
            return await request.read()
    except TimeoutError as error:
        detail = f"{length} bytes did not arrive within {BODY_S:g} s"
        raise BodyTimeout(detail) from error


async def read_json(request: web.Request) -> Any:  # JSON is whatever the sender wrote
    """Return the document that a request brings; raises Problem."""
    if request.content_type != JSON_TYPE:
        raise UnsupportedMediaType(f"expected {JSON_TYPE}, or {MSGPACK_TYPE} for transactions")
    try:
        return load_json(await read_body(request), BODY_BYTES_MAX)
    except LedgerError as error:
        raise InvalidBody(str(error)) from error


class SignedTransaction(Struct):
    """A transaction in JSON."""

    tx: bytes
    """Its signed bytes."""


def _wire(item: object) -> bytes:
    """Return the bytes that JSON names: their hex, or ``{"tx": hex}``; none if it names none."""
    text = item.get("tx") if isinstance(item, dict) and len(item) == 1 else item
    is_hex = isinstance(text, str) and re.fullmatch(r"(?:[0-9a-f]{2})+", text)
    return bytes.fromhex(str(text)) if is_hex else b""


async def _read_one(request: web.Request) -> bytes:
    if request.content_type == MSGPACK_TYPE:
        return await read_body(request)
    wire = _wire(await read_json(request))
    if not wire:
        raise InvalidBody('expected {"tx": "<lower-case hex>"}')
    return wire


async def _read_many(request: web.Request) -> list[bytes]:
    """Return the transactions of a batch; no bytes in the place of what cannot be one."""
    expected = f"expected a list of 1 to {BATCH_TRANSACTIONS_MAX} transactions as bytes or hex"
    body = await read_body(request)
    if request.content_type == MSGPACK_TYPE:
        try:
            return list(_WIRES.decode(body))
        except msgspec.MsgspecError as error:
            raise InvalidBody(f"{expected}: {error}") from error
    # Half a million items fit into a body, and each costs something: they are counted first.
    items = None if body.count(b",") >= BATCH_TRANSACTIONS_MAX else await read_json(request)
    if not isinstance(items, list) or not items:
        raise InvalidBody(expected)
    return [_wire(item) for item in items]


_WIRES: Final = msgspec.msgpack.Decoder(
    Annotated[list[bytes], Meta(min_length=1, max_length=BATCH_TRANSACTIONS_MAX)]
)
ONE: Final = Body(_read_one, SignedTransaction, {"tx": "9801c414..."}, takes_bytes=True)


@post("/v1/transactions", ONE)
async def submit_transaction(
    node: Node, body: bytes, wait: Literal["finalized"] | None = None, timeout: Seconds = WAIT_S
) -> Reply[Outcome]:
    """Hand in a signed transaction; posting the same bytes again is always safe.

    Answers 202 at once, or 200 when it is final, if that is waited for and happens in time.
    """
    (result,) = await node.admission.submit([body])
    outcome = _outcome(node, result)
    if result.id is None or outcome.status == "rejected":
        raise refusal(outcome)
    if wait and outcome.status == "pending" and node.progress.awaited_transactions < WAITERS_MAX:
        await node.progress.wait_transaction(result.id, min(timeout, WAIT_S_MAX))
        outcome = outcome_of(node, result.id)
    status = 202 if outcome.status == "pending" else 200
    place = f"/v1/transactions/{result.id.hex()}"
    return Reply(writer_of(Outcome)(outcome), status, Location=place)


def _outcome(node: Node, result: SubmitResult) -> Outcome:
    """Return what the intake says in the words of the interface."""
    if result.status == "finalized" and result.id is not None:
        return outcome_of(node, result.id)
    return Outcome(
        id=result.id,
        status="rejected" if result.status == "rejected" else "pending",
        code=result.code,
        detail=result.detail,
        retry_after_s=result.retry_after_s,
    )


def refusal(outcome: Outcome | SubmitResult) -> Problem:
    """Return the document for a transaction that was refused."""
    code, detail = outcome.code or "bad_request", outcome.detail or "refused"
    return Problem(detail, code=code, retry_after_s=outcome.retry_after_s)


@post("/v1/transactions/batch", Body(_read_many, list[bytes], ["9801c414..."], takes_bytes=True))
async def submit_batch(node: Node, body: list[bytes]) -> Reply[dict[str, list[Outcome]]]:
    """Hand in up to 1,000 signed transactions; an outcome for each, in order."""
    results, write = await node.admission.submit(body), writer_of(Outcome)
    pending = write(Outcome(id=None, status="pending"))  # nearly all are this, but for their id
    other = cache(lambda result: write(_outcome(node, result)))  # or one refusal, at overload
    items = [
        {**pending, "id": result.id.hex()}
        if result.id and result.status == "accepted"
        else other(result)
        for result in results
    ]
    # For those who look at nothing else: the longest wait that is asked for.
    waits = [result.retry_after_s for result in results if result.retry_after_s is not None]
    headers = {"Retry-After": str(max(waits))} if waits else {}
    return Reply({"items": items}, 200, **headers)


class Simulation(ResponseModel):
    """What execution would answer now."""

    height: Height
    """State that it was tried on."""
    would_succeed: bool
    code: str
    detail: str | None
    events: tuple[AnyEvent, ...]


@post("/v1/transactions/simulate", ONE)
async def simulate_transaction(node: Node, body: bytes) -> Simulation:
    """Try a signed transaction on the present state; changes nothing."""
    transaction, time_ms = decode_transaction(node.chain_id, body, validate_keys=False), now_ms()
    AdmissionRules(node.state, time_ms, node.chain.head().header.time_ms).validate(transaction)
    if not all(await node.verifier.verify_in_thread(transaction.signature_items())):
        raise InvalidSignature(f"transaction {transaction.id.hex()}: a signature is not valid")
    receipt, detail = simulate(node.state, decode_transaction(node.chain_id, body), time_ms)
    height, is_ok = node.progress.height, receipt.code == OK_CODE
    return Simulation.of(receipt, height=height, would_succeed=is_ok, detail=detail or None)


# --- Asking ---------------------------------------------------------------------------------------


@get("/v1/transactions")
async def transactions(node: Node, page: PageRequest) -> Page[Transaction]:
    """Return final transactions, block by block."""
    head, step = node.progress.height, -1 if page.newest_first else 1
    height, shown = read_position(page, 2) or (head if page.newest_first else 0, 0)
    found: list[Transaction] = []
    for _ in range(SCAN_BLOCKS_MAX):
        if is_full(found, page) or not 0 <= height <= head:
            break
        count = node.chain.require_executed(height).header.transaction_count
        for item in final_transactions(node, Height(height), range(count)[::step][shown:]):
            found.append(item)
            shown += 1
            if is_full(found, page):
                break
        if shown >= count:
            height, shown = height + step, 0
    return Page(found, position(height, shown) if 0 <= height <= head else None)


def _waiting(node: Node, entry: Entry) -> TransactionDetail:
    decoded = entry.transaction
    outcome = Outcome(id=decoded.id, status="pending", detail=node.readiness.reason)
    about = describe(node, decoded, ())
    return TransactionDetail.of(outcome, times=Times.of(entry), wire=decoded.wire, **about)


@get("/v1/mempool/transactions")
async def pending_transactions(node: Node) -> dict[str, list[TransactionDetail]]:
    """List the twenty transactions that have waited longest for a block."""
    return {"items": [_waiting(node, entry) for entry in node.mempool.oldest(PAGE_ITEMS)]}


@get("/v1/transactions/{id}")
async def transaction(node: Node, id: Digest) -> TransactionDetail:
    """Return everything that this node knows about a transaction, also while it is pending."""
    location, entry = node.chain.locate_transaction(id), node.mempool.get_by_id(id)
    if location is None:
        return _waiting(node, entry) if entry else TransactionDetail.of(outcome_of(node, id))
    (found,) = final_transactions(node, location.height, [location.index])
    received_ms, seen = node.mempool.received_ms(id), node.progress.times_of(location.height)
    return TransactionDetail.of(
        found,
        times=Times.of(seen, received_ms=received_ms, proposed_ms=found.time_ms),
        wire=_body(node, location.height).transactions[location.index],
    )


# --- On development networks only, everywhere else 404 --------------------------------------------

GIFT_VALID_MS: Final = 60_000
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


class Gift(ResponseModel):
    """What the faucet gave."""

    address: Address
    asset: str
    amount: Amount
    outcome: Outcome


async def _read_gift(request: web.Request) -> GiftRequest:
    try:
        return from_json(GiftRequest, await read_json(request))
    except LedgerError as error:
        raise InvalidBody(str(error)) from error


@post("/dev/faucet", Body(_read_gift, GiftRequest, {"address": "mbi1...", "amount": "1000"}))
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
    until_ms, nonce = now_ms() + GIFT_VALID_MS, secrets.randbits(64)
    wire = sign_transaction(node.chain_id, giver, nonce, until_ms, operations, "faucet", (key,))
    (result,) = await node.admission.submit([wire])
    if result.id is None or result.status == "rejected":
        raise refusal(result)
    await node.progress.wait_transaction(result.id, GIVEN_S)
    outcome = outcome_of(node, result.id)
    return Gift(address=address, asset=asset, amount=body.amount, outcome=outcome)


class Known(ResponseModel):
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
