"""Previews, confirmation, and output that an author or a node cannot use to deceive the user."""

import json
import os
import resource
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, suppress
from pathlib import Path

import pytest

from mbi.cli.common.confirm import Preview, change_text, confirm, fingerprint
from mbi.cli.common.output import Output
from mbi.errors import Declined
from node.home.files import replace_file
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json
from tests.unit.mbi.fake_node import SUBMIT, FakeNode

pytestmark = pytest.mark.usefixtures("user")

FORGERY = "bank\x1b[8m\nforged\x9b\u2028\u202e\ud800"


@pytest.mark.parametrize(
    ("answer", "agrees"), [("y", True), ("Yes", True), ("", False), ("n", False)]
)
def test_only_yes_on_a_terminal_confirms(
    monkeypatch: pytest.MonkeyPatch, answer: str, agrees: bool
) -> None:
    keyboard, terminal = os.openpty()
    os.write(keyboard, f"{answer}\n".encode())
    with open(terminal) as stdin, open(os.dup(terminal), "w") as stderr, redirect_stderr(stderr):
        monkeypatch.setattr("sys.stdin", stdin)
        if agrees:
            confirm("Sign?", yes=False)
        else:
            with pytest.raises(Declined):
                confirm("Sign?", yes=False)
    os.close(keyboard)


TAKE_TERMINAL = "import fcntl, termios; fcntl.ioctl(2, termios.TIOCSCTTY, 0); "
RUN_MBI = "import mbi.cli; mbi.cli.main()"
PIPED_INPUT = b"ab" * 32 + b"\npiped passphrase\npiped passphrase\n"


def import_key_in_pipe(terminal: int, program: str) -> subprocess.Popen[bytes]:
    """Start a command that reads a key from a pipe, and needs a passphrase for it."""
    command = [sys.executable, "-c", program, "keys", "import", "dana"]
    process = subprocess.Popen(
        command, stdin=subprocess.PIPE, stderr=terminal, start_new_session=True
    )
    assert process.stdin is not None
    process.stdin.write(PIPED_INPUT)
    process.stdin.close()
    return process


def test_a_pipe_asks_for_a_passphrase_on_the_terminal_without_echo() -> None:
    keyboard, terminal = os.openpty()
    process = import_key_in_pipe(terminal, TAKE_TERMINAL + RUN_MBI)
    os.close(terminal)
    shown = b""
    for prompt in (b"Passphrase for key dana:", b"confirmation:"):
        while prompt not in shown:
            piece = os.read(keyboard, 1000)
            assert piece, shown
            shown += piece
        os.write(keyboard, b"typed passphrase\n")
    with suppress(OSError):  # Linux ends the output of a closed terminal with an error.
        while piece := os.read(keyboard, 1000):
            shown += piece
    assert process.wait() == 0
    os.close(keyboard)
    assert b"typed" not in shown
    Path("secret").touch(mode=0o600)
    Path("secret").write_text("typed passphrase")
    mbi("keys show dana --passphrase-file secret")


def test_piped_input_is_no_passphrase_if_the_terminal_cannot_be_opened() -> None:
    keyboard, terminal = os.openpty()
    process = import_key_in_pipe(terminal, RUN_MBI)
    assert b"cannot prompt" in os.read(keyboard, 1000)
    assert process.wait() == 2
    os.close(terminal)
    os.close(keyboard)


def test_json_does_not_imply_yes() -> None:
    mbi("localnet init --dir net --validators 1 --observers 0")
    assert "--yes" in mbi_error("localnet reset --dir net")
    assert "--yes" in mbi_json("localnet reset --dir net", 2)["error"]["detail"]
    mbi("localnet reset --dir net --yes")


def test_preview_goes_to_stderr_and_cannot_be_forged(capsys: pytest.CaptureFixture[str]) -> None:
    preview = Preview("Change", fingerprint(bytes(range(32))), warnings=["it has expired"])
    preview.add("Validator", {"name": FORGERY, "power": change_text(1, 3)})
    preview.show(Output(is_json=True))
    out, err = capsys.readouterr()
    assert out == ""
    assert err.splitlines() == [
        "Change",
        "Validator",
        r"  name   bank\u001b[8m\u000aforged\u009b\u2028\u202e\ud800",
        "  power  1 -> 3",
        "Fingerprint: 0001 0203 0405 0607 0809 0a0b 0c0d 0e0f",
        "warning: it has expired",
    ]


def test_json_output_escapes_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    Output(is_json=True).document({"name": FORGERY})
    printed = capsys.readouterr().out
    assert printed.isascii()
    assert json.loads(printed) == {"name": FORGERY}


@pytest.mark.parametrize(("status", "exit_code"), [("finalized", 0), ("rejected", 1)])
def test_closed_pipe_changes_neither_the_payment_nor_the_exit_code(
    node: FakeNode, keys: Path, status: str, exit_code: int
) -> None:
    node.documents[SUBMIT] |= {"status": status}
    arguments = shlex.split("tx op burn --from alice --asset issuer/MYR --amount 1 --wait")
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "mbi", *arguments]
    process = subprocess.run(command, stdout=writer, stderr=writer, check=False)
    os.close(writer)
    assert (process.returncode, len(node.posted[SUBMIT])) == (exit_code, 1)


@contextmanager
def full_disk() -> Iterator[None]:
    """Make every write beyond the tenth byte of a file fail."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def test_full_disk_leaves_no_partial_file(keys: Path) -> None:
    Path("draft.json").write_text("before")
    with full_disk():
        failed = mbi("keys new bob --unencrypted", None)
        with pytest.raises(OSError, match=r"draft\.json"):
            replace_file(Path("draft.json"), b"a longer content")
    assert failed.code != 0
    assert "bob.pem" in failed.err
    assert os.listdir(keys) == ["alice.pem"]
    assert Path("draft.json").read_text() == "before"
