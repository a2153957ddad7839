"""The limits of the two ports fit into the limit on open files."""

import pytest

from node.errors import ConfigError
from node.home.config import PEERS_MAX, HttpConfig
from node.http.limits.listener import WAITING_MAX
from node.process.descriptors import OWN_FILES, divide_descriptors
from node.process.tuning import OPEN_FILES_WANTED
from p2p.protocol import Limits

DEFAULT = HttpConfig().connections_max


@pytest.mark.parametrize(("files_max", "peers"), [(256, 1), (256, 30), (1024, 200), (4096, 4)])
@pytest.mark.parametrize("connections_max", [2, DEFAULT, 10_000])
def test_the_ports_leave_room_for_files_tables_and_peers(
    files_max: int, peers: int, connections_max: int
) -> None:
    limits = divide_descriptors(files_max, peers, connections_max)
    assert min(limits) >= 2
    assert limits.connections_max <= connections_max
    assert sum(limits) + OWN_FILES + files_max // 5 + 2 * peers <= files_max


def test_the_limit_that_the_node_requests_lowers_nothing() -> None:
    limits = divide_descriptors(OPEN_FILES_WANTED, PEERS_MAX, 10_000)
    assert (limits.connections_max, limits.handshakes_max) == (10_000, Limits().handshakes_max)
    assert limits.waiting_max >= WAITING_MAX


@pytest.mark.parametrize(("files_max", "peers"), [(128, 1), (256, 31)])
def test_too_few_descriptors_are_refused(files_max: int, peers: int) -> None:
    with pytest.raises(ConfigError, match=f"only {files_max} files.*LimitNOFILE"):
        divide_descriptors(files_max, peers, DEFAULT)
