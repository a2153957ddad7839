"""Edge cases of titles: registration, charges, caveats, discharge and retirement."""

import pytest
from msgspec.structs import replace

from ledger.context import ExecutionContext
from ledger.errors import InvalidName, InvalidOperation
from ledger.execution import simulate
from ledger.instruments.accounts import SetStatus
from ledger.instruments.assets import Burn
from ledger.instruments.organisations import RevokeLicence
from ledger.instruments.titles import TitleDischarged, TitleEncumbered
from ledger.records import AccountStatus, Asset, AssetClass
from ledger.values import AMOUNT_MAX, Amount, Digest, Height, TimeMs
from tests.support.chain import Chain
from tests.support.genesis import LAND, MYR, address, make_economy
from tests.support.operations import (
    DOCUMENT,
    LOT,
    OTHER_DOCUMENT,
    caveat,
    charge,
    discharge,
    pay,
    set_asset,
    title,
)

SIX_YEARS_DAYS = 6 * 366


@pytest.fixture
def chain() -> Chain:
    """Return a chain with a title of which alice has two shares and bob has one."""
    chain = Chain(make_economy())
    chain.expect_ok("land", title(alice=2, bob=1))
    return chain


def documents(chain: Chain) -> list[Digest]:
    """Return the documents of the title's encumbrances, highest priority first."""
    record = chain.state.asset(LOT)
    assert record is not None
    return [encumbrance.document for encumbrance in record.encumbrances]


def surrender(chain: Chain) -> None:
    """Transfer all shares of the title to the registrar."""
    chain.expect_ok("alice+bob", pay("land", 2, LOT), pay("land", 1, LOT, source="bob"))


# --- Registration ---


def test_a_reference_must_be_well_formed(chain: Chain) -> None:
    with pytest.raises(InvalidName):
        chain.wire("land", title("GRN:1", alice=1))


def test_the_shares_of_a_title_add_up_to_at_most_the_largest_amount(chain: Chain) -> None:
    chain.expect_ok("land", title("A", alice=AMOUNT_MAX - 1, bob=1))
    with pytest.raises(InvalidOperation):
        chain.wire("land", title("B", alice=AMOUNT_MAX, bob=1))


def test_a_title_cannot_be_registered_in_a_currency_or_in_another_title(chain: Chain) -> None:
    chain.expect_failure("wrong_class", "issuer", title(register=MYR, alice=1))
    chain.expect_failure("wrong_class", "land", title(register=LOT, alice=1))


def test_the_first_owners_must_be_registered_and_active(chain: Chain) -> None:
    chain.expect_failure("account_unknown", "land", title("A", alice=1, mallory=1))
    chain.expect_ok("bank", SetStatus(None, address("carol"), AccountStatus.SUSPENDED))
    chain.expect_failure("account_suspended", "land", title("A", carol=1))


def test_a_registrar_without_a_licence_cannot_register_titles_or_caveats(chain: Chain) -> None:
    chain.expect_ok("central", RevokeLicence(None, "land", AssetClass.LAND))
    chain.expect_failure("licence_missing", "land", title("A", alice=1))
    chain.expect_failure("licence_missing", "land", caveat("carol", chain.until()))


# --- Charges ---


def test_a_currency_cannot_be_charged_even_by_all_of_its_holders(chain: Chain) -> None:
    everything = charge("bank", "alice", "bob", "carol", title=MYR)
    chain.expect_failure("owner_missing", "alice+bob+carol", everything)


def test_a_retired_title_cannot_be_charged(chain: Chain) -> None:
    surrender(chain)
    chain.expect_ok("land", Burn(None, LOT, Amount(3)))
    chain.expect_failure("owner_missing", "carol", charge("carol", "carol"))


def test_the_holder_of_an_encumbrance_must_be_registered(chain: Chain) -> None:
    chain.expect_failure("account_unknown", "alice+bob", charge("mallory", "alice", "bob"))
    chain.expect_failure("account_unknown", "land", caveat("mallory", chain.until()))


def test_the_owner_that_a_caveat_names_must_be_registered(chain: Chain) -> None:
    """Otherwise the state could not be exported to a genesis."""
    chain.expect_failure("account_unknown", "land", caveat("carol", chain.until(), "mallory"))


def test_two_encumbrances_cannot_have_the_same_document(chain: Chain) -> None:
    chain.expect_ok("alice+bob", charge("bank", "alice", "bob", document=OTHER_DOCUMENT))
    claim = caveat("carol", chain.until())
    chain.expect_failure("encumbrance_exists", "land", claim)
    _, message, _ = simulate(chain.state, chain.transaction("land", claim), chain.next_time_ms)
    assert "use another document" in message
    chain.expect_ok("land", replace(claim, document=DOCUMENT))


# --- Caveats ---


def test_a_caveat_needs_a_title_and_not_a_register(chain: Chain) -> None:
    chain.expect_failure("wrong_class", "land", replace(caveat("carol", chain.until()), title=LAND))


@pytest.mark.parametrize("holder", ["carol", "land"])
def test_a_caveat_ends_between_now_and_six_years_ahead(chain: Chain, holder: str) -> None:
    chain.expect_failure(
        "until_out_of_range", "land", caveat(holder, TimeMs(chain.next_time_ms - 1))
    )
    chain.expect_failure(
        "until_out_of_range", "land", caveat(holder, TimeMs(chain.until(SIX_YEARS_DAYS) + 1))
    )
    chain.expect_ok("land", caveat(holder, chain.until(SIX_YEARS_DAYS)))


def test_only_the_registrar_may_hold_a_caveat_without_an_end(chain: Chain) -> None:
    chain.expect_failure("until_out_of_range", "land", caveat("carol", None))
    chain.expect_ok("land", caveat("land", None))


def test_a_caveat_binds_until_its_last_millisecond(chain: Chain) -> None:
    until_ms = chain.until()
    chain.expect_ok("land", caveat("carol", until_ms))
    chain.expect_failure("consent_missing", "alice", pay("dave", 1, LOT), time_ms=until_ms)
    chain.expect_ok("alice", pay("dave", 1, LOT), time_ms=until_ms + 1)


def test_the_holder_of_a_caveat_may_consent_in_a_transaction_with_other_operations(
    chain: Chain,
) -> None:
    """Only a charge requires the transfer to be the only operation."""
    chain.expect_ok("land", caveat("carol", chain.until()))
    chain.expect_ok("alice+carol", pay("dave", 1, LOT), pay("bob", 1, LOT))


def test_a_caveat_against_one_owner_binds_only_that_owner(chain: Chain) -> None:
    chain.expect_ok("land", caveat("carol", chain.until(), owner="alice"))
    chain.expect_failure("consent_missing", "alice", pay("dave", 1, LOT))
    chain.expect_ok("bob", pay("dave", 1, LOT))


@pytest.mark.parametrize(
    ("late_ms", "expected"), [(0, [OTHER_DOCUMENT, DOCUMENT]), (1, [DOCUMENT])]
)
def test_a_new_encumbrance_removes_only_the_caveats_that_have_lapsed(
    chain: Chain, late_ms: int, expected: list[Digest]
) -> None:
    until_ms = chain.until()
    chain.expect_ok("land", caveat("carol", until_ms))
    chain.expect_ok("alice+bob+carol", charge("bank", "alice", "bob"), time_ms=until_ms + late_ms)
    assert documents(chain) == expected


# --- Discharge and retirement ---


def test_a_discharge_removes_only_the_encumbrance_that_it_names(chain: Chain) -> None:
    bank = address("bank")
    carol = address("carol")
    charged = chain.send("alice+bob", charge("bank", "alice", "bob"))
    assert charged.events == (TitleEncumbered(LOT, bank, DOCUMENT, is_charge=True),)
    entered = chain.send("land", caveat("carol", chain.until()))
    assert entered.events == (TitleEncumbered(LOT, carol, OTHER_DOCUMENT, is_charge=False),)
    assert chain.send("carol", discharge(OTHER_DOCUMENT)).events == (
        TitleDischarged(LOT, carol, OTHER_DOCUMENT, ()),
    )
    assert documents(chain) == [DOCUMENT]
    chain.expect_failure("encumbrance_unknown", "bank", discharge(OTHER_DOCUMENT))


def test_an_owner_cannot_discharge_a_caveat_but_the_registrar_can(chain: Chain) -> None:
    chain.expect_ok("land", caveat("carol", chain.until()))
    chain.expect_failure("not_issuer", "alice", discharge(OTHER_DOCUMENT))
    chain.expect_ok("land", discharge(OTHER_DOCUMENT))


def test_a_title_is_retired_only_as_a_whole(chain: Chain) -> None:
    surrender(chain)
    chain.expect_failure("wrong_class", "land", Burn(None, LOT, Amount(2)))
    chain.expect_ok("land", Burn(None, LOT, Amount(3)))


@pytest.mark.parametrize("owner", [None, "land"])
def test_retiring_an_encumbered_title_needs_consent(chain: Chain, owner: str | None) -> None:
    surrender(chain)
    chain.expect_ok("land", caveat("carol", chain.until(), owner))
    chain.expect_failure("consent_missing", "land", Burn(None, LOT, Amount(3)))
    chain.expect_ok("land+carol", Burn(None, LOT, Amount(3)))


# --- Settings that a title takes from its register ---


def test_a_title_has_the_current_terms_of_its_register(chain: Chain) -> None:
    chain.expect_ok("land", replace(set_asset(LAND, "land"), terms=DOCUMENT))
    record = chain.state.asset(LOT)
    assert record is not None
    assert record.terms == DOCUMENT


def test_a_title_without_its_register_counts_as_unknown(chain: Chain) -> None:
    records = {Asset.key(LOT): chain.state.asset(LOT)}
    context = ExecutionContext(records.get, chain.chain_id, Height(1), chain.next_time_ms)
    assert context.asset(LOT) is None
