"""A transaction that becomes unfit for any block while it is checked stays out of the mempool."""

import asyncio
from collections.abc import AsyncIterator, Callable
from unittest.mock import ANY, Mock

import pytest
from msgspec.structs import replace

from consensus.ports import PeerId
from ledger.block_rules import EXPIRY_PERIOD_MS
from ledger.instruments.accounts import SetKeys
from ledger.instruments.governance import SetParameters
from ledger.values import Height, TimeMs
from node.admission.control import WasteBudget
from node.admission.keys import KeyValidator
from node.admission.pipeline import Admission
from tests.support.chain import Chain, write_batch
from tests.support.genesis import key_weight, make_network
from tests.support.node import InlineVerifier, make_core, running, until
from tests.support.operations import large_operation

PEER = PeerId(b"p" * 32)


class Race:
    """An admission pipeline, a large transaction, and the events that can overtake its check."""

    def __init__(self, *, has_keys: bool) -> None:
        self.chain = Chain(make_network())
        self.core = make_core(self.chain)
        self.publish = Mock()
        self.penalize = Mock()
        self.admission = Admission(
            self.core,
            InlineVerifier(),
            publish=self.publish,
            penalize=self.penalize,
            on_admitted=Mock(),
        )
        rotations = [SetKeys(None, (key_weight("new"),), 1, 1)] if has_keys else []
        self.transaction = self.chain.transaction("gov-1", *[large_operation()] * 7, *rotations)
        self.until_ms = self.transaction.transaction.until_ms
        self.is_held = asyncio.Event()
        self.may_continue = asyncio.Event()

    async def overtake(self, event: Callable[[Race], None]) -> None:
        """Let an event happen while the check is held, and wait for the end of the check."""
        await until(self.is_held.is_set)
        event(self)
        self.may_continue.set()
        await until(lambda: self.admission.idle_s > 0)

    def reach_the_expiry(self) -> None:
        self.chain.execute(time_ms=self.until_ms)

    def expire(self) -> None:
        self.chain.execute(time_ms=self.until_ms + 1)

    def finalize_and_forget(self) -> None:
        self.chain.execute(self.transaction)
        self.chain.execute(time_ms=self.until_ms + EXPIRY_PERIOD_MS)
        assert self.transaction.id not in self.core.used_ids

    def finalize_and_prune(self) -> None:
        self.finalize_and_forget()
        with write_batch(self.chain.store) as batch:
            self.core.chain.set_first_height(batch, Height(2))

    def replace_the_key(self) -> None:
        self.chain.expect_ok("gov-1", SetKeys(None, (key_weight("other"),), 1, 1))

    def set_the_clock_back(self) -> None:
        window_ms = self.core.state.parameters.validity_window_ms
        self.core.now_ms = lambda: TimeMs(self.until_ms - window_ms - 1)

    def set_the_clock_back_to_the_window(self) -> None:
        window_ms = self.core.state.parameters.validity_window_ms
        self.core.now_ms = lambda: TimeMs(self.until_ms - window_ms)

    def admit_a_copy_and_set_the_clock_back(self) -> None:
        self.core.mempool.add(self.transaction, "gov-1", self.core.now_ms())
        self.set_the_clock_back()

    def shorten_the_window(self) -> None:
        self._set_parameters(validity_window_ms=1000)

    def lower_the_transaction_size(self) -> None:
        self._set_parameters(transaction_bytes_max=len(self.transaction.wire) - 1)

    def lower_the_block_size(self) -> None:
        self._set_parameters(block_bytes_max=len(self.transaction.wire) - 1)

    def lower_the_size_to_the_transaction(self) -> None:
        self._set_parameters(transaction_bytes_max=len(self.transaction.wire))

    def _set_parameters(self, **changes: int) -> None:
        change = SetParameters(replace(self.core.state.parameters, **changes))
        self.chain.expect_ok("gov-2", self.chain.sign_change(change))
        self.chain.advance_to_next_epoch()


@pytest.fixture(
    params=[(InlineVerifier, "verify"), (KeyValidator, "validate")], ids=["signatures", "keys"]
)
async def race(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Race]:
    """Run a pipeline that holds its transaction in the last check that the transaction needs."""
    checker, method = request.param
    check = getattr(checker, method)
    race = Race(has_keys=checker is KeyValidator)

    async def hold(*arguments: object, **options: object) -> object:
        race.is_held.set()
        await race.may_continue.wait()
        return await check(*arguments, **options)

    monkeypatch.setattr(checker, method, hold)
    with running(race.admission.run()):
        yield race


UNFIT = {
    Race.expire: "expired",
    Race.finalize_and_forget: "finalized",
    Race.finalize_and_prune: "pruned",
    Race.set_the_clock_back: "valid_until_too_far",
    Race.shorten_the_window: "valid_until_too_far",
    Race.lower_the_transaction_size: "too_large",
    Race.lower_the_block_size: "too_large",
}
PENDING = {Race.reach_the_expiry: "accepted", Race.admit_a_copy_and_set_the_clock_back: "known"}


@pytest.mark.parametrize(("event", "expected"), [*UNFIT.items(), *PENDING.items()])
async def test_a_client_gets_the_result_that_holds_after_the_check(
    race: Race, event: Callable[[Race], None], expected: str
) -> None:
    submission = asyncio.create_task(race.admission.submit([race.transaction.wire]))
    await race.overtake(event)
    (result,) = await submission
    assert (result.code or result.status) == expected
    assert race.core.mempool.weight == (race.transaction.weight if event in PENDING else 0)


@pytest.mark.parametrize(
    "reach_limit",
    [
        Race.reach_the_expiry,
        Race.set_the_clock_back_to_the_window,
        Race.lower_the_size_to_the_transaction,
    ],
)
async def test_the_authority_is_not_checked_again_exactly_at_a_limit(
    race: Race, reach_limit: Callable[[Race], None]
) -> None:
    def replace_the_key_and_reach_the_limit(race: Race) -> None:
        race.replace_the_key()
        reach_limit(race)

    submission = asyncio.create_task(race.admission.submit([race.transaction.wire]))
    await race.overtake(replace_the_key_and_reach_the_limit)
    (result,) = await submission
    assert result.status == "accepted"


async def test_a_client_that_loses_the_race_is_charged_the_full_weight(
    race: Race, monkeypatch: pytest.MonkeyPatch
) -> None:
    charge = Mock()
    monkeypatch.setattr(WasteBudget, "charge", charge)
    submission = asyncio.create_task(race.admission.submit([race.transaction.wire]))
    await race.overtake(Race.expire)
    await submission
    charge.assert_called_once_with(ANY, race.transaction.weight)


@pytest.mark.parametrize("event", UNFIT)
async def test_a_peer_that_loses_the_race_is_neither_charged_nor_penalized(
    race: Race, event: Callable[[Race], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    charge = Mock()
    monkeypatch.setattr(WasteBudget, "charge", charge)
    race.admission.on_gossip(PEER, [race.transaction.wire])
    await race.overtake(event)
    assert race.core.mempool.weight == 0
    race.publish.assert_not_called()
    race.penalize.assert_not_called()
    charge.assert_not_called()


@pytest.mark.parametrize("race", [(KeyValidator, "validate")], ids=["keys"], indirect=True)
@pytest.mark.parametrize(
    ("event", "is_published"), [(Race.reach_the_expiry, True), (Race.replace_the_key, False)]
)
async def test_a_slow_transaction_is_published_only_if_peers_would_still_admit_it(
    race: Race, event: Callable[[Race], None], is_published: bool
) -> None:
    submission = asyncio.create_task(race.admission.submit([race.transaction.wire]))
    await race.overtake(event)
    (result,) = await submission
    assert result.status == "accepted"
    assert race.publish.called == is_published
