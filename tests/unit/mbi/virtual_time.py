"""An event loop that skips its waits, so that a test with timeouts is fast and repeatable.

Its connections are socket pairs, which deliver at once. So if no socket is ready, nothing can
happen before the next timer, and the clock jumps there.
"""

import asyncio
import random
import selectors
import socket
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any
from unittest import mock

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
NAME_LOOKUP_S = 0.05
WALL_CLOCK_OFFSET_S = 1_900_000_000


class _Selector(selectors.DefaultSelector):
    now_s = 1000.0

    def select(self, timeout: float | None = None) -> Any:
        ready = super().select(0)
        if not ready:
            assert timeout is not None, "every task is waiting, and none has a timer"
            self.now_s += timeout
        self.now_s += 1e-6  # A real clock never stands still.
        return ready


class VirtualLoop(asyncio.SelectorEventLoop):
    """Connects every address to one handler."""

    def __init__(self, handler: Handler) -> None:
        self._clock = _Selector()
        self._handler = handler
        self._serving: set[asyncio.Task[None]] = set()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now_s

    def time_ns(self) -> int:
        return int((WALL_CLOCK_OFFSET_S + self.time()) * 1e9)

    def block(self, seconds: float) -> None:
        """Let time pass without running anything, as slow code does."""
        self._clock.now_s += seconds

    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> Any:
        await asyncio.sleep(NAME_LOOKUP_S)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        """Leave the socket unconnected, because ``create_connection`` replaces it."""

    async def create_connection(self, *arguments: Any, **options: Any) -> Any:
        options["sock"].close()
        near, far = socket.socketpair()
        self._serving.add(self.create_task(self._serve(far)))
        return await self.create_unix_connection(arguments[0], sock=near)

    async def _serve(self, sock: socket.socket) -> None:
        reader, writer = await asyncio.open_unix_connection(sock=sock)
        try:
            await self._handler(reader, writer)
        except OSError, asyncio.IncompleteReadError:
            pass  # The client has hung up.
        finally:
            writer.transport.abort()


class _OrderedSet(dict[Any, None]):
    """Replaces sets of futures and connections, whose order would depend on their addresses."""

    def add(self, item: Any) -> None:
        self[item] = None

    def discard(self, item: Any) -> None:
        self.pop(item, None)

    def remove(self, item: Any) -> None:
        del self[item]


def run_in_virtual_time[T](
    main: Coroutine[Any, Any, T], handler: Handler, *, seed: int = 0, factory: Any = None
) -> T:
    """Run a coroutine with virtual clocks, and with nonces and jitter that the seed chooses."""
    rng = random.Random(seed)
    loop = VirtualLoop(handler)
    loop.set_task_factory(factory)
    with (
        mock.patch("time.monotonic", loop.time),
        mock.patch("time.time_ns", loop.time_ns),
        mock.patch("secrets.randbits", rng.getrandbits),
        mock.patch("mbi.sdk.transport.retries._JITTER_S", rng.uniform(0, 2)),
        mock.patch("aiohttp.connector.set", _OrderedSet, create=True),
        mock.patch("mbi.sdk.sending.merging.set", _OrderedSet, create=True),
        asyncio.Runner(loop_factory=lambda: loop) as runner,
    ):
        return runner.run(main)
