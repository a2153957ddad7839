"""Creates, fills and deletes the virtual environment for the Makefile, which is its only caller.

The node needs Python 3.14. If the machine has none, uv fetches one into the project's folder. This
script therefore runs on any Python from 3.11 on, and uses only the standard library. pip installs
every package, because it obeys the user's mirror and certificates.

All messages go to standard error, so that `make bench ARGS=--json` prints only JSON.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

# An older Python reaches this check only if it can parse the whole file, so avoid `match` and `:=`.
if sys.version_info < (3, 11):  # noqa: UP036
    sys.exit(f"setup: this needs Python 3.11 or later, not {sys.version.split()[0]}")

FETCHED = Path(".fetched-python")
"""The folder into which uv installs Python."""

PLATFORMS = ("Linux x86_64", "Linux aarch64", "Darwin arm64")
"""The platforms, as `uname -sm` names them, for which the dependencies can be installed."""

ED25519_BINDING = "py-ed25519-zebra-bindings"
ED25519_WHEEL_PLATFORM = "Linux x86_64"
"""On the other platforms, the binding's locked source is built with Rust."""

IS_SUPPORTED = """
import ensurepip, platform, sys, sysconfig, venv
system = "macos" if platform.system() == "Darwin" else platform.libc_ver()[0]
assert f"{system} {platform.machine()}" in ("glibc x86_64", "glibc aarch64", "macos arm64")
assert sys.version_info[:2] == (3, 14)
assert not sysconfig.get_config_var("Py_GIL_DISABLED")
"""
"""A program that fails in a Python for which some dependency has no wheels, or that lacks venv."""

IS_FREE_THREADED = "import sysconfig; assert sysconfig.get_config_var('Py_GIL_DISABLED')"

PRINT_REAL_PATH = "import os, sys; print(os.path.realpath(sys.executable))"

PRINT_CODE_FOLDER = """
import importlib.metadata, json, urllib.parse
origin = json.loads(importlib.metadata.distribution("mbi-node").read_text("direct_url.json"))
print(urllib.parse.unquote(origin["url"].removeprefix("file://")))
"""
"""A program that prints the folder whose code an environment runs, if the node is installed."""

LOCKS = {
    "requirements-dev.lock": "pyproject.toml --all-extras",
    "requirements.lock": "pyproject.toml --extra build --constraint requirements-dev.lock",
    "requirements-plyvel.lock": "--group plyvel",
    "requirements-uv.lock": "--group uv",
}
"""What each lock file contains, as arguments of `uv pip compile`."""


class SetupError(Exception):
    """The set-up cannot continue. The message says what to do."""


# --- Running programs -----------------------------------------------------------------------------


def say(message: str) -> None:
    print(f"setup: {message}", file=sys.stderr)


def run(*command: str | Path, **variables: str) -> None:
    """Run a program with additional environment variables, and raise if it fails."""
    subprocess.run(command, env=os.environ | variables, stdout=sys.stderr, check=True)


def output_of(*command: str | Path) -> str | None:
    """Return what a program prints, or None if it is missing or fails."""
    try:
        return os.fsdecode(subprocess.check_output(command, stderr=subprocess.DEVNULL)).strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def works(*command: str | Path) -> bool:
    return output_of(*command) is not None


def is_same(first: str | Path, second: str | Path) -> bool:
    """Return whether two paths lead to the same place, perhaps through symbolic links."""
    return os.path.realpath(first) == os.path.realpath(second)


def delete(path: Path) -> None:
    """Delete a file or a folder if it exists, but nothing that a symbolic link points to."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def pip_install(venv: Path, *arguments: str | Path, **variables: str) -> None:
    """Install packages into an environment, after adding pip to it if necessary."""
    programs = venv.absolute() / "bin"
    pip = (programs / "python", "-m", "pip", "--disable-pip-version-check", "--quiet")
    if not works(*pip, "--version"):
        ensurepip = (programs / "python", "-I", "-m", "ensurepip", "--default-pip")
        subprocess.run(ensurepip, stdout=subprocess.DEVNULL, check=True)
    # A build without isolation looks for maturin on PATH.
    path = os.pathsep.join([str(programs), *os.get_exec_path()])
    run(*pip, "install", *arguments, PATH=path, **variables)


def install_lock(venv: Path, lock: str | Path, *options: str, **variables: str) -> None:
    strict = ("--no-compile", "--only-binary", ":all:", "--require-hashes")
    pip_install(venv, *strict, "--requirement", lock, *options, **variables)


@contextmanager
def temporary_uv(parent: Path | None = None) -> Iterator[Path]:
    """Install the locked uv into a scratch environment in `parent`, and yield the program."""
    with TemporaryDirectory(dir=parent) as scratch:
        run(sys.executable, "-I", "-m", "venv", "--without-pip", scratch)
        install_lock(Path(scratch), "requirements-uv.lock", "--no-cache-dir")
        yield Path(scratch, "bin/uv").absolute()


# --- Finding Python 3.14 --------------------------------------------------------------------------


def is_supported(python: str | Path) -> bool:
    """Run the interpreter to find out, because a name on PATH may be a broken shim."""
    return works(python, "-I", "-c", IS_SUPPORTED)


def find_python(venv: Path) -> Path | None:
    """Return a supported Python that is on PATH or was fetched earlier."""
    # The environment's own Python is deleted when the environment is created again.
    folders = [folder for folder in os.get_exec_path() if not is_same(folder, venv / "bin")]
    on_path = [Path(folder, name) for name in ("python3.14", "python3") for folder in folders]
    fetched = FETCHED.glob("cpython-3.14.*/bin/python3.14")
    candidates = (path.absolute() for path in (*on_path, *fetched))
    return next(filter(is_supported, candidates), None)


def fetch_python() -> None:
    """Let uv install Python 3.14 into `FETCHED`. A failure is printed, and leaves no folder."""
    say(f"found no Python 3.14, so fetching one with uv into {FETCHED} (first time only)")
    delete(FETCHED)  # An interrupted download may have left files.
    FETCHED.mkdir()
    try:
        with temporary_uv(FETCHED) as uv:
            folder = str(FETCHED.absolute())
            # As a project, the root has no parent folders whose settings could stop uv.
            options = ("--project", "/", "--no-cache", "--no-bin", "--install-dir", folder)
            # A company's certificate authority is only in the system's store.
            stores = os.environ.get("UV_TLS_CA_STORE") or "system,bundled"
            # When uv is interrupted, it leaves its temporary folders behind.
            run(uv, "python", "install", "3.14", *options, TMPDIR=folder, UV_TLS_CA_STORE=stores)
    except subprocess.CalledProcessError:
        delete(FETCHED)


def how_to_install_python(platform: str) -> str:
    if shutil.which("pyenv"):
        return "run: pyenv install --skip-existing 3.14"
    if shutil.which("python3.14"):
        return "install the venv module of python3.14 (Ubuntu: python3.14-venv)"
    if platform.startswith("Darwin"):
        return "run: brew install python@3.14"
    commands = "uv python install 3.14 && uv python update-shell"
    return f"with uv (https://docs.astral.sh/uv/), run: {commands}"


# --- The environment ------------------------------------------------------------------------------


def is_outdated(stamp: Path, *inputs: str | Path) -> bool:
    """Return whether a stamp is missing, or older than one of the files that it depends on."""
    if not stamp.exists():
        return True
    return any(os.path.getmtime(path) > os.path.getmtime(stamp) for path in inputs)


class Environment:
    """The project's virtual environment, with a method for each task."""

    def __init__(self, name: str, chosen_python: str, platform: str) -> None:
        # Tasks delete the environment, so it must be a real folder in this project.
        if not re.fullmatch(r"\.venv(-[A-Za-z0-9._-]+)?", name):
            raise SetupError(
                f'VENV cannot be "{name}"; leave it out, or use .venv-NAME, '
                'where NAME has only letters, digits, ".", "_" and "-"'
            )
        self.folder = Path(name)
        if self.folder.is_symlink() or self.folder.is_file():
            raise SetupError(
                f"{name} is a symbolic link or a file; rename it, or always pass VENV=.venv-NAME"
            )
        self.chosen_python = chosen_python
        self.platform = platform
        self.python = self.folder / "bin/python"
        # Only `make clean` deletes an environment that lacks this file.
        self.own_marker = self.folder / ".created-by-make"
        # Each part of the installation writes its stamp when it is complete.
        self.node_stamp = self.folder / ".node-done"
        self.tools_stamp = self.folder / ".tools-done"
        self.native_stamp = self.folder / ".native-done"

    def install_node(self) -> None:
        """Install the node and its dependencies, in a new environment if this one is unusable."""
        code_folder = output_of(self.python, "-I", "-B", "-c", PRINT_CODE_FOLDER)
        problem = self._find_problem(code_folder)
        inputs = ("requirements.lock", "pyproject.toml", "setup.py")
        if problem:
            self._create(problem)
        elif code_folder and not is_outdated(self.node_stamp, *inputs):
            return
        if self.platform != ED25519_WHEEL_PLATFORM:
            self._build_ed25519_binding()
        say("installing the node and its locked dependencies (first time only)")
        install_lock(self.folder, "requirements.lock")
        pip_install(self.folder, "--no-deps", "--no-build-isolation", "--editable", ".")
        self.node_stamp.touch()

    def install_tools(self) -> None:
        if is_outdated(self.tools_stamp, self.node_stamp, "requirements-dev.lock"):
            say("installing the locked development tools (first time only)")
            install_lock(self.folder, "requirements-dev.lock")
            self.tools_stamp.touch()

    def install_native(self) -> None:
        """Build the Rust extension. It is optional, so a failure stops no task."""
        patterns = ("*.toml", "*.lock", "*.py", "src/*.rs")
        sources = [path for pattern in patterns for path in Path("native").glob(pattern)]
        if not is_outdated(self.native_stamp, self.node_stamp, *sources):
            return
        if not works("cargo", "--version"):
            say(
                "Rust is not installed, so the optional Rust extension is not built "
                "(see mbi version --help)"
            )
            return  # Without the stamp, the extension is built once Rust has been installed.
        say("building the optional Rust extension (about 30 seconds, first time only)")
        try:
            self._install_one("maturin")
            pip_install(self.folder, "--no-build-isolation", "./native")
        except subprocess.CalledProcessError:
            say(
                "the optional Rust extension did not build; it needs Rust 1.100. "
                f"To try again, run: {self.folder}/bin/pip install ./native"
            )
        self.native_stamp.touch()

    def lock(self) -> None:
        """Rewrite the lock files with the latest releases."""
        python = self._require_python()
        options = (
            *("--upgrade", "--universal", "--python-version", "3.14", "--generate-hashes"),
            *("--no-emit-index-url", "--no-emit-find-links", "--no-header", "--quiet"),
        )
        with temporary_uv() as uv:
            for name, contents in LOCKS.items():
                arguments = (*contents.split(), "--python", python, "--output-file", name)
                run(uv, "pip", "compile", *arguments, *options)

    def clean(self) -> None:
        """Delete the environment, and the fetched Python unless another environment uses it."""
        delete(self.folder)
        in_use = (python.resolve() for python in Path().glob("*/bin/python"))
        if not any(python.is_relative_to(FETCHED.resolve()) for python in in_use):
            delete(FETCHED)

    def _find_problem(self, code_folder: str | None) -> str | None:
        """Return the reason why the environment cannot be used, if there is one."""
        prefix = output_of(self.python, "-I", "-c", "import sys; print(sys.prefix)")
        if not prefix or not is_same(prefix, self.folder) or not is_supported(self.python):
            return "has no supported Python with the modules venv and ensurepip"
        # An environment contains absolute paths, both its own and that of the code.
        configuration = (self.folder / "pyvenv.cfg").read_text("utf-8")
        created_at = re.search(r"^command = .* -m venv [^/\n]*(/.*)", configuration, re.MULTILINE)
        if created_at and not is_same(created_at[1], self.folder):
            return f"was moved or copied from {created_at[1]}"
        if code_folder and not is_same(code_folder, "."):
            return f"runs the code in {code_folder}"
        if not self.own_marker.exists():
            return None  # Whatever the user's own environment lacks is installed into it.
        if self.node_stamp.exists():
            return None if code_folder else "has lost the node"
        return None if (self.folder / "bin/pip").exists() else "is incomplete"

    def _create(self, problem: str) -> None:
        """Create an empty environment. Every check comes before the old one is deleted."""
        contents = set(self.folder.glob("*"))
        if contents and self.own_marker not in contents:
            raise SetupError(
                f"{self.folder} {problem}, and make did not create it; "
                "rename it, or always pass VENV=.venv-NAME"
            )
        python = self._require_python()
        self._require_rust_for_ed25519()
        say(f"creating {self.folder} with {output_of(python, '--version')} ({python})")
        # The marker is written first and is kept, so the next run can complete an interrupted one.
        self.folder.mkdir(exist_ok=True)
        self.own_marker.touch()
        for path in contents - {self.own_marker}:
            delete(path)
        # Through a symbolic link, an environment of a relocated Python would miss its libraries.
        # Only the interpreter knows its path, because a version manager's shim is another program.
        real_python = output_of(python, "-I", "-c", PRINT_REAL_PATH) or python
        run(real_python, "-I", "-m", "venv", "--without-pip", self.folder)

    def _require_python(self) -> str | Path:
        """Return the Python 3.14 that the user chose, or else find or fetch one."""
        if self.platform not in PLATFORMS or os.path.exists("/etc/alpine-release"):
            raise SetupError(
                "some dependencies have no wheels for this platform; "
                "use Docker Compose, as the README describes"
            )
        if self.chosen_python:
            if works(self.chosen_python, "-I", "-c", IS_FREE_THREADED):
                raise SetupError(
                    f"PYTHON={self.chosen_python} is a build with free threading, for which some "
                    "dependencies have no wheels; name an ordinary build, or leave PYTHON unset"
                )
            if not is_supported(self.chosen_python):
                raise SetupError(
                    f"PYTHON={self.chosen_python} is not a working Python 3.14 with the venv "
                    "module; name another, or leave PYTHON unset"
                )
            return self.chosen_python
        python = find_python(self.folder)
        if python is None:
            fetch_python()
            python = find_python(self.folder)
        if python is None:
            advice = how_to_install_python(self.platform)
            raise SetupError(
                "could not fetch Python 3.14 (for mirrors or certificates, see docs/platforms.md); "
                f"try again, name one that you have with PYTHON=/path/to/python3.14, or {advice}"
            )
        return python

    def _require_rust_for_ed25519(self) -> None:
        if self.platform == ED25519_WHEEL_PLATFORM:
            return
        if not works("cargo", "--version") or not works("cc", "--version"):
            raise SetupError(
                "this platform needs Rust to build a dependency; install Rust 1.100 "
                "(https://rustup.rs) and a C compiler (Mac: xcode-select --install; "
                "Debian: apt install gcc), then run make in a new terminal"
            )

    def _build_ed25519_binding(self) -> None:
        self._require_rust_for_ed25519()
        say("building the Ed25519 binding with Rust (about a minute, first time only)")
        self._install_one("maturin")
        from_source = ("--no-binary", ED25519_BINDING, "--no-build-isolation")
        self._install_one(ED25519_BINDING, *from_source, MATURIN_PEP517_ARGS="--locked")

    def _install_one(self, package: str, *options: str, **variables: str) -> None:
        """Install a single package of the development lock, which spares the wait for the rest."""
        entries = re.split(r"\n(?=\w)", Path("requirements-dev.lock").read_text("utf-8"))
        (entry,) = (entry for entry in entries if entry.startswith(f"{package}=="))
        lock = self.folder / "package.lock"
        lock.write_text(entry, "utf-8")
        install_lock(self.folder, lock, *options, **variables)


TASKS = {
    "install-node": Environment.install_node,
    "install-tools": Environment.install_tools,
    "install-native": Environment.install_native,
    "lock": Environment.lock,
    "clean": Environment.clean,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("--venv", required=True, help="the folder of the environment")
    parser.add_argument("--python", default="", help="the interpreter of a new environment")
    parser.add_argument("--platform", required=True, help="the output of uname -sm")
    options = parser.parse_args()
    try:
        environment = Environment(
            name=options.venv,
            chosen_python=os.path.expanduser(options.python),
            platform=options.platform,
        )
        TASKS[options.task](environment)
    except (SetupError, OSError) as error:
        say(str(error))
        return 2
    except subprocess.CalledProcessError:
        say("stopped at the error above; when its cause is gone, run make again")
        return 2
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
