"""Edge cases of asset policies and sandbox licences."""

import pytest
from msgspec.structs import replace

from ledger.errors import InvalidOperation
from ledger.instruments.assets import AuthoriseHolder
from ledger.instruments.organisations import Sandbox
from ledger.records import Asset, AssetClass, AssetPolicy
from ledger.values import Amount
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, make_economy, make_genesis
from tests.support.operations import affirm, create, grant, leg, mint, pay, propose_settlement

TRIAL = "bank/TRIAL"
SANDBOX = Sandbox(asset=TRIAL, supply_max=Amount(100), holders_max=2)
RESTRICTED = AssetPolicy(holder_authorisation=True)


def authorise(name: str, asset: str = TRIAL, *, allowed: bool = True) -> AuthoriseHolder:
    return AuthoriseHolder(None, asset, address(name), allowed)


@pytest.fixture
def chain() -> Chain:
    return Chain(make_economy())


def start_sandbox(chain: Chain) -> int:
    """Replace the bank's e-money licence with a sandbox, create its asset, and return its end."""
    until_ms = chain.until()
    chain.expect_ok("central", grant("bank", AssetClass.E_MONEY, until_ms, SANDBOX))
    chain.expect_ok("bank", create(TRIAL, policy=RESTRICTED))
    return until_ms


def test_a_settlement_of_an_asset_that_requires_a_memo_needs_one() -> None:
    chain = Chain(make_genesis(policy=AssetPolicy(memo_required=True)))
    proposal = propose_settlement(chain.until(), leg("alice", "bob", MYR, 1))
    chain.expect_failure("memo_required", "alice", proposal)
    chain.expect_ok("alice", proposal, memo="invoice 7")


def test_the_issuer_is_exempt_from_transfer_limits_in_a_settlement() -> None:
    chain = Chain(make_genesis(policy=AssetPolicy(transfer_max=Amount(5), day_max=Amount(5))))
    chain.expect_ok("issuer", mint("issuer", 6))
    chain.expect_ok("issuer", propose_settlement(chain.until(), leg("issuer", "bob", MYR, 6)))
    chain.expect_failure(
        "transfer_limit_exceeded",
        "bob",
        propose_settlement(chain.until(), leg("bob", "alice", MYR, 6)),
    )


def test_a_register_can_be_created_but_cannot_restrict_its_holders(chain: Chain) -> None:
    chain.expect_ok("land", create("land/PERAK", AssetClass.LAND, issuer="land"))
    with pytest.raises(InvalidOperation):
        chain.wire("land", create("land/KEDAH", AssetClass.LAND, RESTRICTED, issuer="land"))


def test_a_missing_licence_is_reported_before_any_other_reason_not_to_mint(chain: Chain) -> None:
    until_ms = chain.until()
    chain.expect_ok("central", grant("bank", AssetClass.E_MONEY, until_ms))
    chain.expect_failure(
        "licence_missing", "issuer", mint("alice", 2**63 - 1), time_ms=until_ms + 1
    )


def test_a_sandbox_licence_does_not_allow_minting_another_asset(chain: Chain) -> None:
    chain.expect_ok("bank", create("bank/OTHER"))
    start_sandbox(chain)
    chain.expect_failure("sandbox_exceeded", "issuer", mint("alice", 1, "bank/OTHER"))


def test_a_sandbox_licence_does_not_cover_another_asset_that_restricts_its_holders(
    chain: Chain,
) -> None:
    chain.expect_ok("bank", create("bank/OTHER", policy=RESTRICTED))
    chain.expect_ok("issuer", authorise("alice", "bank/OTHER"), mint("alice", 1, "bank/OTHER"))
    start_sandbox(chain)
    chain.expect_failure("sandbox_exceeded", "issuer", mint("alice", 1, "bank/OTHER"))


def test_a_sandboxed_asset_circulates_until_the_last_millisecond_of_its_licence(
    chain: Chain,
) -> None:
    until_ms = start_sandbox(chain)
    chain.expect_ok("issuer", authorise("alice"), authorise("bob"), mint("alice", 5, TRIAL))
    chain.expect_ok("alice", pay("bob", 1, TRIAL), time_ms=until_ms)
    chain.expect_failure("licence_missing", "alice", pay("bob", 1, TRIAL), time_ms=until_ms + 1)


def test_an_asset_outside_a_sandbox_circulates_after_the_licence_has_ended(chain: Chain) -> None:
    asset = "bank/CLUB"
    chain.expect_ok("bank", create(asset, policy=RESTRICTED))
    chain.expect_ok(
        "issuer", authorise("alice", asset), authorise("bob", asset), mint("alice", 5, asset)
    )
    until_ms = chain.until()
    chain.expect_ok("central", grant("bank", AssetClass.E_MONEY, until_ms))
    chain.expect_ok("alice", pay("bob", 1, asset), time_ms=until_ms + 1)


def test_only_new_authorisations_count_towards_the_holder_limit_of_a_sandbox(chain: Chain) -> None:
    start_sandbox(chain)
    chain.expect_ok(
        "issuer", authorise("alice"), authorise("alice"), authorise("carol", allowed=False)
    )
    chain.expect_ok("issuer", authorise("alice", allowed=False), authorise("bob"))
    chain.expect_failure("sandbox_exceeded", "issuer", authorise("carol"))


def test_a_new_asset_has_the_given_properties_and_no_supply(chain: Chain) -> None:
    chain.expect_ok("bank", replace(create(TRIAL, policy=RESTRICTED), name="Trial", decimals=3))
    assert chain.state.asset(TRIAL) == Asset(
        id=TRIAL,
        name="Trial",
        asset_class=AssetClass.E_MONEY,
        decimals=3,
        issuer=address("issuer"),
        policy=RESTRICTED,
        supply=Amount(0),
    )


def test_an_issuer_needs_no_authorisation_to_deliver_its_locked_units(chain: Chain) -> None:
    start_sandbox(chain)
    chain.expect_ok("issuer", authorise("alice"), mint("issuer", 5, TRIAL))
    sale = propose_settlement(chain.until(), leg("issuer", "alice", TRIAL, 5), witnesses=("carol",))
    chain.expect_ok("carol", affirm(chain.propose("issuer", sale)))
    assert chain.balance("alice", TRIAL) == 5


def test_a_sandbox_for_another_asset_does_not_stop_settlements_of_an_open_asset(
    chain: Chain,
) -> None:
    start_sandbox(chain)
    sale = propose_settlement(chain.until(), leg("alice", "bob", MYR, 5), witnesses=("carol",))
    chain.expect_ok("carol", affirm(chain.propose("alice", sale)))
