"""Make prepares the environment, and deletes only one that it created. All tests use copies."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
RULE_INPUTS = (
    "Makefile",
    "requirements.lock",
    "requirements-dev.lock",
    "pyproject.toml",
    "setup.py",
)

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="needs make")


def make(
    folder: Path, *arguments: str, goal: str = ".venv/.node-done", **exported: str
) -> subprocess.CompletedProcess[str]:
    """Prepare the environment as ``make dev`` does, but download nothing."""
    python = Path(sys.executable).resolve()  # The project's own path may have a space.
    return subprocess.run(
        ["make", f"PYTHON={python}", "PIP=true", "PLATFORM=Linux x86_64", *arguments, goal],
        cwd=folder,
        env={"PATH": os.environ["PATH"], **exported},
        capture_output=True,
        text=True,
        check=False,
    )


def create_by_hand(venv: Path) -> None:
    """Create an environment that looks like the result of ``python -m venv --clear``."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", "--clear", venv], check=True)
    configuration = venv / "pyvenv.cfg"
    configuration.write_text(configuration.read_text().replace("--without-pip ", ""))
    (venv / "contents").touch()


def record_installation(venv: Path, code: Path) -> None:
    """Write the records that an editable installation of ``code`` leaves."""
    (packages,) = venv.glob("lib/*/site-packages")
    record = packages / "mbi_node-0.1.0.dist-info"
    record.mkdir()
    (record / "METADATA").write_text("Name: mbi-node\n")
    (record / "direct_url.json").write_text(json.dumps({"url": code.as_uri()}))


def write_program(path: Path, script: str) -> None:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "Bob's first"
    folder.mkdir()
    for name in RULE_INPUTS:
        shutil.copy(ROOT / name, folder)
    return folder


@pytest.fixture
def notes(tmp_path: Path) -> Path:
    """A file of the user, in a folder outside the project."""
    path = tmp_path / "work/notes.txt"
    path.parent.mkdir()
    path.touch()
    return path


def test_bench_leaves_standard_output_to_the_benchmark(project: Path) -> None:
    assert "setup:" not in make(project).stdout
    write_program(project / ".venv/bin/mbi", 'echo "$@"')
    record_installation(project / ".venv", project)
    assert make(project, "ARGS=--json", goal="bench").stdout == "bench run --json\n"


@pytest.mark.parametrize("origin", ["complete", "interrupted"])
def test_a_copy_gets_a_new_environment_and_the_original_keeps_its_own(
    project: Path, origin: str
) -> None:
    if origin == "interrupted":
        assert make(project, "INSTALL_LOCKED=false").returncode == 2
    else:
        make(project)
    (project / ".venv/contents").touch()
    copy = shutil.copytree(project, project.with_name("copy"), symlinks=True)
    assert "creating .venv" in make(copy).stderr
    assert not (copy / ".venv/contents").exists()
    record_installation(copy / ".venv", copy)
    assert "setup:" not in make(copy).stderr
    assert (project / ".venv/contents").exists()


def test_an_installation_that_was_interrupted_within_pip_starts_again(project: Path) -> None:
    assert make(project, "INSTALL_LOCKED=false").returncode == 2
    assert "creating .venv" in make(project).stderr


@pytest.mark.parametrize("is_own", [True, False])
def test_the_node_is_installed_again_if_it_is_gone(project: Path, is_own: bool) -> None:
    venv = project / ".venv"
    if not is_own:
        create_by_hand(venv)
    make(project)
    record_installation(venv, project)
    (venv / "contents").touch()
    assert "setup:" not in make(project).stderr
    # After an upgrade, Python looks for its packages in another folder.
    (packages,) = venv.glob("lib/python*")
    packages.rename(packages.with_name("python3.0"))
    run = make(project)
    assert (run.returncode, "installing the node" in run.stderr) == (0, True)
    assert (venv / "contents").exists() is not is_own


def test_an_environment_stays_if_its_old_path_is_a_link_to_it(project: Path) -> None:
    make(project)
    record_installation(project / ".venv", project)
    renamed = project.rename(project.with_name("renamed"))
    project.symlink_to(renamed)
    run = make(renamed)
    assert (run.returncode, "setup:" in run.stderr) == (0, False)


@pytest.mark.parametrize("fault", ["moved", "other code", "bin/python", "pyvenv.cfg"])
def test_the_users_environment_is_used_and_never_cleared(project: Path, fault: str) -> None:
    create_by_hand(project / ".venv")
    assert make(project).returncode == 0
    (project / ".venv/.node-done").write_text("")  # Only the marker makes it make's own.
    if fault == "moved":
        project = project.rename(project.with_name("renamed"))
    elif fault == "other code":
        record_installation(project / ".venv", project.parent)
    else:
        (project / ".venv" / fault).unlink()
    run = make(project)
    assert run.returncode == 2
    assert "rename it" in run.stderr
    assert (project / ".venv/contents").exists()


def test_pip_is_added_and_installs_into_the_environment(project: Path, notes: Path) -> None:
    create_by_hand(project / ".venv")
    (project / "pip.conf").write_text("[install]\nuser = true\n")
    # Whatever make asks for, the real pip installs a package that needs no download.
    pip = project / "pip"
    write_program(pip, "exec .venv/bin/python -m pip install --no-index pip")
    run = make(project, "PIP=./pip", PIP_CONFIG_FILE="pip.conf", PIP_TARGET=str(notes.parent))
    assert run.returncode == 0, run.stderr
    assert (project / ".venv/contents").exists()


def test_an_exported_name_is_ignored(project: Path, notes: Path) -> None:
    assert "creating .venv " in make(project, VENV=str(notes.parent)).stderr
    assert notes.exists()


@pytest.mark.parametrize(
    "name",
    ["", ".", "../work", ".venv/", ".venv-", ".venv-a/..", ".venv-*", ".venv-a b", ".venv-'a'"],
)
def test_another_name_stops_even_clean(project: Path, notes: Path, name: str) -> None:
    run = make(project, f"VENV={name}", "clean")
    assert run.returncode == 2
    assert "use .venv-NAME" in run.stderr
    assert notes.exists()


def test_clean_deletes_only_the_named_environment(project: Path) -> None:
    for name in (".venv", ".venv-3.14_a-B", "dist"):
        (project / name).mkdir()
    make(project, "VENV=.venv-3.14_a-B", "clean")
    assert {path.name for path in project.iterdir() if path.is_dir()} == {".venv", "dist"}


def test_nothing_is_deleted_through_a_link(project: Path, notes: Path) -> None:
    (project / ".venv").symlink_to(notes.parent)
    assert "is a symbolic link" in make(project, "clean").stderr
    (project / ".venv").unlink()
    make(project)
    (project / ".venv/work").symlink_to(notes.parent)
    (project / ".venv/bin/python").unlink()
    assert "creating .venv" in make(project).stderr
    assert notes.exists()


@pytest.mark.parametrize("interpreter", ["/bin/false", "no-such-python"])
def test_setup_rejects_an_interpreter_that_does_not_work(project: Path, interpreter: str) -> None:
    """Version managers leave shims on PATH that fail when they are run."""
    run = make(project, f"PYTHON={interpreter}")
    assert run.returncode == 2
    assert f"PYTHON={interpreter} is not a working Python 3.14" in run.stderr
    assert not (project / ".venv").exists()


@pytest.mark.parametrize(
    ("platform", "program", "advice"),
    [
        ("Linux x86_64", "python3", "uv python install 3.14"),
        ("Linux x86_64", "python3.14", "python3.14-venv"),
        ("Linux x86_64", "pyenv", "pyenv install --skip-existing 3.14"),
        ("Darwin arm64", "python3", "brew install python@3.14"),
        ("Darwin x86_64", "pyenv", "use Docker Compose"),
    ],
)
def test_setup_says_in_one_line_how_to_get_python(
    project: Path, platform: str, program: str, advice: str, tmp_path: Path
) -> None:
    write_program(tmp_path / program, "exit 1")
    for name in ("make", "sed", "find", "ls", "uname"):  # The machine's Pythons are left out.
        (tmp_path / name).symlink_to(str(shutil.which(name)))
    run = make(project, "PYTHON=", f"PLATFORM={platform}", PATH=str(tmp_path))
    ours, _of_make = run.stderr.splitlines()
    assert advice in ours


@pytest.mark.parametrize("platform", ["Linux aarch64", "Darwin arm64"])
@pytest.mark.parametrize("missing", ["cargo", "cc"])
def test_setup_on_arm_asks_for_rust_before_it_deletes_anything(
    project: Path, platform: str, missing: str, tmp_path: Path
) -> None:
    make(project)
    (project / ".venv/bin/python").unlink()
    for program in ("cargo", "cc"):
        write_program(tmp_path / program, f"test {program} != {missing}")
    run = make(project, f"PLATFORM={platform}", PATH=f"{tmp_path}:/usr/bin:/bin")
    assert run.returncode == 2
    assert "install Rust 1.100" in run.stderr
    assert (project / ".venv/pyvenv.cfg").exists()


@pytest.mark.parametrize(("platform", "builds"), [("Linux x86_64", 0), ("Darwin arm64", 1)])
def test_only_arm_builds_the_ed25519_binding(
    project: Path, platform: str, builds: int, tmp_path: Path
) -> None:
    for program in ("cargo", "cc"):
        write_program(tmp_path / program, "true")
    run = make(project, f"PLATFORM={platform}", "PIP=echo", PATH=f"{tmp_path}:/usr/bin:/bin")
    assert run.returncode == 0, run.stderr
    assert run.stdout.count("--no-binary py-ed25519-zebra-bindings") == builds


def test_setup_prefers_an_optimized_interpreter(project: Path, tmp_path: Path) -> None:
    """The first interpreter on PATH is often an unoptimized build from a version manager."""
    for name, is_optimized in (("python3.14", False), ("python3", True)):
        answer = 0 if is_optimized else '"$(echo "$2" | grep -c enable-optimizations)"'
        script = f"case $1 in -c) exit {answer};; --version) echo 3;; *) exit 9; esac"
        write_program(tmp_path / name, script)
    run = make(project, "PYTHON=", PATH=f"{tmp_path}:/usr/bin:/bin")
    assert f"with 3 ({tmp_path}/python3, an optimized build)" in run.stderr


@pytest.mark.parametrize("entry", [".venv/bin", "{project}/.venv/bin/"])
def test_an_environment_is_not_created_from_its_own_python(project: Path, entry: str) -> None:
    make(project)
    project = project.rename(project.with_name("renamed"))
    (project / "python3").symlink_to(Path(sys.executable).resolve())
    # Without this, make could prefer another interpreter of the machine because it is optimized.
    choice = ("PYTHON=", "INTERPRETERS=python3", "IS_OPTIMIZED=pass")
    run = make(project, *choice, PATH=f"{entry.format(project=project)}:{project}:/usr/bin:/bin")
    assert run.returncode == 0, run.stderr
    assert f"({project}/python3," in run.stderr
