"""The route from which ``mbi node restore`` downloads a snapshot (protocol section 11).

A snapshot is a file with the state and the recent blocks, from which a new node can start. The
file can be verified only once the state is *certified*, which means that the header of a later
final block contains the state's Merkle root.

The *export*, which reads and sends the file, runs on the same event loop as consensus. It therefore
works in short slices of time, and pauses after each.
"""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from time import perf_counter
from typing import Final

from aiohttp import web

from node.history.snapshots.export import Export, can_export
from node.http.limits.connection import CONNECTION, CONNECTION_TABLE
from node.http.limits.send_queue import (
    UNSENT_BYTES_MAX,
    lift_unsent_limit,
    limit_unsent,
    unsent_bytes,
)
from node.http.middleware import start_stream
from node.http.problems import COMMON_HEADERS, SnapshotForbidden, SnapshotUnavailable
from node.http.routing import get
from node.node import Node

MEDIA_TYPE: Final = "application/octet-stream"

CERTIFICATION_TIMEOUT_S: Final = 20.0
"""Timeout for the two waits before a download, together: first until ``can_export`` is true, and
then until the exported state is certified. Both normally take a fraction of a second."""
RETRY_AFTER_S: Final = 5
SLICE_S: Final = 0.001
"""Length of one slice of work. It limits how long the export delays votes and payments."""
PAUSE_FACTOR: Final = 3
"""Length of a pause as a multiple of the preceding work. The export thus takes at most a quarter of
the event loop's time, even for a client that is exempt from the CPU limits."""
IDLE_PAUSE_FACTOR: Final = 1
"""Replaces ``PAUSE_FACTOR`` while there are no pending transactions that the export could delay."""
LAG_FACTOR: Final = 8
"""Extension of a pause as a multiple of the *lag*, which is how late the previous pause ended.
Lag means that the node or its machine is busy, so the export leaves more time for payments."""
TIMER_RESOLUTION_S: Final = 0.001
"""The event loop's timers can be this late on an idle node, so this much lag is ignored."""
EXTENSION_S_MAX: Final = 0.03
"""Limit on the extension of a pause, so that an overloaded node still completes the export."""
READ_BYTES_PER_S_MIN: Final = 128 * 1024
"""Lowest average rate at which a client must read. An export locks out other clients and keeps the
database from freeing disk space, so a client must not be able to prolong it at will."""
READ_GRACE_S: Final = 60.0
"""Time by which a client may fall behind ``READ_BYTES_PER_S_MIN``."""
SEND_QUEUE_POLL_S: Final = 0.05
"""Interval at which the end of an export checks whether the kernel has sent the file."""

EXPORT_LOCK: Final = web.AppKey[asyncio.Lock]("export_lock")
"""The key under which the aiohttp application stores the export lock. The lock is held while a
snapshot is being sent, and a second request is rejected instead of waiting."""


@get("/v1/snapshot", media_type=MEDIA_TYPE)
async def snapshot(node: Node, request: web.Request) -> web.StreamResponse:
    """Download a snapshot, from which `mbi node restore` creates a node's database.

    The file contains the current state, about ten minutes of blocks, and the proofs that link both
    to the genesis. A node sends one snapshot at a time. Outside development networks, it sends them
    only to the addresses in its `http.snapshot_clients` setting.
    """
    client = request[CONNECTION].client
    if not client.is_snapshot_client and not node.genesis.dev:
        raise SnapshotForbidden(
            f"the serving node does not list {client.name} in http.snapshot_clients; ask its "
            "operator to add that address and to restart the node"
        )
    lock = request.app[EXPORT_LOCK]
    if lock.locked():
        raise SnapshotUnavailable(
            "this node is already sending a snapshot", retry_after_s=RETRY_AFTER_S
        )
    async with lock:
        with ExitStack() as cleanup:
            parts = await _prepare_export(node, cleanup)
            # X-Accel-Buffering keeps a reverse proxy from copying the whole file to its own disk.
            response = web.StreamResponse(headers=COMMON_HEADERS | {"X-Accel-Buffering": "no"})
            response.content_type = MEDIA_TYPE
            await start_stream(request, response)
            connection = request[CONNECTION]
            # The kernel needs enough data to keep a long link busy while the export pauses. Only
            # the holder of the lock may leave that much to it.
            lift_unsent_limit(connection.socket)
            try:
                await _send(node, request, response, parts)
                await _restore_unsent_limit(connection.socket)
            except TimeoutError:  # The client reads too slowly, so close its connection.
                request.app[CONNECTION_TABLE].evict(connection, reason="write_stall")
            except BaseException:
                connection.close()
                raise
    return response


async def _restore_unsent_limit(sock: socket.socket) -> None:
    """Limit the unsent output again, and wait until it is within that limit.

    Raises:
        TimeoutError: The client reads too slowly.
    """
    limit_unsent(sock)
    async with asyncio.timeout(READ_GRACE_S + unsent_bytes(sock) / READ_BYTES_PER_S_MIN):
        while unsent_bytes(sock) > UNSENT_BYTES_MAX:  # noqa: ASYNC110 - no event reports this
            await asyncio.sleep(SEND_QUEUE_POLL_S)


async def _prepare_export(node: Node, cleanup: ExitStack) -> Iterator[bytes]:
    """Capture the state, wait until a header certifies it, and return the parts of the file.

    The parts are read lazily from a frozen view of the database, which no later write changes. The
    view stays open until ``cleanup`` exits.
    """
    try:
        async with asyncio.timeout(CERTIFICATION_TIMEOUT_S):
            while not can_export(node.core):
                await node.progress.wait_above(node.progress.height)
            export = cleanup.enter_context(closing(Export(node.core, node.prover)))
            while (proof := export.proof()) is None:
                await node.progress.wait_above(node.progress.height)
    except TimeoutError as error:
        raise SnapshotUnavailable(
            "no finalized header certifies this node's state yet", retry_after_s=RETRY_AFTER_S
        ) from error
    if not export.has_required_blocks:
        raise SnapshotUnavailable(
            "this node's history is still too short", retry_after_s=RETRY_AFTER_S
        )
    return cleanup.enter_context(closing(export.parts(proof)))


async def _send(
    node: Node, request: web.Request, response: web.StreamResponse, parts: Iterator[bytes]
) -> None:
    """Send the file in slices, with a pause after each.

    Raises:
        TimeoutError: The client reads too slowly.
    """
    lag_s = 0.0
    # The timeout for the next write. It grows by the time that each slice would take to send at
    # READ_BYTES_PER_S_MIN, and shrinks by the time that sending actually took.
    write_timeout_s = READ_GRACE_S
    while True:
        work_start_s = perf_counter()
        data = bytearray()
        for part in parts:  # This continues where the previous slice stopped.
            data += part
            if perf_counter() - work_start_s >= SLICE_S:
                break
        if not data:
            return
        work_end_s = perf_counter()
        work_s = work_end_s - work_start_s
        write_timeout_s += len(data) / READ_BYTES_PER_S_MIN
        async with asyncio.timeout(write_timeout_s):
            await response.write(data)
            await request.writer.drain()  # This bounds the memory that a slow client occupies.
        write_timeout_s -= perf_counter() - work_end_s
        factor = PAUSE_FACTOR if len(node.mempool) else IDLE_PAUSE_FACTOR
        pause_s = factor * work_s + min(LAG_FACTOR * lag_s, EXTENSION_S_MAX)
        planned_resume_s = perf_counter() + pause_s
        await asyncio.sleep(pause_s)
        lag_s = max(perf_counter() - planned_resume_s - TIMER_RESOLUTION_S, 0)
