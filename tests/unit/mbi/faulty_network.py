"""A model of a node that takes payments, behind a proxy whose faults a seed chooses."""

import asyncio
import json
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from itertools import cycle
from typing import Any
from urllib.parse import parse_qsl
from zlib import crc32

import msgpack

import mbi
from ledger.transaction import DecodedTransaction
from mbi.sdk.steps import MSGPACK
from tests.unit.mbi.fake_node import (
    CHAIN_ID,
    NOT_READY,
    SIMULATE,
    SUBMIT,
    FakeNode,
    http_response,
    problem,
)

BLOCK_S = 0.2
FAULTS = ("reset", "lost", "silent", "502", "replaced", "late", "429", "cached", "full", "stall")
BROKEN_NODES = ("down", "reset", "isolated", "full")
STALL_S = 3.0
"""The duration of a slow block. It outlasts the wait of one batch."""
Item = dict[str, Any]


def page(status: int, retry_after_s: int = 0) -> bytes:
    """Return a proxy's own response."""
    header = f"\r\nRetry-After: {retry_after_s}\r\n".encode()
    return http_response(status, "text/html", b"sorry").replace(b"\r\n", header, 1)


def _json(document: object) -> bytes:
    return http_response(200, "application/json", json.dumps(document).encode())


def _item(id_: str | None, status: str, code: str | None = None, **fields: object) -> Item:
    item = {"id": id_, "status": status, "code": code, "detail": code, "retry_after_s": None}
    return item | {"height": 1, "events": []} | fields


async def serve_http(
    respond: Callable[[str, str, bytes], Awaitable[bytes | None]],
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
) -> None:
    """Pass the host, target and body of each request to a function. None closes the connection."""
    while True:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        headers = dict(line.lower().split(": ", 1) for line in head.splitlines()[1:-1])
        body = await reader.readexactly(int(headers.get("content-length", 0)))
        target = head.split()[1]
        is_misread = target.startswith(SUBMIT) and headers.get("content-type") != MSGPACK
        response = page(415) if is_misread else await respond(headers["host"], target, body)
        if response is None:
            return
        writer.write(response)


def _full(body: bytes) -> bytes:
    item = _item(None, "rejected", "mempool_full", retry_after_s=1)
    return _json({"items": [item] * len(msgpack.unpackb(body))})


class ModelNode:
    """Executes a transaction one block after it arrives, once for each id and for each key."""

    def __init__(self, rng: random.Random, stranger: str) -> None:
        self.payments: Counter[str] = Counter()
        """How often the payment with each memo was made."""
        self.given_up: set[str] = set()
        self.seen: set[str] = set()
        """The memos of all transactions that have arrived."""
        self.stalled_until_s = 0.0
        """The time before which no block becomes final."""
        self._rng = rng
        self._stranger = stranger
        self._documents = FakeNode()
        self._documents.documents[SIMULATE] |= {
            "would_succeed": False,
            "code": "settlement_unknown",
        }
        self._names_originals = rng.random() < 0.5  # A node of release 0.2.0 does not.
        self._outcomes: dict[str, Item] = {}
        self._originals: dict[str, str] = {}

    def pay_earlier(self, key: str) -> None:
        """Carry out the request whose key and memo are this text, as an earlier program did."""
        id_ = self._originals[key] = self._rng.randbytes(32).hex()
        self._outcomes[id_] = _item(id_, "finalized")
        self.payments[key] += 1

    async def respond(self, target: str, body: bytes) -> bytes:
        path, _, query = target.partition("?")
        if path == SUBMIT:
            return await self._submit(body, float(dict(parse_qsl(query)).get("timeout", 0)))
        if path.startswith("/v1/transactions/") and path != SIMULATE:
            id_ = path.rpartition("/")[2]
            return _json(self._outcomes.get(id_) or _item(id_, "unknown"))
        if path.endswith("/balances"):
            return _json({"items": [{"amount": "700"}]})
        self._documents.status["now_ms"] = time.time_ns() // 1_000_000
        return self._documents.respond(target, body)

    async def respond_in_isolation(self, target: str, body: bytes, *, is_full: bool) -> bytes:
        """Respond as another node would, which has lost its peers and so finalizes nothing."""
        if target.startswith("/v1/status"):
            status = json.loads((await self.respond(target, body)).partition(b"\r\n\r\n")[2])
            return _json(status | {"ready": False, "reason": "no peers"})
        if target.startswith(("/readyz", SIMULATE)):
            return NOT_READY
        if not target.startswith(SUBMIT):
            return await self.respond(target, body)
        if not (sent := _decode(body)):
            return problem(400, "invalid_body")
        if is_full:
            return _full(body)
        await asyncio.sleep(2)
        return _json({"items": [_item(transaction.id, "pending") for transaction in sent]})

    async def _submit(self, body: bytes, wait_s: float) -> bytes:
        if not (sent := _decode(body)):
            return problem(400, "invalid_body")
        delay_s = max(0, self.stalled_until_s - time.monotonic()) + BLOCK_S
        for transaction in sent:
            self.seen.add(transaction.memo)
            if transaction.sender == self._stranger:
                self._outcomes[transaction.id] = _item(
                    transaction.id, "rejected", "account_unknown"
                )
            elif transaction.id not in self._outcomes:
                self._outcomes[transaction.id] = _item(transaction.id, "pending")
                asyncio.get_running_loop().call_later(delay_s, self._execute, transaction.decoded)
        await asyncio.sleep(min(wait_s, delay_s + 0.1 * BLOCK_S))
        return _json({"items": [self._outcomes[transaction.id] for transaction in sent]})

    def _execute(self, decoded: DecodedTransaction) -> None:
        id_, key = decoded.id.hex(), decoded.transaction.idempotency_key
        gives_up = not decoded.transaction.operations
        if key in self._originals and gives_up != (key in self.given_up):
            item = _item(id_, "failed", "idempotency_conflict", original_id=self._originals[key])
        elif key in self._originals:
            item = _item(
                id_, "duplicate", "idempotency_duplicate", original_id=self._originals[key]
            )
            if self._names_originals:
                item |= {"original_height": 1, "original_events": []}
        elif key and self._rng.random() < 0.02:
            item = _item(id_, "expired", "expired")
        else:
            item = _item(id_, "finalized")
            if gives_up:
                self.given_up.add(key)
            else:
                self.payments[decoded.transaction.memo] += 1
            if key:
                self._originals[key] = id_
        self._outcomes[id_] = item


def _decode(body: bytes) -> list[mbi.Transaction]:
    return [mbi.Transaction(wire, chain_id=CHAIN_ID) for wire in msgpack.unpackb(body)]


class FaultyProxy:
    """Disturbs requests for a while. Afterwards it either works, or fails for good.

    The client may also know the URLs of broken nodes, or the proxy may send every other request to
    a broken node.
    """

    def __init__(self, rng: random.Random, node: ModelNode, timeout_s: float) -> None:
        self._rng = rng
        self._node = node
        self._timeout_s = timeout_s
        self._faults = rng.choice(
            [["429"], ["stall"], rng.sample(FAULTS, 1), rng.sample(FAULTS, 3), FAULTS]
        )
        self._fault_share = rng.choice([0.0, 0.3, 1.0, 1.0])
        self._faulty_s = rng.uniform(0.2, 1.6) * timeout_s
        self._bytes_max = rng.choice([1 << 20, 1 << 20, 2000])
        self._too_large = rng.choice([page(403), page(413), page(500), None])
        self._answers_left = rng.choice([-1, -1, -1, 1, 5])
        """The number of batches to answer before the outage that never ends, or -1 for all."""
        self._outage = rng.choice(["reset", "silent", "502"])
        self._outage_path = rng.choice(["/", SUBMIT])
        self._cached = page(502)
        self._late: set[asyncio.Task[bytes]] = set()
        layout = rng.choice(["one node", "one node", "several URLs", "balancer"])
        self.is_balanced = layout == "balancer"
        self._turns = cycle(["proxy", rng.choice(BROKEN_NODES)] if self.is_balanced else ["proxy"])
        hosts = rng.sample(BROKEN_NODES, rng.choice([1, 2])) if layout == "several URLs" else []
        hosts.insert(rng.randint(0, len(hosts)), "proxy")
        self.urls = [f"http://{host}" for host in hosts]
        self.recovery_s = 14.0 if self.is_balanced else 4.0
        """The time that a call may need once the faults have passed: backoffs, and a few blocks."""
        self.start_s = 0.0
        self.calm_s = 0.0
        """The time after which no passing fault so far has any effect."""
        self.progress_s = 0.0
        """The time at which the node last answered anything but a request for its status."""
        self.probes = 0
        """The number of empty batches."""
        self.failed_batches = 0
        """The number of batches with several transactions that got no node's answer."""
        self.log: list[str] = []

    @property
    def has_failed_for_good(self) -> bool:
        return self._answers_left == 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await serve_http(self._route, reader, writer)

    async def _route(self, host: str, target: str, body: bytes) -> bytes | None:
        host = next(self._turns) if host == "proxy" else host
        count = len(msgpack.unpackb(body)) if target.startswith(SUBMIT) else None
        self.log.append(f"{time.monotonic():.6f} {host} {target} {count} {crc32(body)}")
        self.probes += count == 0
        is_batch = count is not None and count > 1
        self.failed_batches += is_batch
        is_behind_proxy = host == "proxy" or self.is_balanced
        if is_behind_proxy and len(body) > self._bytes_max:
            response = self._too_large
        elif host == "proxy":
            response = await self._respond(target, body)
        elif host in ("isolated", "full"):
            response = await self._node.respond_in_isolation(target, body, is_full=host == "full")
        else:
            response = await self._disturb(host, target, body)
        if response is not None and b'{"items"' in response:
            self.failed_batches -= is_batch
        return response

    async def _respond(self, target: str, body: bytes) -> bytes | None:
        if self.has_failed_for_good and target.startswith(self._outage_path):
            return await self._disturb(self._outage, target, body)
        is_early = time.monotonic() < self.start_s + self._faulty_s
        if is_early and self._rng.random() < self._fault_share:
            fault = self._rng.choice(self._faults)
            lasts_s = {"silent": min(self._timeout_s, 10) + 2, "429": 4, "stall": STALL_S}
            self.calm_s = max(self.calm_s, time.monotonic() + lasts_s.get(fault, BLOCK_S))
            if fault != "stall":
                return await self._disturb(fault, target, body)
            self._node.stalled_until_s = time.monotonic() + STALL_S
        response = await self._node.respond(target, body)
        if not target.startswith("/v1/status"):
            self.progress_s = time.monotonic()
        if target.startswith(SUBMIT):
            self._cached = response
            self._answers_left -= self._answers_left > 0
        return response

    async def _disturb(self, fault: str, target: str, body: bytes) -> bytes | None:
        if fault in ("lost", "silent", "replaced"):
            await self._node.respond(target, body)
        if fault == "late":
            self._late.add(asyncio.create_task(self._node.respond(target, body)))
        if fault == "silent":
            await asyncio.sleep(100)
        if fault == "full" and target.startswith(SUBMIT):
            return _full(body)
        if fault == "cached" and target.startswith(SUBMIT):
            return self._cached
        if fault in ("reset", "lost", "silent"):
            return None
        return page(429, 4) if fault == "429" else page(502, self._rng.choice([0, 60]))
