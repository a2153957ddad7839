"""The session and the options that all commands share.

Every command receives a :class:`Session` as its first argument. ``--json`` is accepted before and
after any command name. Only a command that contacts a node accepts ``--node`` and ``--timeout``.
If one of the ``NODE_OPTIONS`` or ``KEY_OPTIONS`` is repeated, the last value is used. Repeating any
other option that takes a value is an error, unless its help says it is repeatable.

This module is loaded for ``mbi --help``, so it imports slow modules only when they are needed.
"""

import os
import re
from collections.abc import Iterator
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final
from urllib.parse import quote

import click
from msgspec import Meta, Struct

from ledger.errors import quote_input
from mbi.cli.common.durations import Seconds
from mbi.cli.common.output import Output
from mbi.errors import UsageError, command_line
from node.core.docstrings import docstring_of
from node.home.settings import parse_settings, read_toml
from storage.files import path_exists

if TYPE_CHECKING:
    from mbi.cli.common.keystore import KeyStore
    from mbi.cli.common.node_view import NodeView
    from mbi.sdk.client import Client

NODE_DEFAULT: Final = "http://127.0.0.1:26101"
"""URL of the first node of a local network."""
KEYS_DEFAULT: Final = "~/.local/share/mbi/keys"
TIMEOUT_MAX_S: Final = 30 * 24 * 3600
"""Largest accepted timeout. More than 30 days is certainly a mistake."""
HELP_SETTINGS: Final = {"help_option_names": ["-h", "--help"], "max_content_width": 100}
MINOR_UNITS_ADVICE: Final = "if you meant minor units, write them as in 731minor, without a space"
"""Advice for a malformed amount. A user who dropped the word "minor" would pay far too much."""

_DEFAULT_SOURCE: Final = "the default settings"
_SETTING_FLAGS: Final = {
    "node": "--node",
    "timeout": "--timeout",
    "keys": "--key-dir",
    "passphrase_file": "--passphrase-file",
}
"""The command-line option for each field of :class:`Settings`."""
_PathText = Annotated[str, Meta(pattern=r"^[^\x00]*$")]
"""A path. TOML can express a null character, which no path may contain."""


class Settings(Struct, frozen=True, forbid_unknown_fields=True):
    """The user's settings.

    From highest to lowest priority, a value comes from a command-line option, an environment
    variable such as ``MBI_NODE``, the file ``~/.config/mbi/config.toml``, or the default below.
    """

    node: str = NODE_DEFAULT
    """URL of the node's HTTP API."""
    timeout: Annotated[float, Meta(gt=0, le=TIMEOUT_MAX_S)] = 10.0
    """Seconds to wait for one response."""
    keys: _PathText = KEYS_DEFAULT
    """Directory of the user's key files."""
    passphrase_file: _PathText | None = None
    """File that contains the passphrase of the key files. If None, the user is prompted."""


class Session:
    """The context of one command: its settings, output, keys and HTTP client."""

    def __init__(self, *, is_json: bool = False) -> None:
        self.output = Output(is_json)
        self.flags: dict[str, str] = {}
        """Settings given on the command line, by field name of :class:`Settings`."""
        self._keys_source = _DEFAULT_SOURCE
        """Where the key directory's name came from. Loading :attr:`settings` sets this."""
        self.chain_id: str | None = None
        """The value of ``--chain-id``."""
        self.asset_decimals: dict[str, int] = {}
        """The values of ``--asset-decimals``, by asset id."""
        self.allows_stale = False
        """The value of ``--allow-stale``."""
        self.transaction_id: str | None = None
        """The transaction that may have been submitted. An error's JSON document names it."""
        self.unsaved_result: dict[str, Any] = {}
        """A result that could not be saved. An error's JSON document includes its fields."""
        self.interruption_advice: str | None = None
        """The message for Ctrl-C, which names the request that may still take effect and says what
        to do. A command sets it before it sends a request that changes the ledger."""

    @cached_property
    def settings(self) -> Settings:
        """The merged settings. They are loaded on first use, since some commands need none."""
        values: dict[str, Any] = {}
        sources: dict[str, str] = {}
        for source, name, value in self._given_settings():
            values[name] = value
            sources[name] = source
        if isinstance(timeout := values.get("timeout"), str):
            try:
                values["timeout"] = Seconds(maximum_s=TIMEOUT_MAX_S).parse(timeout)
            except ValueError as error:
                raise UsageError(f"{sources['timeout']}: {error}") from error
        for name, value in values.items():  # One at a time, so that an error names its source.
            parse_settings({name: value}, Settings, sources[name])
        self._keys_source = sources.get("keys", _DEFAULT_SOURCE)
        return parse_settings(values, Settings, "the settings")

    def _given_settings(self) -> Iterator[tuple[str, str, object]]:
        """Yield the source, name and value of each setting, from lowest to highest priority."""
        if "XDG_DATA_HOME" in os.environ:
            yield "XDG_DATA_HOME", "keys", f"{os.environ['XDG_DATA_HOME']}/mbi/keys"
        # Unlike `Path.expanduser`, this does not fail for a user without a home directory.
        config_home = os.path.expanduser(os.environ.get("XDG_CONFIG_HOME") or "~/.config")
        config_file = Path(config_home, "mbi", "config.toml")
        if path_exists(config_file):
            for name, value in read_toml(config_file).items():
                yield str(config_file), name, value
        for name in Settings.__struct_fields__:
            variable = f"MBI_{name.upper()}"
            if text := os.environ.get(variable):
                yield variable, name, text
        for name, text in self.flags.items():
            yield _SETTING_FLAGS[name], name, text

    def wait_timeout_s(self, default_s: float) -> float:
        """Return how long to wait for an event, such as a transaction becoming final.

        The result is the ``--timeout`` option if it was given, and otherwise ``default_s``. A
        timeout from the environment or the configuration file applies only to single requests.
        """
        return self.settings.timeout if "timeout" in self.flags else default_s

    def command_line(self, *arguments: object, needs_keys: bool = False) -> str:
        """Return a command to suggest, with this command's ``--node`` and ``--key-dir`` if given.

        Without them, it would address the default network. Only a command that ``needs_keys``
        gets ``--key-dir``.
        """
        options = []
        if "node" in self.flags:
            options += ["--node", self.flags["node"]]
        if needs_keys and "keys" in self.flags:
            options += ["--key-dir", self.flags["keys"]]
        return command_line(*arguments, *options)

    def client(self) -> Client:
        """Return an HTTP client for the selected node."""
        return self._client

    @cached_property
    def _client(self) -> Client:
        from mbi.sdk.client import Client

        return Client(self.settings.node, timeout=self.settings.timeout, retry=False)

    def retry_requests(self, timeout_s: float) -> None:
        """Make :meth:`client` and :attr:`view` retry a failed request for up to ``timeout_s``."""
        from mbi.cli.common.node_view import NodeView
        from mbi.sdk.client import Client

        self._client.close()
        self._client = Client(self.settings.node, timeout=timeout_s)
        self.view = NodeView(self._client, self.chain_id, self.asset_decimals)

    @cached_property
    def view(self) -> NodeView:
        """The source of facts about the network, such as its chain id and an asset's decimals."""
        from mbi.cli.common.node_view import NodeView

        return NodeView(self.client(), self.chain_id, self.asset_decimals)

    @cached_property
    def keys(self) -> KeyStore:
        """The user's key files."""
        from mbi.cli.common.keystore import KeyStore

        passphrase_file = self.settings.passphrase_file
        passphrase_path = None if passphrase_file is None else Path(expand_tilde(passphrase_file))
        is_default = self._keys_source in (_DEFAULT_SOURCE, "XDG_DATA_HOME")
        return KeyStore(
            self.settings.keys, passphrase_path, self._keys_source, is_default=is_default
        )

    def resolve_address(self, address_or_key: str) -> str:
        """Return the argument if it is an address, or else the address of the named key."""
        if address_or_key.startswith("mbi1"):
            return address_or_key
        if not self.keys.has(address_or_key):
            raise UsageError(
                f"expected an address (mbi1...) or the name of a key, "
                f"got {quote_input(address_or_key)} "
                f"({self.keys.describe(address_or_key)}); for an organisation or a person, "
                "give the address of one of their accounts"
            )
        return self.keys.address(address_or_key)


class LocalCommand(click.Command):
    """A command without ``--node``. It accepts ``--json`` and receives the :class:`Session`."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.context_settings.update(HELP_SETTINGS, show_default=True)
        if self.help is None and self.callback is not None:  # As with PYTHONOPTIMIZE=2.
            self.help = docstring_of(self.callback)
        # click does not rewrap a paragraph that starts with a backspace character. The help texts
        # are raw docstrings, so they contain a backslash and a "b" instead. Convert these two
        # characters to a real backspace.
        if self.help:
            self.help = self.help.replace("\\b\n", "\b\n")
        self.params = [*self.params, JSON_OPTION]
        if self.callback and not isinstance(self, click.Group):
            # The context's object is the Session, which becomes the callback's first argument.
            self.callback = click.pass_obj(self.callback)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. With ``no_args_is_help``, an empty command line prints the help."""
        if not args and self.no_args_is_help:
            args = ["--help"]
        if not ctx.resilient_parsing:  # Shell completion parses unfinished command lines.
            self._reject_options_as_values(ctx, args)
            self._reject_repeated_options(ctx, args)
        has_detached_unit = "minor" in args  # Parsing consumes the list.
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            if not has_detached_unit:
                raise
            problem = error.format_message().rstrip(".")
            raise click.UsageError(f"{problem}; {MINOR_UNITS_ADVICE}", ctx) from error

    def _reject_options_as_values(self, ctx: click.Context, args: list[str]) -> None:
        """Reject ``--memo --dry-run``, which is what a shell makes of ``--memo $EMPTY --dry-run``.

        By default, click takes the second option as the value of the first. Its parser does not
        report whether a value was a separate word, so this method reads the words itself.
        """
        value_counts = {
            name: 0 if option.is_flag else option.nargs
            for option in self.get_params(ctx)
            if isinstance(option, click.Option)
            for name in (*option.opts, *option.secondary_opts)
        }
        normalize = ctx.token_normalize_func or str
        words = (normalize(word) if word.startswith("-") else word for word in args)
        for word in words:
            if word == "--":
                return
            for value in islice(words, value_counts.get(word, 0)):
                name = value.partition("=")[0]
                short_names = {f"-{letter}" for letter in name[1:]}  # -yh means -y -h.
                is_cluster = name[:2] in value_counts and short_names.issubset(value_counts)
                if name in value_counts or is_cluster:
                    raise click.UsageError(
                        f"option {word} needs a value, but is followed by the option {name}; "
                        f"add the value, and write {word}=VALUE if it looks like an option",
                        ctx,
                    )

    def _reject_repeated_options(self, ctx: click.Context, args: list[str]) -> None:
        """Reject a repeated single-value option. By default, click silently uses the last value."""
        # The parser's third result lists each parameter once for every time that it was given.
        _, _, occurrences = self.make_parser(ctx).parse_args(list(args))
        settings = {option.name for option in (*NODE_OPTIONS, *KEY_OPTIONS)}
        for option in occurrences:
            if not isinstance(option, click.Option) or option.name in settings:
                continue
            is_repeatable = option.multiple or option.is_flag
            if occurrences.count(option) > 1 and not is_repeatable:
                raise click.UsageError(f"option {option.opts[0]} was given more than once", ctx)


class MbiCommand(LocalCommand):
    """A command that contacts the node that ``--node`` selects."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # A command that waits declares its own --timeout, whose help has another default.
        declared = {parameter.name for parameter in self.params}
        self.params += [option for option in NODE_OPTIONS if option.name not in declared]


class MbiGroup(LocalCommand, click.Group):
    """A group whose commands contact a node, unless they are declared otherwise."""

    command_class: type[LocalCommand] = MbiCommand
    group_class = type  # This tells click that a subgroup has the class of its parent.


class LocalGroup(MbiGroup):
    """A group whose commands have no ``--node``, unless they are declared otherwise."""

    command_class = LocalCommand


def _setting_option(setting: str, metavar: str, help_text: str) -> click.Option:
    """Return an option that overrides a field of :class:`Settings`."""

    def store(context: click.Context, _: click.Parameter, value: str | None) -> None:
        if value is not None:
            context.ensure_object(Session).flags[setting] = value

    # The prefix `global_` keeps the parameter's name distinct from a command's own parameters, such
    # as `keys`.
    names = [_SETTING_FLAGS[setting], f"global_{setting}"]
    return click.Option(names, metavar=metavar, expose_value=False, callback=store, help=help_text)


def timeout_option(help_text: str) -> click.Option:
    """Return ``--timeout`` with the help of one command; see :meth:`Session.wait_timeout_s`."""
    return _setting_option("timeout", "SECONDS", help_text)


def _enable_json(context: click.Context, _: click.Parameter, value: bool) -> None:
    if value:
        context.ensure_object(Session).output.is_json = True


JSON_OPTION: Final = click.Option(
    ["--json", "global_json"],
    is_flag=True,
    expose_value=False,
    callback=_enable_json,
    help="Print the result as JSON. Other messages go to stderr.",
)
TIMEOUT_OPTION: Final = timeout_option(
    "How long to wait for a response, such as 5 or 500ms.  [env: MBI_TIMEOUT; default: 10]"
)
NODE_OPTIONS: Final = (
    _setting_option(
        "node", "URL", f"Node to connect to.  [env: MBI_NODE; default: {NODE_DEFAULT}]"
    ),
    TIMEOUT_OPTION,
)
KEY_OPTIONS: Final = (
    _setting_option(
        "keys",
        "DIR",
        f"Directory of your key files.  [env: MBI_KEYS; default: {KEYS_DEFAULT}]",
    ),
    _setting_option(
        "passphrase_file",
        "FILE",
        "Read the key passphrase from this file (mode 0600) instead of prompting.  "
        "[env: MBI_PASSPHRASE_FILE]",
    ),
)
"""Additional options for commands that open key files."""


def _store_chain_id(context: click.Context, _: click.Parameter, value: str | None) -> None:
    if value is not None and not re.fullmatch("[0-9a-f]{64}", value):
        raise click.BadParameter(f"expected 64 lower-case hex digits, got {quote_input(value)}")
    context.ensure_object(Session).chain_id = value


def _store_decimals(context: click.Context, _: click.Parameter, values: tuple[str, ...]) -> None:
    decimals_by_asset = context.ensure_object(Session).asset_decimals
    for value in values:
        match = re.fullmatch("(.+/.+)=([0-9]|1[0-8])", value)
        if match is None:
            raise click.BadParameter(
                f"expected ASSET=N with N from 0 to 18, got {quote_input(value)}"
            )
        asset = match[1]
        decimals = int(match[2])
        if decimals_by_asset.setdefault(asset, decimals) != decimals:
            raise click.BadParameter(f"{asset} was given with two different numbers")


CHAIN_ID_OPTION: Final = click.Option(
    ["--chain-id"],
    metavar="HEX",
    expose_value=False,
    callback=_store_chain_id,
    help="Chain id of the network.  [default: ask the node]",
)
ASSET_DECIMALS_OPTION: Final = click.Option(
    ["--asset-decimals"],
    metavar="ASSET=N",
    multiple=True,
    expose_value=False,
    callback=_store_decimals,
    help="Decimals of an asset, such as issuer/MYR=2, as its issuer gives them. Needed if it has "
    "more than two, does not exist yet, or no node is reachable. Repeatable.",
)
OFFLINE_OPTIONS: Final = (CHAIN_ID_OPTION, ASSET_DECIMALS_OPTION)
"""Options that supply the chain id and asset decimals, so that a command can run without a node."""


def expand_tilde(text: str) -> str:
    """Expand a path that is ``~`` or starts with ``~/``. Shells leave ``--dir=~/demo`` as is.

    Raises:
        UsageError: The home directory is needed, but is unknown.
    """
    if Path(text).parts[:1] != ("~",):
        return text
    from mbi.sdk.keys import expand_home

    return str(expand_home(text))  # This keeps ./~/demo literal.


class _UserPath(click.Path):
    """A path whose ``~`` is expanded before click checks it.

    ``-`` means a standard stream, and never a file. It becomes None with ``allow_dash``, and is
    otherwise refused.
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value != "-":
            return super().convert(expand_tilde(os.fspath(value)), param, ctx)
        if not self.allow_dash:
            self.fail("standard input or output (-) cannot be used here; give a path", param, ctx)
        return None


EXISTING_DIRECTORY: Final = _UserPath(exists=True, file_okay=False, path_type=Path)
PATH: Final = _UserPath(path_type=Path)
"""Parameter type for a path that does not have to exist."""
PATH_OR_STDOUT: Final = _UserPath(path_type=Path, allow_dash=True)
"""Parameter type for an output file. The value is None for stdout, which ``-`` selects."""


def path_segment(text: str) -> str:
    """Encode user input for the path of a request, so that it cannot select another route."""
    return quote(text, safe="")


def require_asset_id(text: str) -> str:
    """Return the text if it has the form of an asset or title id, or raise :class:`UsageError`."""
    organisation, _, code = text.partition("/")
    if not organisation or not code:
        raise UsageError(f"asset {quote_input(text)} must look like issuer/MYR")
    return text
