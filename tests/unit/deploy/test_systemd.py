"""The systemd unit in ``deploy/systemd``."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from node.process.run import EXIT_NEEDS_OPERATOR

UNIT = Path(__file__).parents[3] / "deploy" / "systemd" / "mbi-node.service"


def test_a_failure_that_needs_an_operator_is_not_restarted() -> None:
    lines = UNIT.read_text().splitlines()
    assert "Restart=on-failure" in lines
    assert f"RestartPreventExitStatus={EXIT_NEEDS_OPERATOR}" in lines


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
def test_systemd_accepts_every_line_of_the_unit(tmp_path: Path) -> None:
    # The check requires that the programs exist.
    text = UNIT.read_text().replace("/opt/mbi/.venv/bin/mbi", sys.executable)
    copy = tmp_path / UNIT.name
    copy.write_text(text.replace("/bin/kill", sys.executable))
    done = subprocess.run(["systemd-analyze", "verify", copy], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert UNIT.name not in done.stderr
