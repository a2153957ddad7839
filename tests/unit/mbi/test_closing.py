"""Closing a client ends its streams of events, wherever they wait, and no other call."""

import asyncio
import multiprocessing
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import pytest

import mbi
from tests.unit.mbi.fake_node import http_response, too_many_requests
from tests.unit.waiting import DEADLINE_S, NEVER_S, until

ADDRESS = mbi.Key(bytes(32)).address
HEADERS = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
EVENT = b'id: 1\nevent: block\ndata: {"height": 1}\n\n'
RETRY_LATER = too_many_requests("rate_limited")

AnyClient = mbi.Client | mbi.AsyncClient


class Server:
    """Sends ``response`` on each connection, and then stays silent."""

    def __init__(self) -> None:
        self.url = ""
        self.response = HEADERS + EVENT
        self.readers: list[asyncio.StreamReader] = []
        self.writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(self.response)
        self.readers.append(reader)
        self.writers.append(writer)


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    server = Server()
    async with await asyncio.start_server(server.serve, "127.0.0.1", 0) as listener:
        server.url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        yield server
        for writer in server.writers:
            writer.close()


@pytest.fixture(params=[mbi.Client, mbi.AsyncClient])
async def client(request: pytest.FixtureRequest, server: Server) -> AsyncIterator[AnyClient]:
    client = request.param(server.url, retry=False, timeout=NEVER_S)
    yield client
    await close(client)


async def close(client: AnyClient) -> None:
    if isinstance(client, mbi.Client):
        client.close()
    else:
        await client.close()


def advance(stream: Any) -> asyncio.Task[Any]:
    """Start to wait for the next item of a stream of either client."""
    item = anext(stream) if isinstance(stream, AsyncIterator) else asyncio.to_thread(next, stream)
    return asyncio.create_task(asyncio.wait_for(item, DEADLINE_S))


async def assert_waiting(task: asyncio.Task[Any]) -> None:
    """Let a stream reach the step in which it waits. A slower one is just closed earlier."""
    await asyncio.wait([task], timeout=0.05)
    assert not task.done()


@pytest.mark.parametrize(
    "response", [b"", RETRY_LATER, HEADERS], ids=["connecting", "backing off", "reading"]
)
async def test_a_waiting_stream_raises(client: AnyClient, server: Server, response: bytes) -> None:
    server.response = response
    waiting = advance(client.deposits(ADDRESS, after=None))
    await until(lambda: bool(server.writers))
    await assert_waiting(waiting)
    await close(client)
    with pytest.raises(mbi.UsageError, match="client was closed"):
        await waiting


async def test_idle_streams_raise_on_their_next_use_and_a_new_stream_works(
    client: AnyClient, server: Server
) -> None:
    server.response = HEADERS + 2 * EVENT
    unused, started = client.events(after=None), client.events(after=None)
    await advance(started)
    await close(client)
    for stream in (unused, started):
        with pytest.raises(mbi.UsageError, match="client was closed"):
            await advance(stream)
    assert len(server.writers) == 1
    assert (await advance(client.events(after=None))).cursor == "1"


async def test_a_list_goes_on(client: AnyClient, server: Server) -> None:
    page = b'{"items": [1, 2], "next_cursor": null}'
    server.response = http_response(200, "application/json", page)
    items = client.items("/v1/blocks")
    await advance(items)
    await close(client)
    assert await advance(items) == 2


async def test_a_blocking_request_goes_on(server: Server) -> None:
    server.response = b""
    with mbi.Client(server.url, retry=False) as client:
        posting = asyncio.create_task(asyncio.to_thread(client.post, "/action", {}))
        await until(lambda: bool(server.writers))
    server.writers[0].write(http_response(200, "application/json", b"7"))
    assert await posting == 7


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
async def test_a_forked_process_does_not_end_the_streams_of_its_parent(
    client: AnyClient, server: Server
) -> None:
    stream = client.events(after=None)
    await advance(stream)
    waiting = advance(stream)
    await assert_waiting(waiting)
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(close(client)))
    child.start()
    await until(lambda: not child.is_alive())
    server.writers[0].write(EVENT.replace(b"1", b"2"))
    assert (await waiting).cursor == "2"
    assert child.exitcode == 0


async def test_a_task_can_resume_while_the_client_is_still_closing(server: Server) -> None:
    async def listen() -> mbi.Event:
        with pytest.raises(mbi.UsageError):
            await anext(stream)
        return await anext(client.events(after="1"))

    async with mbi.AsyncClient(server.url, retry=False) as client:
        stream = client.events(after=None)
        await anext(stream)
        listening = asyncio.create_task(listen())
        await client.close()
        assert (await listening).type == "block"


async def test_cancelling_a_stream_as_it_connects_leaves_no_open_response(server: Server) -> None:
    server.response = HEADERS
    async with mbi.AsyncClient(server.url, retry=False) as client:
        for turns in range(10):
            count = len(server.writers)
            waiting = asyncio.ensure_future(anext(client.events(after=None)))
            while len(server.writers) == count:  # noqa: ASYNC110 - this counts turns of the loop
                await asyncio.sleep(0)
            for _ in range(turns):
                await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting])
            with suppress(ConnectionResetError):
                assert await asyncio.wait_for(server.readers[-1].read(), DEADLINE_S) == b""
