"""What all commands share: the session they run in, and the options that each of them takes.

The global options are accepted before and after any command name (``mbi --json block show 1`` and
``mbi block show 1 --json``); the last one wins. Every command gets the :class:`Session` as its
first argument. What costs time to import is imported when a command needs it.
"""

from __future__ import annotations

import os
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import click
from msgspec import Meta, Struct

from mbi.cli.output import Output
from mbi.errors import UsageError
from node.config import checked, read_toml

if TYPE_CHECKING:
    from mbi.cli.keys import KeyStore
    from mbi.client import Client

NODE_DEFAULT: Final = "http://127.0.0.1:26101"
"""First node of a local network."""
KEYS_DEFAULT: Final = "~/.local/share/mbi/keys"
HELP_SETTINGS: Final = {"help_option_names": ["-h", "--help"], "max_content_width": 100}


class Settings(Struct, frozen=True, forbid_unknown_fields=True):
    """What holds for a run: flag over environment (``MBI_NODE``) over file over built-in."""

    node: str = NODE_DEFAULT
    timeout: Annotated[float, Meta(gt=0, le=2_592_000)] = 10.0
    """Seconds to wait for one answer; more than thirty days is a mistake."""
    keys: str = KEYS_DEFAULT
    """Directory of the user's key files."""
    passphrase_file: str | None = None
    """None: ask."""


class Session:
    """One run of a command: settings, output, keys and the client for the chosen node."""

    def __init__(self, *, is_json: bool = False) -> None:
        self.output = Output(is_json)
        self.flags: dict[str, str] = {}
        """Settings that the command line has."""

    @cached_property
    def settings(self) -> Settings:
        """Settings of file, environment and flags; read only by commands that need one."""
        folder = Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser()
        file, sources = folder / "mbi" / "config.toml", list(self.flags)
        found: dict[str, Any] = {}
        if "XDG_DATA_HOME" in os.environ:
            found["keys"] = f"{os.environ['XDG_DATA_HOME']}/mbi/keys"
        if file.exists():
            found |= read_toml(file)
            sources.append(str(file))
        for name in Settings.__struct_fields__:
            variable = f"MBI_{name.upper()}"
            if text := os.environ.get(variable):
                found[name] = text
                sources.append(variable)
        return checked(found | self.flags, Settings, ", ".join(sources))

    def wait_s(self, default: float) -> float:
        """Return the seconds to wait for an outcome: ``--timeout`` if given."""
        return self.settings.timeout if "timeout" in self.flags else default

    def client(self) -> Client:
        """Return a client for the chosen node."""
        from mbi.client import Client

        return Client(self.settings.node, self.settings.timeout)

    @cached_property
    def keys(self) -> KeyStore:
        """The user's key files."""
        from mbi.cli.keys import KeyStore

        file = self.settings.passphrase_file
        directory = Path(self.settings.keys).expanduser()
        return KeyStore(directory, None if file is None else Path(file))

    def address(self, text: str) -> str:
        """Return the address that people mean: itself, or that of one of their own keys."""
        return text if text.startswith("mbi1") else self.keys.address(text)


class MbiCommand(click.Command):
    """A command that also takes the global options; its help keeps the examples as written."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.context_settings.update(HELP_SETTINGS, show_default=True)
        # The mark against wrapping is one character, which a raw docstring writes as two.
        self.help = self.help and self.help.replace("\\b\n", "\b\n")
        self.params = [*self.params, *GLOBAL_OPTIONS]
        if self.callback and not isinstance(self, click.Group):
            self.callback = click.pass_obj(self.callback)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the words; where there must be some, none asks for help."""
        return super().parse_args(ctx, args if args or not self.no_args_is_help else ["--help"])


class MbiGroup(MbiCommand, click.Group):
    """A group of commands."""

    command_class = MbiCommand


MbiGroup.group_class = MbiGroup


def _note(context: click.Context, option: click.Parameter, value: str | None) -> None:
    if value is not None:
        context.ensure_object(Session).flags[str(option.name).removeprefix("global_")] = value


def _set_json(context: click.Context, _: click.Parameter, value: bool) -> None:
    if value:
        context.ensure_object(Session).output.is_json = True


def _setting(flag: str, name: str, metavar: str, meaning: str) -> click.Option:
    names = [flag, f"global_{name}"]
    return click.Option(names, metavar=metavar, expose_value=False, callback=_note, help=meaning)


GLOBAL_OPTIONS: Final = (
    _setting("--node", "node", "URL", f"Node to talk to (MBI_NODE; else {NODE_DEFAULT})."),
    _setting("--timeout", "timeout", "SECONDS", "Longest wait for an answer (MBI_TIMEOUT; 10)."),
    click.Option(
        ["--json", "global_json"],
        is_flag=True,
        expose_value=False,
        callback=_set_json,
        help="Print one JSON document on stdout; everything else goes to stderr.",
    ),
)
KEY_OPTIONS: Final = (
    _setting("--key-dir", "keys", "DIR", f"Of key files (MBI_KEYS; else {KEYS_DEFAULT})."),
    _setting(
        "--passphrase-file",
        "passphrase_file",
        "FILE",
        "With the passphrase, mode 0600 (MBI_PASSPHRASE_FILE; else you are asked).",
    ),
)
"""Of commands that open key files."""


EXISTING_DIRECTORY: Final = click.Path(exists=True, file_okay=False, path_type=Path)
PATH: Final = click.Path(path_type=Path)
"""It need not exist."""


def read_file(path: Path, bytes_max: int = 2**24) -> bytes:
    """Return a file's content: one byte more than ``bytes_max`` at most, so that excess shows."""
    with path.open("rb") as file:
        return file.read(bytes_max + 1)


def asset_id(text: str) -> str:
    """Return the id of an asset or title as it was typed; raises UsageError if it can be none."""
    if not all(text.partition("/")):
        raise UsageError(f"asset {text!r} must look like issuer/MYR")
    return text
