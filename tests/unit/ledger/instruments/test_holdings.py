"""A change of a balance keeps the rest of the holding: its daily total and its authorisation."""

from collections.abc import Callable

import pytest

from ledger.instruments.assets import AuthoriseHolder
from ledger.records import AssetPolicy
from ledger.values import DAY_MS, Amount
from tests.support.chain import Chain
from tests.support.genesis import MYR, address, make_genesis
from tests.support.operations import cancel, leg, mint, pay, propose_settlement

DAILY_LIMIT = 100


def authorise(name: str, *, allowed: bool = True) -> AuthoriseHolder:
    return AuthoriseHolder(None, MYR, address(name), allowed)


def receive_transfer(chain: Chain) -> None:
    chain.expect_ok("bob", pay("alice", 7))


def receive_minted_units(chain: Chain) -> None:
    chain.expect_ok("issuer", mint("alice", 7))


def receive_settlement(chain: Chain) -> None:
    chain.expect_ok("bob", propose_settlement(chain.until(), leg("bob", "alice", MYR, 7)))


def renew_authorisation(chain: Chain) -> None:
    chain.expect_ok("issuer", authorise("alice", allowed=False), authorise("alice"))


@pytest.fixture
def chain() -> Chain:
    """Return a chain whose asset has a daily limit and may be held by alice and bob only."""
    policy = AssetPolicy(holder_authorisation=True, day_max=Amount(DAILY_LIMIT))
    chain = Chain(make_genesis(policy=policy))
    chain.expect_ok(
        "issuer", authorise("alice"), authorise("bob"), authorise("carol", allowed=False)
    )
    return chain


@pytest.mark.parametrize(
    "change", [receive_transfer, receive_minted_units, receive_settlement, renew_authorisation]
)
def test_other_changes_of_a_holding_neither_reset_nor_use_its_daily_limit(
    chain: Chain, change: Callable[[Chain], None]
) -> None:
    chain.expect_ok("alice", pay("bob", DAILY_LIMIT - 1))
    change(chain)
    chain.expect_failure("day_limit_exceeded", "alice", pay("bob", 2))
    chain.expect_ok("alice", pay("bob", 1))


def test_transfers_and_settlements_count_towards_the_same_daily_limit(chain: Chain) -> None:
    chain.expect_ok("alice", pay("bob", 30))
    chain.expect_ok("alice", propose_settlement(chain.until(), leg("alice", "bob", MYR, 30)))
    chain.expect_ok("alice", pay("bob", 30))
    chain.expect_failure("day_limit_exceeded", "alice", pay("bob", 11))
    chain.expect_failure(
        "day_limit_exceeded",
        "alice",
        propose_settlement(chain.until(), leg("alice", "bob", MYR, 11)),
    )
    chain.expect_ok("alice", pay("bob", 10))


def test_cancelling_a_settlement_does_not_restore_the_daily_limit(chain: Chain) -> None:
    proposal = propose_settlement(
        chain.until(), leg("alice", "bob", MYR, DAILY_LIMIT), witnesses=("carol",)
    )
    chain.expect_ok("carol", cancel(chain.propose("alice", proposal)))
    chain.expect_failure("day_limit_exceeded", "alice", pay("bob", 1))


def test_the_daily_limit_starts_again_at_midnight_utc(chain: Chain) -> None:
    midnight_ms = (chain.next_time_ms // DAY_MS + 1) * DAY_MS
    chain.expect_ok("alice", pay("bob", DAILY_LIMIT))
    chain.expect_failure("day_limit_exceeded", "alice", pay("bob", 1), time_ms=midnight_ms - 1)
    chain.expect_ok("alice", pay("bob", DAILY_LIMIT), time_ms=midnight_ms)
    chain.expect_failure("day_limit_exceeded", "alice", pay("bob", 1), time_ms=midnight_ms + 1)


@pytest.mark.parametrize("change", [receive_transfer, receive_minted_units, receive_settlement])
def test_sending_and_receiving_keep_a_holder_authorised(
    chain: Chain, change: Callable[[Chain], None]
) -> None:
    change(chain)
    chain.expect_ok("bob", pay("alice", 1))
    chain.expect_ok("alice", pay("bob", 1))


def test_sending_and_refunds_do_not_authorise_a_holder(chain: Chain) -> None:
    chain.expect_ok("carol", pay("issuer", 1))
    redemption = leg("carol", "issuer", MYR, 1)
    proposal = propose_settlement(chain.until(), redemption, witnesses=("alice",))
    chain.expect_ok("alice", cancel(chain.propose("carol", proposal)))
    chain.expect_failure("holder_not_authorised", "bob", pay("carol", 1))
