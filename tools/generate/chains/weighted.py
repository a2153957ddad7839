"""A genesis in which the main accounts have keys below, at and above its transfer threshold."""

from msgspec.structs import replace

from ledger.genesis import Genesis, records_by_key
from ledger.operation import Operation
from ledger.records import Account, Record
from tests.support.genesis import address, key_weight, make_economy


def weighted_economy(*additions: Record) -> Genesis:
    """Return ``make_economy`` with more records, and with three keys in the main accounts.

    The key ``alice`` meets the admin threshold, and ``alice clerk`` only the transfer threshold.
    ``alice intern`` meets neither, but meets the admin threshold together with ``alice clerk``.
    """
    genesis = make_economy()
    records = {**genesis.records, **records_by_key(*additions)}
    for name in ("alice", "bob", "bank", "issuer", "central", "land", "police"):
        key = Account.key(address(name))
        keys = key_weight(name, 3), key_weight(f"{name} clerk", 2), key_weight(f"{name} intern", 1)
        records[key] = replace(records[key], keys=keys, transfer_threshold=2, admin_threshold=3)
    return replace(genesis, records=records)


def by(source: str, operation: Operation) -> Operation:
    """Return the operation with a named account as its source."""
    return replace(operation, source=address(source))
