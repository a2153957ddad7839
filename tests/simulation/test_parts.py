"""Tests of the simulator's own components, since a bug in them could mask bugs in the node."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from consensus.catchup import FETCH_BY_HASH_MAX
from consensus.epochs import Replica
from consensus.messages import Proposal
from ledger.block import block_hash
from ledger.validators import ValidatorSet, Value, Vote, VoteKind
from ledger.values import Digest, Epoch, Signature, View
from p2p.messages import GetChain, Message, TransactionBatch
from storage.errors import StoreCorrupt
from storage.kv import Batch
from tests.simulation.hardware import Disk, Link, Network, Timeline
from tests.simulation.options import Options, expand, has_quorum_without, validator_names
from tests.simulation.puppets import Conspiracy
from tests.simulation.test_scenarios import Scenario
from tests.simulation.workload import Governance


def batch_of(disk: Disk, key: bytes, value: bytes = b"1") -> Batch:
    """Return a batch with one record."""
    batch = disk.batch()
    batch.put(key, value)
    return batch


def test_disk_keeps_a_prefix_of_unsynced_writes_and_everything_synced() -> None:
    kept = set()
    faults = Counter[str]()
    for seed in range(80):
        disk = Disk(Timeline(), Random(seed), faults)
        disk.append(batch_of(disk, b"a"))
        disk.sync(lambda _: None)
        for number in range(4):
            disk.append(batch_of(disk, b"b%d" % number))
        disk.crash()
        survivors = [number for number in range(4) if disk.get(b"b%d" % number) is not None]
        assert disk.get(b"a") == b"1"
        assert survivors == list(range(len(survivors)))
        assert [key for key, _ in disk.iterate(b"b", b"c")] == [b"b%d" % n for n in survivors]
        kept.add(len(survivors))
    assert kept == {0, 1, 2, 3, 4}
    assert faults["torn write"]


def test_disk_never_returns_a_damaged_record() -> None:
    """Both ``get`` and ``iterate`` raise an error until the record is overwritten."""
    disk = Disk(Timeline(), Random(1), Counter())
    disk.write(batch_of(disk, b"a"))
    disk.damage()
    with pytest.raises(StoreCorrupt):
        disk.get(b"a")
    with pytest.raises(StoreCorrupt):
        disk.iterate(b"a", b"b")
    disk.write(batch_of(disk, b"a", b"2"))
    assert disk.get(b"a") == b"2"


def test_a_cut_loses_messages_in_one_direction_and_a_clog_only_delays_them() -> None:
    timeline = Timeline()
    net = Network(timeline, Random(1))
    deliveries: list[tuple[int, int]] = []
    net.attach(0, lambda source, _: deliveries.append((source, 0)), Link())
    net.attach(1, lambda source, _: deliveries.append((source, 1)), Link())
    message = TransactionBatch((b"\x01",))
    net.cut([(0, 1)])
    net.clog((1, 0))
    net.send(0, 1, message)
    net.send(1, 0, message)
    timeline.wait(1_000)
    assert deliveries == []
    net.heal([0, 1], 20)
    timeline.wait(1_000)
    assert deliveries == [(1, 0)]


def test_options_leave_an_honest_quorum_unless_a_whole_chamber_is_byzantine() -> None:
    """Without an honest quorum (condition H), a run could not require liveness."""
    for seed in range(500):
        options = expand(seed)
        failed = [name for name, _ in options.byzantine]
        failed += [options.disk_loss] if options.disk_loss else []
        names = validator_names(options.government, options.commercial)
        assert options.whole_chamber or has_quorum_without(names, failed)


def test_the_previous_set_counts_until_its_honest_members_have_left_its_epoch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """In seed 54243, only a permanently isolated node knew that the epoch had ended."""
    scenario = Scenario(Options(government=3, commercial=1, joiners=("c0b",)))
    governance = Governance(scenario.world, scenario.clients)
    first = frozenset({"g0", "g1", "g2", "c0"})
    rotated = frozenset({"g0", "g1", "g2", "c0b"})
    assert set(governance.possible_sets()) == {first}
    all_validators = scenario.world.universe.all_validators
    members = ValidatorSet(all_validators[name] for name in sorted(rotated))
    scenario.world.checker.sets[Epoch(1)] = members
    assert governance.possible_sets() == [rotated, first, first]
    monkeypatch.setattr(Replica, "epoch", 1)
    # The first set remains in the list because it is still the scheduled set.
    assert governance.possible_sets() == [rotated, first]


def test_the_conspiracy_ignores_a_header_that_does_not_match_the_proposed_hash() -> None:
    """In seed 40132, an actor built on such a header and wrongly marked a valid child invalid."""
    scenario = Scenario(Options(byzantine=(("g0", "forger"),)))
    conspiracy = scenario.world.conspiracy
    genesis_header = scenario.world.universe.header
    header = replace(genesis_header, height=genesis_header.height + 1)
    value = Value(View(0), block_hash(scenario.world.universe.chain_id, header))
    vote = Vote(VoteKind.NOTARIZE, Epoch(0), View(1), value, 0, Signature(bytes(64)))
    offered = Proposal(Epoch(0), View(1), value, header, b"", None, (), None, vote)
    distorted = replace(header, next_validator_set_hash=Digest(b"\x7f" * 32))
    conspiracy.learn(replace(offered, header=distorted))
    assert conspiracy.headers.get(value.block_hash) is None
    conspiracy.learn(offered)
    assert conspiracy.headers.get(value.block_hash) == header


def test_a_restarted_node_does_not_reuse_a_request_id() -> None:
    """A late response would otherwise match the wrong request, and its sender be penalized."""
    scenario = Scenario(Options(observers=1))
    world = scenario.world
    observer = world.nodes[4]
    world.crash(observer, "to fall behind")
    for _ in range(2 * FETCH_BY_HASH_MAX):
        scenario.wait_final(scenario.clients.submit(0), 10_000)
    request_ids: list[int] = []

    def record_and_drop_requests(_target: int, message: Message) -> Message | None:
        if not isinstance(message, GetChain):
            return message
        request_ids.append(message.request_id)
        return None

    observer.filter = record_and_drop_requests
    world.boot(observer)
    assert scenario.wait(30_000, lambda: len(request_ids) == 1)
    world.crash(observer, "before the response arrives")
    world.boot(observer)
    assert scenario.wait(30_000, lambda: len(request_ids) == 2)
    assert request_ids[0] != request_ids[1]


@pytest.mark.timeout(60)
def test_byzantine_validators_do_not_count_up_to_a_distorted_view() -> None:
    conspiracy = Conspiracy(Scenario().world)
    assert conspiracy.skips(View(0), View(2**60)) == ()
