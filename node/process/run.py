"""Runs a node as an operating-system process: start-up, signals and shutdown.

SIGTERM and SIGINT stop the node's tasks within :data:`SHUTDOWN_TIMEOUT_S`, and the process exits
once the database is flushed. The node reloads its list of peers on SIGHUP, and whenever a *member
file* changes. Each member file lists the nodes of one member organisation.

An unexpected error in any task stops the process with a non-zero exit code, and the last line on
standard error gives the reason. A supervisor, such as systemd, should restart the process unless
the exit code is :data:`EXIT_NEEDS_OPERATOR`.
"""

import asyncio
import logging
import os
import resource
import signal
import sys
from collections.abc import Coroutine, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import uvloop
from msgspec.structs import replace

from ledger.crypto import IS_NATIVE, self_test
from ledger.errors import InvariantViolation
from node.core.clock import use_clock_file
from node.errors import ConfigError, FatalError, KeyFileError, TokenUnavailable
from node.home.config import NodeConfig, load_config
from node.home.directory import OpenHome, require_not_halted
from node.home.ineffective import ineffective_settings
from node.home.members import load_peers, member_paths
from node.http.server import serve as serve_http
from node.node import Node
from node.process.descriptors import RAISE_THE_LIMIT, SocketLimits, divide_descriptors
from node.process.garbage import collect_when_memory_grows
from node.process.logs import configure_logging
from node.process.tuning import open_files_limit, tune_garbage_collector, tune_process
from p2p.network import Network
from p2p.protocol import Limits
from storage.errors import StorageError

SHUTDOWN_TIMEOUT_S: Final = 5.0
"""Time after a stop signal at which the process exits even if its tasks have not ended."""
EXIT_WITH_PARENT: Final = "MBI_EXIT_WITH_PARENT"
"""An environment variable. If it is 1, the node stops when its parent process exits. The parent can
give its process id instead, so that the node also stops if the parent exits while Python starts."""
PARENT_POLL_S: Final = 0.5
"""Interval at which the node checks whether its parent process has exited."""
MEMBERS_POLL_S: Final = 1.0
"""Interval at which the node checks whether its member files have changed."""

EXIT_FAILED: Final = 1
"""The exit code after a failure that a restart may fix, such as a full disk or a port in use."""
EXIT_NEEDS_OPERATOR: Final = 2
"""The exit code after a failure that a restart cannot fix. A supervisor must not restart."""
INCURABLE_CAUSES: Final = frozenset({"store_corrupt", "write_failed", "protocol_version"})
"""The error codes for which a running node exits with :data:`EXIT_NEEDS_OPERATOR`.

``protocol_version`` means that the network has moved to a version that this software does not
support. After ``write_failed``, a restart is safe, but the storage needs a repair first."""

log = logging.getLogger("process")


def run_process(home: Path, environment: Mapping[str, str]) -> int:
    """Run a node until it receives a stop signal or fails.

    Args:
        home: The node's home directory.
        environment: The environment variables, which may override the configuration.

    Returns:
        The exit code: 0 after a stop signal, and otherwise the result of :func:`exit_code_for`.

    Raises:
        NodeError: The configuration, the home directory or a key file is unusable, or the node
            halted in an earlier run because it detected a safety violation.
        StorageError: The database cannot be opened or read.
    """
    # Loading a large state takes seconds, and the parent may exit in that time.
    parent_id = _parent_to_exit_with(environment)
    config = load_config(home, environment)
    configure_logging(config.log, config.name)
    # Disable core dumps, because they would contain the validator key.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    self_test()  # Raises if an Ed25519 library gives a wrong result for a known signature.
    tune_process()
    if not IS_NATIVE:
        log.warning(
            "signatures_one_by_one",
            extra={"advice": "the native verifier is twice as fast; see `mbi version --help`"},
        )
    require_not_halted(home)
    sockets = _limit_sockets(home, config)
    config = replace(config, http=replace(config.http, connections_max=sockets.connections_max))
    log.info("loading_state", extra={"state_cache_mib": config.storage.state_cache_mib})
    open_home = OpenHome(home, config)
    for setting, reason in ineffective_settings(config, open_home.genesis, environment):
        log.warning("setting_has_no_effect", extra={"setting": setting, "reason": reason})
    if config.dev.clock_file is not None:
        # `OpenHome` has already checked that the genesis allows a clock file.
        _share_clock(home / config.dev.clock_file)
    node = Node(open_home, partial(Network, limits=Limits(handshakes_max=sockets.handshakes_max)))
    node.core.transaction_log.is_development = open_home.genesis.dev
    try:
        _run_event_loop(_serve(node, environment, sockets.waiting_max, parent_id))
    except (Exception, BaseExceptionGroup) as error:
        root_error = _root_cause(error)
        code = _error_code(root_error)
        is_known_failure = (
            isinstance(root_error, FatalError | KeyFileError | StorageError)
            or code in INCURABLE_CAUSES
        )
        if not is_known_failure:
            log.error("task_failed", exc_info=root_error)  # Probably a bug, so log the traceback.
        sys.stderr.write(f"node stopped: {code}: {root_error}\n")
        return exit_code_for(root_error)
    return 0


def _limit_sockets(home: Path, config: NodeConfig) -> SocketLimits:
    """Derive the limits of the ports from that on open files, and warn if it lowers a setting."""
    files_max = open_files_limit()
    peer_count = len(load_peers(home, config))
    sockets = divide_descriptors(files_max, peer_count, config.http.connections_max)
    if sockets.connections_max < config.http.connections_max:
        reason = f"this process may open only {files_max} files; {RAISE_THE_LIMIT}"
        fields = {"setting": "http.connections_max", "value": sockets.connections_max}
        log.warning("setting_lowered", extra=fields | {"reason": reason})
    return sockets


def _parent_to_exit_with(environment: Mapping[str, str]) -> int | None:
    value = environment.get(EXIT_WITH_PARENT, "0")
    if value == "0" or not value.isdecimal():
        return None
    return os.getppid() if value == "1" else int(value)


def exit_code_for(error: BaseException) -> int:
    """Return the exit code that tells a supervisor whether a restart can fix a failure."""
    if isinstance(error, KeyFileError):  # A restart with a wrong PIN would use up an attempt.
        return EXIT_FAILED if isinstance(error, TokenUnavailable) else EXIT_NEEDS_OPERATOR
    return EXIT_NEEDS_OPERATOR if _error_code(error) in INCURABLE_CAUSES else EXIT_FAILED


def _run_event_loop(main: Coroutine[None, None, None]) -> None:
    runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
    try:
        runner.run(main)
    finally:
        # Closing the loop fails without free descriptors, which must not hide the node's own error.
        with suppress(OSError, RuntimeError):
            runner.close()


def _error_code(error: BaseException) -> str:
    match error:
        case FatalError():
            return error.cause  # This is an error code, not another exception.
        case KeyFileError() | StorageError():
            return error.code
        case InvariantViolation():
            return error.invariant
        case _:
            return type(error).__name__


def _share_clock(path: Path) -> None:
    """Shift this node's clock by the offset in a file.

    The nodes of a development network share the file, so that their clocks can be moved together.
    """
    try:
        use_clock_file(path)
    except (FileNotFoundError, ValueError) as error:
        raise ConfigError(
            f"dev.clock_file: cannot use {path}: {error}; restore the file, or start a new chain "
            "with `mbi localnet reset`"
        ) from error
    except OSError as error:
        raise ConfigError(
            f"dev.clock_file: cannot map {path} into memory: {error}; if this user may write that "
            "file, its file system lacks shared mappings, so move the network's directory to "
            "another file system, such as a local disk"
        ) from error


async def _serve(
    node: Node, environment: Mapping[str, str], waiting_max: int, parent_id: int | None
) -> None:
    """Run the node and its HTTP server until a stop is requested, and then close the node.

    If ``parent_id`` is given, the node also stops when the process with that id exits.
    """
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    for signal_number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(signal_number, stop.set)
    loop.add_signal_handler(signal.SIGHUP, _reload_peers, node, environment)
    # The `mbi` command starts a node with SIGHUP blocked, so that an early one cannot kill it.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])
    tune_garbage_collector()
    try:
        async with asyncio.TaskGroup() as group:
            node_tasks = [group.create_task(node.run(), name="node")]
            http_task = group.create_task(serve_http(node, waiting_max), name="http")
            node_tasks.append(group.create_task(_watch_members(node, environment), name="members"))
            collector = collect_when_memory_grows(node.metrics)
            node_tasks.append(group.create_task(collector, name="garbage"))
            if parent_id is not None:
                watcher = _stop_with_parent(parent_id, stop)
                node_tasks.append(group.create_task(watcher, name="parent"))
            log.info(
                "started", extra={"chain_id": node.chain_id.hex(), "height": node.progress.height}
            )
            if node.home.session.quarantine_reason is not None:
                log.warning("quarantined", extra={"reason": node.home.session.quarantine_reason})
            await stop.wait()
            log.info("stopping", extra={"height": node.progress.height})
            forced_exit = loop.call_later(SHUTDOWN_TIMEOUT_S, os._exit, EXIT_FAILED)
            # The HTTP server stops first, because requests in progress still need the node.
            http_task.cancel()
            await asyncio.wait([http_task])
            for task in node_tasks:
                task.cancel()
        forced_exit.cancel()
    except BaseException:
        node.close()
        raise
    node.close(is_clean_stop=True)
    log.info("stopped")


def _reload_peers(node: Node, environment: Mapping[str, str]) -> None:
    """Reload the peer list from the home directory. An invalid file changes nothing."""
    try:
        config = load_config(node.home.path, environment)
        peers = load_peers(node.home.path, config)
    except (ConfigError, OSError) as error:
        log.error("peers_not_reloaded", extra={"reason": str(error)})
        return
    node.peers.configure(peers)
    log.info("peers_reloaded", extra={"peers": len(peers)})


async def _watch_members(node: Node, environment: Mapping[str, str]) -> None:
    """Reload the peers whenever a member file changes, so that removing a peer needs no SIGHUP.

    To detect a change, the node compares each file's *version*: its inode number and change time.
    This detects both a file that was edited and a file that was replaced.
    """
    # No versions are known at first, so the first poll always reloads the files. That catches any
    # change that was made while the node was starting.
    loaded_versions: dict[Path, tuple[int, int]] = {}
    while True:
        await asyncio.sleep(MEMBERS_POLL_S)
        try:
            statuses = {path: path.stat() for path in member_paths(node.home.path)}
        except FileNotFoundError:
            continue  # A file is being replaced.
        except OSError:
            statuses = {}  # The reload then logs the reason once, and keeps the peers.
        versions = {path: (status.st_ino, status.st_ctime_ns) for path, status in statuses.items()}
        if versions != loaded_versions:
            loaded_versions = versions
            _reload_peers(node, environment)


async def _stop_with_parent(parent_id: int, stop: asyncio.Event) -> None:
    # There is no portable signal for the exit of a parent process, so the node polls.
    while os.getppid() == parent_id:  # noqa: ASYNC110 - see above
        await asyncio.sleep(PARENT_POLL_S)
    log.info("parent_gone")
    stop.set()


def _root_cause(error: BaseException) -> BaseException:
    """Return the first exception in nested groups. It caused the other tasks to be cancelled."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
