"""Reads from the chain: the clock, amounts, receipts and lists.

A *document* is a decoded JSON response of the HTTP API.
"""

import re
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from datetime import datetime, timedelta
from decimal import Decimal
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qsl

import msgspec

from ledger.errors import InvalidName, LedgerError, quote_input
from ledger.idempotency import GIVING_UP_HASH, IdempotencyDuplicate, request_hash
from ledger.operation import Operation
from ledger.records import DECIMALS_MAX, VALIDITY_WINDOW_MS_MAX
from ledger.values import UNIX_EPOCH, units_text, validate_asset_id
from mbi.errors import (
    ApiProblem,
    DuplicateTransaction,
    IdempotencyConflict,
    IntegrityViolation,
    MbiError,
    NotReady,
    OutcomeUnknown,
    TransactionFailed,
    Unreachable,
    UsageError,
)
from mbi.results import Event, Json, KeyUse, Receipt
from mbi.sdk.decimals import needs_proof, validate_claim
from mbi.sdk.requests import DecimalsUnknown, Request, validate_address
from mbi.sdk.steps import MSGPACK, SNAPSHOT, Emit, Read, Share, Sleep, Steps
from mbi.sdk.transactions import Transaction
from mbi.sdk.transport.http_requests import NOT_FOUND, HttpRequest
from mbi.sdk.transport.pool import NodePool, require_real_timeout
from mbi.sdk.transport.responses import KEYS_PATH
from mbi.sdk.transport.retries import NodeFailure, Retries
from mbi.sdk.urls import NodeUrl, Query, plain_text, request_target

SNAPSHOT_PATH: Final = "/v1/snapshot"
PAGE_ITEMS_MAX: Final = 100
"""The largest page that a node returns."""
PROOF_WAIT_S: Final = 30.0
"""Longest time for which a node may delay its response to a request for a proof, or for a snapshot,
which begins with one. The node waits if the proof needs a block that is not final yet."""
POLL_FIRST_S: Final = 0.05
"""First interval between two requests for a transaction's status. It doubles each time."""
POLL_S_MAX: Final = 1.0
FINAL_STATUSES: Final = frozenset({"finalized", "duplicate", "failed", "rejected", "expired"})
"""The statuses that end a wait. A ``failed`` transaction is in a block, but broke a rule."""
VALID_FOR_MS: Final = 300_000
"""The lifetime of a new transaction. Nodes accept an expiry time only if it is within the *validity
window*, usually the next ten minutes. An expiry in the middle of that window is accepted even if
the client's clock is somewhat fast or slow."""
CLOCK_TOLERANCE_MS: Final = 2_000
"""If a development node's time is this close to the local time, the client uses it without
verifying the genesis."""

_ACCOUNT_HISTORY: Final = re.compile(r"/v1/accounts/[^/]+/(statement|transactions)")
"""Matches the paths of the two lists that cover a period of an account's history."""


# --- The clock ------------------------------------------------------------------------------------


def chain_id(pool: NodePool) -> Steps[str]:
    """Return the chain id in hex, asking a node if the client does not know it yet."""
    if pool.chain_id is None:
        status = yield Share("status", pool.get("/v1/status"))
        pool.chain_id = str(status["chain_id"])
    return pool.chain_id


def require_chain(pool: NodePool, transaction_chain_id: str) -> Steps[None]:
    """Raise :class:`UsageError` if a transaction is for another chain than the client's."""
    expected = yield from chain_id(pool)
    if transaction_chain_id != expected:
        raise UsageError(f"the transaction is for the chain {transaction_chain_id}, not {expected}")


def now(pool: NodePool) -> Steps[datetime]:
    """Implement :meth:`mbi.Client.now`."""
    status = yield from pool.get("/v1/status")
    now_ms = yield from _now_ms(pool, status, pool.get("/v1/genesis"))
    return UNIX_EPOCH + timedelta(milliseconds=now_ms)


def _now_ms(pool: NodePool, status: Json, read_genesis: Steps[Json]) -> Steps[int]:
    """Return the local time, or the node's time on a development network, whose clock can be moved.

    The result determines when new transactions expire. By reporting a false time, a malicious node
    could make the client sign a transaction that becomes valid years later. A node's claim to be on
    a development network is therefore verified if the two clocks differ: the genesis must have the
    flag ``dev``, and must hash to the chain id.
    """
    local_ms = time.time_ns() // 1_000_000
    if not status["dev"]:
        return local_ms
    do_clocks_differ = abs(status["now_ms"] - local_ms) > CLOCK_TOLERANCE_MS
    if do_clocks_differ and not pool.is_development_chain:
        genesis = yield from read_genesis
        _verify_development_genesis(genesis, (yield from chain_id(pool)))
        pool.is_development_chain = True
    return int(status["now_ms"])


def is_development_chain(pool: NodePool, status: Json) -> Steps[bool]:
    """Return whether the genesis proves a status's claim that this is a development network."""
    if not status["dev"]:  # The genesis of another network can be huge, and is not downloaded.
        return False
    try:
        genesis = yield from pool.get("/v1/genesis")
        _verify_development_genesis(genesis, status["chain_id"])
    except MbiError:
        return False
    return True


def _verify_development_genesis(document: Json, expected_chain_id: str) -> None:
    from ledger import genesis as genesis_format  # This import is slow and rarely needed.

    try:
        genesis = genesis_format.parse_genesis(msgspec.json.encode(document))
    except LedgerError as error:
        raise IntegrityViolation(f"the node's genesis is invalid: {error}") from error
    if not genesis.dev or genesis_format.chain_id(genesis).hex() != expected_chain_id:
        raise IntegrityViolation(
            f"the node claims that {expected_chain_id} is a development network, but its genesis "
            "does not show that; use another node"
        )


def expiry_ms(pool: NodePool, node: NodeUrl, retries: Retries) -> Steps[int]:
    """Return the expiry time for a transaction that is signed now, with one attempt at one node.

    Raises:
        NodeFailure: The node cannot take a transaction.
        IntegrityViolation: The node's status is invalid.
    """
    http_request = HttpRequest(path="/v1/status", needs_ready_node=True)
    yield from pool.check(node, http_request, retries)
    status = yield from pool.exchange(node, http_request, retries)
    if pool.retry and not status["ready"]:  # The last check can be a few seconds old.
        pool.avoid(node)
        raise NodeFailure(NotReady(f"node {node} is not ready: {status['reason']}"))
    window_ms = validity_window_ms(node.base, status)
    read_genesis = pool.exchange(node, HttpRequest(path="/v1/genesis"), retries)
    now_ms = yield from _now_ms(pool, status, read_genesis)
    return now_ms + min(VALID_FOR_MS, window_ms // 2)


def validity_window_ms(url: str, status: Json) -> int:
    """Return the validity window in the status of the node at this URL.

    Raises:
        IntegrityViolation: The value is missing, or the protocol does not allow it.
    """
    return _require_number(url, status, "validity_window_ms", VALIDITY_WINDOW_MS_MAX)


def _require_number(url: str, record: Json, name: str, maximum: int) -> int:
    """Return a number from a node. Without a limit, its text could fill the screen."""
    value = record.get(name)
    if type(value) is not int or not 0 <= value <= maximum:
        raise IntegrityViolation(
            f"node {url} reports {quote_input(value)} as {name}, which must be a "
            f"number from 0 to {maximum}; use another node"
        )
    return value


# --- Documents and lists --------------------------------------------------------------------------


def find(pool: NodePool, path: str, **query: str) -> Steps[Json | None]:
    """Return the document at a path, or None if the node responds that there is none."""
    return (yield from _find(pool, HttpRequest(path=path, query=query)))


def _find(pool: NodePool, http_request: HttpRequest) -> Steps[Json | None]:
    try:
        document: Json = yield from pool.send(http_request)
    except ApiProblem as problem:
        if problem.problem_code != NOT_FOUND:
            raise
        return None
    return document


def post(pool: NodePool, path: str, document: Any, *, repeatable: bool) -> Steps[Any]:
    """Implement :meth:`mbi.Client.post`."""
    body = msgspec.json.encode(document, enc_hook=_encode_text)
    http_request = HttpRequest(path=path, body=body, is_repeatable=repeatable)
    try:
        return (yield from pool.send(http_request))
    except MbiError as error:
        if repeatable or not http_request.was_unanswered:
            raise
        raise OutcomeUnknown(f"{error}; the request may have taken effect") from error


def _encode_text(value: object) -> str:
    if not isinstance(value, str):
        raise UsageError(f"a JSON document cannot contain a {type(value).__name__}")
    return plain_text(value)


def download(pool: NodePool, path: str, query: Query) -> Steps[bytes]:
    """Return the msgpack form of a block or a proof, or a CSV file."""
    media_type = "text/csv" if path.endswith(".csv") else MSGPACK
    http_request = HttpRequest(path=path, query=query, accept=media_type, wait_s=PROOF_WAIT_S)
    content: bytes = yield from pool.send(http_request)
    return content


def snapshot(pool: NodePool) -> Steps[None]:
    """Emit the pieces of a node's snapshot."""
    stream = yield from pool.send(
        HttpRequest(path=SNAPSHOT_PATH, accept=SNAPSHOT, wait_s=PROOF_WAIT_S)
    )
    with closing(stream):
        while piece := (yield Read(stream)):
            yield Emit(piece)
    if piece is None:
        raise Unreachable("the download of the snapshot was interrupted; start it again")


def items(pool: NodePool, path: str, limit: int | None, query: Query) -> Steps[None]:
    """Emit the items of a list, page by page, up to ``limit`` items in total."""
    history_order = _order_of_whole_history(path, query)
    page_query = dict(query)
    count = 0

    def lacks_history(page: Json) -> bool:
        # Each page may come from another node, so only the page at the oldest end can tell.
        if history_order is None or page["first_height"] == 0:
            return False
        if history_order == "asc":
            return page_query.get("cursor") is None
        return page["next_cursor"] is None and count + len(page["items"]) != limit

    while limit is None or count < limit:
        page_size = PAGE_ITEMS_MAX if limit is None else min(PAGE_ITEMS_MAX, limit - count)
        page = yield from pool.get_history(path, {"limit": page_size, **page_query}, lacks_history)
        is_cut_off = lacks_history(page)
        if is_cut_off and history_order == "asc":
            raise _pruned(page)
        for item in page["items"]:
            yield Emit(item)
            count += 1
        if is_cut_off:
            raise _pruned(page)
        if page["next_cursor"] is None:
            return
        page_query["cursor"] = page["next_cursor"]


def _order_of_whole_history(path: str, query: Query) -> str | None:
    """Return the order of a request for an account's history without a start, or else None.

    If a request has a start, the node itself refuses a period that it has pruned.
    """
    route, _, query_text = request_target(path, query).partition("?")
    parameters = dict(parse_qsl(query_text))
    order = parameters.get("order", "desc")
    starts_at_cursor = order == "asc" and "cursor" in parameters
    has_start = "from" in parameters or "from_height" in parameters or starts_at_cursor
    return order if _ACCOUNT_HISTORY.fullmatch(route) and not has_start else None


def _pruned(page: Json) -> ApiProblem:
    detail = (
        f"the node has no history before block {page['first_height']}, so the list would be "
        "incomplete; ask an archive node, or give a start after that block, as in "
        'items(path, **{"from": DATE})'
    )
    return ApiProblem(HTTPStatus.GONE.value, "pruned", detail)


# --- Amounts --------------------------------------------------------------------------------------


def find_decimals(pool: NodePool, asset: str) -> Steps[int | None]:
    """Return the decimal places of an asset, or None if it does not exist."""
    if asset not in pool.decimals:
        document = None
        http_request = HttpRequest(path=f"/v1/assets/{asset}")
        # A malformed id could be a secret, or could select another route, so no node gets it.
        with suppress(InvalidName):
            validate_asset_id(asset)
            document = yield from _find(pool, http_request)
        record = (document or {}).get("asset")
        if not isinstance(record, dict) or record.get("id") != asset:
            return None
        pool.decimals[asset] = _require_number(
            str(http_request.node), record, "decimals", DECIMALS_MAX
        )
    return pool.decimals[asset]


def decimals(pool: NodePool, asset: str) -> Steps[int]:
    """Return the decimal places of an asset, or raise :class:`UsageError` if it does not exist."""
    places = yield from find_decimals(pool, asset)
    if places is None:
        raise UsageError(
            f"there is no asset {quote_input(asset)}; an asset id looks like issuer/MYR"
        )
    return places


def signing_decimals(pool: NodePool, asset: str) -> Steps[int]:
    """Return the decimal places with which to convert an amount that will be signed.

    Raises:
        UsageError: The node's number cannot be accepted, or no number is known.
        Unreachable: The number needs a proof, and no node supplies one.
        IntegrityViolation: The proof does not confirm the node's number.
    """
    stated = pool.stated_decimals.get(asset)
    if stated is not None and (yield from find_decimals(pool, asset)) is None:
        return stated  # The limit of a sandbox may be for an asset that does not exist yet.
    claimed = yield from decimals(pool, asset)
    if not pool.believes_decimals:
        source = "the client's argument `decimals`"
        validate_claim(asset, claimed, stated, source)
        if stated is None:
            yield from verify_decimals(pool, asset, claimed, (yield from chain_id(pool)), source)
    pool.signing_decimals[asset] = claimed
    return claimed


def verify_decimals(
    pool: NodePool, asset: str, claimed: int, signed_chain_id: str, source: str
) -> Steps[None]:
    """Run ``proven_decimals.prove_decimals`` if the claim needs it, once for each client."""
    if not needs_proof(asset, claimed) or pool.signing_decimals.get(asset) == claimed:
        return
    from mbi.sdk.proven_decimals import prove_decimals  # This import is slow.

    try:
        yield from prove_decimals(pool, asset, claimed, signed_chain_id, source)
    except IntegrityViolation:
        pool.decimals.pop(asset, None)  # The next call may reach an honest node.
        raise
    pool.signing_decimals[asset] = claimed


def convert(pool: NodePool, request: Request) -> Steps[list[Operation]]:
    """Convert a request's operations, and fetch the decimals of each asset that needs them."""
    from mbi.sdk.conversion import ledger_operations  # This import is slow.

    known = pool.signing_decimals
    while True:
        try:
            return ledger_operations(request, known)
        except DecimalsUnknown as error:
            asset = error.asset
        places = yield Share(("decimals", asset), signing_decimals(pool, asset))
        known = known | {asset: places}


def to_decimal(pool: NodePool, minor_units: str, asset: str) -> Steps[Decimal]:
    """Convert minor units to an exact amount: with two decimals, ``"1250"`` is 12.50."""
    return Decimal(units_text(int(minor_units), (yield from decimals(pool, asset))))


def balance(pool: NodePool, address: str, asset: str) -> Steps[Decimal]:
    """Return the available balance of an account, which must be registered."""
    address, asset = plain_text(address), str(plain_text(asset))
    validate_address(address)
    yield from decimals(pool, asset)  # This raises UsageError if the asset does not exist.
    page = yield from pool.get(f"/v1/accounts/{address}/balances", asset=asset)
    return (yield from to_decimal(pool, page["items"][0]["amount"], asset))


# --- Receipts -------------------------------------------------------------------------------------


def validate_transaction_id(transaction_id: str) -> None:
    """Raise :class:`UsageError` if a transaction id is malformed."""
    if not isinstance(transaction_id, str) or not re.fullmatch(r"[0-9a-f]{64}", transaction_id):
        raise UsageError(
            f"expected a transaction id of 64 lower-case hex digits, "
            f"got {quote_input(transaction_id)}"
        )


def transaction(pool: NodePool, transaction_id: str) -> Steps[Json]:
    """Return a transaction's document.

    If a node does not know the transaction but has pruned old blocks, the next node is asked.
    """
    validate_transaction_id(transaction_id)
    return (yield from pool.get_history(f"/v1/transactions/{transaction_id}", {}, may_be_pruned))


def may_be_pruned(document: Json) -> bool:
    """Return whether an unknown transaction may be in a block that the node no longer has."""
    # `first_height` is the node's oldest block. It is above 0 only if the node has pruned blocks.
    return document["status"] == "unknown" and bool(document.get("first_height"))


def pruning_hint(document: Json) -> str | None:
    """Return advice if a transaction is unknown to a node that has pruned blocks, or else None."""
    if not may_be_pruned(document):
        return None
    return (
        f"this node has no history before block {document['first_height']}, so ask an archive "
        "node if the transaction may be older"
    )


def receipt(pool: NodePool, transaction_id: str) -> Steps[Receipt | None]:
    """Implement :meth:`mbi.Client.receipt`."""
    transaction_id = plain_text(transaction_id)
    document = yield from transaction(pool, transaction_id)
    if document["status"] == "finalized":
        return to_receipt(document)
    if document["status"] == "duplicate":
        raise DuplicateTransaction(transaction_id, document["original_id"])
    if document["status"] == "failed":
        raise to_failure(document)
    if may_be_pruned(document):
        raise OutcomeUnknown(
            f"transaction {transaction_id} may be in a block before {document['first_height']}, "
            "which the node has pruned; ask a node that keeps the whole history",
            transaction_ids=[transaction_id],
        )
    return None


def wait(
    pool: NodePool,
    transaction_id: str,
    timeout_s: float | None,
    on_delay: Callable[[str], None] | None,
) -> Steps[Json]:
    """Implement :meth:`mbi.Client.wait`."""
    transaction_id = plain_text(transaction_id)
    timeout_s = pool.timeout_s if timeout_s is None else timeout_s
    require_real_timeout(timeout_s)
    deadline = time.monotonic() + timeout_s
    pause_s = POLL_FIRST_S
    while True:
        document = yield from transaction(pool, transaction_id)
        if document["status"] in FINAL_STATUSES:
            return document
        reason = document.get("detail")
        if reason and on_delay is not None:
            on_delay(reason)
            on_delay = None
        if time.monotonic() + pause_s > deadline:
            explanation = reason or pruning_hint(document)
            suffix = f" ({explanation})" if explanation else ""
            cause = TimeoutError(
                f"its status is {document['status']} after {float(timeout_s):g} s{suffix}"
            )
            raise OutcomeUnknown(
                f"the outcome of transaction {transaction_id} is unknown: {cause}",
                transaction_ids=[transaction_id],
            ) from cause
        yield Sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_S_MAX)


def key_use(original_hash: str, operations: Sequence[Operation], memo: str) -> KeyUse:
    """Return what a used idempotency key means for a request with these operations and this memo.

    ``original_hash`` is the request hash, in hex, of the transaction that has used the key.
    """
    if original_hash == GIVING_UP_HASH.hex():
        return "given_up"
    return "carried_out" if original_hash == request_hash(operations, memo).hex() else "conflict"


def used_key_outcome(pool: NodePool, attempt: Transaction) -> Steps[Json | None]:
    """Look up a transaction's idempotency key, without showing the node the transaction.

    Returns:
        None if the transaction has no key or the key is unused. Otherwise the ``status``, ``code``,
        ``detail`` and ``original_id`` with which a node would answer a submission.
    """
    key = attempt.idempotency_key
    if key is None:
        return None
    entry = yield from find(pool, KEYS_PATH + attempt.sender, key=key)
    if entry is None:
        return None
    original_id = entry["transaction_id"]
    operations = attempt.decoded.transaction.operations
    use = key_use(entry["request_hash"], operations, attempt.memo)
    if use == ("carried_out" if operations else "given_up"):
        status, code = "duplicate", IdempotencyDuplicate.code
        detail = f"transaction {original_id} has carried out this request; do not sign it again"
    else:
        status, code = "rejected", IdempotencyConflict.code
        fate = "given up" if use == "given_up" else "used for a different request"
        detail = f"the idempotency key {key} was {fate}; inspect transaction {original_id} first"
    return {"status": status, "code": code, "detail": detail, "original_id": original_id}


def original_receipt(pool: NodePool, original_id: str, *, replayed: bool) -> Steps[Receipt]:
    """Return the receipt of a transaction that is known to have used an idempotency key."""
    document = yield from transaction(pool, original_id)
    if document["status"] == "finalized":
        return to_receipt(document, replayed=replayed)
    # Its block was pruned, or the genesis took the key over from an earlier chain.
    return Receipt(id=original_id, height=None, replayed=replayed)


def to_conflict(outcome: Json) -> IdempotencyConflict:
    """Return the exception for an outcome with the code ``idempotency_conflict``."""
    code = outcome["code"]
    return IdempotencyConflict(f"{code}: {outcome['detail']}", code, outcome["original_id"])


def to_receipt(document: Json, *, replayed: bool = False) -> Receipt:
    """Convert the document of a finalized transaction.

    ``replayed`` means that the transaction came from an earlier use of the same idempotency key.
    """
    events = tuple(
        Event(cursor="", type=event["type"], transaction_id=document["id"], data=event)
        for event in document["events"]
    )
    return Receipt(id=document["id"], height=document["height"], replayed=replayed, events=events)


def to_failure(outcome: Json) -> TransactionFailed:
    """Return the exception for a failed transaction, given the node's report of its outcome."""
    code = outcome["code"]
    message = (
        f"{code}: {outcome['detail']} (transaction {outcome['id']} in block {outcome['height']})"
    )
    return TransactionFailed(message, code, outcome["id"])
