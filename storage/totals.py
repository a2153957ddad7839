"""The current and past values of two kinds of totals: an asset's supply, and a locked amount.

A *locked amount* is how much of one asset one account has locked in settlements and under court
orders. At every height, an asset's supply equals the sum of all accounts' available balances and
locked amounts of that asset.

Each total is identified by a database key prefix, which has the type ``Topic``. The key of a *row*
is that prefix followed by a height. A block that changes a total writes a row at the block's
height, with the value that the total had *before* the block. The current value is in a row at
:data:`CURRENT`, which is above every height. The value after block H is therefore in the first row
above H, and is 0 if there is no such row.

For example, if block 5 raises a supply from 0 to 100 and block 9 lowers it to 70, the rows are
``{5: 0, 9: 100, CURRENT: 70}``. The supply after block 7 is in row 9.

A lookup for block H reads only rows above H, so the rows of pruned blocks can be deleted.
Transfers change no total, so they write nothing here.
"""

from collections import Counter
from typing import TYPE_CHECKING, Final

import msgspec

from ledger.instruments.assets import Burned, Minted
from ledger.instruments.settlements import Delivered, Locked, Settlement
from ledger.instruments.transfers import Transferred
from ledger.records import Asset
from ledger.values import UINT64_MAX
from storage.kv import prefix_end
from storage.schema import LOCKED_PREFIX, SUPPLY_PREFIX, TOTALS, Topic, encode_height

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from ledger.state import StateRecord
    from ledger.transaction import Receipt
    from storage.kv import Batch, KeyValueStore

CURRENT: Final = encode_height(UINT64_MAX)
"""The encoded height in the key of a total's current value."""


def total_at(store: KeyValueStore, total: Topic, height: int) -> int:
    """Return a total as it was after a block, in minor units.

    Args:
        store: The store to read.
        total: The result of ``Topic.supply`` or ``Topic.locked``.
        height: The height of a stored block.
    """
    start = total + encode_height(height + 1)
    stop = total + CURRENT + b"\0"  # The bound is exclusive, so the extra byte includes CURRENT.
    for _, value in TOTALS.scan(store, start, stop, limit=1):
        return value
    return 0


def totals_in_records(records: Iterable[tuple[bytes, StateRecord]]) -> Counter[Topic]:
    """Sum the supplies and locked amounts in the given ``(key, record)`` pairs of the state."""
    totals: Counter[Topic] = Counter()
    for key, leaf in records:
        if key.startswith(Asset.prefix):
            asset = msgspec.msgpack.decode(leaf.value, type=Asset)
            totals[Topic.supply(asset.id)] += asset.supply
        elif key.startswith(Settlement.prefix):
            for leg in msgspec.msgpack.decode(leaf.value, type=Settlement).locked_legs():
                totals[Topic.locked(leg.giver, leg.asset)] += leg.amount
    return totals


def changes_in_receipts(receipts: Iterable[Receipt]) -> Counter[Topic]:
    """Return the net change that transactions made to each total."""
    changes: Counter[Topic] = Counter()
    for receipt in receipts:
        for event in receipt.events:
            if type(event) is Transferred:
                continue  # This is by far the most common event.
            if type(event) is Minted:
                changes[Topic.supply(event.asset)] += event.amount
            elif type(event) is Burned:
                changes[Topic.supply(event.asset)] -= event.amount
            elif type(event) is Locked:
                changes[Topic.locked(event.giver, event.asset)] += event.amount
            elif type(event) is Delivered:  # A locked amount was paid out or returned.
                changes[Topic.locked(event.giver, event.asset)] -= event.amount
    return changes


def add_to_totals(
    batch: Batch, store: KeyValueStore, changes: Mapping[Topic, int], height: int | None
) -> None:
    """Add changes to the current totals, and keep the previous values.

    Args:
        batch: The batch to add to. All earlier batches that change totals must have been written.
        store: The store that holds the current values.
        changes: The amount to add to each total.
        height: The height of the block that made the changes. It is None for the initial state,
            which has no previous values.
    """
    for total, change in changes.items():
        if change == 0:
            continue
        before = TOTALS.get(store, total + CURRENT) or 0
        if height is not None:
            TOTALS.put(batch, total + encode_height(height), before)
        if before + change == 0:
            batch.delete(total + CURRENT)
        else:
            TOTALS.put(batch, total + CURRENT, before + change)


def rebase_totals(batch: Batch, store: KeyValueStore, current: Mapping[Topic, int]) -> None:
    """Correct the totals at the end of a restore from a snapshot.

    A restore stores the snapshot's blocks first and its state last. The blocks therefore changed
    each total as if it had started at zero. All rows of a total are therefore wrong by the same
    amount, which is the difference between its true and its stored current value.

    Args:
        batch: The batch to add to.
        store: The store with the uncorrected rows.
        current: The true current value of every total that is not zero.
    """
    for prefix in (SUPPLY_PREFIX, LOCKED_PREFIX):
        for key, value in TOTALS.scan(store, prefix, prefix_end(prefix)):
            total = Topic(key[: -len(CURRENT)])
            if key.endswith(CURRENT):
                # The last loop writes this row again, unless the true value is zero.
                batch.delete(key)
            else:
                stored_current = TOTALS.get(store, total + CURRENT) or 0
                TOTALS.put(batch, key, value + current.get(total, 0) - stored_current)
    for total, value in current.items():
        if value != 0:
            TOTALS.put(batch, total + CURRENT, value)
