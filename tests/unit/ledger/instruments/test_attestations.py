"""Attesting and revoking documents, including attempts by strangers and by thieves."""

import pytest
from msgspec.structs import replace

from ledger.errors import GenesisError
from ledger.genesis import genesis_json, parse_genesis, successor_genesis, validate_genesis
from ledger.instruments.accounts import SetKeys
from ledger.instruments.attestations import Attestation
from ledger.instruments.organisations import RevokeLicence
from ledger.records import AssetClass
from ledger.values import TimeMs
from tests.support.chain import Chain
from tests.support.genesis import key_weight, make_economy
from tests.support.operations import DOCUMENT, attest, freeze, grant, revoke


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


def attestation(chain: Chain, organisation: str) -> Attestation:
    record = chain.state.record(Attestation.key(DOCUMENT, organisation))
    assert isinstance(record, Attestation)
    return record


def test_an_attestation_is_valid_up_to_its_expiry(chain: Chain) -> None:
    time_ms = chain.next_time_ms
    until_ms = chain.until()
    chain.expect_ok("bank", attest("bank", until_ms))
    record = attestation(chain, "bank")
    assert record == Attestation(time_ms=time_ms, until_ms=until_ms, revoked_ms=None)
    assert [record.status(until_ms), record.status(until_ms + 1)] == ["valid", "expired"]


def test_the_expiry_must_not_be_in_the_past(chain: Chain) -> None:
    chain.expect_failure("until_out_of_range", "bank", attest("bank", chain.next_time_ms - 1))
    chain.expect_ok("bank", attest("bank", chain.next_time_ms))


def test_only_the_admin_attests_and_revokes_for_an_organisation(chain: Chain) -> None:
    chain.expect_failure("organisation_unknown", "bank", attest("nobody"))
    for stranger in ("alice", "thaibank", "police"):
        chain.expect_failure("not_organisation_admin", stranger, attest("bank"))
    chain.expect_ok("bank", attest("bank"))
    for stranger in ("alice", "thaibank", "police"):
        chain.expect_failure("not_organisation_admin", stranger, revoke("bank"))


def test_a_stranger_who_attests_first_neither_blocks_nor_revokes_the_issuer(chain: Chain) -> None:
    chain.expect_ok("thaibank", attest("thaibank"), revoke("thaibank"))
    chain.expect_failure("attestation_unknown", "bank", revoke("bank"))
    chain.expect_ok("bank", attest("bank"))
    assert attestation(chain, "bank").status(chain.next_time_ms) == "valid"


def test_an_expiry_cannot_be_extended(chain: Chain) -> None:
    chain.expect_ok("bank", attest("bank", chain.next_time_ms))
    chain.expect_failure("attestation_exists", "bank", attest("bank"))


def test_a_revocation_is_irreversible_and_outranks_an_expiry(chain: Chain) -> None:
    chain.expect_ok("bank", attest("bank", chain.next_time_ms))
    chain.expect_ok("bank", revoke("bank"))
    chain.expect_failure("attestation_revoked", "bank", attest("bank"))
    chain.expect_failure("attestation_revoked", "bank", revoke("bank"))
    assert attestation(chain, "bank").status(chain.next_time_ms) == "revoked"


def test_an_everyday_key_can_attest_but_not_revoke(chain: Chain) -> None:
    chain.expect_ok("bank", SetKeys(None, (key_weight("bank"), key_weight("safe")), 1, 2))
    chain.expect_ok("bank", attest("bank"))
    chain.expect_failure("insufficient_signatures", "bank", revoke("bank"))
    chain.expect_ok("bank+safe", revoke("bank"))


def test_an_organisation_without_a_licence_can_revoke_but_not_attest(chain: Chain) -> None:
    chain.expect_ok("bank", attest("bank"))
    for organisation in ("bank", "thaibank"):
        chain.expect_ok("central", RevokeLicence(None, organisation, AssetClass.MEMBERSHIP))
    chain.expect_failure("licence_missing", "thaibank", attest("thaibank"))
    chain.expect_ok("bank", revoke("bank"))
    chain.expect_ok("central", grant("thaibank", AssetClass.MEMBERSHIP, chain.until()))
    chain.expect_ok("thaibank", attest("thaibank"))


def test_a_freeze_stops_the_thief_of_an_admin_key_from_attesting(chain: Chain) -> None:
    chain.expect_ok("police", freeze("bank", chain.until()))
    chain.expect_failure("account_frozen", "bank", attest("bank"))


def test_a_revocation_survives_a_genesis_export(chain: Chain) -> None:
    chain.expect_ok("bank", attest("bank"), revoke("bank"))
    state = ((key, chain.state.record(key)) for key in chain.state.keys(b""))
    records = [(key, record) for key, record in state if record]
    exported = successor_genesis(
        chain.genesis, records, TimeMs(1), chain.genesis.validators, idempotency_entries=()
    )
    successor = Chain(parse_genesis(genesis_json(exported)))
    successor.expect_failure("attestation_revoked", "bank", attest("bank"))


def test_an_attester_in_a_genesis_must_exist(chain: Chain) -> None:
    record = Attestation(time_ms=TimeMs(1), until_ms=None, revoked_ms=None)
    records = {**chain.genesis.records, Attestation.key(DOCUMENT, "nobody"): record}
    with pytest.raises(GenesisError, match="organisation nobody does not exist"):
        validate_genesis(replace(chain.genesis, records=records))
