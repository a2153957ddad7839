"""A validator whose database is gone or older than its votes: silent until it is safe to vote."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.cluster.cluster import Cluster, Node, paused
from tests.cluster.load import RATE, Load
from tests.cluster.programs import MBI, run
from tests.cluster.waiting import wait_until
from tests.unit.mbi.commands import mbi, mbi_json


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A network of its own, whose chain is short: nodes go through all of it again and again."""
    with Cluster.build(tmp_path_factory.mktemp("disks") / "net") as cluster:
        cluster.start()
        yield cluster


def is_voting_allowed(node: Node) -> bool:
    """Tell whether the node has left quarantine."""
    return not node.consensus()["quarantined"]


def test_wiped_validator_syncs_from_genesis_and_votes_again(cluster: Cluster) -> None:
    """Under load, refused until it rejoins; then, verified from genesis to head."""
    node, witness = cluster.validators[1], cluster.validators[0]
    with Load(cluster).running() as load:
        load.wait_more(RATE)
        node.kill()
        shutil.rmtree(node.home / "data")

        start = run(*MBI, "node", "start", "--home", str(node.home))
        assert start.returncode == 2
        last = start.stderr.splitlines()[-1]
        assert last.startswith("store_missing:")
        assert "mbi node rejoin" in last
        assert mbi_json(f"node init --home {node.home}", 2)["error"]["code"] == "marker_exists"
        assert not (node.home / "data").exists()

        mbi(f"node rejoin --home {node.home}")
        node.start()
        cluster.wait_caught_up(node)
        wait_until("out of quarantine", lambda: is_voting_allowed(node))
        witness.wait_vote_of(node)
    assert cluster.assert_equal_chains() > 0
    cluster.assert_on_every_node(load.finalized)


def test_every_validator_rejoins_in_turn_on_an_idle_network(cluster: Cluster) -> None:
    """Whoever is ready votes, so the next one may go; nobody sends anything meanwhile."""
    cluster.finalize_one(cluster.nodes[0])
    for node in cluster.validators:
        node.terminate()
        node.rejoin()
        node.wait_ready()
    cluster.finalize_one(node)
    cluster.assert_equal_chains()


def test_wiped_validator_does_not_vote_before_a_quorum_has_answered(cluster: Cluster) -> None:
    """With two others up its vote would make a quorum; it stays silent until a third answers.

    It may have voted with the one that is away, which it cannot remember.
    """
    wiped, *others = cluster.validators
    away = others.pop()
    cluster.finalize_one(away)
    for node in (wiped, away):
        node.kill()
    wiped.rejoin()
    wiped.wait_for("/v1/consensus", missing=[away.name])

    identifier = cluster.submit_in_vain(others[0])
    assert not is_voting_allowed(wiped)
    assert wiped.why_not_ready("voting")

    away.start()
    cluster.wait_final(identifier)
    wait_until("out of quarantine", lambda: is_voting_allowed(wiped))
    cluster.assert_equal_chains()


def cut_log(data: Path, _: Path) -> None:
    """Lose the second half of what the database wrote since its start."""
    log = max(data.glob("*.log"))
    os.truncate(log, log.stat().st_size // 2)


def lose_log(data: Path, _: Path) -> None:
    """Lose the file that holds everything since the start; the library does not miss it."""
    max(data.glob("*.log")).unlink()


def restore(data: Path, copy: Path) -> None:
    """Put back a copy that was made since the start, with fewer votes."""
    shutil.rmtree(data)
    shutil.copytree(copy, data)


@pytest.mark.parametrize("lose", [cut_log, lose_log, restore])
def test_validator_whose_votes_are_lost_is_silent(
    cluster: Cluster, tmp_path: Path, lose: Callable[[Path, Path], None]
) -> None:
    """An older state opens without an error; the marker knows of votes that it lacks.

    One other validator is down, so that no quorum can end the quarantine while we look.
    """
    loser, away, *others = cluster.validators
    data = loser.home / "data"
    cluster.finalize_one(loser)
    with paused(loser):
        shutil.copytree(data, tmp_path / "copy")
    for _ in range(3):
        cluster.finalize_one(loser)
    for node in (loser, away):
        node.kill()
    lose(data, tmp_path / "copy")

    loser.start()
    wait_until("it answers", loser.api.height)
    assert not is_voting_allowed(loser)
    said = next(line for line in loser.log().splitlines() if '"quarantined"' in line)
    assert "older than its marker" in said
    cluster.submit_in_vain(others[0])

    away.start()
    wait_until("out of quarantine", lambda: is_voting_allowed(loser))
    assert cluster.assert_equal_chains() > 0


def test_validator_that_is_killed_again_and_again_goes_on_voting(cluster: Cluster) -> None:
    """With one other down every block needs its vote; no kill is taken for a loss."""
    killed, away, *_ = cluster.validators
    away.kill()
    for _ in range(5):
        cluster.finalize_one(killed)
        killed.api.submit(cluster.transfer()[1])
        killed.kill()
        killed.start()
        wait_until("it answers", killed.api.height)
        assert is_voting_allowed(killed)
        assert '"quarantined"' not in killed.log()


def test_home_restored_whole_from_a_copy_stops_voting(cluster: Cluster, tmp_path: Path) -> None:
    """Database and marker fit together; the certificates of the others tell of lost votes.

    With one other down, each of them needed the vote of this validator.
    """
    loser, away, *_ = cluster.validators
    away.kill()
    cluster.finalize_one(loser)
    with paused(loser):
        shutil.copytree(loser.home, tmp_path / "copy")
    for _ in range(3):
        cluster.finalize_one(loser)
    loser.kill()
    shutil.rmtree(loser.home)
    shutil.copytree(tmp_path / "copy", loser.home)

    loser.start()
    reason = wait_until("halted", lambda: loser.consensus()["halted"])
    assert "restored from an old copy" in reason

    loser.kill()
    loser.rejoin()
    cluster.start([away])
    loser.wait_ready()
    assert cluster.assert_equal_chains() > 0
