"""Nodes that answer from a script in virtual time, so that a test can assert exact timings."""

import asyncio
import functools
import inspect
import json
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

import msgpack

import mbi
from tests.unit.mbi.fake_node import CHAIN_ID, SUBMIT, FakeNode, http_response, problem
from tests.unit.mbi.faulty_network import serve_http
from tests.unit.mbi.virtual_time import VirtualLoop, run_in_virtual_time

RESET = b""
"""The answer that closes the connection."""
HUNG_S = 3600


@dataclass
class Slow:
    """An answer that comes after a delay."""

    delay_s: float
    answer: Any


SILENT = Slow(HUNG_S, RESET)


@dataclass
class Seen:
    """An HTTP request that a node has received."""

    time_s: float
    target: str
    transactions: list[mbi.Transaction]

    @property
    def memos(self) -> list[str]:
        return [transaction.memo for transaction in self.transactions]


class ScriptedNode:
    """Gives each request the next answer of its path's script. The last answer is repeated.

    An answer is the bytes of a response, fields that change the usual document, a ``Slow`` answer,
    or a function from the request to an answer. In a batch, the fields change every item, and
    the field ``memos`` has further changes for the transaction with each memo.
    """

    def __init__(self, url: str, now_s: Callable[[], float]) -> None:
        self.url = url
        self.scripts: dict[str, list[Any]] = {}
        """The scripts by the start of a path. The longest match applies."""
        self.seen: list[Seen] = []
        self._now_s = now_s
        self._documents = FakeNode()
        self._documents.documents["/readyz/reads"] = {"ready": True}

    @property
    def posts(self) -> list[Seen]:
        return self.requests(SUBMIT)

    def requests(self, prefix: str) -> list[Seen]:
        return [seen for seen in self.seen if seen.target.startswith(prefix)]

    async def respond(self, target: str, body: bytes) -> bytes:
        path = target.partition("?")[0]
        wires = msgpack.unpackb(body) if path == SUBMIT else []
        transactions = [mbi.Transaction(wire, chain_id=CHAIN_ID) for wire in wires]
        self.seen.append(seen := Seen(self._now_s(), target, transactions))
        prefixes = [prefix for prefix in self.scripts if path.startswith(prefix)]
        script = self.scripts[max(prefixes, key=len)] if prefixes else [{}]
        answer = script.pop(0) if len(script) > 1 else script[0]
        answer = answer(seen) if callable(answer) else answer
        if isinstance(answer, Slow):
            await asyncio.sleep(answer.delay_s)
            answer = answer.answer
        return answer if isinstance(answer, bytes) else self._document(seen, body, answer)

    def _document(self, seen: Seen, body: bytes, fields: dict[str, Any]) -> bytes:
        path = seen.target.partition("?")[0]
        if path == SUBMIT and not seen.transactions:
            return problem(400, "invalid_body")
        usual = self._documents.respond(seen.target, body)
        if not fields:
            return usual
        is_found = usual.startswith(b"HTTP/1.1 200")
        document = json.loads(usual.partition(b"\r\n\r\n")[2]) if is_found else {}
        if path == SUBMIT:
            for item, memo in zip(document["items"], seen.memos, strict=True):
                item |= fields | fields.get("memos", {}).get(memo, {})
        else:
            document |= {"id": path.rpartition("/")[2], "code": None} | fields
        return http_response(200, "application/json", json.dumps(document).encode())


class Network:
    """Three nodes, of which most tests use only the first."""

    def __init__(self) -> None:
        self.nodes = [ScriptedNode(f"http://127.0.0.1:{port}", self.now_s) for port in (1, 2, 3)]
        self.node = self.nodes[0]
        self._clients: list[mbi.AsyncClient] = []
        self._start_s = 0.0

    def now_s(self) -> float:
        """Return the time since the start of the test."""
        return round(time.monotonic() - self._start_s, 2)

    def client(self, nodes: int = 1, **options: Any) -> mbi.AsyncClient:
        urls = [node.url for node in self.nodes[:nodes]]
        options.setdefault("chain_id", CHAIN_ID)
        self._clients.append(mbi.AsyncClient(*urls, **options))
        return self._clients[-1]

    def block(self, seconds: float) -> None:
        """Keep the event loop busy."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.block(seconds)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def respond(host: str, target: str, body: bytes) -> bytes | None:
            (node,) = (node for node in self.nodes if node.url.endswith(host))
            return await node.respond(target, body) or None

        await serve_http(respond, reader, writer)

    async def run(self, test: Coroutine[Any, Any, None]) -> None:
        self._start_s = time.monotonic()
        logged: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, error: logged.append(error))
        try:
            async with asyncio.timeout(HUNG_S):
                await test
        finally:
            for client in self._clients:
                await client.close()
        assert not logged


def in_virtual_time(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Turn a coroutine whose first argument is a :class:`Network` into a test."""

    def run(**arguments: Any) -> None:
        net = Network()
        run_in_virtual_time(net.run(test(net, **arguments)), net.serve)

    signature = inspect.signature(test)
    functools.update_wrapper(run, test)
    vars(run)["__signature__"] = signature.replace(parameters=[*signature.parameters.values()][1:])
    return run
