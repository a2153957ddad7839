"""Routes that describe this node, for operators and monitoring systems."""

import asyncio
from importlib import metadata
from pathlib import Path
from typing import Any, Final, Literal

from aiohttp import web
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4

from ledger.values import Digest, Height, PublicKey, TimeMs
from node.core.clock import now_ms
from node.core.mempool import WEIGHT_MAX
from node.core.progress import SAMPLE_INTERVAL_MS, Sample
from node.health.readiness import Check, State, failure_summary
from node.http.collector import render_metrics
from node.http.limits.connection import CONNECTION_TABLE
from node.http.middleware import start_stream
from node.http.problems import COMMON_HEADERS, NotReady
from node.http.routing import JSON_TYPE, ItemList, ResponseModel, get
from node.node import Node

VERSION: Final = metadata.version("mbi-node")

GENESIS_CHUNK_BYTES: Final = 64 * 1024
"""Amount of the genesis file that is read and sent at a time."""

# --- Identity and health --------------------------------------------------------------------------


class Status(ResponseModel):
    """The identity of this node and its position in the chain."""

    name: str
    """The name of this node."""
    node_id: PublicKey
    """The public key that identifies this node to its peers."""
    role: Literal["validator", "observer"]
    """A validator votes on blocks. An observer only follows the chain."""
    version: str
    """The version of the node software."""
    network: str
    """The name of the network, from its genesis."""
    dev: bool
    """Whether this is a development network, whose keys are not secret and whose money is only for
    testing."""
    chain_id: Digest
    """The hash of the genesis. Signatures cover it, so they are valid on this network only."""
    height: Height
    """The height of the latest block that this node has executed. Queries see the state after this
    block."""
    hash: Digest
    """The hash of the latest block."""
    time_ms: TimeMs
    """The time of the latest block."""
    state_root: Digest
    """The Merkle root of the state after the latest block."""
    first_height: Height
    """The height of the first block that this node retains. It is 0 unless the node prunes
    (deletes) its old blocks or was restored from a snapshot."""
    first_time_ms: TimeMs
    """The time of the block at `first_height`."""
    network_height: Height
    """This node's estimate of the height that the network has reached. It is greater than `height`
    while the node catches up."""
    state: State
    """The state of this node in one word. `/v1/consensus` explains the values."""
    ready: bool
    """Whether all checks of `/readyz` pass."""
    reason: str | None
    """The reason why the node is not ready, or null if it is ready."""
    can_vote: bool
    """Whether this node is able to vote. On an observer, whether it could vote at once if it became
    a validator, provided that it has the consensus key."""
    now_ms: TimeMs
    """The current time on this node's clock."""
    validity_window_ms: int
    """The network's parameter of this name. A node accepts a transaction only if its `until_ms` is
    at most this far ahead of `now_ms`."""


@get("/v1/status")
async def status(node: Node) -> Status:
    """Get this node's identity, latest block and readiness."""
    head = node.chain.head()
    health = node.readiness.assess()
    return Status(
        name=node.home.config.name,
        node_id=PublicKey(node.home.node_id),
        role="observer" if health.voters.own_index is None else "validator",
        version=VERSION,
        network=node.genesis.network,
        dev=node.genesis.dev,
        chain_id=node.chain_id,
        height=head.height,
        hash=head.block_hash,
        time_ms=head.header.time_ms,
        state_root=head.state_root,
        first_height=node.chain.first_height,
        first_time_ms=node.chain.first_time_ms,
        network_height=health.network_height,
        state=health.state,
        ready=health.reason is None,
        reason=health.reason,
        can_vote=health.can_vote,
        now_ms=now_ms(),
        validity_window_ms=node.state.parameters.validity_window_ms,
    )


@get("/v1/genesis")
async def genesis(node: Node, request: web.Request) -> dict[str, Any]:
    """Download the genesis file, which defines the network's initial state and its chain id.

    Save the bytes of the response unchanged. A JSON library may write its integers as floats.
    """
    # The file can contain a million records, so it is streamed from disk instead of serialized.
    path = node.home.path / "genesis.json"
    response = web.StreamResponse(headers=COMMON_HEADERS)
    response.content_type = JSON_TYPE
    response.content_length = path.stat().st_size
    await start_stream(request, response)
    for offset in range(0, response.content_length, GENESIS_CHUNK_BYTES):
        await response.write(_read_chunk(path, offset))
        await request.writer.drain()
        await asyncio.sleep(0)  # Let other tasks run, even if the client reads without delay.
    # The return annotation describes the JSON body for the OpenAPI document.
    return response  # type: ignore[return-value]


def _read_chunk(path: Path, offset: int) -> bytes:
    """Read one chunk. The file is reopened for each chunk, so slow clients keep no files open."""
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(GENESIS_CHUNK_BYTES)


class Liveness(ResponseModel):
    """The response of a process that is responsive."""

    status: Literal["alive"]


@get("/healthz")
async def health(node: Node) -> Liveness:
    """Liveness probe. Returns 200 while the process is responsive.

    It also succeeds if the node has halted after a safety violation, or if too few validators are
    online to form a quorum. A restart would fix neither problem.
    """
    return Liveness(status="alive")


class ReadinessReport(ResponseModel):
    """The results of the readiness checks."""

    ready: bool
    checks: tuple[Check, ...]


@get("/readyz")
async def readiness(node: Node) -> ReadinessReport:
    """Readiness probe. Returns 200 if a transaction submitted now can become final.

    A validator is ready only if it can also vote. If any check fails, the response has status 503,
    and the error in its body includes the `checks`.
    """
    return _require_passed(node.readiness.assess().checks)


@get("/readyz/reads")
async def read_readiness(node: Node) -> ReadinessReport:
    """Readiness probe for queries. Returns 200 if this node's data is up to date.

    Unlike `/readyz`, it also succeeds while the network has no quorum. It fails with status 503
    while the node is starting, far behind, before its checkpoint or halted, or has been cut off
    from the validators for more than a minute.
    """
    return _require_passed(node.readiness.assess().read_checks)


def _require_passed(checks: tuple[Check, ...]) -> ReadinessReport:
    """Return the report if all checks passed. Otherwise raise NotReady with the same fields."""
    reason = failure_summary(checks)
    if reason is not None:
        raise NotReady(reason, retry_after_s=1, ready=False, checks=checks)
    return ReadinessReport(ready=True, checks=checks)


@get("/metrics", media_type="text/plain")
async def metrics(node: Node, request: web.Request) -> web.Response:
    """Get this node's metrics in the Prometheus text format."""
    headers = {**COMMON_HEADERS, "Content-Type": CONTENT_TYPE_PLAIN_0_0_4}
    page = render_metrics(node, request.app[CONNECTION_TABLE])
    return web.Response(body=page, headers=headers)


# --- Mempool and peers ----------------------------------------------------------------------------


class Mempool(ResponseModel):
    """Statistics of the transactions that are waiting for a block on this node."""

    transactions: int
    """The number of pending transactions."""
    weight: int
    """The total weight of the pending transactions. Weight is a measure of how much processing
    a transaction can require."""
    weight_max: int
    """The largest total weight that the mempool can hold."""
    bytes: int
    """The total size of the pending transactions."""
    oldest_age_ms: int | None
    """The age of the oldest pending transaction, or null if the mempool is empty."""
    by_organisation: dict[str, int]
    """The number of pending transactions, by the organisation that the sender belongs to."""
    rejected: dict[str, int]
    """The number of transactions rejected or dropped since the node started, by error code."""


@get("/v1/mempool")
async def mempool(node: Node) -> Mempool:
    """Get statistics of the pending transactions on this node."""
    pool = node.mempool
    oldest = pool.oldest(count=1)
    return Mempool(
        transactions=len(pool),
        weight=pool.weight,
        weight_max=WEIGHT_MAX,
        bytes=pool.bytes,
        oldest_age_ms=now_ms() - oldest[0].received_ms if oldest else None,
        by_organisation=dict(sorted(pool.by_organisation().items())),
        rejected=dict(sorted(node.admission.rejected.items())),
    )


class Peer(ResponseModel):
    """Another node, and the state of this node's connection to it."""

    name: str
    node_id: PublicKey
    """The public key that identifies the peer."""
    connected: bool
    reason: str | None
    """The reason why the peer is not connected, or null if it is connected."""
    can_vote: bool
    """Whether the peer is connected and reports that it can vote, in the sense of `/v1/status`. It
    is unverified."""
    address: str
    """The peer's network address."""
    height: int | None
    """The latest height that the peer has reported. It is unverified."""
    round_trip_ms: float | None
    """The measured round-trip time, or null if there is no measurement."""
    clock_offset_ms: int | None
    """The time by which the peer's clock is ahead of this node's, or null if there is no
    measurement. It is negative if the peer's clock is behind."""
    penalty_points: float
    """Points that the peer has received for protocol violations. Too many lead to a ban."""
    banned_seconds: float
    """The remaining time of a ban, or 0 if the peer is not banned. A banned validator stays
    connected, so that its votes still arrive. This node ignores only two kinds of messages from it:
    transactions, and evidence that a validator has signed conflicting votes."""
    bytes_in: int
    """The number of bytes received from the peer."""
    bytes_out: int
    """The number of bytes sent to the peer."""


@get("/v1/peers")
async def peers(node: Node) -> ItemList[Peer]:
    """List this node's peers, including those that are not connected."""
    items = [
        Peer(
            name=peer.name,
            node_id=PublicKey(peer.peer_id),
            connected=peer.is_connected,
            reason=None if peer.is_connected else peer.reason,
            can_vote=node.voter_tracker.claims_to_vote(peer.peer_id),
            address=peer.address,
            height=peer.height,
            round_trip_ms=None if peer.round_trip_s is None else round(peer.round_trip_s * 1000, 3),
            clock_offset_ms=None if peer.clock_offset is None else peer.clock_offset.estimate_ms,
            penalty_points=peer.points,
            banned_seconds=round(peer.banned_for_s, 3),
            bytes_in=peer.traffic.bytes_in,
            bytes_out=peer.traffic.bytes_out,
        )
        for peer in node.network.peers()
    ]
    return ItemList(items)


# --- Recent throughput and latency ----------------------------------------------------------------

_ELAPSED_MS_MIN: Final = 1000
"""The shortest time over which a rate is computed. The current interval may have only just begun,
and dividing by a few milliseconds would exaggerate its rate."""


class StatisticsPoint(ResponseModel):
    """Throughput and latency in one five-second interval."""

    time_ms: TimeMs
    """The start of the interval."""
    transactions_per_second: float
    finality_ms: int | None
    """The mean time from a transaction's arrival at this node to its execution. It is null if
    none of the transactions executed in the interval had been pending on this node."""


class Statistics(ResponseModel):
    """The throughput and latency that this node measured in the last five minutes."""

    pending: int
    """The current number of pending transactions."""
    points: tuple[StatisticsPoint, ...]
    """One point per interval, oldest first. The last interval has not ended yet."""


@get("/v1/stats")
async def statistics(node: Node) -> Statistics:
    """Get the throughput and latency of the last five minutes."""
    time_ms = now_ms()
    points = tuple(_statistics_point(sample, time_ms) for sample in node.progress.samples(time_ms))
    return Statistics(pending=len(node.mempool), points=points)


def _statistics_point(sample: Sample, current_time_ms: TimeMs) -> StatisticsPoint:
    # Rates use the full length of a past interval, but only the elapsed part of the current one.
    since_start_ms = current_time_ms - sample.time_ms
    elapsed_ms = min(SAMPLE_INTERVAL_MS, max(_ELAPSED_MS_MIN, since_start_ms))
    finality_ms = None
    if sample.latency_count:
        finality_ms = round(1000 * sample.latency_sum_s / sample.latency_count)
    return StatisticsPoint(
        time_ms=sample.time_ms,
        transactions_per_second=round(1000 * sample.transactions / elapsed_ms, 1),
        finality_ms=finality_ms,
    )
