"""The systemd units in ``deploy/systemd``."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from node.process.run import EXIT_NEEDS_OPERATOR

UNITS = Path(__file__).parents[3] / "deploy" / "systemd"


@pytest.mark.parametrize(
    ("name", "policy"), [("mbi-node.service", "on-failure"), ("mbi-container.service", "always")]
)
def test_a_failure_that_needs_an_operator_is_not_restarted(name: str, policy: str) -> None:
    lines = (UNITS / name).read_text().splitlines()
    assert f"Restart={policy}" in lines
    assert f"RestartPreventExitStatus={EXIT_NEEDS_OPERATOR}" in lines


def test_a_command_that_an_early_reload_has_ended_is_restarted() -> None:
    assert "RestartForceExitStatus=SIGHUP" in (UNITS / "mbi-node.service").read_text().splitlines()


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
@pytest.mark.parametrize("name", ["mbi-node.service", "mbi-container.service"])
def test_systemd_accepts_every_line_of_the_unit(name: str, tmp_path: Path) -> None:
    # The check requires that the programs exist.
    programs = "/opt/mbi/.venv/bin/mbi|/bin/kill|/usr/bin/docker"
    copy = tmp_path / name
    copy.write_text(re.sub(programs, sys.executable, (UNITS / name).read_text()))
    done = subprocess.run(["systemd-analyze", "verify", copy], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert name not in done.stderr
