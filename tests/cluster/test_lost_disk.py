"""A validator whose database is lost or outdated does not vote until that is safe again."""

import os
import shutil
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from node.home.directory import read_genesis
from tests.cluster.cluster import Cluster, Node, paused
from tests.cluster.load import RATE, Load
from tests.cluster.programs import MBI, run
from tests.cluster.waiting import wait_until
from tests.support.genesis import first_checkpoint
from tests.support.torn_writes import append_torn_write, zeroed
from tests.unit.mbi.commands import mbi, mbi_json


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A separate network, whose chain stays short because these tests resync it repeatedly."""
    with Cluster.build(tmp_path_factory.mktemp("disks") / "net") as cluster:
        cluster.start()
        yield cluster


def is_voting_allowed(node: Node) -> bool:
    """Return whether the node is out of quarantine."""
    return not node.consensus()["quarantined"]


def wait_all_voting(witness: Node) -> None:
    """Wait for the health reports of the validators that an earlier test has restarted."""
    wait_until(
        "every validator counts as voting",
        lambda: all(item["voting"] for item in witness.api.get("/v1/consensus")["validators"]),
    )


def test_wiped_validator_syncs_from_genesis_and_votes_again(cluster: Cluster) -> None:
    """Under load, the node cannot start until ``mbi node rejoin`` has been run."""
    witness = cluster.validators[0]
    node = cluster.validators[1]
    with Load(cluster).running() as load:
        load.wait_more(RATE)
        node.kill()
        shutil.rmtree(node.home / "data")

        start = run(*MBI, "node", "start", "--home", str(node.home))
        assert start.returncode == 2
        last = start.stderr.splitlines()[-1]
        assert last.startswith("store_missing:")
        assert "docs/operating/lost-data.md" in last
        assert mbi_json(f"node init --home {node.home}", 2)["error"]["code"] == "marker_exists"
        assert not (node.home / "data").exists()

        mbi(f"node rejoin --home {node.home} --node {witness.entry.http}")
        node.start()
        cluster.wait_caught_up(node)
        wait_until("the quarantine has ended", lambda: is_voting_allowed(node))
        witness.wait_vote_of(node)
    assert cluster.assert_equal_chains() > 0
    cluster.assert_on_every_node(load.finalized)


def test_every_validator_rejoins_in_turn_on_an_idle_network(cluster: Cluster) -> None:
    """A ready validator can vote, so the next can be wiped even without any transactions."""
    cluster.finalize_one(cluster.nodes[0])
    for node in cluster.validators:
        node.terminate()
        node.rejoin()
        node.wait_ready()
    cluster.finalize_one(node)
    cluster.assert_equal_chains()


def test_wiped_validator_does_not_vote_before_a_quorum_has_responded(cluster: Cluster) -> None:
    """The wiped validator would complete a quorum, but waits for the stopped validator.

    Only the stopped validator may have seen a vote that the wiped validator has forgotten.
    """
    wiped, *others = cluster.validators
    stopped = others.pop()
    cluster.finalize_one(stopped)
    for node in (wiped, stopped):
        node.kill()
    wiped.rejoin()
    wiped.wait_for("/v1/consensus", missing=[stopped.name])

    identifier = cluster.submit_expecting_pending(others[0])
    assert not is_voting_allowed(wiped)
    assert wiped.why_not_ready("voting")

    stopped.start()
    cluster.wait_final(identifier)
    wait_until("the quarantine has ended", lambda: is_voting_allowed(wiped))
    cluster.assert_equal_chains()


def test_rejoin_without_a_quorum_warns_and_can_be_undone(cluster: Cluster) -> None:
    """With a second validator down, the network goes on only with the old database."""
    node, stopped, witness, stopped_later = cluster.validators
    data, old, new = (node.home / name for name in ("data", "data.old", "data.new"))
    cluster.finalize_one(node)
    wait_all_voting(witness)
    for killed in (node, stopped):
        killed.kill()
    witness.wait_for("/v1/consensus", state="no_quorum")
    data.rename(old)
    (warning,) = mbi_json(f"node rejoin --home {node.home} --node {witness.entry.http}")["warnings"]
    assert f"do not seem to have a quorum now (not voting: {stopped.name})" in warning
    node.start()
    node.wait_for("/v1/consensus", quarantined=True, missing=[stopped.name])

    # All three have now reported their view, but two voters cannot pass the resulting sign floor.
    cluster.submit_expecting_pending(witness)
    stopped_later.kill()
    stopped.start()
    node.wait_for("/v1/consensus", quarantined=True, missing=[stopped_later.name])
    cluster.submit_expecting_pending(witness)

    node.kill()
    data.rename(new)
    old.rename(data)
    cluster.start([node])
    cluster.finalize_one(node)
    assert '"quarantined"' not in node.log()
    shutil.rmtree(new)


@pytest.mark.parametrize("command", ["rejoin", "restore {url}"])
def test_old_database_cannot_vote_after_the_new_one_has_voted(
    cluster: Cluster, command: str
) -> None:
    node, stopped, witness, _ = cluster.validators
    data, old, new = (node.home / name for name in ("data", "data.old", "data.new"))
    url = witness.entry.http
    cluster.finalize_one(node)
    wait_all_voting(witness)
    node.kill()
    data.rename(old)
    result = mbi_json(f"node {command.format(url=url)} --home {node.home} --node {url}")
    assert result["warnings"] == []
    cluster.start([node])

    # With a second validator stopped, a block needs this one's vote, and no quarantine can end.
    stopped.kill()
    cluster.finalize_one(node)
    node.kill()
    data.rename(new)
    old.rename(data)
    node.start()
    node.wait_for("/v1/consensus", quarantined=True, missing=[stopped.name])

    node.kill()
    shutil.rmtree(data)
    new.rename(data)
    cluster.start([node])
    cluster.finalize_one(node)


def test_lone_validator_is_refused_and_can_undo_a_forced_recovery(tmp_path: Path) -> None:
    with Cluster.build(tmp_path / "net", validators=1, observers=1) as cluster:
        cluster.start()
        node, observer = cluster.nodes
        data, old = node.home / "data", node.home / "data.old"
        url = observer.entry.http
        cluster.finalize_one(node)
        cluster.wait_idle()
        snapshot = tmp_path / "snapshot"
        with urllib.request.urlopen(f"{url}/v1/snapshot") as response:
            snapshot.write_bytes(response.read())
        node.kill()
        data.rename(old)

        checkpoint = first_checkpoint(read_genesis(node.home))
        # Nothing listens on port 1, so the set is then taken from the genesis or the snapshot.
        offline = (
            f"rejoin --node http://127.0.0.1:1 --checkpoint {checkpoint}",
            f"restore {snapshot} --node http://127.0.0.1:1",
        )
        for command in (f"rejoin --node {url}", f"restore {url}", *offline):
            error = mbi_json(f"node {command} --home {node.home}", 2)["error"]
            assert error["code"] == "quorum_needs_validator"
            assert not data.exists()
        for command in offline:
            assert "never vote again" in mbi(f"node {command} --home {node.home} --force").err
            node.start()
            node.wait_for("/v1/consensus", quarantined=True)
            node.kill()
            shutil.rmtree(data)

        old.rename(data)
        cluster.start([node])
        cluster.finalize_one(node)

        observer.kill()
        shutil.rmtree(observer.home / "data")
        result = mbi_json(f"node rejoin --home {observer.home} --node {node.entry.http}")
        assert (result["checkpoints"], result["warnings"]) == ([checkpoint], [])


def truncate_log(data: Path, _: Path) -> None:
    """Truncate the database's write-ahead log to half its size."""
    log = max(data.glob("*.log"))
    os.truncate(log, log.stat().st_size // 2)


def zero_end_of_log(data: Path, _: Path) -> None:
    """Zero the second half of the log, so that acknowledged votes look like a torn write."""
    log = max(data.glob("*.log"))
    content = log.read_bytes()
    log.write_bytes(zeroed(content, len(content) // 2, len(content)))


def delete_log(data: Path, _: Path) -> None:
    """Delete the write-ahead log. LevelDB opens the database without noticing."""
    max(data.glob("*.log")).unlink()


def restore_backup(data: Path, copy: Path) -> None:
    """Replace the database with an earlier copy that has fewer votes."""
    shutil.rmtree(data)
    shutil.copytree(copy, data)


@pytest.mark.parametrize("lose_votes", [truncate_log, zero_end_of_log, delete_log, restore_backup])
def test_validator_that_lost_votes_is_quarantined(
    cluster: Cluster, tmp_path: Path, lose_votes: Callable[[Path, Path], None]
) -> None:
    """The outdated database opens without error, but the signer marker reveals the loss.

    A second validator is stopped so that no quorum can end the quarantine before it is observed.
    """
    damaged, stopped, *others = cluster.validators
    data = damaged.home / "data"
    cluster.finalize_one(damaged)
    with paused(damaged):
        shutil.copytree(data, tmp_path / "copy")
    for _ in range(3):
        cluster.finalize_one(damaged)
    for node in (damaged, stopped):
        node.kill()
    lose_votes(data, tmp_path / "copy")

    damaged.start()
    wait_until("the node responds", damaged.api.height)
    assert not is_voting_allowed(damaged)
    log_line = next(line for line in damaged.log().splitlines() if '"quarantined"' in line)
    assert "older than its marker" in log_line
    cluster.submit_expecting_pending(others[0])

    stopped.start()
    wait_until("the quarantine has ended", lambda: is_voting_allowed(damaged))
    assert cluster.assert_equal_chains() > 0


def test_deleting_the_logs_of_a_new_or_cleanly_stopped_node_loses_nothing(tmp_path: Path) -> None:
    with Cluster.build(tmp_path / "net", validators=1, observers=0) as cluster:
        (node,) = cluster.nodes
        delete_log(node.home / "data", tmp_path)
        cluster.start()
        payment = cluster.finalize_one(node)
        assert node.terminate() == 0
        for log in node.home.rglob("*.log"):
            log.unlink()
        cluster.start()
        assert node.outcome(payment)["status"] == "finalized"
        cluster.finalize_one(node)


def test_chain_continues_after_the_last_write_of_two_validators_was_torn(cluster: Cluster) -> None:
    """Nothing was lost, so neither is quarantined. An audit may be the first to open the data."""
    torn = started, audited = cluster.validators[:2]
    for node in torn:
        cluster.finalize_one(node)
    for node in torn:
        node.kill()
        append_torn_write(node.home / "data")
    assert mbi_json(f"audit verify {audited.home}")["intact"]

    cluster.start(torn)
    assert '"torn_write_removed"' in started.log()
    for node in torn:
        cluster.finalize_one(node)
        assert '"quarantined"' not in node.log()
        assert list((node.home / "data").glob("*.torn"))
    cluster.assert_equal_chains()


def test_repeatedly_killed_validator_keeps_voting(cluster: Cluster) -> None:
    """A crash is not mistaken for data loss. With a second node down, every vote is needed."""
    killed, stopped, *_ = cluster.validators
    stopped.kill()
    for _ in range(5):
        cluster.finalize_one(killed)
        killed.api.submit(cluster.transfer()[1])
        killed.kill()
        killed.start()
        wait_until("the restarted node responds", killed.api.height)
        assert is_voting_allowed(killed)
        assert '"quarantined"' not in killed.log()


def test_validator_restored_from_a_full_backup_halts(cluster: Cluster, tmp_path: Path) -> None:
    """The database and marker agree, but the peers' certificates reveal the forgotten votes.

    A second validator is stopped, so every certificate contains a vote of the restored validator.
    """
    damaged, stopped, *_ = cluster.validators
    stopped.kill()
    identifier = cluster.finalize_one(damaged)
    with paused(damaged):
        shutil.copytree(damaged.home, tmp_path / "copy")
    for _ in range(3):
        cluster.finalize_one(damaged)
    damaged.kill()
    shutil.rmtree(damaged.home)
    shutil.copytree(tmp_path / "copy", damaged.home)

    damaged.start()
    reason = wait_until("the node has halted", lambda: damaged.consensus()["halted"])
    assert "restored from an old copy" in reason
    assert "halted" in damaged.why_not_ready("consensus")
    wait_until("the node has left the network", lambda: not damaged.connected())
    status = damaged.api.status()
    assert status["state"] == "halted"
    assert "behind the network" not in status["reason"]
    assert damaged.api.request("GET", "/readyz/reads").status == 503
    # Its ledger may be wrong, so it only explains its state.
    alice = cluster.address("alice")
    for path in (
        f"/v1/transactions/{identifier}",
        f"/v1/accounts/{alice}",
        f"/v1/idempotency-keys/{alice}?key=a",
        "/v1/blocks/1",
        "/v1/events",
        "/v1/snapshot",
    ):
        response = damaged.api.request("GET", path)
        assert (response.status, response.document["code"]) == (503, "halted"), path
    assert damaged.api.submit(cluster.transfer()[1]).document["code"] == "halted"
    for path in ("/v1/evidence", "/v1/problems/halted", "/metrics", "/"):
        assert damaged.api.request("GET", path).status == 200, path
    assert "halted" in mbi(f"status --node {damaged.entry.http}", None).out

    damaged.kill()
    damaged.start()
    assert damaged.wait_exit() == 2
    assert damaged.log().splitlines()[-1].startswith("halted: ")
    damaged.rejoin()
    cluster.start([stopped])
    damaged.wait_ready()
    assert cluster.assert_equal_chains() > 0
