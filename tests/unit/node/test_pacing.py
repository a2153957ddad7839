"""Blocks are as large as can be agreed on quickly, and grow while there is no time to spare."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field
from types import SimpleNamespace

import msgspec
import pytest

from consensus.messages import Certificate, Proposal
from consensus.ports import Broadcast, Effect, Finalize, RequestVerification, Timing
from ledger.block import Header
from ledger.validators import Value, Vote, VoteKind
from ledger.values import ZERO_DIGEST, Digest, Epoch, Signature, View
from node import pacing
from node.pacing import (
    GROWTH_MS_MAX,
    LAG_MS_USUAL,
    QUICK_SECONDS,
    SAMPLES,
    SLOW_SECONDS,
    TRANSACTIONS_FIRST,
    TRANSACTIONS_MIN,
    Pacing,
    growth_ms,
)
from tests.world.chain import make_header
from tests.world.node import context

SLOW = SLOW_SECONDS + 0.1
QUICK = QUICK_SECONDS / 2
INTERVAL_MS = 50


@dataclass
class Leader:
    """A leader's pacing with the clock in the test's hand."""

    most: int = 4096
    """Transactions that the network allows in a block."""
    now_s: float = 100.0
    view: int = 1
    late_s: Iterator[float] = field(default_factory=lambda: iter(()))

    def __post_init__(self) -> None:
        consensus = SimpleNamespace(min_block_interval_ms=INTERVAL_MS)
        self.node = context(
            state=SimpleNamespace(parameters=SimpleNamespace(block_transactions_max=self.most)),
            home=SimpleNamespace(config=SimpleNamespace(consensus=consensus)),
            validators=SimpleNamespace(size=4),
            intake=SimpleNamespace(quiet_s=0.0),
        )
        self.pacing = Pacing(self.node)

    def block(self, seconds: float, transactions: int) -> int:
        """Let a block take so long; return how large the next may be."""
        header = make_header(self.view)
        header = msgspec.structs.replace(header, transaction_count=transactions)
        started: list[Effect] = [RequestVerification(ZERO_DIGEST, header, b"", None)]
        self.pacing.watch(started, View(self.view))
        self.now_s += seconds
        self.view += 1
        self.pacing.watch([], View(self.view))
        return self.pacing.transactions_max


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    made = SimpleNamespace(leader=None)
    monkeypatch.setattr(pacing, "time", SimpleNamespace(monotonic=lambda: made.leader.now_s))
    return made


def lead(clock: SimpleNamespace, most: int = 4096) -> Leader:
    """Return a leader whose clock is that of the module."""
    clock.leader = Leader(most)
    return clock.leader  # type: ignore[no-any-return]


def test_slow_blocks_make_blocks_smaller_down_to_a_floor(clock: SimpleNamespace) -> None:
    leader = lead(clock)
    assert leader.block(SLOW, 1) == TRANSACTIONS_FIRST // 2
    assert [leader.block(SLOW, 0) for _ in range(20)][-1] == TRANSACTIONS_MIN


def test_quick_full_blocks_let_them_grow_to_the_limit(clock: SimpleNamespace) -> None:
    leader = lead(clock)
    sizes = [leader.pacing.transactions_max]
    while sizes[-1] < 4096:
        sizes.append(leader.block(QUICK, sizes[-1]))
        assert sizes[-1] > sizes[-2]
    assert leader.block(QUICK, 4096) == 4096


def test_quick_small_blocks_say_nothing_about_large_ones(clock: SimpleNamespace) -> None:
    """A burst after hours of little traffic must not begin with blocks that nobody has tried."""
    leader = lead(clock)
    for _ in range(1000):
        leader.block(QUICK, TRANSACTIONS_FIRST // 2)
    assert leader.pacing.transactions_max == TRANSACTIONS_FIRST


def test_between_quick_and_slow_nothing_changes(clock: SimpleNamespace) -> None:
    assert lead(clock, 1000).block((QUICK_SECONDS + SLOW_SECONDS) / 2, 1000) == 1000


def test_a_network_with_tiny_blocks_keeps_them(clock: SimpleNamespace) -> None:
    assert lead(clock, 10).block(10.0, 10) == 10


def test_a_block_grows_for_the_rest_of_the_interval(clock: SimpleNamespace) -> None:
    leader = lead(clock)
    assert leader.pacing.wait_s() < 0, "no block was proposed yet"
    leader.block(0.01, 1)
    assert leader.pacing.wait_s() == pytest.approx(INTERVAL_MS / 1000 - 0.01)
    leader.now_s += 0.05
    assert leader.pacing.wait_s() < 0


async def test_blocks_grow_longer_on_a_busy_loop(
    clock: SimpleNamespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The median of timers that are late counts: a single stall changes nothing."""
    leader = lead(clock)
    leader.block(0.0, 1)
    delays = iter([0.006] * 4 + [5.0] + [0.006] * SAMPLES)
    is_done = asyncio.Event()

    async def sleep(seconds: float) -> None:
        late_s = next(delays, None)
        if late_s is None:
            is_done.set()
            await asyncio.Event().wait()
        else:
            leader.now_s += seconds + late_s

    monkeypatch.setattr(pacing, "asyncio", SimpleNamespace(sleep=sleep))
    measuring = asyncio.create_task(leader.pacing.run())
    await is_done.wait()
    measuring.cancel()
    waited_s = leader.now_s - 100.0
    expected_ms = INTERVAL_MS + growth_ms(6)
    assert leader.pacing.wait_s() + waited_s == pytest.approx(expected_ms / 1000)
    assert b"mbi_node_loop_lag_seconds_count 14.0" in leader.node.metrics.exposition()
    monkeypatch.setattr(leader.node.validators, "size", 1)
    assert leader.pacing.wait_s() + waited_s == pytest.approx(INTERVAL_MS / 1000), "not if alone"
    monkeypatch.setattr(leader.node.validators, "size", 4)
    leader.block(0.06, 1)
    assert leader.pacing.wait_s() > 0
    monkeypatch.setattr(leader.node.intake, "quiet_s", 0.06)
    assert leader.pacing.wait_s() < 0, "nor if nothing comes any more"


def test_blocks_grow_with_the_lag_and_no_longer_than_others_wait() -> None:
    times = [growth_ms(lag_ms) for lag_ms in range(100)]
    assert times[: LAG_MS_USUAL + 1] == [0] * (LAG_MS_USUAL + 1)
    assert times == sorted(times)
    assert times[-1] == GROWTH_MS_MAX < Timing().lead_ms


def _proposal(header: Header) -> Proposal:
    value = Value(View(0), ZERO_DIGEST)
    view = header.view
    vote = Vote(VoteKind.NOTARIZE, Epoch(0), view, value, 0, Signature(bytes(64)))
    return Proposal(Epoch(0), view, value, header, b"", None, (), None, vote)


def test_an_own_proposal_starts_the_clock_of_its_view(clock: SimpleNamespace) -> None:
    leader = lead(clock)
    leader.pacing.watch([], View(2))
    leader.now_s += 3600  # an idle view is open for long
    leader.pacing.watch([Broadcast(_proposal(make_header(2)))], View(2))
    leader.now_s += 0.25
    leader.pacing.watch([], View(3))
    value = Value(View(1), Digest(bytes(31) + b"1"))
    certificate = Certificate(VoteKind.FINALIZE, Epoch(0), View(2), value, b"\x07", bytes(192))
    leader.pacing.watch([Finalize((ZERO_DIGEST,), certificate)], View(3))
    page = leader.node.metrics.exposition()
    for stage in (b"notarization", b"finalization"):
        assert b'mbi_consensus_stage_seconds_sum{stage="%s"} 0.25' % stage in page
