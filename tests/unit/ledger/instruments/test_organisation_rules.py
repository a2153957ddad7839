"""Edge cases of organisations and licences, and the threshold at which an admin must sign."""

from typing import Any

import pytest
from msgspec.structs import replace

from ledger.errors import InvalidName, InvalidOperation, InvalidText
from ledger.instruments.accounts import AccountRegistered, AdoptAccount, SetKeys, SetStatus
from ledger.instruments.assets import AuthoriseHolder, Burn
from ledger.instruments.organisations import (
    Licence,
    LicenceSet,
    OrganisationRegistered,
    RegisterOrganisation,
    RevokeLicence,
)
from ledger.operation import Operation
from ledger.records import AccountStatus, AssetClass, Organisation
from ledger.validators import Chamber
from ledger.values import TIME_MS_MAX, Amount, Height, TimeMs
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, key_weight, make_account, make_economy
from tests.support.operations import LOT, charge, create, grant, mint, pay, register, title

NEW_BANK = RegisterOrganisation(
    source=None,
    organisation="newbank",
    name="New Bank",
    kind=Chamber.COMMERCIAL,
    keys=(key_weight("newbank"),),
    transfer_threshold=1,
    admin_threshold=1,
)
ADOPT_ALICE = AdoptAccount(None, "thaibank", address("alice"))
SECURITY_LICENCE = grant("bank", AssetClass.SECURITY, TIME_MS_MAX)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


def add_admin_key(chain: Chain, name: str) -> None:
    """Make the account's admin threshold require the key "officer" in addition to its own."""
    chain.expect_ok(name, SetKeys(None, (key_weight(name), key_weight("officer")), 1, 2))


# --- Organisations ---


def test_a_new_organisation_has_an_admin_account_the_lowest_weight_and_no_powers(
    chain: Chain,
) -> None:
    admin = address("newbank")
    receipt = chain.send("central", NEW_BANK)
    assert receipt.events == (
        OrganisationRegistered("newbank", admin, address("central"), "central"),
    )
    assert chain.state.organisation("newbank") == Organisation(
        id="newbank", name="New Bank", kind=Chamber.COMMERCIAL, weight=1, powers=(), admin=admin
    )
    expected = replace(make_account("newbank", "newbank"), created_height=Height(1))
    assert chain.state.account(admin) == expected


def test_revoking_its_licence_stops_a_member_from_taking_a_new_admins_address(chain: Chain) -> None:
    def race(number: int) -> list[str]:
        theft = chain.transaction("bank", replace(register("newbank"), number=number))
        admission = chain.transaction("central", replace(NEW_BANK, number=number))
        return [receipt.code for receipt in chain.execute(theft, admission).receipts]

    assert race(0) == race(1) == ["ok", "account_exists"]
    chain.expect_ok("central", RevokeLicence(None, "bank", AssetClass.MEMBERSHIP))
    assert race(1) == ["licence_missing", "account_exists"]
    assert race(2) == ["licence_missing", "ok"]


def test_a_regulator_needs_no_licence_to_take_a_new_admins_address(chain: Chain) -> None:
    chain.expect_ok("central", RevokeLicence(None, "central", AssetClass.MEMBERSHIP))
    chain.expect_ok("central", replace(NEW_BANK, organisation="decoy"))
    chain.expect_failure("account_exists", "central", NEW_BANK)


def test_registering_an_organisation_needs_the_membership_power(chain: Chain) -> None:
    chain.expect_failure("power_missing", "police", NEW_BANK)


def test_a_new_organisation_cannot_replace_an_organisation_or_an_account(chain: Chain) -> None:
    chain.expect_failure("organisation_exists", "central", replace(NEW_BANK, organisation="bank"))
    chain.expect_failure(
        "account_exists", "central", replace(NEW_BANK, keys=(key_weight("alice"),))
    )


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"organisation": "New Bank"}, InvalidName),
        ({"name": "New\nBank"}, InvalidText),
        ({"admin_threshold": 2}, InvalidOperation),
    ],
)
def test_a_malformed_organisation_is_rejected(
    chain: Chain, changes: dict[str, Any], error: type[Exception]
) -> None:
    with pytest.raises(error):
        chain.wire("central", replace(NEW_BANK, **changes))


def test_only_the_admin_account_exercises_the_powers_of_an_organisation(chain: Chain) -> None:
    chain.expect_ok("central", register("clerk", "central"))
    chain.expect_failure("not_organisation_admin", "clerk", SECURITY_LICENCE)


# --- Sponsoring accounts ---


def test_sponsoring_an_account_needs_a_membership_licence(chain: Chain) -> None:
    chain.expect_ok("central", RevokeLicence(None, "thaibank", AssetClass.MEMBERSHIP))
    chain.expect_failure("licence_missing", "thaibank", register("erin", "thaibank"))
    chain.expect_failure("licence_missing", "thaibank+alice", ADOPT_ALICE)


def test_only_the_admin_of_the_new_sponsor_can_adopt_an_account(chain: Chain) -> None:
    chain.expect_failure("not_organisation_admin", "dave+alice", ADOPT_ALICE)
    assert chain.send("thaibank+alice", ADOPT_ALICE).events == (
        AccountRegistered(address("alice"), "thaibank", address("thaibank")),
    )


# --- Licences ---


def test_a_licence_needs_a_printable_scope_and_a_registered_holder(chain: Chain) -> None:
    with pytest.raises(InvalidText):
        chain.wire("central", replace(SECURITY_LICENCE, scope="a\nb"))
    chain.expect_failure(
        "organisation_unknown", "central", replace(SECURITY_LICENCE, holder="newbank")
    )


def test_a_grant_stores_and_reports_the_licence(chain: Chain) -> None:
    until_ms = chain.until()
    receipt = chain.send("central", grant("bank", AssetClass.LAND, until_ms))
    assert receipt.events == (
        LicenceSet("bank", AssetClass.LAND, until_ms, address("central"), "central"),
    )
    assert chain.state.record(Licence.key("bank", AssetClass.LAND)) == Licence(
        holder="bank",
        licence_class=AssetClass.LAND,
        regulator="central",
        scope="trial",
        until_ms=until_ms,
        sandbox=None,
    )


def test_a_revoked_licence_ends_one_millisecond_before_the_block(chain: Chain) -> None:
    until_ms = TimeMs(chain.next_time_ms - 1)
    receipt = chain.send("central", RevokeLicence(None, "bank", AssetClass.E_MONEY))
    assert receipt.events == (
        LicenceSet("bank", AssetClass.E_MONEY, until_ms, address("central"), "central"),
    )


def test_another_regulator_cannot_replace_a_licence_until_it_has_ended(chain: Chain) -> None:
    until_ms = chain.until()
    chain.expect_ok("central", replace(SECURITY_LICENCE, until_ms=until_ms))
    chain.expect_failure("foreign_licence", "regulator", SECURITY_LICENCE, time_ms=until_ms)
    chain.expect_ok("regulator", SECURITY_LICENCE, time_ms=until_ms + 1)


# --- Thresholds ---


@pytest.mark.parametrize(
    ("actor", "operation"),
    [
        ("central", NEW_BANK),
        ("central", SECURITY_LICENCE),
        ("central", RevokeLicence(None, "bank", AssetClass.E_MONEY)),
        ("bank", register("erin")),
        ("bank", create("bank/NEW")),
        ("bank", SetStatus(None, address("alice"), AccountStatus.SUSPENDED)),
        ("alice", SetKeys(None, (key_weight("alice"),), 1, 1)),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_an_administrative_operation_needs_the_admin_threshold(
    chain: Chain, actor: str, operation: Operation
) -> None:
    add_admin_key(chain, actor)
    chain.expect_failure("insufficient_signatures", actor, operation)
    chain.expect_ok(f"{actor}+officer", operation)


@pytest.mark.parametrize("party", ["thaibank", "alice"])
def test_an_adoption_needs_the_admin_threshold_of_both_parties(chain: Chain, party: str) -> None:
    add_admin_key(chain, party)
    chain.expect_failure("insufficient_signatures", "thaibank+alice", ADOPT_ALICE)
    chain.expect_ok("thaibank+alice+officer", ADOPT_ALICE)


def test_an_issuer_needs_only_its_transfer_threshold(chain: Chain) -> None:
    add_admin_key(chain, "issuer")
    authorisation = AuthoriseHolder(None, MYR, address("alice"), True)
    chain.expect_ok("issuer", mint("issuer", 2), Burn(None, MYR, Amount(1)), authorisation)


def test_a_cosigner_needs_only_its_transfer_threshold(chain: Chain) -> None:
    add_admin_key(chain, "bob")
    chain.expect_ok("alice+bob", pay("carol", 1, source="bob"))
    chain.expect_ok("land", title(alice=1))
    chain.expect_ok("alice", charge("bob", "alice"))
    chain.expect_ok("alice+bob", pay("carol", 1, LOT))


def test_a_new_account_must_be_able_to_reach_its_thresholds(chain: Chain) -> None:
    with pytest.raises(InvalidOperation):
        chain.wire("bank", replace(register("erin"), admin_threshold=2))


def test_revoking_a_licence_needs_the_power_of_its_class(chain: Chain) -> None:
    chain.expect_failure("power_missing", "police", RevokeLicence(None, "bank", AssetClass.E_MONEY))


def test_only_the_sponsor_can_reactivate_an_account(chain: Chain) -> None:
    chain.expect_ok("bank", SetStatus(None, address("alice"), AccountStatus.SUSPENDED))
    reactivation = SetStatus(None, address("alice"), AccountStatus.ACTIVE)
    chain.expect_failure("not_organisation_admin", "bob", reactivation)
    chain.expect_ok("bank", reactivation)
