"""Scenarios about the time gap (V2), the runs that a node stores, and observers in a line."""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from unittest.mock import patch

import pytest

from consensus import blocks, catchup, rules
from consensus.messages import CertificateMessage, Proposal, Status, make_certificate
from consensus.rules import time_gap_ms
from ledger.validators import Vote, VoteKind
from ledger.values import Epoch, View, encode
from node.blocks.validation import TIME_AHEAD_MS_MAX
from node.sync import fetches
from p2p.messages import ChainResponse, GetChain, Message, Response
from tests.simulation.checker import check_stored_runs
from tests.simulation.limits import CERTIFICATE_VIEWS, SEGMENT_BLOCKS, small_limits
from tests.simulation.liveness import (
    execution_lag,
    require_height,
    require_newcomer_catches_up,
)
from tests.simulation.options import Options
from tests.simulation.test_scenarios import HOUR_MS, Scenario
from tests.simulation.workload import Traffic

OBSERVER = 4
"""The index of the first observer."""


@pytest.fixture(autouse=True)
def _small_limits() -> Iterator[None]:
    with small_limits():
        yield


def grow_chain(scenario: Scenario, block_count: int) -> None:
    traffic = Traffic(scenario.world, 0)
    chain = scenario.world.checker.chain
    length = len(chain) + block_count
    assert scenario.wait(60_000, lambda: len(chain) >= length)
    traffic.is_stopped = True


def is_finalize_vote(_target: int, message: Message) -> bool:
    return isinstance(message, Vote) and message.kind is VoteKind.FINALIZE


def withhold_finality(scenario: Scenario, until_gap_ms: int) -> None:
    scenario.drop(is_finalize_vote)
    scenario.clients.submit(0)
    world = scenario.world
    assert scenario.wait(HOUR_MS, lambda: time_gap_ms(execution_lag(world) + 1) >= until_gap_ms)


# --- The time gap ---------------------------------------------------------------------------------


@pytest.mark.parametrize("is_block_late", [False, True])
def test_waiting_for_the_time_gap_costs_no_leader_its_turn(is_block_late: bool) -> None:
    """This also holds if a node enters the view before it has the block that determines the gap."""
    scenario = Scenario()
    world = scenario.world
    withhold_finality(scenario, until_gap_ms=500)

    def is_dropped(target: int, message: Message) -> bool:
        assert not isinstance(message, Vote) or message.kind is not VoteKind.NULLIFY
        misses_proposal = is_block_late and target == 3 and isinstance(message, Proposal)
        return misses_proposal or is_finalize_vote(target, message)

    scenario.drop(is_dropped)
    assert scenario.wait(HOUR_MS, lambda: time_gap_ms(execution_lag(world)) > 8_000)


def test_a_leader_proposes_as_soon_as_voters_accept_the_time() -> None:
    scenario = Scenario()
    withhold_finality(scenario, until_gap_ms=2_000)
    headers = scenario.world.checker.headers
    count = len(headers)
    assert scenario.wait(10_000, lambda: len(headers) > count)
    *_, newest = headers.values()
    assert newest.time_ms == scenario.world.wall_ms() + TIME_AHEAD_MS_MAX


def test_a_silent_leader_gets_only_the_normal_time_once_the_run_is_final() -> None:
    scenario = Scenario()
    withhold_finality(scenario, until_gap_ms=16_000)
    scenario.wait(100)
    view = scenario.process(0).replica.view
    payment = scenario.clients.submit(0)
    scenario.drop(lambda _, message: isinstance(message, Proposal) and message.view == view)
    scenario.wait_final(payment, 4_000)


@pytest.mark.parametrize("told_turns", [(0,), (1,), (1, 2, 3)], ids=["leader", "one", "others"])
@pytest.mark.parametrize("delay_ms", [1, 150])
def test_an_old_finalization_that_only_some_validators_get_costs_no_leader_its_turn(
    told_turns: tuple[int, ...], delay_ms: int
) -> None:
    """It halves their gap, and arrives just after the leader's periodic status (TM4)."""
    scenario = Scenario(Options(observers=1))
    world = scenario.world
    sent: list[tuple[int, Message]] = []

    def withhold_and_record(source: int, target: int, message: Message) -> Message | None:
        if target == (source + 1) % 4:  # This is one copy of each broadcast.
            sent.append((source, message))
        return None if is_finalize_vote(target, message) else message

    def count_statuses() -> Counter[int]:
        return Counter(source for source, message in sent if isinstance(message, Status))

    def votes(kind: VoteKind) -> list[Vote]:
        return [vote for _, vote in sent if isinstance(vote, Vote) and vote.kind is kind]

    for index, node in world.nodes.items():
        node.filter = partial(withhold_and_record, index)
    scenario.clients.submit(0)
    assert scenario.wait(HOUR_MS, lambda: time_gap_ms(execution_lag(world) + 1) >= 16_000)
    scenario.clients.submit(0)  # This payment stays pending, so the view stays active.
    scenario.wait(10_000)
    withheld = {
        vote.voter: vote
        for vote in votes(VoteKind.FINALIZE)
        if world.checker.headers[vote.value.block_hash].height == rules.TIME_GAP_STEP
    }
    finalization = make_certificate(world.universe.validators, list(withheld.values()))
    view = scenario.process(0).replica.view
    leader = world.leader(Epoch(0), view)
    told = [world.leader(Epoch(0), View(view + turn)) for turn in told_turns]
    for link in world.net.links.values():
        link.delay_min_ms = delay_ms
    sent.clear()
    assert scenario.wait(2_000, lambda: count_statuses()[leader] > 0)
    scenario.wait(delay_ms + 10)  # The status arrives, and nobody has anything to respond with.

    sent.clear()
    for index in told:
        world.nodes[index].on_packet(OBSERVER, encode(CertificateMessage((finalization,))))
    scenario.wait(4 * delay_ms + 50)
    statuses = count_statuses()
    scenario.wait_all("in the next view", lambda p: p.replica.view > view, 2_000, range(5))
    assert not votes(VoteKind.NULLIFY)
    assert statuses[told[0]] == 1
    assert statuses[OBSERVER] == 0


def test_moving_the_clocks_forward_ends_the_wait_of_a_leader() -> None:
    scenario = Scenario()
    withhold_finality(scenario, until_gap_ms=8_000)
    scenario.wait(100)
    lag = execution_lag(scenario.world)
    scenario.world.clock_ms += HOUR_MS
    assert scenario.wait(2_000, lambda: execution_lag(scenario.world) > lag)


def test_an_epoch_ends_without_a_gap_after_a_long_run() -> None:
    scenario = Scenario(Options(government=3, real_signatures=True))
    scenario.remove("g2")
    withhold_finality(scenario, until_gap_ms=8_000)
    scenario.drop(None)
    scenario.wait_epoch(1, 3_000, range(4))
    scenario.wait_final(scenario.clients.submit(0), 1_000)


# --- Stored runs ----------------------------------------------------------------------------------


def test_a_node_that_was_far_behind_can_serve_its_blocks() -> None:
    scenario = Scenario()
    world = scenario.world
    world.crash(world.nodes[3], "for a long absence")
    grow_chain(scenario, SEGMENT_BLOCKS + 2 * CERTIFICATE_VIEWS)
    world.nodes[3].execution_ms = 15  # New finalizations then arrive during each segment.
    world.boot(world.nodes[3])
    grow_chain(scenario, 80)
    scenario.wait(5_000)
    require_newcomer_catches_up(world, 3)


def test_a_node_that_restarts_in_every_segment_can_serve_its_blocks() -> None:
    scenario = Scenario()
    world = scenario.world
    grow_chain(scenario, SEGMENT_BLOCKS + 30)
    node = world.nodes[world.add_observer(0)]
    node.execution_ms = 1
    while node.durable_height < SEGMENT_BLOCKS + 10:
        require_height(world, [node.index], "JOIN", node.durable_height + 5, 10_000)
        world.crash(node, "in the middle of a segment")
        world.boot(node)
    scenario.wait(5_000)
    require_newcomer_catches_up(world, node.index)


def test_blocks_that_came_one_by_one_are_not_stored_as_an_oversized_run() -> None:
    """The observer gets only notarizations, and at last a single finalization."""

    def only_notarizations(target: int, message: Message) -> Message | None:
        if target != OBSERVER or isinstance(message, Response):
            return message
        if isinstance(message, Proposal) and message.parent_certificate is not None:
            return CertificateMessage((message.parent_certificate,))
        return None

    with (
        patch.object(blocks, "SEGMENT_BYTES_MAX", 4_000),
        patch.object(fetches, "SEGMENT_BYTES_MAX", 4_000),
    ):
        scenario = Scenario(Options(observers=1, delay_ms=1, spread_ms=1))
        for node in scenario.world.nodes.values():
            node.filter = only_notarizations
        grow_chain(scenario, 40)
        scenario.wait(5_000)
        assert len(list(scenario.process(OBSERVER).components.pool)) >= 40
        finalization = scenario.process(0).components.chain.certificate(40)
        assert finalization is not None
        scenario.world.net.send(0, OBSERVER, CertificateMessage((finalization,)))
        require_height(scenario.world, [OBSERVER], "FOLLOW", 40, 10_000)
        check_stored_runs(scenario.process(OBSERVER))


def test_the_last_page_of_a_run_ends_with_that_run() -> None:
    """Later blocks could make the segment exceed a limit that the run itself meets."""
    scenario = Scenario()
    withhold_finality(scenario, until_gap_ms=500)
    scenario.drop(None)
    grow_chain(scenario, 30)
    components = scenario.process(0).components
    certified = components.chain.first_certified_at_or_after(1)
    assert certified is not None
    height, certificate = certified
    page = components.sync_server.respond(GetChain(0, first=height - 1, count=8))
    assert isinstance(page, ChainResponse)
    assert (len(page.blocks), page.certificate) == (2, certificate)


# --- Observers ------------------------------------------------------------------------------------


@pytest.mark.parametrize("layout", ["line", "ring", "mesh"])
def test_observers_follow_and_pass_each_finalization_on_at_most_once(layout: str) -> None:
    scenario = Scenario(Options(observers=4, gateway="g0", observer_layout=layout))
    world = scenario.world
    with patch.object(world.net, "multicast", wraps=world.net.multicast) as multicast:
        grow_chain(scenario, 20)
        require_height(world, world.node_indexes, "FOLLOW", 20, 500)
    sent = Counter(
        (source, targets, certificate.kind, certificate.view)
        for (source, targets, message), _ in multicast.call_args_list
        if source >= OBSERVER and isinstance(message, CertificateMessage)
        for certificate in message.certificates
    )
    assert set(sent.values()) == {1}
    scenario.wait_final(scenario.clients.submit(OBSERVER + 3), 1_000, world.node_indexes)


def test_a_distant_observer_does_not_wait_for_the_newest_block() -> None:
    """The next finalization always arrives before the block of the previous one."""
    scenario = Scenario(Options(observers=2, gateway="g0"))
    for pair in ((OBSERVER, OBSERVER + 1), (OBSERVER + 1, OBSERVER)):
        scenario.world.net.links[pair].delay_min_ms = 75
    grow_chain(scenario, 30)
    assert scenario.world.nodes[OBSERVER + 1].durable_height >= 30 - catchup.FETCH_BY_HASH_MAX
    assert scenario.world.coverage["chain segment fetched"] == 0


def test_a_validator_follows_through_an_observer() -> None:
    scenario = Scenario(Options(observers=1))
    world = scenario.world
    world.net.cut({pair for pair in world.net.links if 3 in pair and OBSERVER not in pair})
    grow_chain(scenario, 10)
    require_height(world, [3], "FOLLOW", 10, 500)
