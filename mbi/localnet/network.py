"""The layout of a local network: its nodes, their ports, and the ``network.json`` file.

By default the validators are split evenly between the government and commercial chambers. On a
single machine, node ``i`` listens on ``port + 10 * i`` for peers and on the next port for HTTP. In
containers, every node uses the default ports and has its own name as its host name.

A network's directory contains::

    network.json          the nodes and funded accounts (mode 0600, as it contains private keys)
    genesis.json          the genesis file, of which every node has a copy
    accounts/NAME.pem     key files of the funded accounts and of the organisations' admins
    nodes/NAME/           each node's home directory, including node.log and node.pid

No file contains the location of the directory, so it can be copied or moved.
"""

import fcntl
import os
import re
import socket
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Any, Final, Literal
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from ledger.crypto import SigningKey
from ledger.errors import TooLarge
from ledger.validators import chamber_quorum_size, quorum_size
from mbi.errors import UsageError, command_line
from node.errors import ConfigError
from node.home.config import load_config
from storage.files import is_directory, read_file

ChamberName = Literal["government", "commercial"]

NETWORK_FILE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Limit on ``network.json``, which has a few hundred bytes for each node and account."""

LOOPBACK: Final = "127.0.0.1"
PORT_DEFAULT: Final = 26100
PORT_MIN: Final = 1024
"""Lowest port that does not require root privileges."""
PORT_MAX: Final = 65535
PORT_STEP: Final = 10
"""Distance between the first ports of consecutive nodes."""
NODES_PER_GROUP_MAX: Final = 50
"""Maximum number of government validators, of commercial validators, and of observers.

The Docker image creates a home directory for each of these nodes in advance.
"""
LOCK_POLL_INTERVAL_S: Final = 0.05
NETWORK_FILE: Final = "network.json"
NODE_NAME: Final = re.compile(r"[a-z][a-z0-9-]{0,31}")
"""Valid node names. A name is used as a directory name."""


class NodeEntry(Struct, frozen=True):
    """One node of a local network."""

    name: str
    role: Literal["validator", "observer"]
    chamber: ChamberName | None
    """The validator's chamber, or None for an observer."""
    http: str
    """Base URL of the HTTP API."""
    p2p: str
    """Peer-to-peer address, as ``host:port``."""
    home: str = ""
    """Absolute path of the home directory. It is empty until the network has been built. In
    ``network.json`` the path is relative to the network's directory."""

    @property
    def ports(self) -> tuple[int, int]:
        """The peer-to-peer port and the HTTP port."""
        return int(self.p2p.rpartition(":")[2]), int(self.http.rpartition(":")[2])

    @property
    def host(self) -> str:
        """The host name or IP address at which other nodes reach this node."""
        return self.p2p.rpartition(":")[0]

    @property
    def in_container(self) -> bool:
        """Whether the node runs in its own container."""
        return self.host != LOOPBACK

    @property
    def home_path(self) -> Path:
        """The home directory as a ``Path``."""
        return Path(self.home)

    @property
    def log_path(self) -> Path:
        """The file that receives the node's stdout and stderr."""
        return self.home_path / "node.log"

    @property
    def pid_path(self) -> Path:
        """The pid file. It is removed when the node is stopped, but not when the node crashes."""
        return self.home_path / "node.pid"


class FundedAccount(Struct, frozen=True):
    """A test account of a development network, including its private key."""

    name: str
    address: str
    private_key: str
    """The Ed25519 seed in hex. It is included in ``network.json`` and ``mbi dev --json``."""
    asset: str
    balance: str
    """Balance in minor units, as a decimal string. ``network.json`` has the initial one."""

    def __repr__(self) -> str:
        # Omit the private key, so that it cannot appear in logs or tracebacks.
        return f"FundedAccount({self.name}, {self.address}, {self.asset} {self.balance})"


class LocalNetwork(Struct, frozen=True):
    """A local network that has been built: the content of ``network.json``."""

    chain_id: str
    genesis_hash: str
    accounts: tuple[FundedAccount, ...]
    nodes: tuple[NodeEntry, ...]

    @property
    def directory(self) -> Path:
        """The network's root directory."""
        return self.nodes[0].home_path.parent.parent

    @property
    def accounts_directory(self) -> Path:
        """The directory with the key files of the funded accounts and the admins."""
        return self.directory / "accounts"

    def node(self, name: str) -> NodeEntry:
        """Return the node with this name, or raise :class:`UsageError`."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise UsageError(f"no node named {name!r} in {self.directory}; the nodes are: {names}")

    def to_json(self, pids: Mapping[str, int]) -> dict[str, Any]:
        """Return the document for ``mbi dev --json``, given the process ids by node name."""
        document: dict[str, Any] = msgspec.to_builtins(self)
        for account in document["accounts"]:
            key = SigningKey(bytes.fromhex(account["private_key"]))
            account["public_key"] = key.public_key.hex()
        for node in document["nodes"]:
            node["pid"] = pids.get(node["name"])
        return document | {"key_directory": str(self.accounts_directory)}


def plan_nodes(
    validators: int,
    observers: int,
    port: int = PORT_DEFAULT,
    government: int | None = None,
    *,
    in_containers: bool = False,
) -> tuple[NodeEntry, ...]:
    """Assign names, chambers and addresses to the nodes of a new network.

    Args:
        validators: Total number of validators.
        observers: Number of nodes that do not vote.
        port: Peer-to-peer port of the first node. It is not used in containers.
        government: Number of government validators. The default is half, rounded up.
        in_containers: Whether each node runs in its own container.

    Returns:
        The nodes, without home directories: gov-1, com-1, gov-2 and so on, then the observers.

    Raises:
        UsageError: A number is out of range.
    """
    if government is None:
        government = (validators + 1) // 2
    _require_range("--validators", validators, low=1, high=2 * NODES_PER_GROUP_MAX)
    # Neither chamber may have more than NODES_PER_GROUP_MAX validators.
    government_min = max(0, validators - NODES_PER_GROUP_MAX)
    government_max = min(validators, NODES_PER_GROUP_MAX)
    _require_range("--government", government, government_min, government_max)
    government_names = [f"gov-{number}" for number in range(1, government + 1)]
    commercial_names = [f"com-{number}" for number in range(1, validators - government + 1)]
    return place_nodes(
        government_names, commercial_names, observers, port, in_containers=in_containers
    )


def place_nodes(
    government: Sequence[str],
    commercial: Sequence[str],
    observers: int,
    port: int,
    *,
    in_containers: bool,
) -> tuple[NodeEntry, ...]:
    """Complete :func:`plan_nodes`, given the valid names of each chamber's validators."""
    _require_range("--observers", observers, low=0, high=NODES_PER_GROUP_MAX)
    # Reserve ports for nodes that are added later.
    ports_needed = PORT_STEP * (len(government) + len(commercial) + observers + NODES_PER_GROUP_MAX)
    _require_range("--port", port, PORT_MIN, PORT_MAX - ports_needed)

    chambers: dict[str, ChamberName | None] = {}
    for index in range(NODES_PER_GROUP_MAX):
        if index < len(government):
            chambers[government[index]] = "government"
        if index < len(commercial):
            chambers[commercial[index]] = "commercial"
    for number in range(1, observers + 1):
        chambers[f"obs-{number}"] = None

    nodes = []
    for index, (name, chamber) in enumerate(chambers.items()):
        if in_containers:
            nodes.append(make_node_entry(name, chamber, host=name, port=PORT_DEFAULT))
        else:
            nodes.append(make_node_entry(name, chamber, LOOPBACK, port + PORT_STEP * index))
    return tuple(nodes)


def make_node_entry(name: str, chamber: ChamberName | None, host: str, port: int) -> NodeEntry:
    """Describe a node that has no home directory yet.

    Args:
        name: Name of the node.
        chamber: The validator's chamber, or None for an observer.
        host: Host name or IP address.
        port: Peer-to-peer port. The HTTP API uses the next port.

    Returns:
        The entry of the node.
    """
    return NodeEntry(
        name=name,
        role="validator" if chamber else "observer",
        chamber=chamber,
        http=f"http://{host}:{port + 1}",
        p2p=f"{host}:{port}",
    )


def _require_range(option: str, value: int, low: int, high: int) -> None:
    if not low <= value <= high:
        raise UsageError(f"{option} must be from {low} to {high}, got {value}")


def chamber_sizes(nodes: Iterable[NodeEntry]) -> tuple[int, int]:
    """Return the numbers of government and commercial validators."""
    chambers = [node.chamber for node in nodes]
    return chambers.count("government"), chambers.count("commercial")


def entry_node(nodes: Sequence[NodeEntry]) -> NodeEntry:
    """Return the node that clients use in containers: the first observer, or the first node."""
    return next((node for node in nodes if node.role == "observer"), nodes[0])


def describe_quorum(government: int, commercial: int) -> str:
    """Describe in one line how many votes finalize a block, given the sizes of the chambers."""
    total = government + commercial
    per_chamber = [
        f"{chamber_quorum_size(size)} of {size} {name}"
        for name, size in (("government", government), ("commercial", commercial))
        if size
    ]
    return f"{quorum_size(total)} of {total} validators, at least {' and '.join(per_chamber)}"


def chamber_size_advice(government: int, commercial: int) -> str | None:
    """Return advice for production use if a chamber has an even size, or None otherwise.

    A quorum includes at least half of each chamber. If a chamber's size is odd, that is a strict
    majority, so any two quorums share a member of that chamber. As long as that chamber's
    validators are honest, two conflicting blocks cannot both be finalized, even if all validators
    of the other chamber are malicious.
    """
    sizes = {"government": government, "commercial": commercial}
    even = [f"{name} has {size}" for name, size in sizes.items() if size and size % 2 == 0]
    if not even:
        return None
    return (
        "in production, make the size of each chamber an odd number, at least three "
        f"({', '.join(even)}), so that even a fully malicious chamber cannot fork the chain"
    )


def sole_validator_warning(government: int, commercial: int) -> str | None:
    """Return a warning if a set could spare any validator except a chamber's only one.

    A quorum includes at least half of each chamber (protocol section 8.1). A set of fewer than four
    can spare no validator, whatever its chambers, so the result is None for it.
    """
    total = government + commercial
    can_spare_one = quorum_size(total) < total
    if not can_spare_one or 1 not in (government, commercial):
        return None
    name = "government" if government == 1 else "commercial"
    return (
        f"the {name} chamber has only one validator, so the network stops while that validator is "
        "down, and permanently if it loses its disk; two validators in that chamber avoid this"
    )


def require_homes(nodes: Iterable[NodeEntry]) -> None:
    """Raise :class:`UsageError` if the home directory of a node is missing or empty."""
    for node in nodes:
        if not is_directory(node.home_path) or not any(node.home_path.iterdir()):
            network_file = node.home_path.parent.parent / NETWORK_FILE
            raise UsageError(
                f"the folder of node {node.name}, {node.home}, is missing or empty, so nothing was "
                f"changed; restore the folder, or remove the node's entry from {network_file}"
            )


def require_listed_http_ports(nodes: Iterable[NodeEntry]) -> None:
    """Raise :class:`UsageError` if a node would not listen on its port in ``network.json``."""
    for node in nodes:
        try:
            configured_port = load_config(node.home_path, environment={}).http.port
        except ConfigError:
            continue  # The node reports an invalid configuration when it starts.
        _, listed_port = node.ports
        if configured_port != listed_port:
            raise UsageError(
                f"config.toml and {NETWORK_FILE} disagree about the HTTP port of {node.name}: "
                f"{configured_port} and {listed_port}; set http.port to {listed_port} in "
                f"{node.home_path / 'config.toml'}, or change the node's URL in {NETWORK_FILE} too"
            )


def require_listed_http_hosts(nodes: Iterable[NodeEntry]) -> None:
    """Raise :class:`UsageError` if a node would not listen on its host in ``network.json``."""
    for node in nodes:
        try:
            configured_host = load_config(node.home_path, environment={}).http.host
            listed_host = urlsplit(node.http).hostname or ""
            listening = _resolve(configured_host)
            targets = _resolve(listed_host)
        except ConfigError, OSError, ValueError:
            continue  # Only a certain disagreement may prevent a start.
        if any(_accepts(address, target) for address in listening for target in targets):
            continue
        wildcard = "0.0.0.0" if any(target.version == 4 for target in targets) else "::"
        raise UsageError(
            f"config.toml and {NETWORK_FILE} disagree about the HTTP host of {node.name}: "
            f'{configured_host} and {listed_host}; set http.host to "{listed_host}" in '
            f'{node.home_path / "config.toml"}, or to "{wildcard}" to serve every machine that '
            "can reach this one"
        )


def _resolve(host: str) -> set[IPv4Address | IPv6Address]:
    return {ip_address(address[0]) for *_, address in socket.getaddrinfo(host, None)}


def _accepts(listening: IPv4Address | IPv6Address, target: IPv4Address | IPv6Address) -> bool:
    """Return whether a node that listens on an address gets local connections to ``target``."""
    if isinstance(target, IPv6Address):
        target = target.ipv4_mapped or target
    if listening.version != target.version:
        return False  # Even on "::", a node accepts only IPv6.
    if target.is_unspecified and listening.is_loopback:
        return True  # A connection to 0.0.0.0 goes to the loopback address.
    return listening.is_unspecified or listening == target


def home_of(directory: Path, name: str) -> str:
    """Return the absolute path of a node's home in a network's directory."""
    return str(directory.resolve() / "nodes" / name)


@contextmanager
def lock_directory(directory: Path) -> Iterator[None]:
    """Wait until no other command is changing a network's files or processes, and keep them out.

    Without the lock, two commands could start the same node, and the pid file could name the
    process that failed. No command would find the other one. The lock ends if its process dies.
    """
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def wait_until_unlocked(directory: Path, timeout_s: float) -> None:
    """Wait until no command holds :func:`lock_directory`, but at most ``timeout_s`` seconds."""
    deadline_s = time.monotonic() + timeout_s
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        while time.monotonic() < deadline_s:
            with suppress(BlockingIOError):
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            time.sleep(LOCK_POLL_INTERVAL_S)
    finally:
        os.close(descriptor)


def load_network(directory: Path) -> LocalNetwork:
    """Load ``network.json``, or raise :class:`UsageError` if it is missing or invalid."""
    path = directory / NETWORK_FILE
    try:
        network = msgspec.json.decode(read_file(path, NETWORK_FILE_BYTES_MAX), type=LocalNetwork)
        if not network.nodes or not all(NODE_NAME.fullmatch(node.name) for node in network.nodes):
            raise msgspec.ValidationError("it has no nodes, or a node has an invalid name")
    except FileNotFoundError as error:
        raise UsageError(
            f"there is no local network in {directory}; select another directory with "
            "--dir DIR, or create one with: " + command_line("localnet", "init", "--dir", directory)
        ) from error
    except (msgspec.DecodeError, RecursionError, TooLarge) as error:
        raise UsageError(
            f"{path} is invalid ({error}); create a new network with: mbi localnet init --dir NEW"
        ) from error
    # The homes in the file are never used, so that no command can reach outside the directory.
    nodes = tuple(replace(node, home=home_of(directory, node.name)) for node in network.nodes)
    return replace(network, nodes=nodes)
