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

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from ledger.instruments.settlements import Delivered, Locked, Settlement
from ledger.records import HOLDING_ASSET_OFFSET, Holding
from storage.kv import prefix_end
from storage.schema import RELATION_PREFIX, Topic

if TYPE_CHECKING:
    from collections.abc import Iterator

    from ledger.execution import BlockOutcome
    from storage.kv import Batch, KeyValueStore


def put_relations(batch: Batch, outcome: BlockOutcome) -> None:
    """Add to a batch the relations that an executed block creates or removes."""
    for key in outcome.new_keys:
        if key.startswith(Holding.prefix):
            holder = key[len(Holding.prefix) : HOLDING_ASSET_OFFSET]
            asset = key[HOLDING_ASSET_OFFSET:].decode()
            batch.put(_key_prefix(Topic.object(f"asset:{asset}")) + holder, b"")
    if outcome.height == 0:
        _put_inherited_settlements(batch, outcome)
    for receipt in outcome.receipts:
        for event in receipt.events:
            if type(event) is Locked:
                batch.put(_key_prefix(Topic.account(event.giver)) + event.settlement, b"")
            elif type(event) is Delivered:  # The funds were paid out, or returned to the giver.
                batch.delete(_key_prefix(Topic.account(event.giver)) + event.settlement)


def _put_inherited_settlements(batch: Batch, genesis: BlockOutcome) -> None:
    """Index the settlements that are already open in the genesis.

    A genesis from ``mbi genesis export`` carries over the state of an earlier chain. Its open
    settlements have no ``Locked`` events on this chain, so they are read from the state.
    """
    for key, leaf in genesis.state_writes:
        if key.startswith(Settlement.prefix):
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
