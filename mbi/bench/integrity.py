"""Verifies after a benchmark run that the network processed the load correctly.

Throughput is meaningless if the ledger is wrong. These checks confirm that all nodes have the same
blocks and state roots, that each finalized transaction is in exactly one block, and that every
balance matches the payments. A check that cannot be completed, for example because a node is still
catching up, is reported separately and counts as neither a pass nor a violation.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from ledger.crypto import SigningKey
from ledger.instruments.accounts import address_of
from ledger.values import format_address
from mbi.bench.load import connect
from mbi.bench.run import Benchmark, decode_transaction_ids, read_supply
from mbi.errors import MbiError, Unreachable
from mbi.sdk.urls import NodeUrl

CATCH_UP_TIMEOUT_S: Final = 60.0
"""Time allowed for all nodes to reach the height of the most advanced node."""
POLL_INTERVAL_S: Final = 0.1
BALANCE_READERS: Final = 8
"""Number of threads that read account balances."""


@dataclass(slots=True)
class Integrity:
    """The outcome of the integrity checks."""

    problems: list[str] = field(default_factory=list)
    """A description of each violation."""
    unfinished: list[str] = field(default_factory=list)
    """A description of each check that could not be completed."""
    failed: Counter[str] = field(default_factory=Counter)
    """Number of transactions that were finalized but failed during execution, by error code."""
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
    transaction_ids: list[bytes]


def check_integrity(benchmark: Benchmark) -> Integrity:
    """Compare the blocks of all nodes, and then verify the balance of every account."""
    result = Integrity()
    # Both dictionaries are keyed by transaction number.
    contradictory = benchmark.rejected.keys() & benchmark.finalized_s.keys()
    if contradictory:
        result.problems.append(
            f"{len(contradictory)} transactions were finalized although they were rejected"
        )
    try:
        last_height = _wait_for_common_height(benchmark.target.urls)
        inclusions = _check_blocks(benchmark, result, last_height)
        if benchmark.left_in_mempool:
            result.unfinished.append(
                f"{benchmark.left_in_mempool} transactions were still pending, "
                "so the balances were not checked"
            )
        else:
            _check_balances(benchmark, result, inclusions, last_height)
            _check_supply(benchmark, result)
    except (MbiError, msgspec.DecodeError) as error:
        result.unfinished.append(f"could not query all nodes: {error}")
    return result


def _wait_for_common_height(urls: tuple[NodeUrl, ...]) -> int:
    """Wait until all nodes reach the current height of the most advanced node, and return it."""
    deadline = time.monotonic() + CATCH_UP_TIMEOUT_S
    heights = _read_heights(urls)
    target_height = max(heights)
    while min(heights) < target_height:
        if time.monotonic() > deadline:
            raise Unreachable(
                f"the nodes' heights are {heights} after waiting {CATCH_UP_TIMEOUT_S:g} s"
            )
        time.sleep(POLL_INTERVAL_S)
        heights = _read_heights(urls)
    return target_height


def _read_heights(urls: tuple[NodeUrl, ...]) -> list[int]:
    return [int(connect(url).get("/v1/status")["height"]) for url in urls]


def _check_blocks(benchmark: Benchmark, result: Integrity, last_height: int) -> Counter[bytes]:
    """Compare the run's blocks on all nodes, and return how often each transaction id occurs."""
    first_url, *other_urls = benchmark.target.urls
    blocks = _read_blocks(first_url, benchmark.first_height, last_height)
    for url in other_urls:
        if _read_blocks(url, benchmark.first_height, last_height) != blocks:
            result.problems.append(f"{url} has different blocks or state roots than the first node")
    result.blocks = len(blocks)
    result.state_root = blocks[0].state_root if blocks else ""
    inclusions = Counter(tx_id for block in blocks for tx_id in block.transaction_ids)
    misplaced = sum(inclusions[benchmark.load.ids[number]] != 1 for number in benchmark.finalized_s)
    if misplaced:
        result.problems.append(f"{misplaced} finalized transactions are not in exactly one block")
    return inclusions


def _read_blocks(url: NodeUrl, first_height: int, last_height: int) -> list[_BlockSummary]:
    """Return a node's blocks in an inclusive range of heights, newest first."""
    client = connect(url)
    blocks = []
    for block in client.items("/v1/blocks", order="desc"):
        height = block["height"]
        if height < first_height:
            break
        if height <= last_height:
            ids = decode_transaction_ids(client.download(f"/v1/blocks/{height}/ids"))
            blocks.append(_BlockSummary(block["hash"], block["state_root"], ids))
    return blocks


def _check_balances(
    benchmark: Benchmark, result: Integrity, inclusions: Counter[bytes], last_height: int
) -> None:
    """Compare every account's balance with the balance that the finalized payments imply."""
    load = benchmark.load
    client = connect(benchmark.target.urls[0])
    expected = [load.initial_balance] * len(load.account_keys)

    def apply_payments(numbers: Iterable[int], sign: int) -> None:
        """Update ``expected`` with these payments of one minor unit each. Sign -1 undoes them."""
        for number in numbers:
            for payer, payee in benchmark.plan.payments(number):
                expected[payer] -= sign
                expected[payee] += sign

    def read_balance(key: SigningKey) -> int:
        account = client.get(f"/v1/accounts/{format_address(address_of(key.public_key))}")
        asset = benchmark.target.asset
        return sum(int(item["amount"]) for item in account["balances"] if item["asset"] == asset)

    numbers_by_id = {tx_id: number for number, tx_id in enumerate(load.ids) if tx_id in inclusions}
    apply_payments(numbers_by_id.values(), sign=1)
    with ThreadPoolExecutor(BALANCE_READERS) as pool:
        balances = list(pool.map(read_balance, load.account_keys))
    if balances != expected:
        # A failed transaction is in a block but moves no funds, so undo its payments. Finding
        # failures is slow, which is why it is done only after a mismatch.
        for height in range(benchmark.first_height, last_height + 1):
            for transaction in client.items(f"/v1/blocks/{height}/transactions"):
                number = numbers_by_id.get(bytes.fromhex(transaction["id"]))
                if number is not None and transaction["status"] == "failed":
                    result.failed[transaction["code"]] += 1
                    apply_payments([number], sign=-1)
    wrong = sum(actual != computed for actual, computed in zip(balances, expected, strict=True))
    if wrong:
        result.problems.append(
            f"{wrong} of {len(balances)} balances do not match the finalized transactions"
        )


def _check_supply(benchmark: Benchmark, result: Integrity) -> None:
    # On a network that the benchmark did not start, other users may mint or burn the asset.
    has_started_network = bool(benchmark.target.nodes)
    if not has_started_network:
        return
    supply = read_supply(benchmark.target)
    if supply != benchmark.initial_supply:
        result.problems.append(
            f"the supply changed from {benchmark.initial_supply} to {supply}, "
            "although the benchmark only transfers funds"
        )
