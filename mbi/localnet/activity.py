"""Follows what happens to the transactions of a local network, for ``mbi dev`` to print.

The transactions in blocks are read from one node's API, so each is seen once. Those that never
reach a block are read from the logs of all nodes.

The work is done in *rounds*. A round first counts what is new, from the blocks' lists of ids, and
reads the transactions themselves only if there are few, or else only the failures if those are few.
A benchmark therefore costs one small request for each block, whatever its rate.
"""

import http.client
import os
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, Final, NamedTuple

import msgspec

from ledger.idempotency import IdempotencyDuplicate
from ledger.values import time_text
from mbi.localnet.activity_lines import (
    AccountNames,
    Counts,
    Line,
    counts_line,
    event_line,
    transaction_line,
)
from mbi.localnet.builder import CLOCK_FILE
from mbi.localnet.logs import LogFollower, TransactionEvent, transaction_events
from mbi.localnet.network import LocalNetwork, NodeEntry
from node.core.clock import read_moved_to_ms

LINES_PER_S: Final = 20
"""Above this rate, nobody can read single transactions, so they are counted."""
LINES_INTERVAL_S: Final = 0.25
"""The pause after a round that has shown single transactions, or nothing."""
COUNTS_INTERVAL_S: Final = 1.0
"""The pause after a round that has shown counts."""
KEY_FILE_WAIT_S: Final = 0.1
"""Delay before accounts are named. ``mbi account new`` saves a key once its account is final."""
BLOCKS_PER_ROUND_MAX: Final = 1_000
"""Limit on the work and the memory of a round, after the command was suspended."""
QUERY_TIMEOUT_S: Final = 1.0
"""Time after which a node counts as paused, and the next one is asked."""
STALL_S: Final = 2.0
"""Time without a block after which the next node is asked, because one node may be cut off."""
EXPIRED_IDS_MAX: Final = 1_000
"""Number of expired transactions that are remembered, because several nodes log each of them."""


class _Block(NamedTuple):
    ids: list[bytes]
    codes: dict[int, str]
    """The error codes of the transactions that had no effect, by their positions."""


class _Api:
    """A connection to one node at a time. The SDK's client would triple the cost of a request."""

    def __init__(self, nodes: Sequence[NodeEntry]) -> None:
        self._connections = deque(
            http.client.HTTPConnection(node.host, node.ports[1], QUERY_TIMEOUT_S) for node in nodes
        )

    def close(self) -> None:
        self._connections[0].close()

    def use_next_node(self) -> None:
        self.close()
        self._connections.rotate(-1)

    def get(self, path: str, *, as_msgpack: bool = False) -> Any:
        """Return the document at a path, or None if it is missing or no node responds."""
        headers = {"Accept": "application/msgpack"} if as_msgpack else {}
        decode = msgspec.msgpack.decode if as_msgpack else msgspec.json.decode
        for _ in range(len(self._connections)):
            try:
                self._connections[0].request("GET", path, headers=headers)
                response = self._connections[0].getresponse()
                body = response.read()
            except OSError, http.client.HTTPException:
                self.use_next_node()
            else:
                return decode(body) if response.status == HTTPStatus.OK else None
        return None


class Activity:
    """Reports what happens after the block at ``height``, and after the present end of each log."""

    def __init__(self, network: LocalNetwork, height: int, show: Callable[[Line], None]) -> None:
        self._network = network
        self._show = show
        self._names = AccountNames(network)
        self._api = _Api(network.nodes)
        self._height = height
        """The last block that has been read."""
        self._first_block_ms: int | None = None
        """The time of block 1, which tells this chain from the one after a reset."""
        self._clock_path = network.directory / CLOCK_FILE
        self._moved_to_ms = read_moved_to_ms(self._clock_path)
        self._logs = {
            node.name: LogFollower(node.log_path, from_start=False) for node in network.nodes
        }
        self._last_round_s = self._last_block_s = time.monotonic()
        self._allowance: float = LINES_PER_S
        """The number of lines that may be shown now."""
        self._expired_ids: deque[str | None] = deque(maxlen=EXPIRED_IDS_MAX)
        self._expired_by_node: Counter[str] = Counter()
        self._expired_reported = 0

    def run(self, stop: threading.Event) -> None:
        """Report until ``stop`` is set, and then report what has happened since the last round."""
        with closing(self._api):
            interval_s = LINES_INTERVAL_S
            while not stop.wait(interval_s):
                interval_s = self._run_round()
            for _ in self._network.nodes:  # A test's last payment may be final on only one yet.
                self._run_round()
                self._api.use_next_node()
        for log in self._logs.values():
            log.close()

    def _run_round(self) -> float:
        """Show what is new, and return the seconds until the next round."""
        events, counts = self._read_logs()
        self._check_reset()
        blocks = self._read_blocks()
        self._check_clock()
        in_blocks = sum(len(block.ids) for block in blocks)
        failures = sum(len(block.codes) for block in blocks)
        not_in_blocks = len(events) + counts.total()
        allowance = self._take_allowance(not_in_blocks + in_blocks)
        may_show_all = not_in_blocks + in_blocks <= allowance
        may_show_failures = not_in_blocks + failures <= allowance
        if may_show_all and blocks:
            time.sleep(KEY_FILE_WAIT_S)
        lines = []
        for event in events:
            if may_show_failures:
                lines.append(event_line(event, self._names))
            else:
                counts[event.status, event.code] += 1
        for block in blocks:
            if may_show_all:
                wanted: Iterable[int] = range(len(block.ids))
            else:
                wanted = block.codes if may_show_failures else ()
            lines += self._describe_block(block, wanted, counts)
        if counts:
            self._show(counts_line(counts, self._height))
        now = datetime.now(UTC)
        for line in sorted(lines, key=lambda line: line.time):
            # A block's time is not that of the terminal once the network's clock has been moved.
            self._show(line._replace(time=now))
        return LINES_INTERVAL_S if may_show_all else COUNTS_INTERVAL_S

    def _take_allowance(self, lines: int) -> float:
        """Return how many lines are within the rate, and use up ``lines``, as in a token bucket."""
        now_s = time.monotonic()
        earned = LINES_PER_S * (now_s - self._last_round_s)
        self._last_round_s = now_s
        # A round that a paused node has delayed may use all that it has earned meanwhile.
        available = min(self._allowance + earned, max(LINES_PER_S, earned))
        self._allowance = max(0, available - lines)
        return available

    def _check_clock(self) -> None:
        moved_to_ms = read_moved_to_ms(self._clock_path)
        if moved_to_ms > self._moved_to_ms:
            text = f"the time is now {time_text(moved_to_ms)}"
            self._show(Line(datetime.now(UTC), "clock", "moved", text))
        self._moved_to_ms = moved_to_ms

    # --- Blocks -----------------------------------------------------------------------------------

    def _check_reset(self) -> None:
        """Read the chain from its start if `mbi localnet reset` has replaced it."""
        if document := self._api.get("/v1/blocks/1/ids", as_msgpack=True):
            _height, time_ms, _ids, _failures = document
            if self._first_block_ms not in (None, time_ms):
                self._height = 0
                self._show(Line(datetime.now(UTC), "chain", "reset", "it began again at block 1"))
            self._first_block_ms = time_ms

    def _read_blocks(self) -> list[_Block]:
        """Return the new blocks that have any transactions."""
        blocks = []
        for _ in range(BLOCKS_PER_ROUND_MAX):
            document = self._api.get(f"/v1/blocks/{self._height + 1}/ids", as_msgpack=True)
            if document is None:
                break
            self._height, _time_ms, ids, failures = document
            self._last_block_s = time.monotonic()
            if ids:
                blocks.append(_Block(ids, codes=dict(failures)))
        if time.monotonic() - self._last_block_s > STALL_S:
            self._last_block_s = time.monotonic()
            self._api.use_next_node()
        return blocks

    def _describe_block(self, block: _Block, wanted: Iterable[int], counts: Counts) -> list[Line]:
        """Describe the transactions at the wanted positions, and add the others to ``counts``."""
        lines = {}
        for index in wanted:
            document = self._api.get(f"/v1/transactions/{block.ids[index].hex()}")
            if document and document["height"] is not None:  # Another node may lack it as yet.
                lines[index] = transaction_line(document, self._names)
        for index, code in block.codes.items():
            if index not in lines:
                counts["duplicate" if code == IdempotencyDuplicate.code else "failed", code] += 1
        if successes := len(block.ids) - len(block.codes.keys() | lines.keys()):
            counts["finalized", ""] += successes
        return list(lines.values())

    # --- Logs -------------------------------------------------------------------------------------

    def _read_logs(self) -> tuple[list[TransactionEvent], Counts]:
        """Return the new transactions that are in no block, and the counts of the unlogged ones."""
        events = []
        counts: Counts = Counter()
        for event in transaction_events(self._read_log_lines()):
            if event.status == "expired":
                self._expired_by_node[event.node] += event.count
                if event.id is not None and event.id not in self._expired_ids:
                    self._expired_ids.append(event.id)
                    self._expired_reported += 1
                    events.append(event)
            elif event.is_in_block:
                continue
            elif event.omitted_status:
                counts[event.status, event.code] += event.count
            else:
                events.append(event)
        # Unlogged expiries have no ids. Nodes share their pending transactions, so the node that
        # has seen the most expiries has seen nearly all.
        unreported = max(self._expired_by_node.values(), default=0) - self._expired_reported
        if unreported > 0:
            counts["expired", ""] = unreported
            self._expired_reported += unreported
        return events, counts

    def _read_log_lines(self) -> list[str]:
        """Return the new lines of all logs, including those of the nodes that were added."""
        lines = []
        # This is checked first, so that no last line is missed.
        current = {name for name, log in self._logs.items() if log.is_current()}
        for log in self._logs.values():
            lines += log.read()
        homes = self._network.directory / "nodes"
        with suppress(OSError):
            for name in set(os.listdir(homes)) - current:
                # A node has no log until it starts, and goes on writing to one that was renamed.
                with suppress(OSError):
                    new_log = LogFollower(homes / name / "node.log", from_start=True)
                    if name in self._logs:
                        self._logs[name].close()
                    self._logs[name] = new_log
        return lines
