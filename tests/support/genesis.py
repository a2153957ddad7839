"""Genesis definitions for tests, with keys and accounts that are derived from names.

The test vectors contain these values, so changing them changes the vectors.
"""

from collections.abc import Sequence
from functools import cache
from typing import Final

from msgspec.structs import replace

from ledger.block import block_hash
from ledger.crypto import SigningKey, sha256
from ledger.genesis import (
    DEFAULT_PARAMETERS,
    Genesis,
    asset_records,
    chain_id,
    genesis_block,
    organisation_records,
    records_by_key,
)
from ledger.instruments.accounts import address_of, new_account
from ledger.instruments.organisations import Licence
from ledger.records import (
    REGISTER_CLASSES,
    Account,
    Asset,
    AssetClass,
    AssetPolicy,
    KeyWeight,
    Organisation,
    Parameters,
    Record,
)
from ledger.validators import Chamber, Validator
from ledger.values import Address, Amount, Height, TimeMs

GENESIS_TIME_MS: Final = 1_700_000_000_000
VERSION_1_PARAMETERS: Final = replace(DEFAULT_PARAMETERS, protocol_version=1)
"""Tests and vectors stay at version 1 when a release adds a version, to guard the old rules."""
MYR: Final = "bank/MYR"
OPEN_POLICY: Final = AssetPolicy(
    holder_authorisation=False, transfer_max=None, day_max=None, memo_required=False
)
THB: Final = "thaibank/THB"
LAND: Final = "land/JOHOR"
INVOICES: Final = "bank/INVOICES"


@cache
def make_seed(name: str) -> bytes:
    """Derive the seed of a signing key from a name."""
    return sha256(b"test key " + name.encode())


def make_key(name: str) -> SigningKey:
    """Derive a signing key from a name."""
    return SigningKey(make_seed(name))


def address(name: str) -> Address:
    """Return the address of the default account of a name's key."""
    return address_of(make_key(name).public_key)


def key_weight(name: str, weight: int = 1) -> KeyWeight:
    """Return a name's public key with a weight."""
    return KeyWeight(make_key(name).public_key, weight)


def make_account(name: str, organisation: str) -> Account:
    """Return an account with one key."""
    return new_account(Height(0), organisation, (key_weight(name),), 1, 1, 0)


def make_organisation(name: str, kind: Chamber, *powers: AssetClass) -> Organisation:
    """Return an organisation whose admin account has the same name."""
    return Organisation(name, name.title(), kind, 1, powers, address(name))


def make_asset(asset: str, issuer: str, asset_class: AssetClass = AssetClass.E_MONEY) -> Asset:
    """Return an asset with a supply of zero."""
    decimals = 0 if asset_class in REGISTER_CLASSES else 2
    return Asset(asset, asset, asset_class, decimals, address(issuer), OPEN_POLICY, Amount(0))


def make_genesis(
    *,
    policy: AssetPolicy = OPEN_POLICY,
    parameters: Parameters = VERSION_1_PARAMETERS,
    holders: Sequence[str] = ("alice", "bob", "carol"),
) -> Genesis:
    """Return a network with a regulator and a bank. Each holder has 1,000 minor units of MYR."""
    members = {"regulator": Chamber.GOVERNMENT, "bank": Chamber.COMMERCIAL}
    validators = tuple(
        Validator(
            f"{organisation}-1",
            organisation,
            chamber,
            make_key(f"{organisation} consensus").public_key,
            make_key(f"{organisation} node").public_key,
        )
        for organisation, chamber in members.items()
    )
    asset = replace(make_asset(MYR, "issuer"), policy=policy)
    return Genesis(
        network="test network",
        time_ms=TimeMs(GENESIS_TIME_MS),
        dev=True,
        parameters=parameters,
        validators=validators,
        records={
            **organisation_records(make_organisation("regulator", Chamber.GOVERNMENT)),
            **organisation_records(
                make_organisation("bank", Chamber.COMMERCIAL),
                (AssetClass.E_MONEY, AssetClass.DEPOSIT),
            ),
            **records_by_key(make_account("regulator", "regulator")),
            **records_by_key(
                *(make_account(name, "bank") for name in ("bank", "issuer", *holders))
            ),
            **asset_records(asset, {address(name): 1_000 for name in holders}),
        },
    )


def make_economy() -> Genesis:
    """Return a network with the participants that all instruments need.

    alice, bob and carol hold MYR, and bob and dave hold THB. ``central`` is a regulator, ``land``
    is a land registrar, and ``police`` and ``court`` are enforcement agencies.
    """
    genesis = make_genesis()
    government = {
        "central": (
            AssetClass.E_MONEY,
            AssetClass.DEPOSIT,
            AssetClass.SECURITY,
            AssetClass.LAND,
            AssetClass.RECEIVABLE,
            AssetClass.MEMBERSHIP,
        ),
        "police": (AssetClass.ENFORCEMENT,),
        "court": (AssetClass.ENFORCEMENT,),
        "regulator": (AssetClass.SECURITY,),
        "land": (),
    }
    records = dict(genesis.records)
    del records[Licence.key("bank", AssetClass.DEPOSIT)]
    for name, powers in government.items():
        licences = (AssetClass.LAND,) if name == "land" else ()
        records |= organisation_records(
            make_organisation(name, Chamber.GOVERNMENT, *powers), licences
        )
    records |= organisation_records(
        make_organisation("bank", Chamber.COMMERCIAL), (AssetClass.E_MONEY, AssetClass.RECEIVABLE)
    )
    records |= organisation_records(
        make_organisation("thaibank", Chamber.COMMERCIAL), (AssetClass.E_MONEY,)
    )
    accounts = (make_account(name, name) for name in (*government, "thaibank"))
    records |= records_by_key(*accounts, make_account("dave", "thaibank"))
    baht = {address("dave"): 1_000, address("bob"): 1_000}
    records |= asset_records(make_asset(THB, "thaibank"), baht)
    records |= records_by_key(
        make_asset(LAND, "land", AssetClass.LAND),
        make_asset(INVOICES, "issuer", AssetClass.RECEIVABLE),
    )
    return replace(genesis, records=records)


def chamber_of(name: str) -> Chamber:
    """Return the chamber of a validator named like ``gov-1`` or ``com-1``."""
    return Chamber.GOVERNMENT if name.startswith("gov") else Chamber.COMMERCIAL


def consensus_key(name: str, number: int = 0) -> SigningKey:
    """Return a validator's consensus key. A different number gives a rotated key."""
    return make_key(f"{name} consensus {number}")


def validator(name: str, number: int = 0) -> Validator:
    """Return a named validator. A different number gives rotated keys."""
    keys = consensus_key(name, number).public_key, make_key(f"{name} node {number}").public_key
    return Validator(name, name, chamber_of(name), *keys)


def names(government: int, commercial: int) -> list[str]:
    """Return the names ``gov-1``, ``gov-2``, ... followed by ``com-1``, ``com-2``, ..."""
    return [f"gov-{i}" for i in range(1, government + 1)] + [
        f"com-{i}" for i in range(1, commercial + 1)
    ]


def make_network(government: int = 2, commercial: int = 3) -> Genesis:
    """Return a network with these numbers of validators, and four organisations without one.

    Each organisation has an admin account with its own name and an ordinary account, ``NAME
    clerk``.
    """
    running = names(government, commercial)
    everyone = [*running, "gov-8", "gov-9", "com-8", "com-9"]
    records: dict[bytes, Record] = {}
    for name in everyone:
        records |= organisation_records(make_organisation(name, chamber_of(name)))
        records |= records_by_key(make_account(name, name), make_account(f"{name} clerk", name))
    return Genesis(
        network="electorate",
        time_ms=TimeMs(GENESIS_TIME_MS),
        dev=True,
        parameters=VERSION_1_PARAMETERS,
        validators=tuple(validator(name) for name in running),
        records=records,
    )


@cache
def key_of(member: Validator) -> SigningKey:
    """Return the consensus key of any validator that this module creates."""
    keys = [consensus_key(name, n) for name in names(9, 9) for n in range(3)]
    keys.append(make_key(f"{member.organisation} consensus"))
    return next(key for key in keys if key.public_key == member.consensus_key)


def first_checkpoint(genesis: Genesis) -> str:
    """Return the checkpoint of epoch 0 as ``EPOCH:HASH``."""
    return f"0:{block_hash(chain_id(genesis), genesis_block(genesis)).hex()}"
