"""Verifies after a benchmark run that the network processed the load correctly.

Throughput is meaningless if the ledger is wrong. These checks confirm that all nodes have the same
blocks and state roots, that each finalized transaction is in exactly one block, and that every
balance matches the payments. A check that cannot be completed, for example because a node is still
catching up, is reported separately and counts as neither a pass nor a violation.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final, NamedTuple

import msgspec

from ledger.values import format_address
from mbi.bench.reader import BlockIds, decode_block_ids
from mbi.bench.run import Benchmark
from mbi.errors import MbiError, Unreachable
from mbi.sdk.client import Client
from mbi.sdk.urls import NodeUrl

CATCH_UP_TIMEOUT_S: Final = 60.0
"""Time allowed for a node to reach the height of the most advanced node."""
POLL_INTERVAL_S: Final = 0.1
STATUS_ATTEMPTS: Final = 3
"""A node counts as down after this many failed requests for its status."""
STATUS_TIMEOUT_S: Final = 2.0
"""Longest wait for the first of these requests. The user is told about any longer wait."""
SILENCE_S_MAX: Final = 10.0
"""Longest wait for the other requests together."""
THREADS: Final = 32
"""Number of concurrent requests for blocks or balances: half of what a node allows a client."""


@dataclass(slots=True)
class Integrity:
    """The outcome of the integrity checks."""

    problems: list[str] = field(default_factory=list)
    """A description of each violation."""
    unfinished: list[str] = field(default_factory=list)
    """A description of each check that could not be completed."""
    nodes: int = 0
    """Number of nodes whose blocks were checked."""
    blocks: int = 0
    """Number of blocks that were compared."""
    state_root: str = ""
    """State root after the last of those blocks."""

    @property
    def verdict(self) -> str:
        """The overall result: ``passed``, ``violated`` or ``incomplete``."""
        if self.problems:
            return "violated"
        return "incomplete" if self.unfinished else "passed"


class _BlockSummary(NamedTuple):
    hash: str
    state_root: str
    contents: BlockIds


def check_integrity(benchmark: Benchmark) -> Integrity:
    """Compare the blocks of all nodes that respond, and verify the balance of every account."""
    result = Integrity()
    # A recording holds the outcomes that the load generator saw in one period of the load.
    for recording in benchmark.recordings:
        finalized = recording.succeeded_s.keys() | recording.failed.keys()
        if contradictory := recording.rejected.keys() & finalized:
            result.problems.append(
                f"{len(contradictory)} transactions were finalized although they were rejected"
            )
        if recording.left_in_mempool:
            result.unfinished.append(f"{recording.left_in_mempool} transactions were still pending")
    try:
        urls = benchmark.target.urls
        heights = dict(
            zip(urls, _read_concurrently(partial(_read_height, benchmark), urls), strict=True)
        )
        last_height = max(height or 0 for height in heights.values())
        chains = {}
        for url, height in heights.items():
            try:
                _wait_for_height(benchmark, url, height, last_height)
                chains[url] = _read_blocks(url, benchmark.first_height, last_height)
            except (MbiError, msgspec.DecodeError) as error:
                name = benchmark.target.node_name(url)
                result.unfinished.append(f"the blocks of {name} were not checked: {error}")
        if chains:
            _check_chains(benchmark, result, chains, last_height)
    except MbiError as error:
        result.unfinished.append(f"the balances were not checked: {error}")
    return result


def _read_height(benchmark: Benchmark, url: NodeUrl) -> int | None:
    """Return a node's height, or None if it is down."""
    with suppress(MbiError):
        return _request_height(url, STATUS_TIMEOUT_S)
    name = benchmark.target.node_name(url)
    benchmark.progress.note(f"waiting up to {SILENCE_S_MAX:g} s for {name}, which does not respond")
    deadline = time.monotonic() + SILENCE_S_MAX
    for _ in range(STATUS_ATTEMPTS - 1):
        time.sleep(POLL_INTERVAL_S)
        remaining_s = deadline - time.monotonic()
        if remaining_s <= 0:
            break
        with suppress(MbiError):
            return _request_height(url, remaining_s)
    return None


def _request_height(url: NodeUrl, timeout_s: float) -> int:
    with Client(url.base, headers=url.headers, retry=False, timeout=timeout_s) as client:
        return int(client.get("/v1/status")["height"])


def _wait_for_height(
    benchmark: Benchmark, url: NodeUrl, height: int | None, target_height: int
) -> None:
    """Wait until a node catches up from its last known ``height``, or raise Unreachable."""
    announce_at: float | None = time.monotonic() + STATUS_TIMEOUT_S
    deadline = time.monotonic() + CATCH_UP_TIMEOUT_S
    while height is not None and height < target_height:
        if time.monotonic() > deadline:
            raise Unreachable(
                f"its height is {height} instead of {target_height} after {CATCH_UP_TIMEOUT_S:g} s"
            )
        if announce_at is not None and time.monotonic() > announce_at:
            name = benchmark.target.node_name(url)
            benchmark.progress.note(
                f"waiting up to {CATCH_UP_TIMEOUT_S:g} s for {name} to catch up from block "
                f"{height} to {target_height}"
            )
            announce_at = None
        time.sleep(POLL_INTERVAL_S)
        height = _read_height(benchmark, url)
    if height is None:
        raise Unreachable("the node does not respond")


def _read_blocks(url: NodeUrl, first_height: int, last_height: int) -> list[_BlockSummary]:
    """Return a node's blocks in an inclusive range of heights, newest first."""
    client = Client(url.base, headers=url.headers)

    def read(block: dict[str, Any]) -> _BlockSummary:
        contents = decode_block_ids(client.download(f"/v1/blocks/{block['height']}/ids"))
        return _BlockSummary(block["hash"], block["state_root"], contents)

    listed = []
    for block in client.items("/v1/blocks", order="desc"):
        if block["height"] < first_height:
            break
        if block["height"] <= last_height:
            listed.append(block)
    return _read_concurrently(read, listed)


def _check_chains(
    benchmark: Benchmark,
    result: Integrity,
    chains: dict[NodeUrl, list[_BlockSummary]],
    last_height: int,
) -> None:
    """Compare the nodes' blocks with each other, with the recordings and with the balances."""
    (first_url, blocks), *others = chains.items()
    for url, other_blocks in others:
        if other_blocks != blocks:
            result.problems.append(f"{url} has different blocks or state roots than {first_url}")
    result.nodes = len({url.base for url in chains})  # The user may have repeated a --url.
    result.blocks = len(blocks)
    result.state_root = blocks[0].state_root if blocks else ""  # The newest block comes first.

    # Each transaction that was recorded as finalized must be in exactly one block. The recordings
    # identify a transaction by its number, which is its index in ``ids``.
    contents = [block.contents for block in blocks]
    inclusions = Counter(tx_id for block in contents for tx_id in block.ids)
    ids = benchmark.load.ids
    misplaced = sum(
        inclusions[ids[number]] != 1
        for recording in benchmark.recordings
        for number in (*recording.succeeded_s, *recording.failed)
    )
    if misplaced:
        result.problems.append(f"{misplaced} finalized transactions are not in exactly one block")

    # Recompute the balances from the successful transactions. Each payment moves one minor unit.
    failed_ids = {block.ids[index] for block in contents for index, _ in block.failures}
    expected = [benchmark.plan.initial_balance] * benchmark.plan.accounts
    for number, tx_id in enumerate(ids):
        if tx_id in inclusions and tx_id not in failed_ids:
            for payer, payee in benchmark.plan.payments(number):
                expected[payer] -= 1
                expected[payee] += 1
    balances = _read_balances(benchmark, first_url, last_height)
    wrong = sum(actual != computed for actual, computed in zip(balances, expected, strict=True))
    if wrong:
        result.problems.append(
            f"{wrong} of {len(balances)} balances do not match the finalized transactions"
        )


def _read_balances(benchmark: Benchmark, url: NodeUrl, height: int) -> list[int]:
    """Return the balance of each account of the run after a block, in minor units."""
    client = Client(url.base, headers=url.headers)

    def read(address: str) -> int:
        path = f"/v1/accounts/{address}/balances"
        page = client.get(path, asset=benchmark.target.asset, height=height)
        # The page has one item, or none if the account does not hold the asset.
        return sum(int(item["amount"]) for item in page["items"])

    return _read_concurrently(read, map(format_address, benchmark.load.addresses))


def _read_concurrently[Item, Result](
    read: Callable[[Item], Result], items: Iterable[Item]
) -> list[Result]:
    pool = ThreadPoolExecutor(THREADS)
    outcomes: SimpleQueue[list[Result] | Exception] = SimpleQueue()

    def collect() -> None:
        try:
            outcomes.put(list(pool.map(read, items)))
        except Exception as error:  # The main thread raises it.
            outcomes.put(error)

    try:
        # In the main thread, Ctrl-C could leave a future locked, and `shutdown` would never end.
        Thread(target=collect, daemon=True).start()
        outcome = outcomes.get()
    finally:
        pool.shutdown(cancel_futures=True)
    if isinstance(outcome, Exception):
        raise outcome
    return outcome
