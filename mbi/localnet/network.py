"""Who takes part in a local network, and the ``network.json`` that describes it on disk.

Validators alternate between the government and the commercial chamber, so each number of validators
gives the most even split, unless it is stated how many are government. On one machine node i
listens on ``port + 10 i`` for other nodes and one above for HTTP. In containers each node has a
machine of its own, reached under the node's name.

::

    DIR/network.json          nodes and funded accounts (mode 0600: it holds their private keys)
    DIR/genesis.json          the same file that every node has
    DIR/ca/ca.crt, ca.pem     certificate and key of the network's authority
    DIR/accounts/NAME.pem     key files of the funded accounts and of the organisations' admins
    DIR/nodes/NAME/           home of a node; node.log and node.pid while it runs
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct

from ledger.validators import chamber_quorum_size, quorum_size
from mbi.errors import UsageError, command

ChamberName = Literal["government", "commercial"]

LOOPBACK: Final = "127.0.0.1"
"""Networks on one machine listen here only."""
PORT_DEFAULT: Final = 26100
PORT_MIN: Final = 1024
"""Below it only the superuser may listen."""
PORT_MAX: Final = 65535
PORT_STEP: Final = 10
NODES_PER_GROUP_MAX: Final = 50
"""Nodes of one kind: the image has a place for the home of each of them."""
OTHER_PORTS_OFFSET: Final = 2000
"""How far away the suggested ports are: beyond the largest network."""
NETWORK_FILE: Final = "network.json"


class NodeEntry(Struct, frozen=True):
    """One node of a network."""

    name: str
    role: Literal["validator", "observer"]
    chamber: ChamberName | None
    """None for an observer."""
    http: str
    """Base URL of the HTTP API."""
    p2p: str
    """host:port of the channel between nodes."""
    home: str = ""
    """Absolute path; empty until the network is on disk."""

    @property
    def ports(self) -> tuple[int, int]:
        """Ports of the two listeners."""
        return int(self.p2p.rpartition(":")[2]), int(self.http.rpartition(":")[2])

    @property
    def host(self) -> str:
        """Where others reach it."""
        return self.p2p.rpartition(":")[0]

    @property
    def in_container(self) -> bool:
        """Whether the node has a machine of its own."""
        return self.host != LOOPBACK

    @property
    def home_path(self) -> Path:
        """Home as a path."""
        return Path(self.home)

    @property
    def log_path(self) -> Path:
        """File that collects what the process prints."""
        return self.home_path / "node.log"

    @property
    def pid_path(self) -> Path:
        """File that names the process, until it is stopped on purpose."""
        return self.home_path / "node.pid"


class FundedAccount(Struct, frozen=True):
    """A development account with its key; never on a production network."""

    name: str
    address: str
    private_key: str
    """Seed in hex. Development only; this is the one place where a key is shown unasked."""
    asset: str
    balance: str
    """Minor units, decimal."""

    def __repr__(self) -> str:
        return f"FundedAccount({self.name}, {self.address}, {self.asset} {self.balance})"


class LocalNetwork(Struct, frozen=True):
    """A local network as it lies on disk."""

    chain_id: str
    genesis_hash: str
    accounts: tuple[FundedAccount, ...]
    nodes: tuple[NodeEntry, ...]

    @property
    def directory(self) -> Path:
        """Where everything lies."""
        return self.nodes[0].home_path.parent.parent

    @property
    def accounts_directory(self) -> Path:
        """Where the key files of the funded accounts lie."""
        return self.directory / "accounts"

    def node(self, name: str) -> NodeEntry:
        """Return a node by name; raises :class:`UsageError` listing the names there are."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise UsageError(f"no node named {name!r} in {self.directory}; there are: {names}")

    def to_json(self, pids: Mapping[str, int]) -> dict[str, Any]:
        """Return the document of ``mbi dev --json`` and ``--ready-file``."""
        document: dict[str, Any] = msgspec.to_builtins(self)
        for node in document["nodes"]:
            node["pid"] = pids.get(node["name"])
        return document


def plan_nodes(
    validators: int,
    observers: int,
    port: int = PORT_DEFAULT,
    government: int | None = None,
    *,
    in_containers: bool = False,
) -> tuple[NodeEntry, ...]:
    """Lay out a network, validators first; in containers all nodes are on the default ports.

    Raises :class:`UsageError` naming the number that is out of range.
    """
    if government is None:
        government = (validators + 1) // 2
    _demand("--validators", validators, 1, 2 * NODES_PER_GROUP_MAX)
    _demand("--observers", observers, 0, NODES_PER_GROUP_MAX)
    least, most = max(0, validators - NODES_PER_GROUP_MAX), min(validators, NODES_PER_GROUP_MAX)
    _demand("--government", government, least, most)
    # There is room for further nodes.
    _demand(
        "--port",
        port,
        PORT_MIN,
        PORT_MAX - PORT_STEP * (validators + observers + NODES_PER_GROUP_MAX),
    )
    seats: list[tuple[str, ChamberName | None]] = []
    for number in range(1, NODES_PER_GROUP_MAX + 1):
        if number <= government:
            seats.append((f"gov-{number}", "government"))
        if number <= validators - government:
            seats.append((f"com-{number}", "commercial"))
    seats += [(f"obs-{number}", None) for number in range(1, observers + 1)]
    return tuple(
        make_node_entry(name, chamber, name, PORT_DEFAULT)
        if in_containers
        else make_node_entry(name, chamber, LOOPBACK, port + PORT_STEP * index)
        for index, (name, chamber) in enumerate(seats)
    )


def make_node_entry(name: str, chamber: ChamberName | None, host: str, port: int) -> NodeEntry:
    """Return a node that listens on a port for other nodes, and on the next for HTTP."""
    role: Literal["validator", "observer"] = "validator" if chamber else "observer"
    return NodeEntry(name, role, chamber, f"http://{host}:{port + 1}", f"{host}:{port}")


def _demand(option: str, value: int, low: int, high: int) -> None:
    if not low <= value <= high:
        raise UsageError(f"{option} must be from {low} to {high}, got {value}")


def quorum_text(governments: int, commercials: int) -> str:
    """Say in one line what a certificate needs, for banners and help."""
    total = governments + commercials
    chambers = [
        f"{chamber_quorum_size(size)} of {size} {name}"
        for name, size in (("government", governments), ("commercial", commercials))
        if size
    ]
    return f"{quorum_size(total)} of {total} validators, at least {' and '.join(chambers)}"


def chamber_size_advice(governments: int, commercials: int) -> str | None:
    """Return a hint for production if a chamber has an even size, otherwise None.

    With an odd number in each chamber, half of a chamber (rounded up) is a majority of it, so even
    a chamber that lies as a whole cannot make two conflicting blocks final.
    """
    sizes = {"government": governments, "commercial": commercials}
    even = [f"{name} has {size}" for name, size in sizes.items() if size and size % 2 == 0]
    if not even:
        return None
    return (
        f"for production give each chamber an odd number of validators ({', '.join(even)}): "
        "then no chamber, even lying as a whole, can finalise two conflicting blocks"
    )


def taken_ports(nodes: Iterable[NodeEntry]) -> list[int]:
    """Return the ports of these nodes on which a server could not listen now."""
    return [port for node in nodes for port in node.ports if not _is_free(port)]


def _is_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # As servers do: lingering connections of a stopped server do not count as taken.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
        except OSError as error:
            if error.errno in (errno.EADDRINUSE, errno.EACCES):
                return False
            raise
    return True


def require_free_ports(nodes: Iterable[NodeEntry]) -> None:
    """Raise :class:`UsageError` naming the taken ports and what to do about it."""
    if taken := taken_ports(nodes):
        raise UsageError(
            f"port {', '.join(map(str, taken))} on {LOOPBACK} is in use by another program (a "
            "network that still runs?); stop it, or choose other ports: "
            f"--port {taken[0] + OTHER_PORTS_OFFSET}"
        )


def load_network(directory: Path) -> LocalNetwork:
    """Read ``network.json``; raises :class:`UsageError` saying how to make one."""
    path = directory / NETWORK_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=LocalNetwork)
    except FileNotFoundError as error:
        raise UsageError(
            f"{directory} holds no local network; make one with: "
            + command("localnet", "init", directory)
        ) from error
    except msgspec.DecodeError as error:
        raise UsageError(
            f"{path} is damaged ({error}); make the network again: "
            "mbi localnet init in a new directory"
        ) from error
