"""What a benchmark has shown: whether the nodes are right, the figures, and the page of both.

A fast wrong ledger has no throughput, so what the load did is held against what the nodes have.
Every difference is a sentence. What could not be checked because the network had not come to rest
is no violation and no success either, and is said apart.

All figures come from whole seconds of the load. *Finalized per second* counts what was seen in
final blocks in the steady window: after a fifth of the load, at most five seconds, until its end.
The whole window counts, so that a network that stalls cannot look fast. Latencies are of what was
due in it, from that moment on.
"""

from __future__ import annotations

import json
import math
import os
import platform
import re
import subprocess
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from importlib import metadata, resources
from pathlib import Path
from typing import Any, Final

import msgspec
import psutil

from ledger.accounts import address_of
from ledger.crypto import SigningKey
from ledger.values import format_address
from mbi.bench.load import WORKLOADS
from mbi.bench.run import Bench, decode_ids, read_supply
from mbi.client import Client
from mbi.errors import MbiError, Unreachable

# --- Integrity ------------------------------------------------------------------------------------

CATCH_UP_S: Final = 60.0
"""How long every node has to reach the height of the others."""
POLL_S: Final = 0.1
READERS: Final = 8
"""Accounts that are read at a time."""


@dataclass(slots=True)
class Integrity:
    """Outcome of the checks."""

    problems: list[str] = field(default_factory=list)
    """What is wrong."""
    unfinished: list[str] = field(default_factory=list)
    """What could not be checked."""
    failed: Counter[str] = field(default_factory=Counter)
    """Final transactions without effect, by code."""
    blocks: int = 0
    state_root: str = ""

    @property
    def verdict(self) -> str:
        """``passed``, ``violated`` or ``incomplete``."""
        return "violated" if self.problems else "incomplete" if self.unfinished else "passed"


BlockSummary = tuple[str, str, list[bytes]]
"""Hash, state root, and transactions."""


def check(bench: Bench) -> Integrity:
    """Compare blocks, state roots and transactions of all nodes, then every balance."""
    found = Integrity()
    if both := bench.refused.keys() & bench.final_s.keys():
        found.problems.append(f"{len(both)} transactions are final although they were refused")
    try:
        last = _common_height(bench.target.urls)
        chain = _chain(bench.target.urls[0], bench.first_height, last)
        for url in bench.target.urls[1:]:
            if _chain(url, bench.first_height, last) != chain:
                found.problems.append(f"{url} has other blocks or state roots than the first node")
        found.blocks, found.state_root = len(chain), chain[0][1] if chain else ""
        times = Counter(item for _, _, ids in chain for item in ids)
        if wrong := sum(times[bench.load.ids[number]] != 1 for number in bench.final_s):
            found.problems.append(f"{wrong} final transactions are in no block, or in several")
        if bench.waiting:
            found.unfinished.append(
                f"{bench.waiting} transactions still waited for a block: balances not compared"
            )
        else:
            _check_balances(bench, found, times, last)
    except (MbiError, msgspec.DecodeError) as error:
        found.unfinished.append(f"not all nodes could be asked: {error}")
    return found


def _common_height(urls: tuple[str, ...]) -> int:
    """Return the greatest height of all when every node has it."""
    wanted, deadline = 0, time.monotonic() + CATCH_UP_S
    while True:
        heights = [int(Client(url).status()["height"]) for url in urls]
        wanted = wanted or max(heights)
        if min(heights) >= wanted:
            return wanted
        if time.monotonic() > deadline:
            raise Unreachable(f"heights are {heights} a minute after the load")
        time.sleep(POLL_S)


def _chain(url: str, first: int, last: int) -> list[BlockSummary]:
    """Return the blocks of the run as a node has them, from the last to the first."""
    client, chain = Client(url), []
    for block in client.items("/v1/blocks", order="desc"):
        height = block["height"]
        if height < first:
            break
        if height <= last:
            ids = decode_ids(client.file(f"/v1/blocks/{height}/ids"))[2]
            chain.append((block["hash"], block["state_root"], ids))
    return chain


def _check_balances(bench: Bench, found: Integrity, final: Counter[bytes], last: int) -> None:
    """Compare what every account holds with what the final transactions make of it."""
    expected = [bench.load.funds] * len(bench.load.keys)

    def move(numbers: Iterable[int], unit: int) -> None:
        for number in numbers:
            for source, to in bench.plan.payments(number):
                expected[source] -= unit
                expected[to] += unit

    numbers = {item: number for number, item in enumerate(bench.load.ids) if item in final}
    move(numbers.values(), 1)
    client, asset = Client(bench.target.urls[0]), bench.target.asset

    def held(key: SigningKey) -> int:
        account = client.get(f"/v1/accounts/{format_address(address_of(key.public_key))}")
        return sum(int(has["amount"]) for has in account["balances"] if has["asset"] == asset)

    with ThreadPoolExecutor(READERS) as threads:
        balances = list(threads.map(held, bench.load.keys))
    if balances != expected:
        # Transactions that failed are final and had no effect.
        for height in range(bench.first_height, last + 1):
            for item in client.items(f"/v1/blocks/{height}/transactions"):
                number = numbers.get(bytes.fromhex(item["id"]))
                if number is not None and item["status"] == "failed":
                    found.failed[item["code"]] += 1
                    move([number], -1)
    if wrong := sum(has != should for has, should in zip(balances, expected, strict=True)):
        found.problems.append(
            f"{wrong} of {len(balances)} balances are not what the final transactions make"
        )
    # Elsewhere others may issue and redeem meanwhile.
    if bench.target.nodes and (supply := read_supply(bench.target)) != bench.supply:
        found.problems.append(f"the supply was {bench.supply} and is {supply}, though none issued")


# --- Figures --------------------------------------------------------------------------------------

WARM_UP_S_MAX: Final = 5
PERCENTS: Final = {"p50": 50, "p90": 90, "p99": 99, "max": 100}
LIBRARIES: Final = ("mbi-node", "msgspec", "plyvel", "aiohttp", "uvloop")
"""Those whose version decides about speed."""


@dataclass(slots=True)
class Second:
    """What was due in a second of the load, and what became final in it."""

    offered: int = 0
    finalized: int = 0
    rejected: int = 0
    latencies_ms: list[float] = field(default_factory=list)


def make_result(bench: Bench, integrity: Integrity, command: str) -> dict[str, Any]:
    """Return the document that ``--json`` prints and ``result.json`` holds."""
    plan, final = bench.plan, len(bench.final_s)
    seconds = _seconds(bench)
    warm_up_s = min(plan.duration_s // 5, WARM_UP_S_MAX)
    steps, begin_s = [], 0
    for rate, duration_s in plan.steps:
        part = seconds[begin_s : begin_s + duration_s]
        steps.append({"offered_per_s": rate, **_figures(part)})
        begin_s += duration_s
    return {
        "version": 5,
        "finished": datetime.now(UTC).isoformat(timespec="seconds"),
        "command": command,
        "parameters": {
            **asdict(plan),
            "batch": plan.request_size,
            "duration_s": plan.duration_s,
            "workload_meaning": WORKLOADS[plan.workload][0],
            "nodes": len(bench.target.urls),
        },
        **_figures(seconds[warm_up_s : plan.duration_s]),
        "steady_s": (warm_up_s, plan.duration_s),
        "transactions": {
            "sent": len(bench.due_s),
            "accepted": bench.accepted,
            "finalized": final,
            "failed": integrity.failed,
            "rejected": Counter(bench.refused.values()),
            "unknown": bench.open,
        },
        "integrity": {"verdict": integrity.verdict, **asdict(integrity)},
        "steps": steps,
        "nodes": [
            {
                "name": name,
                "cpu_us_per_transaction": round((now.cpu_s - was.cpu_s) * 1e6 / (final or 1), 1),
                "rss_bytes": now.rss_bytes,
                "disk_bytes_per_transaction": (now.disk_bytes - was.disk_bytes) // (final or 1),
            }
            for name, (was, now) in bench.used.items()
        ],
        "generator_lateness_ms_max": round(bench.lateness_s_max * 1000, 1),
        "machine": _machine(),
        "events": [
            {"s": round(at_s - bench.began_s, 1), "event": event} for at_s, event in bench.events
        ],
        "seconds": [{"offered": one.offered, **_figures([one])} for one in seconds],
    }


def _seconds(bench: Bench) -> list[Second]:
    """Return the run second by second, until nothing became final any more."""
    end_s = max([*bench.due_s.values(), *bench.final_s.values()], default=bench.began_s)
    length = max(bench.plan.duration_s, int(end_s - bench.began_s) + 1)
    seconds = [Second() for _ in range(length)]
    for number, due_s in bench.due_s.items():
        due = seconds[int(due_s - bench.began_s)]
        due.offered += 1
        due.rejected += number in bench.refused
        if (final_s := bench.final_s.get(number)) is not None:
            due.latencies_ms.append((final_s - due_s) * 1000)
            seconds[int(final_s - bench.began_s)].finalized += 1
    return seconds


def _figures(seconds: Sequence[Second]) -> dict[str, Any]:
    """Return rate, rejected transactions and latencies of a part of the run.

    A percentile is a latency that was really measured, the one of the nearest rank.
    """
    ordered = sorted(latency for second in seconds for latency in second.latencies_ms)
    return {
        "finalized_per_s": round(sum(second.finalized for second in seconds) / len(seconds), 1),
        "rejected": sum(second.rejected for second in seconds),
        "latency_ms": {
            name: round(ordered[math.ceil(percent / 100 * len(ordered)) - 1], 1)
            if ordered
            else None
            for name, percent in PERCENTS.items()
        },
    }


def _machine() -> dict[str, Any]:
    """Return what the figures were measured on."""
    model = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    return {
        "processor": model[1] if model else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_bytes": psutil.virtual_memory().total,
        "system": platform.platform(),
        "python": platform.python_version(),
        "commit": _commit(),
        "versions": {name: metadata.version(name) for name in LIBRARIES},
    }


def _commit() -> str | None:
    """Return the commit of this checkout, marked if files differ; None for an installed package."""
    words = ["git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty"]
    try:
        return subprocess.run(words, capture_output=True, text=True, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def report_page(result: dict[str, Any]) -> str:
    """Return the page that shows a result; it needs nothing from outside itself."""
    folder = resources.files("mbi") / "assets"
    # In a script an HTML parser looks for nothing but its end.
    data = json.dumps(result).replace("<", "\\u003c")
    parts = {
        "/* plots.css */": (folder / "uPlot.min.css").read_text(),
        "/* plots.js */": (folder / "uPlot.iife.min.js").read_text(),
        'result = "result"': f"result = {data}",
    }
    page = (folder / "report.html").read_text(encoding="utf-8")
    marks = "|".join(map(re.escape, parts))
    return re.sub(marks, lambda mark: parts[mark[0]], page)
