"""Secondary indexes for two queries that a range scan of the state's keys cannot answer.

An index entry is called a *relation*, and is stored as a key with an empty value. The key contains
the *topic* of an asset or account (its encoded name, see :class:`storage.schema.Topic`), followed
by the related id. The two queries are:

* The holders of an asset. There is one relation from the asset to each holder's address. An account
  stays in this index when its balance falls to zero. Only an account's first balance of the asset
  causes a write, so a payment between existing holders adds no cost.
* The settlements that currently lock funds of an account. There is one relation from the account to
  each settlement's id.
"""

from functools import lru_cache
from typing import TYPE_CHECKING

import msgspec

from ledger.instruments.settlements import Delivered, Locked, Settlement
from ledger.records import HOLDING_ASSET_OFFSET, Holding
from storage.kv import prefix_end
from storage.schema import RELATION_PREFIX, Topic

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from ledger.execution import BlockOutcome
    from ledger.state import StateRecord
    from storage.kv import Batch, KeyValueStore


def put_relations(batch: Batch, outcome: BlockOutcome) -> None:
    """Add to a batch the relations that an executed block creates or removes."""
    if outcome.height == 0:
        put_record_relations(batch, outcome.state_writes)
        return
    put_holder_relations(batch, outcome.new_keys)
    for receipt in outcome.receipts:
        for event in receipt.events:
            if type(event) is Locked:
                batch.put(_key_prefix(Topic.account(event.giver)) + event.settlement, b"")
            elif type(event) is Delivered:  # The funds were paid out, or returned to the giver.
                batch.delete(_key_prefix(Topic.account(event.giver)) + event.settlement)


def put_holder_relations(batch: Batch, state_keys: Iterable[bytes]) -> None:
    """Add to a batch the relation of each holding among these state keys."""
    for key in state_keys:
        if key.startswith(Holding.prefix):
            batch.put(_holder_key(key), b"")


def put_record_relations(batch: Batch, records: Iterable[tuple[bytes, StateRecord]]) -> None:
    """Add to a batch the relations of the state records of a genesis or a snapshot.

    The events that created such records are not available, so the records themselves are read.
    """
    for key, leaf in records:
        if key.startswith(Holding.prefix):
            batch.put(_holder_key(key), b"")
        elif key.startswith(Settlement.prefix):
            settlement_id = key.removeprefix(Settlement.prefix)
            settlement = msgspec.msgpack.decode(leaf.value, type=Settlement)
            for leg in settlement.locked_legs():
                batch.put(_key_prefix(Topic.account(leg.giver)) + settlement_id, b"")


def related_ids(
    store: KeyValueStore, topic: Topic, after: bytes | None = None, *, descending: bool = False
) -> Iterator[bytes]:
    """Iterate over the holders of an asset, or the settlements that lock an account's funds.

    Args:
        store: The store to read.
        topic: The topic of the asset or the account.
        after: The last id of the previous page, or None to start at the beginning.
        descending: Whether to iterate in descending instead of ascending byte order.

    Yields:
        Addresses for an asset's topic, and settlement ids for an account's topic.
    """
    prefix = _key_prefix(topic)
    start = prefix
    stop = prefix_end(prefix)
    if after is not None:
        if descending:
            stop = prefix + after
        else:
            start = prefix + after + b"\0"  # The smallest key above that of `after`.
    for key, _ in store.iterate(start, stop, reverse=descending):
        yield key[len(prefix) :]


def _key_prefix(topic: Topic) -> bytes:
    # The final zero byte lets `prefix_end` work even if the topic ends in 0xff.
    return RELATION_PREFIX + topic + b"\0"


def _holder_key(holding_key: bytes) -> bytes:
    """Return the key of the relation from a holding's asset to its account."""
    holder = holding_key[len(Holding.prefix) : HOLDING_ASSET_OFFSET]
    return _asset_key_prefix(holding_key[HOLDING_ASSET_OFFSET:]) + holder


@lru_cache(maxsize=1024)  # A restore needs the prefix once for each of millions of holdings.
def _asset_key_prefix(asset: bytes) -> bytes:
    return _key_prefix(Topic.object(f"asset:{asset.decode()}"))
