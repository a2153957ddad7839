"""Make prepares the environment, and deletes only one that it created.

All tests use copies, in which stand-ins for pip and uv download nothing.
"""

import ast
import json
import shutil
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
SCRIPT = "tools/environment.py"
PYTHON = Path(sys.executable).resolve()

PIP = """
import json, os, pathlib, shutil, sys
arguments = " ".join(sys.argv[1:])
prefix = pathlib.Path(sys.prefix)
if "install" in sys.argv:
    with open("pip.log", "a") as log:
        print(arguments, file=log)
    print("a message of pip")
    if os.environ.get("PIP_FAILS_ON", "nothing") in arguments:
        sys.exit(1)
if "requirements-uv.lock" in arguments:
    shutil.copy("uv", prefix / "bin")
if "--editable" in arguments:
    record = prefix / "lib/python3.14/site-packages/mbi_node-0.1.0.dist-info"
    record.mkdir(parents=True, exist_ok=True)
    (record / "METADATA").write_text("Name: mbi-node")
    (record / "direct_url.json").write_text(json.dumps({"url": pathlib.Path.cwd().as_uri()}))
"""
"""A `pip.py` for the project's folder, where `python -m pip` looks first."""

UV = f"""
echo "$UV_TLS_CA_STORE $*" >> uv.log
test "$1" = python || exit 0
for folder; do :; done
test "$TMPDIR" = "$folder" || exit 1
mkdir -p "$folder/cpython-3.14.0-any/bin"
test -z "$DOWNLOAD_FAILS" || exit 1
ln -s "{PYTHON}" "$folder/cpython-3.14.0-any/bin/python3.14"
"""
"""A shell script that installs the tests' own Python into the folder in its last argument.

It fails if its temporary files would be outside that folder.
"""

pytestmark = pytest.mark.skipif(shutil.which("make") is None, reason="needs make")


def make(
    folder: Path, *arguments: str, goal: str = "install-node", **exported: str
) -> subprocess.CompletedProcess[str]:
    """Run a task with only the `programs` on PATH. By default, it is the set-up of `make dev`."""
    return subprocess.run(
        ["make", *arguments, goal],
        cwd=folder,
        env={"PATH": str(folder.with_name("programs")), **exported},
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


def write_program(path: Path, script: str) -> None:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.fixture
def programs(tmp_path: Path) -> Path:
    """The programs of an x86-64 Linux machine that has Python 3.14 and no Rust."""
    folder = tmp_path / "programs"
    folder.mkdir()
    for name in ("make", "rm", "find", "mkdir", "ln"):
        (folder / name).symlink_to(str(shutil.which(name)))
    (folder / "python3.14").symlink_to(PYTHON)
    write_program(folder / "uname", 'echo "${UNAME:-Linux x86_64}"')
    return folder


@pytest.fixture
def only_another_python(programs: Path) -> None:
    """Give Python a name under which it runs the set-up, but is not taken for 3.14."""
    (programs / "python3.14").rename(programs / "python3.15")


@pytest.fixture
def project(tmp_path: Path, programs: Path) -> Path:
    folder = tmp_path / "Bob's first"
    for name in ("tools", "native"):
        (folder / name).mkdir(parents=True)
    locks = (lock.name for lock in ROOT.glob("*.lock"))
    for name in ("Makefile", SCRIPT, "pyproject.toml", "setup.py", *locks):
        shutil.copy(ROOT / name, folder / name)
    (folder / "pip.py").write_text(PIP)
    write_program(folder / "uv", UV)
    return folder


@pytest.fixture
def notes(tmp_path: Path) -> Path:
    """A file of the user, in a folder outside the project."""
    path = tmp_path / "work/notes.txt"
    path.parent.mkdir()
    path.touch()
    return path


def test_bench_leaves_standard_output_to_the_benchmark(project: Path) -> None:
    assert make(project).stdout == ""
    write_program(project / ".venv/bin/mbi", 'echo "$@"')
    assert make(project, "ARGS=--json", goal="bench").stdout == "bench run --json\n"


@pytest.mark.parametrize("origin", ["complete", "interrupted"])
def test_a_copy_gets_a_new_environment_and_the_original_keeps_its_own(
    project: Path, origin: str
) -> None:
    if origin == "interrupted":
        assert make(project, PIP_FAILS_ON="install").returncode == 2
    else:
        make(project)
    (project / ".venv/contents").touch()
    copy = shutil.copytree(project, project.with_name("copy"), symlinks=True)
    assert "creating .venv" in make(copy).stderr
    assert not (copy / ".venv/contents").exists()
    assert "setup:" not in make(copy).stderr
    assert (project / ".venv/contents").exists()


def test_an_installation_that_was_interrupted_within_pip_starts_again(project: Path) -> None:
    assert make(project, PIP_FAILS_ON="install").returncode == 2
    assert "creating .venv" in make(project).stderr


@pytest.mark.parametrize("is_own", [True, False])
def test_the_node_is_installed_again_if_it_is_gone(project: Path, is_own: bool) -> None:
    venv = project / ".venv"
    if not is_own:
        create_by_hand(venv)
    make(project)
    (venv / "contents").touch()
    assert "setup:" not in make(project).stderr
    # After an upgrade, Python looks for its packages in another folder.
    (venv / "lib/python3.14").rename(venv / "lib/python3.0")
    run = make(project)
    assert (run.returncode, "installing the node" in run.stderr) == (0, True)
    assert (venv / "contents").exists() is not is_own


def test_an_environment_is_based_on_the_real_python_and_not_on_a_shim(
    project: Path, programs: Path
) -> None:
    """Like that of mise, this shim links to a program that acts on the name that it was given."""
    (programs / "python3.14").rename(programs / "link")
    script = f'test "${{0##*/}}" = python3.14 && exec "{programs}/link" "$@"'
    write_program(programs / "manager", script)
    (programs / "python3.14").symlink_to("manager")
    make(project)
    assert f"home = {PYTHON.parent}\n" in (project / ".venv/pyvenv.cfg").read_text()


def test_an_environment_stays_if_its_old_path_is_a_link_to_it(project: Path) -> None:
    make(project)
    renamed = project.rename(project.with_name("renamed"))
    project.symlink_to(renamed)
    run = make(renamed)
    assert (run.returncode, "setup:" in run.stderr) == (0, False)


@pytest.mark.parametrize("fault", ["moved", "other code", "bin/python", "pyvenv.cfg"])
def test_the_users_environment_is_used_and_never_cleared(project: Path, fault: str) -> None:
    create_by_hand(project / ".venv")
    assert make(project).returncode == 0
    if fault == "moved":
        project = project.rename(project.with_name("renamed"))
    elif fault == "other code":
        (origin,) = project.glob(".venv/lib/*/site-packages/*/direct_url.json")
        origin.write_text(json.dumps({"url": project.parent.as_uri()}))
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
    (project / "pip.py").write_text(
        "import os, sys\n"
        "os.execl(sys.executable, sys.executable, *'-P -m pip install --no-index pip'.split())"
    )
    run = make(project, PIP_CONFIG_FILE="pip.conf", PIP_TARGET=str(notes.parent))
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
    run = make(project, f"VENV={name}", goal="clean")
    assert run.returncode == 2
    assert "use .venv-NAME" in run.stderr
    assert notes.exists()


def test_clean_deletes_only_the_named_environment(project: Path) -> None:
    for name in (".venv", ".venv-3.14_a-B", "dist"):
        (project / name).mkdir()
    make(project, "VENV=.venv-3.14_a-B", goal="clean")
    kept = {".venv", "dist", "native", "tools"}
    assert {path.name for path in project.iterdir() if path.is_dir()} == kept


def test_nothing_is_deleted_through_a_link(project: Path, notes: Path) -> None:
    (project / ".venv").symlink_to(notes.parent)
    assert "is a symbolic link" in make(project, goal="clean").stderr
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
    assert list(project.glob(".*")) == []  # Nothing was fetched or created.


def test_a_changed_lock_is_installed_into_the_same_environment(project: Path) -> None:
    make(project, goal="install-tools")
    assert make(project, goal="install-tools").stderr == ""
    (project / "requirements-dev.lock").touch()
    ours, _of_pip = make(project, goal="install-tools").stderr.splitlines()
    assert "installing the locked development tools" in ours
    (project / "requirements.lock").touch()
    messages = make(project, goal="install-tools").stderr
    assert (messages.count("installing"), "creating" in messages) == (2, False)


def test_a_machine_that_has_the_right_python_needs_no_uv(project: Path) -> None:
    assert make(project).returncode == 0
    assert "uv" not in (project / "pip.log").read_text()


@pytest.mark.usefixtures("only_another_python")
def test_python_is_fetched_once_into_the_project(project: Path) -> None:
    fetched = project.resolve() / ".fetched-python"
    (fetched / "left by an interrupted download").mkdir(parents=True)
    run = make(project)
    assert run.returncode == 0, run.stderr
    assert f"({fetched}/cpython-3.14.0-any/bin/python3.14)" in run.stderr
    assert (
        "--require-hashes --requirement requirements-uv.lock" in (project / "pip.log").read_text()
    )
    assert [path.name for path in fetched.iterdir()] == ["cpython-3.14.0-any"]
    assert "creating .venv-other" in make(project, "VENV=.venv-other").stderr
    (command,) = (project / "uv.log").read_text().splitlines()
    options = f"--project / --no-cache --no-bin --install-dir {fetched}"
    assert command == f"system,bundled python install 3.14 {options}"


@pytest.mark.usefixtures("only_another_python")
def test_the_users_choice_of_certificates_is_kept(project: Path) -> None:
    make(project, UV_TLS_CA_STORE="bundled", DOWNLOAD_FAILS="yes")
    assert (project / "uv.log").read_text().startswith("bundled python install")


def test_python_is_fetched_where_pyenv_lacks_the_projects_release(
    project: Path, programs: Path
) -> None:
    shutil.copy(ROOT / ".python-version", project)
    (programs / "python3.14").unlink()
    write_program(programs / "python3", f'test ! -e .python-version && exec "{PYTHON}" "$@"')
    run = make(project)
    assert (run.returncode, "fetching" in run.stderr) == (0, True)


@pytest.mark.usefixtures("only_another_python")
@pytest.mark.parametrize(
    ("platform", "program", "advice"),
    [
        ("Linux x86_64", "python3", "uv python install 3.14"),
        ("Linux x86_64", "python3.14", "python3.14-venv"),
        ("Linux x86_64", "pyenv", "pyenv install --skip-existing 3.14"),
        ("Darwin arm64", "python3", "brew install python@3.14"),
    ],
)
def test_a_failed_download_says_in_one_line_how_to_get_python(
    project: Path, programs: Path, platform: str, program: str, advice: str
) -> None:
    write_program(programs / program, "exit 1")
    run = make(project, UNAME=platform, DOWNLOAD_FAILS="yes")
    *_, ours, _of_make = run.stderr.splitlines()
    assert advice in ours
    assert list(project.glob(".*")) == []


@pytest.mark.usefixtures("only_another_python")
def test_nothing_is_fetched_for_an_unsupported_platform(project: Path) -> None:
    ours, _of_make = make(project, UNAME="Darwin x86_64").stderr.splitlines()
    assert "use Docker Compose" in ours


def test_clean_deletes_the_fetched_python_with_its_last_environment(project: Path) -> None:
    fetched = project / ".fetched-python/cpython-3.14.0-any/bin/python3.14"
    fetched.parent.mkdir(parents=True)
    fetched.touch()
    for name, python in ((".venv", fetched), (".venv-same", fetched), (".venv-other", PYTHON)):
        (project / name / "bin").mkdir(parents=True)
        (project / name / "bin/python").symlink_to(python)
    make(project, goal="clean")
    assert fetched.exists()
    make(project, "VENV=.venv-same", goal="clean")
    assert [path.name for path in project.glob(".*")] == [".venv-other"]


def test_lock_writes_every_lock_file(project: Path) -> None:
    assert make(project, goal="lock").returncode == 0
    words = (project / "uv.log").read_text().split()
    written = {name for option, name in pairwise(words) if option == "--output-file"}
    assert written == {lock.name for lock in ROOT.glob("*.lock")}


def test_make_asks_for_a_python_that_can_run_the_script(project: Path, programs: Path) -> None:
    (programs / "python3.14").unlink()
    ours, _of_make = make(project).stderr.splitlines()
    assert "found no Python 3.11 or later" in ours


def test_the_script_tells_an_old_python_what_it_needs() -> None:
    ast.parse((ROOT / SCRIPT).read_text(), feature_version=(3, 7))
    as_old = f"import runpy, sys; sys.version_info = (3, 10); runpy.run_path('{SCRIPT}')"
    run = subprocess.run([PYTHON, "-c", as_old], cwd=ROOT, capture_output=True, check=False)
    assert b"needs Python 3.11 or later" in run.stderr


@pytest.mark.parametrize("platform", ["Linux aarch64", "Darwin arm64"])
@pytest.mark.parametrize("present", ["cargo", "cc"])
def test_setup_on_arm_asks_for_rust_before_it_deletes_anything(
    project: Path, programs: Path, platform: str, present: str
) -> None:
    make(project)
    (project / ".venv/bin/python").unlink()
    write_program(programs / present, "true")
    run = make(project, UNAME=platform)
    assert run.returncode == 2
    assert "install Rust 1.100" in run.stderr
    assert (project / ".venv/pyvenv.cfg").exists()


@pytest.mark.parametrize(("platform", "builds"), [("Linux x86_64", 0), ("Darwin arm64", 1)])
def test_only_arm_builds_the_ed25519_binding(
    project: Path, programs: Path, platform: str, builds: int
) -> None:
    for program in ("cargo", "cc"):
        write_program(programs / program, "true")
    run = make(project, UNAME=platform)
    assert run.returncode == 0, run.stderr
    log = (project / "pip.log").read_text()
    assert log.count("--no-binary py-ed25519-zebra-bindings") == builds


@pytest.mark.parametrize(
    ("cargo", "message"),
    [
        # Without a toolchain, rustup's cargo downloads one unless this variable is 0.
        ('test "$RUSTUP_AUTO_INSTALL" != 0', "Rust is not installed"),
        ("true", "did not build"),
    ],
)
def test_make_continues_without_the_rust_extension(
    project: Path, programs: Path, cargo: str, message: str
) -> None:
    write_program(programs / "cargo", cargo)
    run = make(project, goal="install-native", PIP_FAILS_ON="./native")
    assert (run.returncode, message in run.stderr) == (0, True)
    waits_for_rust = not (project / ".venv/.native-done").exists()
    assert waits_for_rust == (message == "Rust is not installed")


@pytest.mark.parametrize("entry", [".venv/bin", "{project}/.venv/bin/"])
def test_an_environment_is_not_created_from_its_own_python(
    project: Path, programs: Path, entry: str
) -> None:
    make(project)
    project = project.rename(project.with_name("renamed"))
    run = make(project, PATH=f"{entry.format(project=project)}:{programs}")
    assert run.returncode == 0, run.stderr
    assert f"({programs}/python3.14)" in run.stderr
