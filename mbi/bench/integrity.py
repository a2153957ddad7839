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

import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final

import msgspec

from ledger.crypto import SigningKey
from ledger.instruments.accounts import address_of
from ledger.values import format_address
from mbi.bench.run import Bench, decode_ids, read_supply
from mbi.client import Client
from mbi.errors import MbiError, Unreachable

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


def check_integrity(bench: Bench) -> Integrity:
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
