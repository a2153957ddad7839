"""The settings of one node, read from ``config.toml`` in its home directory.

An environment variable named ``MBI_SECTION__KEY``, such as ``MBI_HTTP__PORT``, overrides the file.
Unknown sections and keys are rejected. Settings that all validators must agree on are in the
genesis file instead.
"""

import re
from collections.abc import Mapping
from ipaddress import IPv6Network, ip_network
from pathlib import Path
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct, field

from ledger.errors import quote_input
from node.errors import ConfigError
from node.home.memory import default_state_cache_mib
from node.home.settings import parse_settings, read_toml
from p2p.addresses import PORT_MAX, split_host_port

ENVIRONMENT_PREFIX: Final = "MBI_"
PEERS_MAX: Final = 200
"""Limit on the configured peers. It allows for 128 validators and some observers."""

_ORIGIN: Final = re.compile(r"[a-z][a-z0-9+.-]*://[a-z0-9_.:\[\]-]+")
_HOST_NAME: Final = re.compile(r"[a-z0-9_.-]+")

RETENTION_S_MIN: Final = 24 * 3600
"""Shortest retention on a production network. The *retention* is how long a node keeps a block
before pruning it. Clients and peers need the recent blocks to recover from an outage."""
DEV_RETENTION_S_MIN: Final = 15 * 60
"""Shortest retention on a development network. It is a little longer than the 11 minutes of blocks
that every node must keep to detect repeated transactions."""
RETENTION_S_MAX: Final = 100 * 366 * 24 * 3600
"""Longest retention: about 100 years."""

Port = Annotated[int, Meta(ge=0, le=PORT_MAX)]
Name = Annotated[str, Meta(min_length=1, max_length=64)]
Text = Annotated[str, Meta(min_length=1, max_length=256)]
Percent = Annotated[int, Meta(ge=1, le=100)]


class Section(Struct, frozen=True, forbid_unknown_fields=True):
    """The base class of the tables in ``config.toml``."""


class PeerEntry(Section, frozen=True):
    """A peer that this node may connect to."""

    name: Name
    node_id: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    """The peer's public Ed25519 node key in hex. It identifies the peer; ``name`` is a label."""
    address: str | None = None
    """The peer's ``host:port`` or ``[IPv6]:port``. Without an address, this node waits for the
    peer to open the connection."""

    def __post_init__(self) -> None:
        """Reject a malformed address."""
        if self.address is not None:
            split_host_port(self.address)


class HttpConfig(Section, frozen=True):
    """The listening address, access rules and client limits of the HTTP API (ADR 0038)."""

    host: Text = "127.0.0.1"
    port: Port = 26101
    allowed_origins: tuple[str, ...] = ()
    """The origins of other web sites whose pages may call the API."""
    allowed_hosts: tuple[str, ...] = ()
    """The host names that the ``Host`` header may contain, besides IP addresses and localhost."""
    names: dict[str, str] = {}
    """Display names for accounts, by address. They are local to this node and not on the chain."""
    trusted_proxies: tuple[str, ...] = ()
    """The addresses or networks of reverse proxies whose ``X-Forwarded-For`` header is trusted.
    Their idle connections stay open for 620 seconds instead of 15."""
    trusted_clients: tuple[str, ...] = ()
    """The addresses or networks of clients that are exempt from ``cpu_percent``,
    ``client_cpu_percent``, ``client_connections_max`` and ``buffer_mib``."""
    snapshot_clients: tuple[str, ...] = ()
    """The addresses or networks of clients that may download snapshots. A development network
    sends snapshots to every client."""
    cpu_percent: Percent = 50
    """The share of the event loop's time that all untrusted clients may use together."""
    client_cpu_percent: Percent = 20
    """The share of the event loop's time that one untrusted client may use."""
    connections_max: Annotated[int, Meta(ge=2, le=10_000)] = 1000
    """Limit on open connections. Each needs a file descriptor."""
    client_connections_max: Annotated[int, Meta(ge=1, le=10_000)] = 64
    """Limit on the requests, including event streams, that one untrusted client has in progress.
    Despite the name, it counts requests. The client may keep twice as many connections open."""
    buffer_mib: Annotated[int, Meta(ge=4, le=65_536)] = 64
    """Limit on the memory for the requests and unsent responses of untrusted clients."""

    def __post_init__(self) -> None:
        """Normalize ``host``, and reject a malformed origin, host name, address or network."""
        _remove_brackets(self)
        for text in self.allowed_origins:
            if not _ORIGIN.fullmatch(text) or text.endswith(_default_port(text)):
                raise ValueError(
                    f"allowed_origins: {quote_input(text)} would never match; "
                    "write it as browsers do, such as https://shop.example, in lower case and "
                    "without a path or a default port"
                )
        for text in self.allowed_hosts:
            if not _HOST_NAME.fullmatch(text):
                raise ValueError(
                    f"allowed_hosts: {quote_input(text)} would never match; write a name such as "
                    "node.example, in lower case and without a scheme or a port. This setting "
                    "lists the node's own names, and restricts no client"
                )
        for text in self.trusted_proxies:
            _validate_network("trusted_proxies", text)
        for text in self.trusted_clients:
            _validate_network("trusted_clients", text)
        for text in self.snapshot_clients:
            _validate_network("snapshot_clients", text)


def _default_port(origin: str) -> str:
    return ":443" if origin.startswith("https:") else ":80"


def _remove_brackets(section: HttpConfig | P2pConfig) -> None:
    """Change a ``host`` such as ``[::1]``, which is how URLs write IPv6 addresses, to ``::1``."""
    if section.host.startswith("[") and section.host.endswith("]"):
        msgspec.structs.force_setattr(section, "host", section.host[1:-1])


def _validate_network(key: str, text: str) -> None:
    try:
        network = ip_network(text)
    except ValueError as error:
        raise ValueError(
            f"{key}: {error}; write an address such as 192.0.2.1 or a network such as 192.0.2.0/24"
        ) from error
    if isinstance(network, IPv6Network) and network.network_address.ipv4_mapped is not None:
        raise ValueError(f"{key}: {text} would never match; write it as an IPv4 address")


class P2pConfig(Section, frozen=True):
    """The listening address for other nodes, and the list of peers."""

    host: Text = "127.0.0.1"
    port: Port = 26100
    peers: Annotated[tuple[PeerEntry, ...], Meta(max_length=PEERS_MAX)] = ()

    def __post_init__(self) -> None:
        """Normalize ``host``, and reject two peers with the same node key."""
        _remove_brackets(self)
        names: dict[str, str] = {}
        for peer in self.peers:
            if peer.node_id in names:
                raise ValueError(f"{names[peer.node_id]} and {peer.name} have the same node_id")
            names[peer.node_id] = peer.name


class ConsensusConfig(Section, frozen=True):
    """Local timing settings. They cannot affect the safety of consensus."""

    min_block_interval_ms: Annotated[int, Meta(ge=0, le=10_000)] = 50
    """Shortest time that this node waits after the previous proposal before it proposes a block.
    The timeouts for other leaders allow for the same wait."""
    idle_beat_ms: Annotated[int, Meta(ge=1_000, le=86_400_000)] = 30_000
    """Interval between the empty blocks (beacons) that show that an idle network is alive."""


class StorageConfig(Section, frozen=True):
    """The size of the state cache, and the time for which blocks are kept."""

    state_cache_mib: Annotated[int, Meta(ge=1, le=1_000_000)] = field(
        default_factory=default_state_cache_mib
    )
    """Memory for the cache of state records. An account with one holding takes about 600 bytes."""
    retention_s: Annotated[int, Meta(ge=DEV_RETENTION_S_MIN, le=RETENTION_S_MAX)] | None = None
    """The age at which blocks are pruned. Without this setting, the node never prunes."""

    def validate_retention(self, *, is_dev: bool) -> None:
        """Raise ConfigError if the retention is too short for a production network."""
        if not is_dev and self.retention_s is not None and self.retention_s < RETENTION_S_MIN:
            raise ConfigError(
                f"storage.retention_s is {self.retention_s}, but must be at least "
                f"{RETENTION_S_MIN} (one day) outside development networks, so that clients have "
                "time to learn the outcome of their transactions"
            )


class LogConfig(Section, frozen=True):
    """The level and format of the log."""

    level: str = "info"
    format: str = "json"

    def __post_init__(self) -> None:
        """Reject an unknown choice. The error of a ``Literal`` would not list the valid ones."""
        _validate_choice("level", self.level, ("debug", "info", "warning", "error"))
        _validate_choice("format", self.format, ("json", "console"))


def _validate_choice(key: str, text: str, choices: tuple[str, ...]) -> None:
    if text not in choices:
        raise ValueError(f"{key}: {quote_input(text)} is not one of {', '.join(choices)}")


class KeysConfig(Section, frozen=True):
    """The paths of files that contain secrets, relative to the home directory."""

    passphrase_file: Text | None = None
    """The file with the passphrase of ``keys/validator.pem``. Only a development network allows
    that key to be unencrypted."""
    faucet_seed_file: Text | None = None
    """The file with the seed of the faucet's private key, in hex. The *faucet* is the account that
    hands out test money on a development network."""


class DevConfig(Section, frozen=True):
    """Settings that are allowed only if the genesis marks the network as a development network."""

    clock_file: Text | None = None
    """The path of the clock file, relative to the home directory. The file holds an offset that is
    added to the system time. The nodes of a local network share the file, so ``POST /dev/clock``
    moves all their clocks forward."""


class NameConfig(Section, frozen=True):
    """The name under which this node appears in API responses and logs."""

    name: Name = "node"


class NodeConfig(Section, frozen=True):
    """All settings of one node."""

    node: NameConfig = NameConfig()
    http: HttpConfig = HttpConfig()
    p2p: P2pConfig = P2pConfig()
    consensus: ConsensusConfig = ConsensusConfig()
    storage: StorageConfig = field(default_factory=StorageConfig)
    log: LogConfig = LogConfig()
    keys: KeysConfig = KeysConfig()
    dev: DevConfig = DevConfig()

    @property
    def name(self) -> str:
        """The display name of the node."""
        return self.node.name


def load_config(home: Path, environment: Mapping[str, str]) -> NodeConfig:
    """Read ``config.toml`` in a home directory, and apply the overrides from the environment.

    Raises:
        ConfigError: A setting is invalid. The message names the key and the allowed values.
    """
    path = home / "config.toml"
    document = read_toml(path)
    for variable, text in environment.items():
        section, separator, key = variable.removeprefix(ENVIRONMENT_PREFIX).lower().partition("__")
        if separator and variable.startswith(ENVIRONMENT_PREFIX):
            # Validate the variable alone, so that a later error can only be the file's.
            parse_settings({section: {key: text}}, NodeConfig, variable)
            table = document.setdefault(section, {})
            if isinstance(table, dict):  # Otherwise, parse_settings reports the invalid section.
                table[key] = text
    return parse_settings(document, NodeConfig, str(path))
