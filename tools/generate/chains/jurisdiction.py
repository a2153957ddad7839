"""The genesis that the cases about titles, settlements and orders share."""

from typing import Final

from msgspec.structs import replace

from ledger.genesis import Genesis, organisation_records, records_by_key
from ledger.records import Account, AccountStatus, AssetClass, Record
from ledger.validators import Chamber
from ledger.values import DAY_MS, TimeMs
from tests.support.genesis import (
    GENESIS_TIME_MS,
    address,
    key_weight,
    make_account,
    make_economy,
    make_organisation,
)

_FROZEN_UNTIL_MS: Final = TimeMs(GENESIS_TIME_MS + 366 * DAY_MS)


def make_jurisdiction(*extra_records: dict[bytes, Record]) -> Genesis:
    """Return the network of ``make_economy`` with more participants and any extra records.

    - ``customs`` and ``tax`` are two more agencies.
    - ``officer``, ``clerk`` and ``surveyor`` are ordinary accounts of police, court and land.
    - ``frank`` is frozen, ``sam`` is suspended, and ``mallory`` is never registered.
    - The admin accounts of police, court, land and bank have a second key, such as ``police desk``,
      which reaches the transfer threshold but not the admin threshold.
    """
    genesis = make_economy()
    records = dict(genesis.records)
    for name in ("customs", "tax"):
        agency = make_organisation(name, Chamber.GOVERNMENT, AssetClass.ENFORCEMENT)
        records |= organisation_records(agency)
        records |= records_by_key(make_account(name, name))
    records |= records_by_key(
        make_account("officer", "police"),
        make_account("clerk", "court"),
        make_account("surveyor", "land"),
        replace(make_account("frank", "bank"), frozen_until_ms=_FROZEN_UNTIL_MS),
        replace(make_account("sam", "bank"), status=AccountStatus.SUSPENDED),
    )
    for name in ("police", "court", "land", "bank"):
        keys = (key_weight(name, 2), key_weight(f"{name} desk"))
        admin = replace(make_account(name, name), keys=keys, admin_threshold=2)
        records[Account.key(address(name))] = admin
    for extra in extra_records:
        records |= extra
    return replace(genesis, records=records)
