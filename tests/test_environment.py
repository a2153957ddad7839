"""Make notices an environment that was moved or runs another folder's code."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
RULE_INPUTS = ("Makefile", "requirements.lock", "pyproject.toml", "setup.py")

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="needs make")


def make(folder: Path, venv: str | Path = ".venv") -> subprocess.CompletedProcess[str]:
    """Prepare the environment as ``make dev`` does, but download nothing."""
    python = Path(sys.executable).resolve()  # The project's own path may have a space.
    variables = [f"VENV={venv}", f"PYTHON={python}", "PIP=true"]
    return subprocess.run(
        ["make", *variables, f"{venv}/.node-done"],
        cwd=folder,
        env={"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
        check=False,
    )


def install(venv: Path, code: Path, *, is_by_make: bool = True) -> None:
    """Create an environment with the records that an editable installation of ``code`` leaves."""
    options = ["--without-pip", "--clear"] if is_by_make else ["--without-pip"]
    subprocess.run([sys.executable, "-m", "venv", *options, venv], check=True)
    configuration = venv / "pyvenv.cfg"
    configuration.write_text(configuration.read_text().replace("--without-pip ", ""))
    (packages,) = venv.glob("lib/*/site-packages")
    record = packages / "mbi_node-0.1.0.dist-info"
    record.mkdir()
    (record / "METADATA").write_text("Name: mbi-node\n")
    (record / "direct_url.json").write_text(json.dumps({"url": code.as_uri()}))
    (venv / "contents").touch()
    (venv / ".node-done").touch()


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "Bob's first"
    folder.mkdir()
    for name in RULE_INPUTS:
        shutil.copy(ROOT / name, folder)
    return folder


def copy_of(project: Path) -> Path:
    return shutil.copytree(project, project.with_name("copy"), symlinks=True)


def test_a_copy_gets_a_new_environment_and_the_original_keeps_its_own(project: Path) -> None:
    install(project / ".venv", project)
    copy = copy_of(project)
    assert "creating .venv" in make(copy).stdout
    assert not (copy / ".venv/contents").exists()
    assert "setup:" not in make(copy).stdout + make(project).stdout
    assert (project / ".venv/contents").exists()


def test_an_environment_stays_if_its_old_path_is_a_link_to_it(project: Path) -> None:
    install(project / ".venv", project)
    renamed = project.rename(project.with_name("renamed"))
    project.symlink_to(renamed)
    run = make(renamed)
    assert (run.returncode, "setup:" in run.stdout) == (0, False)


@pytest.mark.parametrize("kind", ["external", "linked", "linked inside", "created by the user"])
def test_other_environments_are_never_cleared(project: Path, kind: str) -> None:
    locations = {"linked inside": project / "real", "created by the user": project / ".venv"}
    location = locations.get(kind, project.with_name("shared"))
    install(location, project, is_by_make=kind != "created by the user")
    if kind.startswith("linked"):
        (project / ".venv").symlink_to(os.path.relpath(location, project))
    venv = location if kind == "external" else ".venv"
    assert make(project, venv).returncode == 0
    renamed = project.rename(project.with_name("renamed"))
    run = make(renamed, venv)
    assert run.returncode == 2
    assert str(project) in run.stderr
    assert "add VENV=" in run.stderr
    assert (renamed / venv / "contents").exists()


def test_a_path_with_a_space_is_not_taken_for_two_environments(tmp_path: Path) -> None:
    command = ["make", "--dry-run", "clean", f"VENV={tmp_path}/original copy/.venv"]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "VENV must be one path without spaces" in run.stderr
