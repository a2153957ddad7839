"""Settings of one node: ``config.toml`` in its home, overridden by the environment.

Parsed once into frozen records and then passed on. A variable is called ``MBI_SECTION__KEY``, for
instance ``MBI_HTTP__PORT``. What nobody knows is refused. Everything that validators must agree on
is in the genesis file, not here.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from node.errors import ConfigError

T = TypeVar("T")

ENVIRONMENT_PREFIX: Final = "MBI_"
PEERS_MAX: Final = 200
"""Validators (at most 128) and observers of one network that a node may list."""

PORT_MAX: Final = 65535

Port = Annotated[int, Meta(ge=0, le=PORT_MAX)]
Name = Annotated[str, Meta(min_length=1, max_length=64)]
Text = Annotated[str, Meta(min_length=1, max_length=256)]


class Section(Struct, frozen=True, forbid_unknown_fields=True):
    """A table of the file."""


class PeerEntry(Section, frozen=True):
    """Another node of the network that this node may talk to."""

    name: Name
    node_id: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    """Ed25519 public key of its channel in hex; the only identity that counts."""
    address: str | None = None
    """``host:port``; None: the peer dials us."""

    def __post_init__(self) -> None:
        """Refuse an address that cannot be dialled."""
        if self.address is not None:
            host, _, port = self.address.rpartition(":")
            if not (host and port.isascii() and port.isdigit() and 0 < int(port) <= PORT_MAX):
                raise ValueError(f"{self.address!r} must look like host:port")


class HttpConfig(Section, frozen=True):
    """Where the HTTP API listens."""

    host: Text = "127.0.0.1"
    port: Port = 26101
    allowed_origins: tuple[str, ...] = ()
    """Origins of other sites whose pages may send requests."""
    allowed_hosts: tuple[str, ...] = ()
    """Names, besides addresses and localhost, under which requests may reach this node."""
    names: dict[str, str] = {}
    """What this node's pages call accounts, by address. Nothing on the chain."""


class P2pConfig(Section, frozen=True):
    """Where other nodes reach this node, and which they are."""

    host: Text = "127.0.0.1"
    port: Port = 26100
    peers: Annotated[tuple[PeerEntry, ...], Meta(max_length=PEERS_MAX)] = ()

    def __post_init__(self) -> None:
        """Refuse two nodes with one key."""
        names: dict[str, str] = {}
        for peer in self.peers:
            if peer.node_id in names:
                raise ValueError(f"{names[peer.node_id]} and {peer.name} have the same node_id")
            names[peer.node_id] = peer.name


class ConsensusConfig(Section, frozen=True):
    """Local timing; never influences safety."""

    min_block_interval_ms: Annotated[int, Meta(ge=0, le=10_000)] = 50
    """Shortest time between a leader's proposal and its parent under load."""
    idle_beat_ms: Annotated[int, Meta(ge=1_000, le=86_400_000)] = 30_000
    """An idle network makes one empty block after this time as a sign of life."""


class LogConfig(Section, frozen=True):
    """What is logged and how."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["json", "console"] = "json"


class KeysConfig(Section, frozen=True):
    """Files beside the keys, relative to the home."""

    passphrase_file: Text | None = None
    """With the passphrase of ``keys/validator.pem``; needed unless it is a dev network."""
    faucet_seed_file: Text | None = None
    """Dev networks only: with the hex seed of the faucet account's key."""


class NameConfig(Section, frozen=True):
    """How this node calls itself in its answers and logs."""

    name: Name = "node"


class NodeConfig(Section, frozen=True):
    """All settings of one node."""

    node: NameConfig = NameConfig()
    http: HttpConfig = HttpConfig()
    p2p: P2pConfig = P2pConfig()
    consensus: ConsensusConfig = ConsensusConfig()
    log: LogConfig = LogConfig()
    keys: KeysConfig = KeysConfig()

    @property
    def name(self) -> str:
        """Name of the node, for people."""
        return self.node.name


def load_config(home: Path, environment: Mapping[str, str]) -> NodeConfig:
    """Read ``home/config.toml`` and the environment.

    Raises:
        ConfigError: naming the first key that is wrong, and what is allowed.
    """
    path = home / "config.toml"
    document, source = read_toml(path), str(path)
    for variable, text in environment.items():
        section, separator, key = variable.removeprefix(ENVIRONMENT_PREFIX).lower().partition("__")
        if separator and variable.startswith(ENVIRONMENT_PREFIX):
            source += f", {variable}"
            table = document.setdefault(section, {})
            if isinstance(table, dict):
                table[key] = text
    return parse_settings(document, NodeConfig, source)


def read_toml(path: Path) -> dict[str, Any]:
    """Return the content of a file of settings; raises ConfigError."""
    try:
        return tomllib.loads(path.read_text(encoding="utf-8"))
    except FileNotFoundError as error:
        raise ConfigError(f"{path}: file not found; is this the home of a node?") from error
    except ValueError as error:
        raise ConfigError(f"{path}: not valid TOML: {error}") from error


def parse_settings(document: dict[str, Any], kind: type[T], source: str) -> T:
    """Return settings with the types of their class; raises ConfigError, naming the source."""
    try:
        # Not strict: a number in the environment is a text.
        return msgspec.convert(document, kind, strict=False)
    except msgspec.ValidationError as error:
        raise ConfigError(f"{source}: {str(error).replace('$.', '')}") from error
