"""Commands in a real terminal: Ctrl-C stops a script, and parallel commands ask in turn."""

import fcntl
import os
import signal
import socket
import termios
from contextlib import closing
from pathlib import Path

import pytest

from ledger.genesis import genesis_json
from tests.support.genesis import make_network
from tests.unit.mbi.commands import mbi
from tests.unit.mbi.terminal import MBI, Terminal, assert_one_turn, needs_lock
from tests.unit.waiting import DEADLINE_S

pytestmark = [needs_lock, pytest.mark.slow, pytest.mark.usefixtures("keys", "node")]

BURN = "burn --asset issuer/MYR --amount"
IMPORT = f"{MBI} keys import --unencrypted"
KEY_PROMPT = "hex digits):"
SECRET = "ab" * 32


def test_ctrl_c_is_reported_and_stops_the_script() -> None:
    with closing(Terminal(f"{IMPORT} bob; echo continued")) as terminal:
        terminal.read_until(KEY_PROMPT)
        terminal.type("\x03\n")  # The line ends a read that began just after the signal.
        terminal.read_until("interrupted")
        assert terminal.shell.wait(DEADLINE_S) == -signal.SIGINT


@pytest.mark.parametrize("line", ["bench run --url", "node restore --home home"])
def test_ctrl_c_stops_the_script_of_a_command_that_cleans_up(line: str) -> None:
    Path("home").mkdir()
    Path("home/genesis.json").write_bytes(genesis_json(make_network()))
    # While a command waits for a response, it runs no destructor that could discard the Ctrl-C.
    with socket.create_server(("127.0.0.1", 0)) as silent_node:
        silent_node.settimeout(DEADLINE_S)
        url = f"http://127.0.0.1:{silent_node.getsockname()[1]}"
        with closing(Terminal(f"{MBI} {line} {url}; echo continued")) as terminal:
            connection, _ = silent_node.accept()
            with connection:  # Closing it ends a read that began just after the signal.
                assert connection.recv(1)
                # A typed Ctrl-C is delivered later, perhaps after the connection has closed.
                os.killpg(terminal.shell.pid, signal.SIGINT)
            terminal.read_until("interrupted")
            assert terminal.shell.wait(DEADLINE_S) == -signal.SIGINT
    assert not list(Path().glob("bench-*"))


def test_ctrl_d_and_an_ignored_ctrl_c_do_not_end_a_command_by_sigint() -> None:
    for start, typed, code in (("", "\x04", 130), ("trap '' INT;", f"\x03{SECRET}\n", 0)):
        with closing(Terminal(f"{start} exec {IMPORT} bob")) as terminal:
            terminal.read_until(KEY_PROMPT)
            terminal.type(typed)
            assert terminal.shell.wait(DEADLINE_S) == code


def start_in_parallel(first: str, second: str) -> Terminal:
    """Start a script whose second command waits until the test writes to the pipe ``go``."""
    os.mkfifo("go")
    return Terminal(f"(read <go; {second}) <&0 & {first}; wait; echo ended")


def test_an_answer_signs_the_transaction_above_it() -> None:
    for amount in (900, 7):
        mbi(f"tx build {BURN} {amount} --out {amount}")
    commands = (f"{MBI} tx sign {amount} --from alice --out {amount}.signed" for amount in (900, 7))
    with closing(start_in_parallel(*commands)) as terminal:
        assert " 900.00" in terminal.read_until("[y/N]")
        with pytest.raises(BlockingIOError):
            fcntl.lockf(terminal.device, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, terminal.shell.pid)
        Path("go").write_text("\n")
        terminal.read_until("<lock>")
        terminal.type("n\n")
        terminal.read_until("<unlock>")
        assert " 7.00" in terminal.read_until("[y/N]")
        terminal.type("y\n")
        terminal.read_until("ended")
    assert list(Path().glob("*.signed")) == [Path("7.signed")]


@pytest.mark.parametrize("redirection", ["", "2>log", "&>log", "</dev/tty 2>log"])
def test_parallel_secrets_stay_hidden_and_the_echo_returns(redirection: str) -> None:
    commands = (f"{MBI} keys new bob {redirection}", f"{IMPORT} carol")
    with closing(start_in_parallel(*commands)) as terminal:
        terminal.read_until("for key bob:")
        Path("go").write_text("\n")
        terminal.read_until("<lock>")
        for next_text in ("confirmation:", "Private key for carol (64 hex digits):", "ended"):
            terminal.type(f"{SECRET}\n")
            assert SECRET not in terminal.read_until(next_text)
        local_modes = termios.tcgetattr(terminal.device)[3]
        assert local_modes & termios.ECHO


def test_the_turn_of_another_job_delays_nothing() -> None:
    # With -m, bash runs each command as a job of its own.
    script = f"set -m; {IMPORT} bob; {MBI} tx op {BURN} 7 --from alice; kill -KILL %1"
    with closing(Terminal(script)) as terminal:
        terminal.read_until(KEY_PROMPT)
        terminal.type("\x1a")  # Ctrl-Z
        terminal.read_until("submitting")
        assert terminal.shell.wait(DEADLINE_S) == 0


def test_a_terminal_that_cannot_be_locked_still_asks() -> None:
    # A lock needs a descriptor that is open for writing.
    with closing(Terminal(f"{IMPORT} bob </dev/tty &>log")) as terminal:
        terminal.read_until(KEY_PROMPT)
        terminal.type(f"{SECRET}\n")
        assert terminal.shell.wait(DEADLINE_S) == 0


def test_a_redirected_preview_takes_no_turn() -> None:
    with closing(Terminal(f"{MBI} tx op {BURN} 7 --from alice 2>log")) as terminal:
        assert "<lock>" not in terminal.read_until("finalized")


def test_every_preview_of_a_transaction_takes_a_turn() -> None:
    mbi(f"tx build {BURN} 7 --out draft")
    assert_one_turn("tx submit - --from alice <draft", "7.00", "[y/N]")
    assert_one_turn("tx sign draft --from alice --out signed --yes", "7.00")
    assert_one_turn("tx decode signed", "7.00")
    assert_one_turn(f"tx op {BURN} 7 --from alice", "7.00")
    assert_one_turn(f"tx op {BURN} 7 --from alice --dry-run", "7.00")


def test_the_questions_of_a_local_network_take_a_turn() -> None:
    mbi("localnet init --dir net --validators 1 --observers 0")
    Path("net/genesis.json").write_text("edited")
    assert_one_turn("localnet reset --dir net", "has no effect", "[y/N]")
    mbi("localnet compose --dir compose")
    assert_one_turn("localnet compose --dir compose --validators 7", "deletes its chain", "[y/N]")
