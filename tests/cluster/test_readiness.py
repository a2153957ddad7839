"""Ready means that a transaction sent now becomes final; whoever asks hears why it would not."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from mbi.localnet.processes import child_environment
from tests.cluster.clock import WallClock
from tests.cluster.cluster import Cluster
from tests.cluster.programs import MBI
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.unit.mbi.commands import mbi

HOUR_S: Final = 3600


@pytest.fixture
def clock(tmp_path: Path) -> WallClock:
    """Return the clock of the machine that the nodes run on."""
    return WallClock(tmp_path / "clock")


@pytest.fixture
def small(tmp_path: Path, clock: WallClock) -> Iterator[Cluster]:
    """Two validators on a machine whose clock can be set."""
    with Cluster.build(tmp_path / "net", validators=2, observers=0) as cluster:
        cluster.start(**clock.environment)
        yield cluster


def test_clock_that_went_back_is_said_everywhere(small: Cluster, clock: WallClock) -> None:
    """Blocks cannot go back in time, so nothing becomes final until the clock has caught up."""
    node = small.nodes[0]
    small.finalize_one(node)
    clock.shift(-HOUR_S)
    small.nodes[1].api.submit(small.transfer()[1])

    words = "ahead of this machine's clock"
    detail = wait_until("not ready", lambda: node.why_not_ready("clock"))
    assert words in detail
    for command in ("node status", "doctor"):
        assert words in mbi(f"{command} --node {node.entry.http}", None).out
    wait_until("a warning", lambda: words in node.log())


def test_whoever_waits_on_a_halted_network_hears_why(small: Cluster, tmp_path: Path) -> None:
    """Not after half a minute of silence: the command says it while it goes on waiting."""
    left, stopped = small.nodes
    stopped.terminate()
    wait_until("the reason", lambda: stopped.name in (left.api.status()["reason"] or ""))
    payment = tmp_path / "payment.json"
    payment.write_text(json.dumps({"tx": small.transfer()[1].hex()}))
    options = ("--wait", "--timeout", str(DEADLINE_S), "--node", left.entry.http)
    with subprocess.Popen(
        [*MBI, "tx", "submit", str(payment), *options],
        stderr=subprocess.PIPE,
        text=True,
        env=child_environment(exit_with_parent=True),
    ) as command:
        assert command.stderr is not None
        said = next(line for line in command.stderr if "not final yet" in line)
        assert command.poll() is None
        assert f"missing: {stopped.name}" in said
        stopped.start()
        assert command.wait(DEADLINE_S) == 0


def test_connected_validator_that_may_not_vote_is_no_help(small: Cluster) -> None:
    """One that lost its disk is silent until a quorum of others has answered it: here, for ever."""
    left, silent = small.nodes
    silent.terminate()
    silent.rejoin()
    wait_until("connected", lambda: left.connected() == {silent.name})
    words = f"connected, but not voting: {silent.name}"
    wait_until(words, lambda: words in left.why_not_ready("quorum"))
