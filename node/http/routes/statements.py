"""Routes for an account's statement, as pages of JSON and as a streamed CSV file.

A statement has one line per *movement*, which is one debit or credit of an available balance
(``ledger.movements``). The available balance excludes the amounts that are locked in a settlement
(an atomic exchange) or under a court order. The balance after each movement is stored with the
transaction's receipt, so a line can be read without adding up the lines before it (ADR 0041).
"""

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Annotated, Final, Literal, NamedTuple

from aiohttp import web

from ledger.instruments.settlements import Settlement, SettlementOutcome
from ledger.movements import MovementKind, movements
from ledger.operation import Agencies
from ledger.transaction import decode_transaction
from ledger.values import (
    Address,
    Amount,
    Digest,
    Height,
    TimeMs,
    format_address,
)
from node.http import statement_csv
from node.http.limits.connection import CONNECTION
from node.http.limits.send_queue import deliver_on_close, discard_on_close
from node.http.middleware import start_stream
from node.http.periods import (
    EndTime,
    StartTime,
    history_in_period,
    is_unsettled,
    period_heights,
    require_reached,
)
from node.http.problems import COMMON_HEADERS, InvalidCursor
from node.http.routes.accounts import history_topic, require_asset
from node.http.routes.settlements import creation_memo, describe_settlement
from node.http.routing import (
    INVALID_CURSOR_DETAIL,
    PAGE_ITEMS_MAX,
    PAGE_MEMORY_BYTES,
    Page,
    PageRequest,
    Parser,
    ResponseModel,
    decode_position,
    encode_position,
    get,
    serializer_for,
)
from node.http.transaction_models import describe_parties
from node.node import Node
from storage.schema import Location, Topic

CSV_TYPE: Final = "text/csv"

Outcome = Literal["open", "delivered", "cancelled"]

_OUTCOMES: Final[dict[SettlementOutcome, Outcome]] = {
    SettlementOutcome.OPEN: "open",
    SettlementOutcome.DELIVERED: "delivered",
    SettlementOutcome.CANCELLED: "cancelled",
}
_SETTLEMENT_LOCKS: Final = {
    SettlementOutcome.OPEN: "Locked in a settlement, still locked",
    SettlementOutcome.DELIVERED: "Locked in a settlement, then delivered",
    SettlementOutcome.CANCELLED: "Locked in a settlement, then returned",
}
_ORDER_LOCKS: Final = {
    SettlementOutcome.OPEN: "Held under a court order, still held",
    SettlementOutcome.DELIVERED: "Held under a court order, then seized",
    SettlementOutcome.CANCELLED: "Held under a court order, then returned",
}


class StatementLine(ResponseModel):
    """One debit or credit of an account's available balance."""

    height: Height
    """The height of the transaction's block."""
    index: int
    """The position of the transaction in its block, starting at 0."""
    line: int
    """The position of the movement among all movements of the transaction, starting at 0. Together
    with `height` and `index`, it identifies the line on every node."""
    time_ms: TimeMs
    """The time of the block."""
    transaction_id: Digest
    kind: MovementKind
    """`lock` moves an amount into a settlement or under a court order. `delivery` pays a locked
    amount to its receiver, and `release` returns a locked amount to its owner."""
    asset: str
    decimals: int
    """The number of decimal places of the asset."""
    amount: str
    """The change in minor units, as a decimal string. A debit starts with a minus sign."""
    balance: Amount
    """The account's available balance of this asset after the movement, in minor units."""
    counterparty: Address | None
    """The other account in the movement. It is the issuer for a `mint`, the intended receiver for a
    `lock`, and null for a `burn` or a `release`."""
    counterparty_name: str | None
    """The counterparty's display name, if it has one."""
    memo: str | None
    """The memo of the transaction. A `delivery` or a `release` instead has the memo of the
    transaction that created the settlement or court order, or null if the node lacks that block.
    Anyone can write any memo, so show it as a quotation and never in place of `description`.
    Never match a `delivery` to a bill by its memo, which only the proposer chose."""
    settlement: Digest | None
    """The id of the settlement or court order, in a `lock`, a `delivery` or a `release`."""
    is_order: bool
    """Whether `settlement` is the id of a court order."""
    outcome: Outcome | None
    """What has become of `settlement` at the time of the request, even if that happened after the
    statement's period. The amount of a `lock` is still locked (`open`, also after the expiry), was
    paid to the counterparty (`delivered`), or was returned (`cancelled`). Only `open` can change.
    Null if `settlement` is null."""
    description: str | None
    """`kind`, `is_order` and `outcome` in words for the account's owner, such as "Held under a
    court order, then seized". The wording may change. Null if `settlement` is null."""
    ordered_by: tuple[str, ...] | None
    """The ids of the agencies that signed the court order. Empty unless `is_order` is true. Null if
    the order has ended and the node lacks the block that created it."""
    ended_by: tuple[str, ...] | None
    """The ids of the agencies that confirmed or lifted the court order, or that cancelled the
    settlement of a frozen giver. Like `outcome`, it is as of the request. Empty if no agency did,
    as when a hold is released after its expiry."""
    idempotency_key: str | None
    """The idempotency key of the transaction. It belongs to the transaction's sender, which may be
    another account."""


class StatementSummary(ResponseModel):
    """The period that all pages of a statement cover together."""

    from_height: int
    """The first height of the period. If the request gives neither `from` nor `from_height`,
    this is the first height that the node retains. On a node that prunes (deletes) its old blocks,
    that height can rise from one page to the next."""
    to_height: int
    """The last height of the period. It is below `from_height` if the period has no blocks."""
    is_partial: bool
    """Whether more lines may follow and the balances may change, because no final block had reached
    the time in `from` or `to` when the first page was read. That time may already have passed."""
    omits_pruned_blocks: bool
    """Whether the request gives no start for the period, and this node lacks the blocks before
    `from_height`. The account may then have earlier lines. A node that keeps every block can list
    them."""
    chain_began_ms: TimeMs | None
    """The time of the genesis if `from_height` is 0, and otherwise null. The statement says nothing
    about any earlier time, even if the requested period includes it. If this chain continues an
    export, only the old chain has the earlier lines."""
    opening_balance: Amount | None
    """The available balance before the period, in minor units. For a period that starts at height
    0, it is the balance at `chain_began_ms`. It is null if the request names no `asset`, or if the
    period ended before the chain began."""
    closing_balance: Amount | None
    """The available balance after the period. It is null whenever `opening_balance` is null."""
    decimals: int | None
    """The number of decimal places of the asset, or null if the request names no `asset`."""


class _Statement(NamedTuple):
    """The movements that a request selects."""

    address: Address
    asset: str | None
    """The asset id, or None for all assets."""
    topic: Topic
    """The key under which the history index lists the transactions to read."""
    heights: range
    is_partial: bool
    """Whether ``heights`` may still change, because a requested time was not settled."""
    has_start: bool
    """Whether the request gives the start of the period."""


class _Position(NamedTuple):
    """The last movement that a page has covered."""

    location: Location
    """The height and the index of the movement's transaction."""
    line: int
    """The movement's number within that transaction."""


@get("/v1/accounts/{address}/statement", summary_type=StatementSummary)
async def account_statement(
    node: Node,
    address: Address,
    page: PageRequest,
    asset: str | None = None,
    from_: StartTime | None = None,
    to: EndTime | None = None,
    from_height: Height | None = None,
    to_height: Height | None = None,
) -> Page[StatementLine]:
    """Get the statement of an account: one line per debit or credit, with the resulting balance.

    The newest line comes first by default. All pages end at the same block, `to_height`. Without
    `from` or `from_height`, the statement begins at the first block that this node retains, and
    `omits_pruned_blocks` says whether that leaves out earlier blocks.

    Args:
        asset: List only the movements of this asset or title.
        from_height: The first height to include, instead of `from`.
        to_height: The last height to include, instead of `to`. The default is the latest block.
    """
    topic = history_topic(node, address, asset)
    heights = period_heights(
        node, from_ms=from_, to_ms=to, from_height=from_height, to_height=to_height
    )
    is_partial = is_unsettled(node, from_) or is_unsettled(node, to)
    after = None
    # A cursor holds the last height of the period, and the `_Position` at which its page ended.
    cursor = decode_position(page, count=4)
    if cursor is not None:
        period_end_height, height, index, line = cursor
        require_reached(node, period_end_height)
        # All pages keep the period of the first page, even if the requested period has gained
        # blocks since then. The statement leaves those blocks out, so it remains partial.
        has_gained_blocks = period_end_height + 1 < heights.stop
        is_partial |= to is not None and has_gained_blocks
        heights = range(heights.start, period_end_height + 1)
        if height > period_end_height or index >= _transaction_count(node, height):
            raise InvalidCursor(INVALID_CURSOR_DETAIL)
        after = _Position(Location(Height(height), index), line)

    statement = _Statement(
        address=address,
        asset=asset,
        topic=topic,
        heights=heights,
        is_partial=is_partial,
        has_start=from_ is not None or from_height is not None,
    )
    lines, end = await _read_lines(node, statement, after, page)
    position = None
    if end is not None:
        position = encode_position(
            heights.stop - 1, end.location.height, end.location.index, end.line
        )
    return Page(lines, last_position=position, summary=_summarize(node, statement))


def _transaction_count(node: Node, height: int) -> int:
    return node.chain.require_executed(height).header.transaction_count


def _summarize(node: Node, statement: _Statement) -> StatementSummary:
    address, asset, _topic, heights, is_partial, has_start = statement
    opening = None
    closing = None
    ends_before_genesis = heights.stop <= 0
    if asset is not None and not ends_before_genesis:
        # The opening balance is the balance after the preceding block. No block precedes the
        # genesis, so a period that starts at height 0 opens with the balance in the genesis.
        opening_height = max(heights.start - 1, 0)
        opening = Amount(node.queries.balance_at(node.state, address, asset, opening_height))
        closing = Amount(node.queries.balance_at(node.state, address, asset, heights.stop - 1))
    return StatementSummary(
        from_height=heights.start,
        to_height=heights.stop - 1,
        is_partial=is_partial,
        omits_pruned_blocks=not has_start and heights.start > 0,
        chain_began_ms=node.genesis.time_ms if heights.start == 0 else None,
        opening_balance=opening,
        closing_balance=closing,
        decimals=None if asset is None else require_asset(node, asset).decimals,
    )


async def _read_lines(
    node: Node, statement: _Statement, after: _Position | None, page: PageRequest
) -> tuple[list[StatementLine], _Position | None]:
    """Return the lines of one page, and the position at which it ends (None for the last page).

    A page has at most ``page.limit`` lines, and also examines at most that many new transactions.
    If some of these transactions changed none of the account's balances, the page can be short even
    though more pages follow. The statement of a single asset has no such short pages, because its
    topic lists only the transactions that changed the balance.
    """
    after_location = None if after is None else after.location
    history = history_in_period(node, statement.topic, statement.heights, after_location, page)
    # The previous page may have ended in the middle of a transaction, so read that one again.
    locations = history.locations if after is None else [after.location, *history.locations]
    lines: list[StatementLine] = []
    end = after
    for location in locations:
        resumed_line = after.line if after is not None and location == after.location else None
        new_lines = _transaction_lines(node, statement, location, resumed_line, page)
        async with aclosing(new_lines):
            async for line in new_lines:
                if len(lines) == page.limit:
                    return lines, end
                lines.append(line)
                end = _Position(location, line.line)
                if line.settlement is not None:
                    await asyncio.sleep(0)  # Its memo may have come from another large transaction.
        if end is None or end.location != location:
            # This transaction has no lines. The next page must nevertheless start after it.
            end = _Position(location, line=0)
        await asyncio.sleep(0)  # Let other tasks run.
    return lines, None if history.next_cursor is None else end


async def _transaction_lines(
    node: Node, statement: _Statement, location: Location, after_line: int | None, page: PageRequest
) -> AsyncGenerator[StatementLine]:
    """Yield the statement's lines from one transaction, in the page's order.

    If ``after_line`` is not None, only the lines that follow that line number are yielded.
    """
    block = node.chain.require_executed(location.height)
    wire, receipt, balances = node.queries.transaction(block, location.index)
    all_movements = movements(receipt.events)
    numbers = range(len(all_movements))
    if page.newest_first:
        numbers = numbers[:after_line][::-1]
    elif after_line is not None:
        numbers = numbers[after_line + 1 :]
    transaction = decode_transaction(node.chain_id, wire, validate_keys=False).transaction
    for number in numbers:
        movement = all_movements[number]
        is_selected_asset = statement.asset is None or movement.asset == statement.asset
        if movement.account != statement.address or not is_selected_asset:
            continue
        memo: str | None = transaction.memo
        if movement.settlement is not None and movement.kind != "lock":
            # Show the memo with which the settlement was created. This transaction's memo may come
            # from a stranger, because any account may open a hash lock.
            memo = creation_memo(node, movement.settlement)
        settlement = _current_settlement(node, movement.settlement)
        ordered_by, ended_by = await _agencies(node, movement.settlement, settlement)
        description = None
        if settlement is not None:
            description = _describe_movement(movement.kind, settlement, by_agency=bool(ended_by))
        yield StatementLine(
            height=location.height,
            index=location.index,
            line=number,
            time_ms=block.header.time_ms,
            transaction_id=receipt.transaction_id,
            kind=movement.kind,
            asset=movement.asset,
            decimals=require_asset(node, movement.asset).decimals,
            amount=str(movement.amount),
            balance=Amount(balances[number]),
            counterparty=movement.counterparty,
            counterparty_name=_display_name(node, movement.counterparty),
            memo=memo or None,
            settlement=movement.settlement,
            is_order=settlement is not None and settlement.is_order,
            outcome=None if settlement is None else _OUTCOMES[settlement.outcome],
            description=description,
            ordered_by=ordered_by,
            ended_by=ended_by,
            idempotency_key=transaction.idempotency_key or None,
        )


def _current_settlement(node: Node, id_: Digest | None) -> Settlement | None:
    if id_ is None:
        return None
    record = node.state.record(Settlement.key(id_))
    assert isinstance(record, Settlement), "the record of a settlement is never removed"
    return record


async def _agencies(
    node: Node, id_: Digest | None, settlement: Settlement | None
) -> tuple[Agencies | None, Agencies | None]:
    """Return the agencies that ordered a settlement, and those that ended it."""
    if id_ is None or settlement is None:
        return (), ()
    if not settlement.is_order and settlement.outcome is not SettlementOutcome.CANCELLED:
        return (), ()  # An agency can only cancel an exchange, so no block has to be read.
    state = await describe_settlement(node, id_)
    return state.ordered_by, state.ended_by


def _describe_movement(kind: MovementKind, settlement: Settlement, *, by_agency: bool) -> str:
    """Describe a lock, a delivery or a release. ``by_agency`` says whether an agency ended it."""
    if kind == "lock":
        # A delivery gives the giver no further line, so the line of the lock states the outcome.
        descriptions = _ORDER_LOCKS if settlement.is_order else _SETTLEMENT_LOCKS
        return descriptions[settlement.outcome]
    if kind == "delivery":
        return "Payout under a court order" if settlement.is_order else "Delivered by a settlement"
    if not settlement.is_order:
        return "Returned from a cancelled settlement"
    if by_agency:
        return "Returned: the court-ordered hold was lifted"
    return "Returned: the court-ordered hold ended after its expiry"


def _display_name(node: Node, address: Address | None) -> str | None:
    if address is None:
        return None
    (party,) = describe_parties(node, [address]).values()
    return party.name


# --- CSV ------------------------------------------------------------------------------------------


def _parse_file_label(text: str) -> str:
    if not re.fullmatch("[A-Za-z0-9-]{1,128}", text):
        raise ValueError("expected 1 to 128 letters, digits and hyphens")
    return text


FileLabel = Annotated[str, Parser(_parse_file_label)]
"""A part of a file's name. It can neither end the header's value nor change the file's type."""


@get("/v1/accounts/{address}/statement.csv", media_type=CSV_TYPE)
async def account_statement_csv(
    node: Node,
    address: Address,
    request: web.Request,
    asset: str | None = None,
    from_: StartTime | None = None,
    to: EndTime | None = None,
    from_height: Height | None = None,
    to_height: Height | None = None,
    order: Literal["asc", "desc"] = "asc",
    label: FileLabel | None = None,
) -> web.StreamResponse:
    """Download the whole statement of an account as a CSV file, with amounts such as 12.50.

    The file is UTF-8 with a byte order mark. Text that a spreadsheet would run as a formula gets an
    apostrophe in front. The last row has the kind `end`, and states the number of lines and the
    range of blocks. A file without that row is incomplete. If the node cannot finish the file, it
    also breaks the connection, so that the download fails.

    Args:
        asset: List only the movements of this asset or title.
        from_height: The first height to include, instead of `from`.
        to_height: The last height to include, instead of `to`. The default is the latest block.
        order: The default, `asc`, puts the oldest line first.
        label: Up to 128 letters, digits and hyphens that are added to the file's name, such as the
            month `2027-01`.
    """
    topic = history_topic(node, address, asset)
    heights = period_heights(
        node, from_ms=from_, to_ms=to, from_height=from_height, to_height=to_height
    )
    is_partial = is_unsettled(node, from_) or is_unsettled(node, to)
    statement = _Statement(
        address=address,
        asset=asset,
        topic=topic,
        heights=heights,
        is_partial=is_partial,
        has_start=from_ is not None or from_height is not None,
    )
    connection = request[CONNECTION]
    # The file is built one page at a time, so one page counts against the server's memory limit.
    connection.reserve(PAGE_MEMORY_BYTES)
    suffix = f"-{label}" if label else ""
    disposition = f'attachment; filename="statement-{format_address(address)}{suffix}.csv"'
    response = web.StreamResponse(headers=COMMON_HEADERS | {"Content-Disposition": disposition})
    response.content_type = CSV_TYPE
    response.charset = "utf-8"
    await start_stream(request, response)
    # In HTTP/1.0, a normal close marks the end of the file. Any earlier close must be a reset.
    discard_on_close(connection.socket)
    try:
        async for text in _csv_pieces(node, statement, order):
            await response.write(text.encode())
            # Wait for a slow reader, so that at most one piece is in memory.
            await request.writer.drain()
    except BaseException:
        # The HTTP status has been sent, so only a broken connection can report the failure.
        connection.close()
        raise
    deliver_on_close(connection.socket)
    return response


async def _csv_pieces(node: Node, statement: _Statement, order: str) -> AsyncIterator[str]:
    """Yield the text of a CSV file: the heading, the lines page by page, and the last row."""
    summary = serializer_for(StatementSummary)(_summarize(node, statement))
    # The last row needs `first_height` to say whether the blocks before the period are pruned.
    summary["first_height"] = node.chain.first_height
    yield statement_csv.HEADING
    page = PageRequest(limit=PAGE_ITEMS_MAX, order=order)
    count = 0
    after = None
    while True:
        lines, after = await _read_lines(node, statement, after, page)
        count += len(lines)
        yield statement_csv.format_lines(map(serializer_for(StatementLine), lines))
        if after is None:
            break
    yield statement_csv.format_end(summary, count)
