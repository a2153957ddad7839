"""Divides the process's limit on open files, so that connections never take what storage needs.

A node that cannot open a file must stop, and anyone can open connections to its two ports. The
files and the listed peers therefore get their descriptors first, and the ports share the rest.
"""

from typing import Final, NamedTuple

from node.errors import ConfigError
from node.http.limits.listener import WAITING_MAX
from node.process.tuning import OPEN_FILES_WANTED
from p2p.protocol import Limits

OWN_FILES: Final = 48
"""Descriptors for the standard streams, the event loop, the listening sockets, the files that
LevelDB writes, and the files that are open for a moment. An idle node has about half as many."""
TABLES_DIVISOR: Final = 5
"""LevelDB may keep a fifth of the limit open for tables that it cannot map into memory. This also
applies to the tables that a snapshot reads."""
PEER_SOCKETS: Final = 2
"""Descriptors for each peer: its established connection, and one that this node dials."""
NEW_PEERS: Final = 16
"""Number of peers that can be added while the node runs, whatever its limit on open files."""
PORT_SOCKETS_MIN: Final = 64
"""Fewest descriptors for the two ports. They allow 36 HTTP connections and 16 handshakes."""
WAITING_DIVISOR: Final = 4
"""When descriptors are short, the handshakes of the peer port get a quarter of them, and the HTTP
connections that wait to be started get a quarter of the rest."""

RAISE_THE_LIMIT: Final = (
    f"raise the hard limit on open files to {OPEN_FILES_WANTED}, with LimitNOFILE in systemd, "
    "--ulimit nofile in Docker, or nofile in /etc/security/limits.conf, and start the node again"
)


class SocketLimits(NamedTuple):
    """The limits of the two ports that fit into the limit on open files."""

    handshakes_max: int
    """Connections on the peer port that are not established."""
    connections_max: int
    """Open HTTP connections."""
    waiting_max: int
    """Further HTTP connections, which are waiting to be started or closed."""


def divide_descriptors(files_max: int, peer_count: int, connections_max: int) -> SocketLimits:
    """Return the limits of the two ports.

    Args:
        files_max: The process's soft limit on open files.
        peer_count: The number of listed peers.
        connections_max: The setting ``http.connections_max``, which the result never exceeds.

    Raises:
        ConfigError: Too few descriptors remain for the ports.
    """
    reserved = OWN_FILES + files_max // TABLES_DIVISOR + PEER_SOCKETS * (peer_count + NEW_PEERS)
    port_sockets = files_max - reserved
    if port_sockets < PORT_SOCKETS_MIN:
        raise ConfigError(
            f"this process may open only {files_max} files, which is too few for its database, "
            f"its peers and its clients; {RAISE_THE_LIMIT}"
        )
    handshakes_max = min(Limits().handshakes_max, port_sockets // WAITING_DIVISOR)
    http_sockets = port_sockets - handshakes_max
    waiting_min = min(WAITING_MAX, http_sockets // WAITING_DIVISOR)
    connections_max = min(connections_max, http_sockets - waiting_min)
    return SocketLimits(
        handshakes_max=handshakes_max,
        connections_max=connections_max,
        waiting_max=http_sockets - connections_max,
    )
