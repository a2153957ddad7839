"""Measures starts, restores, snapshot downloads and pruning. Each function yields JSON rows."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event
from typing import Any, Final

import psutil

from ledger.crypto import verify
from ledger.genesis import chain_id
from mbi.localnet.network import LocalNetwork, NodeEntry, load_network
from mbi.localnet.processes import process_of, start_node, stop_nodes, wait_ready
from node.core.clock import now_ms
from node.core.shared import Core
from node.core.threads import Writer
from node.history.pruning import Pruning
from node.home.directory import DATA, read_genesis
from storage.chain import ChainStore
from storage.leveldb import LevelDBStore
from storage.schema import SPAN_HEIGHTS
from tests.cluster.api import Api
from tests.cluster.clock import WallClock
from tools.measure.aged_chain.builder import AgedChain, copy_database, open_network

MBI: Final = (sys.executable, "-m", "mbi")
START_TIMEOUT_S: Final = 900.0
MIB: Final = 1024 * 1024

Row = dict[str, Any]


class NetworkCopy:
    """A copy of an aged network whose nodes run at the time of its last block.

    At the real time, the first new block would make the whole chain older than the nonce window.
    Nodes would then start faster, and snapshots would be smaller, than on a busy network.
    """

    def __init__(self, original: LocalNetwork, directory: Path) -> None:
        shutil.copytree(original.directory, directory, ignore=shutil.ignore_patterns(DATA))
        self.network = load_network(directory)
        self.nodes = self.network.nodes
        for node in self.nodes:
            copy_database(original.nodes[0].home_path, node.home_path)
        home = self.nodes[0].home_path
        with closing(LevelDBStore.open(home / DATA)) as store:
            head = ChainStore(store, chain_id(read_genesis(home))).head()
        self._clock = WallClock(directory / "wall-clock")
        self._clock.shift(head.header.time_ms / 1000 - time.time())
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self, *nodes: NodeEntry) -> None:
        """Start nodes without waiting for them."""
        for node in nodes:
            process = start_node(node, exit_with_parent=True, **self._clock.environment)
            self._processes.append(process)

    def close(self) -> None:
        """Stop all nodes."""
        stop_nodes(self.nodes)
        for process in self._processes:
            process.wait()


@contextmanager
def copy_of(directory: Path) -> Iterator[NetworkCopy]:
    """Yield a temporary copy of a network. It is beside the original, to share its table files."""
    original = load_network(directory)
    with (
        TemporaryDirectory(dir=directory.resolve().parent) as temporary,
        closing(NetworkCopy(original, Path(temporary) / "network")) as copy,
    ):
        yield copy


@contextmanager
def running_copy_of(directory: Path) -> Iterator[NetworkCopy]:
    """Yield a temporary copy of a network once all its nodes are ready."""
    with copy_of(directory) as copy:
        copy.start(*copy.nodes)
        wait_ready(copy.nodes, START_TIMEOUT_S)
        yield copy


def disk_mib(node: NodeEntry) -> float:
    """Return the size of a node's database."""
    size_bytes = 0
    for path in (node.home_path / DATA).iterdir():
        with suppress(FileNotFoundError):  # A compaction may delete the file meanwhile.
            size_bytes += path.stat().st_size
    return round(size_bytes / MIB, 1)


def _process(node: NodeEntry) -> psutil.Process:
    process = process_of(node)
    assert process is not None, node.log_path.read_text()
    return process


def _cpu_s(node: NodeEntry) -> float:
    times = _process(node).cpu_times()
    return times.user + times.system


def _memory_mib(process: psutil.Process) -> int:
    """Return the resident memory without mapped files, which the kernel can drop at any time."""
    memory = process.memory_info()
    return (memory.rss - getattr(memory, "shared", 0)) // MIB


def measure_start(directory: Path) -> Iterator[Row]:
    """Start one node, and report its disk space, start time and memory."""
    with copy_of(directory) as copy, closing(Api(copy.nodes[0].http)) as api:
        node = copy.nodes[0]
        started_s = time.monotonic()
        copy.start(node)
        peak_mib = 0
        while not _is_listening(api):
            peak_mib = max(peak_mib, _memory_mib(_process(node)))
            time.sleep(0.02)
        yield {
            "disk_mib": disk_mib(node),
            "start_s": round(time.monotonic() - started_s, 1),
            "start_cpu_s": round(_cpu_s(node), 1),
            "peak_memory_mib": peak_mib,
            "memory_mib": _memory_mib(_process(node)),
        }


def _is_listening(api: Api) -> bool:
    with suppress(OSError):
        return api.request("GET", "/healthz").status == 200
    return False


def measure_restore(copy: NetworkCopy) -> Iterator[Row]:
    """Compare the time until a validator may vote again after a restart and after a lost disk."""
    source, *_, node = copy.nodes

    stop_nodes([node])
    started_s = time.monotonic()
    copy.start(node)
    wait_ready([node], START_TIMEOUT_S)
    restart_s = time.monotonic() - started_s
    restart_cpu_s = _cpu_s(node)
    yield {"step": "restart", "s": round(restart_s, 1), "cpu_s": round(restart_cpu_s, 1)}

    stop_nodes([node])
    shutil.rmtree(node.home_path / DATA)
    source_cpu_s = _cpu_s(source)
    started_s = time.monotonic()
    command_cpu_s, peak_mib = _run_restore(node, source)
    yield {
        "step": "mbi node restore",
        "s": round(time.monotonic() - started_s, 1),
        "cpu_s": round(command_cpu_s, 1),
        "peak_memory_mib": peak_mib,
        "source_cpu_s": round(_cpu_s(source) - source_cpu_s, 1),
    }
    copy.start(node)
    wait_ready([node], START_TIMEOUT_S)
    recovery_s = time.monotonic() - started_s
    recovery_cpu_s = command_cpu_s + _cpu_s(node)
    yield {
        "step": "restore and start",
        "s": round(recovery_s, 1),
        "cpu_s": round(recovery_cpu_s, 1),
        "ratio": round(recovery_s / restart_s, 2),
        "cpu_ratio": round(recovery_cpu_s / restart_cpu_s, 2),
    }


def _run_restore(node: NodeEntry, source: NodeEntry) -> tuple[float, int]:
    """Restore a node's database, and return the command's CPU seconds and peak memory in MiB."""
    command = [*MBI, "node", "restore", "--home", str(node.home_path), source.http]
    peak_mib = 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as child:
        process = psutil.Process(child.pid)
        while process.status() != psutil.STATUS_ZOMBIE:
            peak_mib = max(peak_mib, _memory_mib(process))
            time.sleep(0.05)
        times = process.cpu_times()
    assert child.returncode == 0
    return times.user + times.system, peak_mib


def measure_serving(copy: NetworkCopy, rate: int, duration_s: int, pairs: int) -> Iterator[Row]:
    """Compare the p99 latency of alternating runs without and with snapshot downloads.

    The snapshots come from a validator that also receives its share of the payments.
    """
    with ThreadPoolExecutor() as pool:
        ratios = []
        for _ in range(pairs):
            baseline = _run_benchmark(copy.network, rate, duration_s)
            yield {"downloading": False, **baseline}
            stop = Event()
            download = pool.submit(_download_until, copy.nodes[0], stop)
            try:
                loaded = _run_benchmark(copy.network, rate, duration_s)
            finally:
                stop.set()
            yield {"downloading": True, **loaded, "downloaded_mib": download.result() // MIB}
            ratios.append(loaded["p99_ms"] / baseline["p99_ms"])
        yield {"median_p99_ratio": round(median(ratios), 2)}


def _run_benchmark(network: LocalNetwork, rate: int, duration_s: int) -> Row:
    command = [*MBI, "bench", "run", "--json", f"--rate={rate}", f"--duration={duration_s}"]
    command += [f"--key-dir={network.accounts_directory}", f"--report={network.directory}/bench"]
    command += [f"--url={node.http}" for node in network.nodes]
    result = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return {"p50_ms": result["latency_ms"]["p50"], "p99_ms": result["latency_ms"]["p99"]}


def _download_until(node: NodeEntry, stop: Event) -> int:
    """Download one snapshot after another as fast as the node sends them, and count the bytes."""
    size_bytes = 0
    while not stop.is_set():
        with closing(HTTPConnection(node.http.removeprefix("http://"))) as connection:
            connection.request("GET", "/v1/snapshot")
            response = connection.getresponse()
            assert response.status == 200, response.read()
            while not stop.is_set() and (data := response.read(MIB)):
                size_bytes += len(data)
    return size_bytes


def measure_pruning(accounts: int, rate: float, retention_s: int, periods: int) -> Iterator[Row]:
    """Report the disk use after each retention period of payments between fixed accounts.

    Only block time passes, so an hour and a half of payments takes a minute or two.
    """
    with TemporaryDirectory() as temporary, asyncio.Runner() as runner:
        network = open_network(Path(temporary) / "network", validators=1)
        node = network.nodes[0]
        with closing(AgedChain(network)) as chain:
            chain.register_accounts(accounts)
            core = Core(chain.database, now_ms=now_ms, verify=verify, post=lambda _: None)
            writer = Writer(chain.database.store, core.cpu_timers, core.metrics)
            pruning = Pruning(core, writer, retention_s)
            samples_mib: list[float] = []

            def on_block() -> None:
                if chain.head.height % SPAN_HEIGHTS == 0:
                    runner.run(pruning.prune())
                    samples_mib.append(disk_mib(node))

            with closing(writer), closing(pruning):
                for period in range(1, periods + 1):
                    samples_mib.clear()
                    chain.add_payments(round(rate * retention_s), rate, on_block=on_block)
                    yield {
                        "period": period,
                        "disk_mib": disk_mib(node),
                        "peak_disk_mib": max(samples_mib, default=0),
                        "first_height": core.chain.first_height,
                        "height": chain.head.height,
                    }
