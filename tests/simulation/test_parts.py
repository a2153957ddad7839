"""The simulator's own parts: a wrong checker, disk or network would hide every bug behind it."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from consensus.epochs import Replica
from consensus.messages import Proposal
from ledger.block import block_hash
from ledger.validators import ValidatorSet, Value, Vote, VoteKind
from ledger.values import Digest, Epoch, Signature, View
from p2p.messages import TransactionBatch
from storage.errors import StoreCorrupt
from storage.kv import Batch
from tests.simulation.hardware import Disk, Link, Network, Timeline
from tests.simulation.options import Options, expand, rest_is_quorum, validator_names
from tests.simulation.test_scenarios import Story
from tests.simulation.workload import Governance


def batch_of(disk: Disk, key: bytes, value: bytes = b"1") -> Batch:
    """Return a batch with one record."""
    batch = disk.batch()
    batch.put(key, value)
    return batch


def test_disk_keeps_a_prefix_of_unsynced_writes_and_everything_synced() -> None:
    """Whole batches, in order; nothing that was synced is lost."""
    kept = set()
    for seed in range(80):
        disk = Disk(Timeline(), Random(seed), Counter())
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


def test_disk_never_returns_a_damaged_record() -> None:
    """Reading it raises, alone and in a range, until it is written again."""
    disk = Disk(Timeline(), Random(1), Counter())
    disk.write(batch_of(disk, b"a"))
    disk.damage()
    with pytest.raises(StoreCorrupt):
        disk.get(b"a")
    with pytest.raises(StoreCorrupt):
        disk.iterate(b"a", b"b")
    disk.write(batch_of(disk, b"a", b"2"))
    assert disk.get(b"a") == b"2"


def test_network_cut_is_one_way_and_clog_delays_only() -> None:
    timeline = Timeline()
    net = Network(timeline, Random(1))
    got: list[tuple[int, int]] = []
    net.attach(0, lambda source, _: got.append((source, 0)), Link())
    net.attach(1, lambda source, _: got.append((source, 1)), Link())
    message = TransactionBatch((b"\x01",))
    net.cut([(0, 1)])
    net.clog((1, 0))
    net.send(0, 1, message)
    net.send(1, 0, message)
    timeline.wait(1_000)
    assert got == []
    net.heal([0, 1], 20)
    timeline.wait(1_000)
    assert got == [(1, 0)]


def test_options_leave_an_honest_quorum_unless_a_whole_chamber_is_byzantine() -> None:
    """H: otherwise nobody could ask for progress."""
    for seed in range(500):
        options = expand(seed)
        failed = [name for name, _ in options.byzantine]
        failed += [options.disk_loss] if options.disk_loss else []
        names = validator_names(options.government, options.commercial)
        assert options.whole_chamber or rest_is_quorum(names, failed)


def test_closed_set_counts_until_its_honest_members_have_left_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Seed 54243: only a node that was cut off for good knew that the set had closed."""
    story = Story(Options(government=3, commercial=1, joiners=("c0b",)))
    governance = Governance(story.world, story.clients)
    first, rotated = frozenset({"g0", "g1", "g2", "c0"}), frozenset({"g0", "g1", "g2", "c0b"})
    assert set(governance.possible_sets()) == {first}
    everybody = story.world.universe.everybody
    members = ValidatorSet(everybody[name] for name in sorted(rotated))
    story.world.checker.sets[Epoch(1)] = members
    assert governance.possible_sets() == [rotated, first, first]
    monkeypatch.setattr(Replica, "epoch", 1)
    assert governance.possible_sets() == [rotated, first]  # this one is scheduled


def test_conspirators_do_not_take_a_distorted_header_for_the_block_it_names() -> None:
    """Seed 40132: one built on a valid block and blamed all who voted for the child."""
    story = Story(Options(byzantine=(("g0", "forger"),)))
    conspiracy = story.world.conspiracy
    true = story.world.universe.header
    header = replace(true, height=true.height + 1)
    value = Value(View(0), block_hash(story.world.universe.chain_id, header))
    vote = Vote(VoteKind.NOTARIZE, Epoch(0), View(1), value, 0, Signature(bytes(64)))
    offered = Proposal(Epoch(0), View(1), value, header, b"", None, (), None, vote)
    distorted = replace(header, next_validator_set_hash=Digest(b"\x7f" * 32))
    conspiracy.learn(replace(offered, header=distorted))
    assert conspiracy.headers.get(value.block_hash) is None
    conspiracy.learn(offered)
    assert conspiracy.headers.get(value.block_hash) == header
