"""The node as an operating-system process: start, signals, orderly end.

SIGTERM and SIGINT stop it within :data:`STOP_SECONDS_MAX`; SIGHUP makes it read the list of peers
in its configuration again. Anything unexpected in any task ends the process with a non-zero code
and a last line that says why; a supervisor starts it again.

Logs are one event per line with fields (what a call gives as ``extra``), on standard error. INFO is
for changes of state only; nothing is logged per transaction, and never a key or a payload.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import json
import logging
import os
import resource
import signal
import struct
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import uvloop

from ledger.crypto import IS_NATIVE, self_test
from node.config import LogConfig, load_config
from node.errors import ConfigError, FatalError
from node.home import OpenHome
from node.http.server import serve as serve_http
from node.node import Node
from storage.leveldb import lower_compaction_priority

STOP_SECONDS_MAX: Final = 5.0
"""From the signal to the end of the process."""
PARENT_POLL_S: Final = 0.5
EXIT_WITH_PARENT: Final = "MBI_EXIT_WITH_PARENT"
"""Set to 1 by a supervisor whose death must end the node: no orphans."""
EXIT_FAILED: Final = 1
SWITCH_SECONDS: Final = 0.0005
"""Between two threads of Python; its default is 5 ms."""
TIME_SLICE_NS: Final = 10_000_000
"""Where nodes share cores, each change between them leaves the processor's cache cold. With this
in the place of the usual 1 to 3 ms, four on two cores carry a tenth more."""
SCHED_SETATTR: Final = {"x86_64": 314, "aarch64": 274}
"""Number of the system call, for which Python has no function."""
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3
"""Options of ``mallopt(3)``."""
HEAP_PIECE_BYTES_MAX: Final = 2 * 1024 * 1024
"""More than a full block of payments, less than the table of a busy minute's nonces."""
COLLECT_AFTER: Final = 100_000
"""Containers more than at the last look for garbage. Pending transactions have three each and none
in a cycle: a full mempool is no reason to look."""

log = logging.getLogger("process")


def run_process(home: Path, environment: Mapping[str, str]) -> int:
    """Run a node until it is told to stop; return the exit code."""
    config = load_config(home, environment)
    configure_logging(config.log, config.name)
    # A core dump would contain the validator key.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    self_test()
    lower_compaction_priority()
    _ask_for_long_time_slices()
    _keep_large_pieces_out_of_the_heap()
    if not IS_NATIVE:
        log.warning(
            "signatures_one_by_one",
            extra={"advice": "half the time in native code: see mbi doctor"},
        )
        # Each check holds the interpreter; the loop gets it back after ten instead of a hundred.
        sys.setswitchinterval(SWITCH_SECONDS)
    node = Node(OpenHome(home, config))
    watch_parent = environment.get(EXIT_WITH_PARENT) == "1"
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(_serve(node, environment, watch_parent=watch_parent))
    except (Exception, BaseExceptionGroup) as error:
        cause = _root_cause(error)
        if not isinstance(cause, FatalError):
            log.error("task_failed", exc_info=cause)
            code = type(cause).__name__
        else:
            code = cause.cause
        sys.stderr.write(f"node stopped: {code}: {cause}\n")
        return EXIT_FAILED
    return 0


def _ask_for_long_time_slices() -> None:
    """Ask for this thread and all that it starts; the share of the processor stays the same.

    Linux heeds it since 6.12 (``sched_setattr(2)``); if it is refused, nothing is lost.
    """
    if sys.platform != "linux":
        return
    call = SCHED_SETATTR.get(os.uname().machine)
    if call is not None and os.sched_getscheduler(0) == os.SCHED_OTHER:
        layout = struct.Struct("II8xi4xQ16x")  # size, policy, nice, runtime
        attributes = layout.pack(layout.size, os.SCHED_OTHER, os.nice(0), TIME_SLICE_NS)
        ctypes.CDLL(None).syscall(call, 0, attributes, 0)


def _keep_large_pieces_out_of_the_heap() -> None:
    """Have them go back to the system when they are freed.

    Left alone, glibc raises its limit to the largest piece freed so far. Tables of nonces then come
    from the heap, which grows by one whenever small pieces have split the gap of the one before.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(M_MMAP_THRESHOLD, HEAP_PIECE_BYTES_MAX)
        mallopt(M_TRIM_THRESHOLD, 2 * HEAP_PIECE_BYTES_MAX)  # its own proportion


def _root_cause(error: BaseException) -> BaseException:
    """Return the first exception inside nested groups: the one that ended the others."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _reload_peers(node: Node, environment: Mapping[str, str]) -> None:
    """Take over the list of peers as it is in the file now; a wrong file changes nothing."""
    try:
        config = load_config(node.home.path, environment)
    except ConfigError as error:
        log.error("peers_not_reloaded", extra={"reason": str(error)})
        return
    node.peering.configure(config.p2p.peers)
    log.info("peers_reloaded", extra={"peers": len(config.p2p.peers)})


async def _serve(node: Node, environment: Mapping[str, str], *, watch_parent: bool) -> None:
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    loop.add_signal_handler(signal.SIGHUP, _reload_peers, node, environment)
    # What is loaded by now stays: the collector need not look at it again.
    gc.collect()
    gc.freeze()
    gc.set_threshold(COLLECT_AFTER)
    try:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(node.run(), name="node")
            api = group.create_task(serve_http(node), name="http")
            watcher = group.create_task(_watch_parent(stop, watch_parent), name="parent")
            log.info(
                "started", extra={"chain_id": node.chain_id.hex(), "height": node.progress.height}
            )
            if node.home.session.quarantine is not None:
                log.warning("quarantined", extra={"reason": node.home.session.quarantine})
            await stop.wait()
            log.info("stopping", extra={"height": node.progress.height})
            deadline = loop.call_later(STOP_SECONDS_MAX, os._exit, 1)
            api.cancel()
            await asyncio.wait([api])  # requests that are under way need the node for their answers
            for task in (running, watcher):
                task.cancel()
        deadline.cancel()
    finally:
        node.close()
    log.info("stopped")


async def _watch_parent(stop: asyncio.Event, is_wanted: bool) -> None:
    parent = os.getppid()
    # The system gives no signal for this on every platform, so it is looked at now and then.
    while is_wanted and os.getppid() == parent:  # noqa: ASYNC110 - see above
        await asyncio.sleep(PARENT_POLL_S)
    if is_wanted:
        log.info("parent_gone")
        stop.set()


_OWN_FIELDS: Final = frozenset(vars(logging.makeLogRecord({})))


class EventFormatter(logging.Formatter):
    """Writes a record and its fields as JSON, or as words for people."""

    def __init__(self, node_name: str, *, is_json: bool) -> None:
        super().__init__()
        self._node_name, self._is_json = node_name, is_json

    def format(self, record: logging.LogRecord) -> str:
        """Return one line; with words, the trace of an exception follows on its own."""
        time = datetime.fromtimestamp(record.created, UTC).isoformat().replace("+00:00", "Z")
        level, event = record.levelname.lower(), record.getMessage()
        fields = {"node": self._node_name, "logger": record.name}
        fields |= {key: value for key, value in vars(record).items() if key not in _OWN_FIELDS}
        trace = self.formatException(record.exc_info) if record.exc_info else ""
        if self._is_json:
            fields |= {"exception": trace} if trace else {}
            line = {"timestamp": time, "level": level, "event": event, **fields}
            return json.dumps(line, default=str)
        words = " ".join(f"{key}={value}" for key, value in fields.items())
        return f"{time} [{level}] {event} {words}" + (f"\n{trace}" if trace else "")


def configure_logging(config: LogConfig, node_name: str) -> None:
    """Set up the logs of this process."""
    handler = logging.StreamHandler()
    handler.setFormatter(EventFormatter(node_name, is_json=config.format == "json"))
    logging.basicConfig(handlers=[handler], level=config.level.upper(), force=True)
