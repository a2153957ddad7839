"""Sends the load, watches one node for what becomes final, and waits for the end.

In the open loop a request is due at its place in the schedule whatever the network does, and
latency counts from there, also if the generator is late. The closed loop keeps a number of
transactions under way. Each node gets its requests in turn, over a few connections.
"""

from __future__ import annotations

import asyncio
import gc
import re
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from mbi.bench.load import Load, Plan, Target, prepare
from mbi.client import MSGPACK, Client
from mbi.errors import MbiError, Unreachable
from mbi.localnet.network import NodeEntry
from mbi.localnet.processes import READY_TIMEOUT_S, process_of, start_node, wait_ready

CONNECTIONS_PER_NODE: Final = 16
"""More would only queue in the node; fewer could make the generator the bottleneck."""
ANSWER_TIMEOUT_S: Final = 30.0
"""A node that answers later than this is broken; its transactions count as unknown."""
LOOK_S: Final = 0.05
"""Between two looks whether the load has ended."""
RETRY_S: Final = 0.2
QUIET_S: Final = 2.0
"""After this long without anything final the nodes are asked whether something waits."""
DRAIN_S: Final = 30.0
"""After this long without anything final nobody waits for the rest."""
REPORT_S: Final = 5.0
DOWN_S: Final = 5.0
"""How long a killed validator is away: the others do without it in many views."""
HTTP_OK: Final = 200
HTTP_ACCEPTED: Final = 202

_HEADER: Final = re.compile(rb"\r\n(content-length|retry-after|connection): *(\w+)")


class HttpResponse(NamedTuple):
    """What a node says."""

    status: int
    body: bytes
    retry_after_s: int
    """How long it asks to be left alone; 0 if it does not ask."""


class Listener(asyncio.Protocol):
    """Puts answers together from what comes over one socket."""

    answer: asyncio.Future[HttpResponse] | None = None
    is_last = False
    """The server takes no more requests on it."""
    _data = b""

    def data_received(self, data: bytes) -> None:
        """Hand the answer over once it is whole."""
        self._data += data
        head, end, body = self._data.partition(b"\r\n\r\n")
        headers = dict(_HEADER.findall(head.lower()))
        is_whole = end and len(body) >= int(headers.get(b"content-length", 0))
        if is_whole and self.answer is not None and not self.answer.done():
            self._data, self.is_last = b"", headers.get(b"connection") == b"close"
            retry_after_s = int(headers.get(b"retry-after", 0))
            self.answer.set_result(HttpResponse(int(head[9:12]), body, retry_after_s))

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell whoever waits."""
        if self.answer is not None and not self.answer.done():
            self.answer.set_exception(ConnectionError(exc or "closed, or silent for too long"))


class HttpConnection:
    """The least HTTP that a load generator needs: one request at a time to one node.

    An ordinary client library costs more processor time per request than the node that is measured,
    and the generator usually shares the machine with the nodes.
    """

    def __init__(self, url: str) -> None:
        self._place = urlsplit(url)
        self._transport: asyncio.Transport | None = None

    async def ask(self, path: str, body: bytes = b"") -> HttpResponse:
        """POST a body, or GET without one; raises :class:`Unreachable` if no answer comes."""
        place, loop = self._place, asyncio.get_running_loop()
        head = (
            f"{'POST' if body else 'GET'} {path} HTTP/1.1\r\nHost: {place.netloc}\r\n"
            f"Accept: {MSGPACK}\r\nContent-Type: {MSGPACK}\r\n"
            f"Content-Length: {len(body)}\r\n\r\n"
        )
        try:
            if self._transport is None or self._transport.is_closing():
                is_tls = place.scheme == "https"
                port = place.port or (443 if is_tls else 80)
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    self._transport, self._listener = await loop.create_connection(
                        Listener, str(place.hostname), port, ssl=is_tls or None
                    )
            self._listener.answer = loop.create_future()
            self._transport.write(head.encode() + body)
            deadline = loop.call_later(ANSWER_TIMEOUT_S, self._transport.abort)
            try:
                return await self._listener.answer
            finally:
                deadline.cancel()
                if self._listener.is_last:
                    self.close()
        except OSError as error:
            raise Unreachable(f"{place.netloc} did not answer {path}: {error!r}") from error

    def close(self) -> None:
        """End the connection; the next request opens another."""
        if self._transport is not None:
            self._transport.close()


class Result(Struct, gc=False):
    """What a node says about one transaction of a batch, as far as it matters here."""

    status: str
    code: str | None


_decode_results: Final = msgspec.json.Decoder(dict[str, list[Result]]).decode
decode_ids: Final = msgspec.msgpack.Decoder(tuple[int, int, list[bytes]]).decode
"""Height, time and transactions of a block."""


class Usage(NamedTuple):
    """What a node has used since its process began."""

    cpu_s: float
    rss_bytes: int
    disk_bytes: int


def usage_of(node: NodeEntry) -> Usage | None:
    """Look at the process and the data of a node; None if it has ended."""
    process, disk_bytes = process_of(node), 0
    if process is None:
        return None
    for path in (node.home_path / "data").rglob("*"):
        with suppress(FileNotFoundError):  # the database deletes files as it compacts
            disk_bytes += path.stat().st_size
    return Usage(sum(process.cpu_times()[:2]), process.memory_info().rss, disk_bytes)


class Bench:
    """One benchmark of one network, and what became of its transactions, by their number."""

    def __init__(self, target: Target, plan: Plan, tell: Callable[[str], None]) -> None:
        self.target, self.plan, self._tell = target, plan, tell
        self.load = Load([], [], [], [], 0)
        self.supply = self.first_height = 0
        """Of the asset, and of the first block, when the load began."""
        self.began_s = 0.0
        """Like all moments here on the monotonic clock."""
        self.due_s: dict[int, float] = {}
        """When each was due, as far as they were sent."""
        self.accepted = 0
        self.refused: dict[int, str] = {}
        """Codes."""
        self.final_s: dict[int, float] = {}
        """When each was seen in a final block."""
        self.waiting = 0
        """Transactions that still waited for a block when nobody waited for them any more."""
        self.events: list[tuple[float, str]] = []
        self.lateness_s_max = 0.0
        """From when a request was due to when it left: the generator's own lag."""
        self.used: dict[str, tuple[Usage, Usage]] = {}
        """By each node before and after, but not by one that ended meanwhile."""
        self._room = asyncio.Event()
        """Set when a closed loop may have room again, and at its end."""

    @property
    def open(self) -> int:
        """Transactions that were sent and may still become final."""
        return len(self.due_s) - len(self.refused) - len(self.final_s)

    async def run(self) -> None:
        """Prepare, send, and wait until everything is final; raises an ``MbiError``."""
        urls, nodes = self.target.urls, self.target.nodes
        self._tell(f"funding {self.plan.accounts:,} accounts and signing the load")
        self.supply = await asyncio.to_thread(read_supply, self.target)
        self.load = await asyncio.to_thread(prepare, self.target, self.plan)
        status = await asyncio.to_thread(Client(urls[0]).status)
        self.first_height = int(status["height"]) + 1
        before = {node.name: usage_of(node) for node in nodes}
        numbers = {item: number for number, item in enumerate(self.load.ids)}
        gc.freeze()  # or the collector walks through the whole load while the clock runs
        self.began_s = time.monotonic()
        asyncio.get_running_loop().call_later(self.plan.duration_s + LOOK_S, self._room.set)
        try:
            await _race(self._watch(numbers), self._report(), self._send_all(before))
        except msgspec.DecodeError as error:
            raise Unreachable(f"a node sent an answer that cannot be decoded: {error}") from error
        for node in nodes:
            if (was := before.get(node.name)) and (now := usage_of(node)):
                self.used[node.name] = was, now

    async def _send_all(self, before: dict[str, Usage | None]) -> None:
        """Send the load, and wait for what becomes of it."""
        urls = self.target.urls
        # The connections to a node share its requests.
        requests = [iter(range(i, len(self.load.bodies), len(urls))) for i in range(len(urls))]
        await asyncio.gather(
            self._kill(before),
            *(
                self._send(turn, requests[turn])
                for turn in range(len(urls))
                for _ in range(CONNECTIONS_PER_NODE)
            ),
        )
        if self.plan.in_flight is not None and len(self.due_s) == len(self.load.ids):
            self._tell("the signed load ran out: the network is faster than the figure; use --rate")
        await self._drain()

    async def _report(self) -> None:
        """Tell how far the load is, for ever."""
        while True:
            await asyncio.sleep(REPORT_S)
            passed_s = time.monotonic() - self.began_s
            self._tell(
                f"  after {passed_s:.0f} s: {len(self.final_s):,} final, {self.open:,} under way"
            )

    async def _send(self, turn: int, requests: Iterator[int]) -> None:
        """Send one request after the other over one connection."""
        urls, size = self.target.urls, self.plan.request_size
        path = "/v1/transactions/batch" if size > 1 else "/v1/transactions"
        with (
            closing(HttpConnection(urls[turn])) as connection,
            closing(HttpConnection(urls[(turn + 1) % len(urls)])) as spare,
        ):
            for index in requests:
                numbers = range(index * size, min((index + 1) * size, len(self.load.ids)))
                due_s = await self._wait_turn(numbers)
                if due_s is None:
                    return
                self.due_s.update(dict.fromkeys(numbers, due_s))
                self.lateness_s_max = max(self.lateness_s_max, time.monotonic() - due_s)
                # As any client would: the same bytes can become final only once.
                for way in (connection, spare):
                    with suppress(Unreachable):
                        answer = await way.ask(path, self.load.bodies[index])
                        self._note(numbers, answer)
                        if self.plan.in_flight is not None and answer.retry_after_s:
                            await asyncio.sleep(answer.retry_after_s)
                        break

    async def _wait_turn(self, numbers: range) -> float | None:
        """Return when a request is due, at that moment; None if the time for it is over."""
        if self.plan.in_flight is None:
            due_s = self.began_s + self.load.due_s[numbers[0]]
            if (early_s := due_s - time.monotonic()) > 0:
                await asyncio.sleep(early_s)
            return due_s
        while (now_s := time.monotonic()) < self.began_s + self.plan.duration_s:
            if self.open + len(numbers) <= self.plan.in_flight:
                return now_s
            self._room.clear()
            await self._room.wait()
        return None

    def _note(self, numbers: range, answer: HttpResponse) -> None:
        """Take the answer to a request."""
        before = len(self.refused)
        if answer.status not in (HTTP_OK, HTTP_ACCEPTED):
            code = str(msgspec.json.decode(answer.body).get("code", f"http_{answer.status}"))
            self.refused.update(dict.fromkeys(numbers, code))
        elif self.plan.request_size > 1:
            results = zip(numbers, _decode_results(answer.body)["items"], strict=True)
            self.refused |= {n: str(one.code) for n, one in results if one.status == "rejected"}
        if refused := len(self.refused) - before:
            self._room.set()
        self.accepted += len(numbers) - refused

    async def _watch(self, numbers: dict[bytes, int]) -> None:
        """Follow the chain on the first node, for ever."""
        height = self.first_height
        with closing(HttpConnection(self.target.urls[0])) as connection:
            while True:
                try:
                    answer = await connection.ask(f"/v1/blocks/{height}/ids?timeout=10")
                except Unreachable:
                    await asyncio.sleep(RETRY_S)
                    continue
                if answer.status == HTTP_OK:
                    height, seen_s = height + 1, time.monotonic()
                    ids = decode_ids(answer.body)[2]
                    self.final_s |= {numbers[item]: seen_s for item in ids if item in numbers}
                    self._room.set()
                else:
                    await asyncio.sleep(LOOK_S)

    async def _kill(self, before: dict[str, Usage | None]) -> None:
        """Kill the last validator at the stated moment, and start it again."""
        if self.plan.kill_at_s is None:
            return
        node = self.target.nodes[-1]
        await asyncio.sleep(self.plan.kill_at_s)
        self.target.children[node.name].kill()
        del before[node.name]
        self.events.append((time.monotonic(), f"{node.name} killed"))
        await asyncio.to_thread(self.target.children[node.name].wait)
        await asyncio.sleep(DOWN_S)
        self.target.children[node.name] = start_node(node, exit_with_parent=True)
        await asyncio.to_thread(wait_ready, [node], READY_TIMEOUT_S)
        self.events.append((time.monotonic(), f"{node.name} is back"))

    async def _drain(self) -> None:
        """Wait until all is final, nothing waits any more, or nothing becomes final any more."""
        progress_s, final = time.monotonic(), len(self.final_s)
        while self.open:
            if len(self.final_s) > final:
                progress_s, final = time.monotonic(), len(self.final_s)
            quiet_s = time.monotonic() - progress_s
            if quiet_s > QUIET_S:
                self.waiting = await asyncio.to_thread(self._most_waiting)
                if not self.waiting or quiet_s > DRAIN_S:
                    return
            await asyncio.sleep(LOOK_S)

    def _most_waiting(self) -> int:
        """Return the most transactions that wait on a node, at least one while that is unknown."""
        try:
            pools = [Client(url).get("/v1/mempool") for url in self.target.urls]
        except MbiError:
            return 1
        return max(int(pool["transactions"]) for pool in pools)


def read_supply(target: Target) -> int:
    """Return how much there is of the asset."""
    found = Client(target.urls[0]).get(f"/v1/assets/{target.asset}")
    return int(found["asset"]["supply"])


async def _race(*works: Coroutine[Any, Any, None]) -> None:
    """Run all until one ends; raise its error as it is, where a task group would wrap it."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    for task in done:
        task.result()
