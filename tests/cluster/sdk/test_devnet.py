"""The settings of a ``Devnet``, and the log of a crashed node, which it is about to delete."""

import signal
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import pytest

from mbi.errors import UsageError
from mbi.localnet.network import NodeEntry
from mbi.localnet.processes import log_tail, process_of, send_signal, start_node, stop_nodes
from mbi.testing import Devnet
from node.home.config import load_config

pytestmark = pytest.mark.cluster


def block_interval_ms(node: NodeEntry) -> int:
    """Return the setting with which a node starts, whoever starts it."""
    return load_config(node.home_path, {}).consensus.min_block_interval_ms


def test_crash_just_before_an_error_is_shown(capsys: pytest.CaptureFixture[str]) -> None:
    with suppress(KeyboardInterrupt), Devnet() as devnet:
        (node,) = devnet.network.nodes
        assert block_interval_ms(node) == 0
        last_line = log_tail(node.log_path)[-1]
        send_signal(node, signal.SIGKILL)
        raise KeyboardInterrupt
    assert last_line in capsys.readouterr().err
    assert not node.log_path.exists()
    for stopped in (devnet, Devnet()):
        for use in (stopped.now, partial(stopped.key, "alice"), partial(stopped.account, "alice")):
            with pytest.raises(UsageError, match=r"inside `with Devnet\(\)"):
                use()


def test_node_that_is_still_exiting_is_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def crash_and_stop(nodes: Sequence[NodeEntry]) -> list[str]:
        (node,) = nodes
        send_signal(node, signal.SIGKILL)
        # A process loses its command line before it has an exit code. A sleep would miss that time.
        while process_of(node):
            pass
        return stop_nodes(nodes)

    monkeypatch.setattr("mbi.testing.stop_nodes", crash_and_stop)
    with Devnet():
        pass
    assert capsys.readouterr().err.startswith("node gov-1 has crashed; last lines of ")


def test_only_the_crashed_node_is_shown(capsys: pytest.CaptureFixture[str]) -> None:
    with Devnet(validators=3) as devnet:
        _running, stopped, restarted = devnet.network.nodes
        assert block_interval_ms(stopped) == 50
        stop_nodes([stopped, restarted])
        with start_node(restarted, exit_with_parent=True) as process:
            process.kill()
    report = capsys.readouterr().err
    assert report.startswith(f"node {restarted.name} has crashed; last lines of ")
    assert report.count("has crashed") == 1
