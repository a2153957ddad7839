"""The block size follows the notarization time, and the batching delay the execution time."""

from types import SimpleNamespace

import msgspec
import pytest
from prometheus_client import generate_latest

from consensus.ports import Broadcast, Effect, Finalize, RequestValidation, Store, Timing
from ledger.block import block_hash
from ledger.values import ZERO_DIGEST, View
from ledger.weight import BLOCK_WEIGHT_MAX
from node.blocks import block_size
from node.blocks.block_size import (
    ALLOWANCE_S_MAX,
    EXECUTIONS_KEPT,
    FAST_BLOCK_S,
    SAMPLES_KEPT,
    SLOW_BLOCK_S,
    SLOW_EXECUTION_S,
    WEIGHT_INITIAL,
    WEIGHT_MIN,
    BlockSizer,
)
from node.blocks.builder import BlockBuilder
from node.blocks.pool import BlockPool, assemble
from tests.support.chain import Chain, make_header
from tests.support.engine import Net
from tests.support.node import make_core

SLOW = SLOW_BLOCK_S + 0.1
FAST = FAST_BLOCK_S / 2
INTERVAL_MS = 50
PAYMENT_WEIGHT = 150
NET = Net()


class Leader:
    """The block sizer of a leader, with a manual clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_s = 100.0
        self.view = 1
        monkeypatch.setattr(block_size, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        self.core = make_core(Chain())
        self.pool = BlockPool(must_retain=lambda *_: False)
        self.block_sizer = BlockSizer(self.core, self.pool, INTERVAL_MS)
        self.block = assemble(ZERO_DIGEST, make_header(0), None, [])
        """The most recently proposed block."""
        self.validator_count = 4
        self.admission_idle_s = 0.0

    def delay_s(self) -> float:
        return self.block_sizer.delay_s(self.validator_count, self.admission_idle_s)

    def run_view(
        self, seconds: float, weight: int, *, is_own: bool = True, fails: bool = False
    ) -> int:
        """Simulate a view that lasts ``seconds``, and return the new size limit."""
        header = make_header(self.view)
        self.block = assemble(block_hash(self.core.chain_id, header), header, None, [])
        self.block.weight = weight
        self.pool.add(self.block)
        started: list[Effect] = [RequestValidation(ZERO_DIGEST, header, b"", None)]
        if is_own:
            started = [Broadcast(NET.proposal(NET.block(self.view), header=header))]
        self.block_sizer.on_effects(started, View(self.view))
        self.now_s += seconds
        ended: list[Effect] = [Store((NET.nullification(self.view),))] if fails else []
        self.view += 1
        self.block_sizer.on_effects(ended, View(self.view))
        return self.block_sizer.target_weight

    def run_full_blocks(self, count: int, fixed_s: float, payment_s: float = 0.0) -> list[int]:
        """Propose full blocks, and return the size limit after each of them.

        A block takes ``fixed_s``, plus ``payment_s`` for each payment. As in the mempool's
        selection, it exceeds the limit by up to one payment.
        """
        limits = []
        for _ in range(count):
            payments = self.block_sizer.target_weight // PAYMENT_WEIGHT + 1
            limits.append(self.run_view(fixed_s + payments * payment_s, payments * PAYMENT_WEIGHT))
        return limits

    def run_empty_blocks(self, seconds: float, *, is_own: bool = True, fails: bool = False) -> None:
        """Simulate as many views with an empty block as the sizer remembers."""
        for _ in range(SAMPLES_KEPT):
            self.run_view(seconds, 0, is_own=is_own, fails=fails)

    def batching_delay_s(self, execution_s: float) -> float:
        """Record this execution time for several blocks, and return the resulting delay."""
        for _ in range(EXECUTIONS_KEPT):
            self.block_sizer.record_execution(self.block, execution_s, execution_s)
        self.run_view(0.0, 1)
        began_s = self.now_s
        while (wait_s := round(self.delay_s(), 3)) > 0:
            self.now_s += wait_s
        return round(self.now_s - began_s, 3)


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Leader:
    return Leader(monkeypatch)


def test_slow_blocks_shrink_the_size_limit_down_to_a_minimum(leader: Leader) -> None:
    limits = leader.run_full_blocks(20, fixed_s=SLOW + ALLOWANCE_S_MAX)
    assert (limits[0], limits[-1]) == (WEIGHT_INITIAL // 2, WEIGHT_MIN)


def test_a_tiny_block_shrinks_the_limit_only_beyond_the_largest_allowance(leader: Leader) -> None:
    assert leader.run_view(SLOW, WEIGHT_MIN) == WEIGHT_INITIAL
    assert leader.run_view(SLOW + ALLOWANCE_S_MAX, WEIGHT_MIN) == WEIGHT_INITIAL // 2


def test_a_nullified_block_gets_no_allowance(leader: Leader) -> None:
    leader.run_empty_blocks(SLOW)
    assert leader.run_view(SLOW, WEIGHT_INITIAL, fails=True) == WEIGHT_INITIAL // 2


@pytest.mark.parametrize("fixed_s", [0.22, 0.3, 0.45, ALLOWANCE_S_MAX])
def test_the_limit_grows_under_a_fixed_delay_with_load_from_the_first_block(
    leader: Leader, fixed_s: float
) -> None:
    limits = leader.run_full_blocks(20, fixed_s, payment_s=0.00002)
    assert min(limits) >= WEIGHT_INITIAL // 4
    assert limits[-1] == BLOCK_WEIGHT_MAX


@pytest.mark.parametrize("fixed_s", [0.3, ALLOWANCE_S_MAX])
def test_the_limit_leaves_its_minimum_under_a_fixed_delay(leader: Leader, fixed_s: float) -> None:
    assert leader.run_full_blocks(10, fixed_s=5.0)[-1] == WEIGHT_MIN
    assert leader.run_full_blocks(25, fixed_s)[-1] == BLOCK_WEIGHT_MAX


def test_the_allowance_keeps_a_view_within_its_timeout(leader: Leader) -> None:
    time_left_s = (Timing().view_ms - Timing().lead_ms) / 1000
    assert leader.run_full_blocks(20, fixed_s=time_left_s)[-1] == WEIGHT_MIN


def test_the_allowance_applies_only_to_this_nodes_own_blocks(leader: Leader) -> None:
    leader.run_empty_blocks(SLOW)
    assert leader.run_view(SLOW, WEIGHT_INITIAL, is_own=False) == WEIGHT_INITIAL
    assert leader.run_view(SLOW, WEIGHT_INITIAL) > WEIGHT_INITIAL


@pytest.mark.parametrize(("is_own", "fails"), [(False, False), (True, True)])
def test_other_leaders_and_nullified_views_give_no_allowance(
    leader: Leader, is_own: bool, fails: bool
) -> None:
    leader.run_empty_blocks(0.3, is_own=is_own, fails=fails)
    assert leader.run_view(SLOW, WEIGHT_INITIAL) == WEIGHT_INITIAL // 2


@pytest.mark.parametrize("is_first_block", [False, True])
def test_one_pause_gives_no_allowance(leader: Leader, is_first_block: bool) -> None:
    if not is_first_block:
        leader.run_empty_blocks(0.01)
    limit = leader.run_view(5.0, 0)
    assert leader.run_view(SLOW, limit) == limit // 2


def test_one_pause_does_not_end_the_allowance(leader: Leader) -> None:
    leader.run_full_blocks(20, SLOW)
    assert leader.run_view(5.0, BLOCK_WEIGHT_MAX) == BLOCK_WEIGHT_MAX // 2
    assert min(leader.run_full_blocks(5, SLOW)) > BLOCK_WEIGHT_MAX // 2


def test_jitter_between_tiny_blocks_does_not_end_the_allowance(leader: Leader) -> None:
    for payments in range(SAMPLES_KEPT):
        leader.run_view(SLOW + payments * 0.01, payments * PAYMENT_WEIGHT)
    assert leader.run_view(SLOW, WEIGHT_INITIAL) > WEIGHT_INITIAL


def test_the_allowance_falls_under_load_when_the_delay_ends(leader: Leader) -> None:
    assert leader.run_full_blocks(20, SLOW)[-1] == BLOCK_WEIGHT_MAX
    leader.run_full_blocks(1, fixed_s=0.01)
    assert leader.run_view(SLOW, BLOCK_WEIGHT_MAX) == BLOCK_WEIGHT_MAX // 2


def test_a_block_that_is_slow_beyond_the_fixed_delay_shrinks_the_limit(leader: Leader) -> None:
    leader.run_empty_blocks(0.3)
    assert leader.run_view(0.3 + SLOW, WEIGHT_INITIAL) == WEIGHT_INITIAL // 2


@pytest.mark.parametrize("earlier_fixed_s", [0.0, SLOW])
@pytest.mark.parametrize("payment_s", [0.0002, 0.001, 0.005])
def test_a_narrow_link_is_not_taken_for_a_fixed_delay(
    leader: Leader, payment_s: float, earlier_fixed_s: float
) -> None:
    """The limit stays within one step of growth of the weight at which a block becomes slow."""
    leader.run_full_blocks(20, earlier_fixed_s)
    limits = leader.run_full_blocks(100, fixed_s=0.0, payment_s=payment_s)
    slow_weight = SLOW_BLOCK_S / payment_s * PAYMENT_WEIGHT
    assert max(limits[10:]) <= 1.25 * slow_weight


def test_fast_full_blocks_raise_the_size_limit_up_to_the_network_limit(leader: Leader) -> None:
    sizes = [leader.block_sizer.target_weight]
    while sizes[-1] < BLOCK_WEIGHT_MAX:
        sizes.append(leader.run_view(FAST, sizes[-1]))
        assert sizes[-1] > sizes[-2]
    assert leader.run_view(FAST, BLOCK_WEIGHT_MAX) == BLOCK_WEIGHT_MAX


def test_fast_small_blocks_do_not_raise_the_size_limit(leader: Leader) -> None:
    """A burst after hours of light traffic must not start with an untested block size."""
    for _ in range(1000):
        leader.run_view(FAST, WEIGHT_INITIAL // 2)
    assert leader.block_sizer.target_weight == WEIGHT_INITIAL


def test_a_block_that_is_neither_fast_nor_slow_leaves_the_limit_unchanged(leader: Leader) -> None:
    assert leader.run_view((FAST_BLOCK_S + SLOW_BLOCK_S) / 2, WEIGHT_INITIAL) == WEIGHT_INITIAL


def test_the_leader_waits_for_the_rest_of_the_minimum_block_interval(leader: Leader) -> None:
    assert leader.delay_s() < 0, "no block was proposed yet"
    leader.run_view(0.01, 1)
    assert leader.delay_s() == pytest.approx(INTERVAL_MS / 1000 - 0.01)
    leader.now_s += 0.05
    assert leader.delay_s() < 0


def test_the_batching_delay_follows_recent_execution_times(leader: Leader) -> None:
    assert [leader.batching_delay_s(each) for each in (0.01, 0.06, 0.1, 0.01)] == [
        0.05,
        0.12,
        0.2,
        0.05,
    ]


def test_the_batching_delay_is_shorter_than_the_leader_timeout(leader: Leader) -> None:
    assert leader.batching_delay_s(60.0) < Timing().lead_ms / 1000


def test_a_lone_validator_has_no_batching_delay(leader: Leader) -> None:
    leader.validator_count = 1
    assert leader.batching_delay_s(0.1) == INTERVAL_MS / 1000


def test_the_batching_delay_ends_when_transactions_stop_arriving(leader: Leader) -> None:
    leader.admission_idle_s = 0.06
    assert leader.batching_delay_s(0.1) == INTERVAL_MS / 1000


def test_a_view_is_timed_from_this_nodes_proposal(leader: Leader) -> None:
    net = Net()
    leader.block_sizer.on_effects([], View(2))
    leader.now_s += 3600  # An idle view may stay open for a long time.
    leader.block_sizer.on_effects([Broadcast(net.proposal(net.block(2)))], View(2))
    leader.now_s += 0.25
    leader.block_sizer.on_effects([], View(3))
    leader.block_sizer.on_effects(
        [Finalize((ZERO_DIGEST,), net.finalization(net.block(2)))], View(3)
    )
    page = generate_latest(leader.core.metrics.registry)
    for stage in (b"notarization", b"finalization"):
        assert b'mbi_consensus_stage_seconds_sum{stage="%s"} 0.25' % stage in page


@pytest.mark.parametrize("fails", [False, True])
def test_only_this_nodes_own_slow_blocks_lower_its_limit(leader: Leader, fails: bool) -> None:
    full = WEIGHT_INITIAL
    assert leader.run_view(SLOW, full, is_own=False, fails=fails) == full
    assert leader.run_view(SLOW, full, is_own=True, fails=fails) == full // 2


def test_a_view_that_fails_quickly_does_not_raise_the_limit(leader: Leader) -> None:
    full = WEIGHT_INITIAL
    assert leader.run_view(FAST, full, is_own=False, fails=True) == full
    assert leader.run_view(FAST, full, is_own=False) > full


def test_a_failed_proposal_does_not_delay_the_next_block(leader: Leader) -> None:
    leader.run_view(INTERVAL_MS / 1000, 1)
    leader.run_view(0.001, 1, is_own=False, fails=True)
    assert leader.delay_s() <= 0


@pytest.mark.parametrize(
    ("weight", "is_own", "expected"),
    [
        (WEIGHT_INITIAL, True, WEIGHT_INITIAL // 2),
        (WEIGHT_INITIAL, False, WEIGHT_INITIAL),
        (100, True, WEIGHT_INITIAL),
    ],
)
def test_only_a_large_own_block_that_executes_slowly_shrinks_the_limit(
    leader: Leader, weight: int, is_own: bool, expected: int
) -> None:
    leader.run_view((FAST_BLOCK_S + SLOW_BLOCK_S) / 2, weight, is_own=is_own)
    leader.block_sizer.record_execution(leader.block, 2 * SLOW_EXECUTION_S, 2 * SLOW_EXECUTION_S)
    assert leader.block_sizer.target_weight == pytest.approx(expected, abs=1)
    limit = leader.block_sizer.target_weight
    assert leader.run_view(FAST, limit) == limit, "the limit does not grow while execution is slow"


def test_execution_that_only_waits_for_a_busy_machine_does_not_limit_the_size(
    leader: Leader,
) -> None:
    leader.run_view((FAST_BLOCK_S + SLOW_BLOCK_S) / 2, WEIGHT_INITIAL)
    leader.block_sizer.record_execution(leader.block, 5 * SLOW_EXECUTION_S, SLOW_EXECUTION_S / 5)
    assert leader.block_sizer.target_weight == WEIGHT_INITIAL
    assert leader.run_view(FAST, WEIGHT_INITIAL) > WEIGHT_INITIAL


def test_the_leader_waits_while_more_than_one_block_of_weight_is_unexecuted(leader: Leader) -> None:
    builder = BlockBuilder(leader.core, leader.pool, leader.block_sizer)
    leader.run_view(0.0, WEIGHT_INITIAL)
    first = leader.block
    second_header = msgspec.structs.replace(make_header(2), parent_hash=first.block_hash)
    second = assemble(block_hash(leader.core.chain_id, second_header), second_header, None, [])
    second.weight = WEIGHT_INITIAL
    leader.pool.add(second)
    leader.now_s += 0.1
    assert 0 < builder.delay_s(second_header, 4, 1.0) < Timing().lead_ms / 1000
    leader.pool.prune(first.header.height)
    assert builder.delay_s(second_header, 4, 1.0) <= 0
