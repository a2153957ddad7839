"""The network that a benchmark measures: an existing one, or a temporary one that it starts."""

import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from ledger.values import Digest
from mbi.errors import MbiError, NotReady, UsageError, command_line
from mbi.localnet.builder import build_network
from mbi.localnet.genesis import ISSUER
from mbi.localnet.network import LocalNetwork, NodeEntry, plan_nodes
from mbi.localnet.ports import nodes_on_free_ports
from mbi.localnet.processes import READY_TIMEOUT_S, describe_exit, log_tail, run_nodes, state_of
from mbi.sdk.client import Client
from mbi.sdk.keys import Key
from mbi.sdk.urls import NodeUrl, parse_node_url

START_S_PER_NODE: Final = 3.0
"""Additional time that a temporary network may take to start, for each of its nodes."""
CLIENT_TIMEOUT_S: Final = 60.0
CATCH_UP_TIMEOUT_S: Final = 60.0
"""Longest total wait for nodes that are starting or catching up, and again after the funding."""
CATCH_UP_POLL_S: Final = 0.5
"""Interval at which such a node is asked for its status."""
HEIGHT_TIMEOUT_S: Final = 2.0
"""Longest wait for a node to report its height. Ctrl-C takes effect only between two requests."""
HEIGHT_FAILURES_MAX: Final = 3
"""Number of such requests that must fail in a row before a node is skipped."""
ROUND_TRIP_SAMPLES: Final = 3
"""Number of requests that measure a round trip. The first one also opens the connection."""

_LIST_SEPARATOR: Final = re.compile(r",(\s*\w+://|[^@]*$)")
"""A comma that cannot be part of a password, because a scheme follows it or no @ does."""


@dataclass(frozen=True, slots=True)
class Target:
    """The network under test."""

    urls: tuple[NodeUrl, ...]
    """The nodes that receive the load."""
    client: Client
    """A client for the work before and after the measurement. It fails over between the nodes."""
    chain_id: Digest
    validators: int
    """The size of the validator set, which may differ from the number of URLs."""
    asset: str
    """The asset that the benchmark transfers."""
    releases: tuple[str, ...] = ()
    """The different releases that the nodes of ``urls`` run, sorted as text."""
    round_trips_s: tuple[float, ...] = ()
    """The response time of each node before the load, in the order of ``urls``."""
    nodes: tuple[NodeEntry, ...] = ()
    """The nodes of a local network, in the order of ``urls``. Empty if the user gave the URLs."""
    processes: Mapping[str, subprocess.Popen[bytes]] = field(default_factory=dict)
    """The process of each of ``nodes``, by the node's name, if the benchmark has started them."""

    @property
    def is_temporary(self) -> bool:
        """Whether the network is deleted after the run."""
        return bool(self.processes)

    def node_name(self, url: NodeUrl) -> str:
        """Return the name of a node in a local network, and otherwise its URL."""
        return self.nodes[self.urls.index(url)].name if self.nodes else url.base

    def describe_exits(self) -> list[str]:
        """Return the exit code and the last log line of each temporary node that has exited.

        The logs are deleted with the network, so the user cannot look up the cause afterwards.
        """
        descriptions = []
        for node in self.nodes if self.is_temporary else ():
            return_code = self.processes[node.name].poll()
            if return_code is None:
                continue
            event = describe_exit(return_code)
            last_line = "".join(log_tail(node.log_path, lines=1))
            descriptions.append(f"{node.name} {event}; last line of its log: {last_line or 'none'}")
        return descriptions


def connect(url: NodeUrl) -> Client:
    """Return a client of one node. It never retries, because that would hide a failure."""
    return Client(url.base, headers=url.headers, retry=False)


def query_target(
    url_texts: Sequence[str], asset: str, on_progress: Callable[[str], None] = lambda _: None
) -> Target:
    """Describe a running development network, once none of the nodes is starting or catching up.

    Raises:
        NotReady: A node is still starting or catching up after ``CATCH_UP_TIMEOUT_S``.
        Unreachable: One of the URLs does not lead to a node.
        UsageError: A URL is malformed or repeated, the nodes belong to different networks, or
            the network is not a development network.
    """
    if any(_LIST_SEPARATOR.search(text) for text in url_texts):
        raise UsageError("--url takes one URL, not a list with commas; repeat --url for each node")
    urls = tuple(map(parse_node_url, url_texts))
    if len({url.base for url in urls}) < len(urls):
        raise UsageError("the same --url was given twice; name each node once")
    chain_id = connect(urls[0]).chain_id()
    for url in urls[1:]:
        if connect(url).chain_id() != chain_id:
            raise UsageError(f"{url} and {urls[0]} belong to different networks; check the URLs")
    status = connect(urls[0]).get("/v1/status")
    if not status["dev"]:
        raise UsageError(
            f"{status['network']} is not a development network, and a benchmark leaves accounts "
            "and funds behind for ever; measure a development network on similar machines instead"
        )
    _wait_for_catch_up(urls, on_progress)
    releases = {str(connect(url).get("/v1/status").get("version")) for url in urls}
    client = Client(*url_texts, chain_id=chain_id, timeout=CLIENT_TIMEOUT_S)
    return Target(
        urls=urls,
        client=client,
        chain_id=Digest(bytes.fromhex(chain_id)),
        validators=len(client.get("/v1/consensus")["validators"]),
        asset=asset,
        releases=tuple(sorted(releases)),
        round_trips_s=tuple(map(_measure_round_trip_s, urls)),
    )


def query_local_network(
    network: LocalNetwork, asset: str, on_progress: Callable[[str], None]
) -> Target:
    """Like :func:`query_target`, but for the running nodes of a local network."""
    if network.nodes[0].in_container:
        raise UsageError(f"{network.directory} is for containers; name each node with --url")
    running = tuple(node for node in network.nodes if state_of(node) == "running")
    if not running:
        start = command_line("localnet", "start", "--dir", network.directory)
        raise UsageError(f"no node of {network.directory} is running; start them with: {start}")
    if others := [node.name for node in network.nodes if node not in running]:
        on_progress(f"leaving out the nodes that are not running: {', '.join(others)}")
    return replace(query_target([node.http for node in running], asset, on_progress), nodes=running)


def _wait_for_catch_up(urls: Sequence[NodeUrl], on_progress: Callable[[str], None]) -> None:
    """Wait for the nodes that would not yet know the benchmark's accounts."""
    deadline_s = time.monotonic() + CATCH_UP_TIMEOUT_S
    for url in urls:
        client = connect(url)
        is_announced = False
        while (status := client.get("/v1/status")).get("state") in ("starting", "catching_up"):
            if time.monotonic() >= deadline_s:
                raise NotReady(
                    f"node {url} is still starting or catching up after {CATCH_UP_TIMEOUT_S:g} s: "
                    f"{status['reason']}; repeat the benchmark when that node is ready"
                )
            if not is_announced:
                on_progress(f"waiting for node {url}: {status['reason']}")
                is_announced = True
            time.sleep(CATCH_UP_POLL_S)


def wait_for_block(urls: Sequence[NodeUrl], height: int) -> Iterator[float]:
    """Wait until every node has a block, and yield the completed fraction before each request.

    The wait ends after ``CATCH_UP_TIMEOUT_S`` in all. A node that is down or stuck causes no error
    here, because the run reports it.
    """
    deadline_s = time.monotonic() + CATCH_UP_TIMEOUT_S
    for index, url in enumerate(urls):
        client = Client(url.base, headers=url.headers, retry=False, timeout=HEIGHT_TIMEOUT_S)
        failures = 0
        while failures < HEIGHT_FAILURES_MAX and time.monotonic() < deadline_s:
            yield index / len(urls)
            try:
                if client.get("/v1/status")["height"] >= height:
                    break
                failures = 0
            except MbiError:
                failures += 1
            time.sleep(CATCH_UP_POLL_S)


def _measure_round_trip_s(url: NodeUrl) -> float:
    client = connect(url)
    durations_s = []
    for _ in range(ROUND_TRIP_SAMPLES):
        started_s = time.monotonic()
        client.get("/v1/status")
        durations_s.append(time.monotonic() - started_s)
    return min(durations_s)


@contextmanager
def temporary_network(
    validators: int, port: int, asset: str, on_progress: Callable[[str], None]
) -> Iterator[tuple[Target, Key]]:
    """Run a new local network for the duration of a ``with`` block, then delete it.

    Args:
        validators: The number of nodes.
        port: The first port, or 0 to choose free ports.
        asset: The asset that the benchmark transfers.
        on_progress: Called with progress messages for the user.

    Yields:
        The network, and the key of an account that can fund the benchmark.

    Raises:
        UsageError: A port is in use, or no directory can be created in ``TMPDIR``.
    """
    plan = partial(plan_nodes, validators, 0)  # No observers.
    advice = "to measure a running network instead, use --url URL or --dir DIR"
    with (
        nodes_on_free_ports(plan, port, advice) as nodes,
        _create_temporary_directory() as directory,
    ):
        on_progress(f"starting a temporary network (validators: {len(nodes)})")
        # Without a seed, the keys are random.
        network = build_network(Path(directory), nodes, seed=None)
        issuer = next(account for account in network.accounts if account.name == ISSUER)
        # The nodes share this machine's cores, so a larger network takes longer to start.
        timeout_s = READY_TIMEOUT_S + START_S_PER_NODE * len(network.nodes)
        with run_nodes(network.nodes, timeout_s, on_progress) as processes:
            target = query_target([node.http for node in network.nodes], asset)
            target = replace(target, nodes=network.nodes, processes=processes)
            yield target, Key(bytes.fromhex(issuer.private_key))


def _create_temporary_directory() -> tempfile.TemporaryDirectory[str]:
    # By itself, Python replaces an unusable TMPDIR with a directory that may be on another disk.
    parent = os.environ.get("TMPDIR") or tempfile.gettempdir()
    try:
        return tempfile.TemporaryDirectory(
            prefix="mbi-bench-",
            dir=os.path.realpath(parent, strict=True),
            ignore_cleanup_errors=True,
        )
    except OSError as error:
        raise UsageError(
            f"the temporary network cannot be created in {parent}: {error.strerror}; set TMPDIR to "
            "an existing directory that you can write to"
        ) from error
