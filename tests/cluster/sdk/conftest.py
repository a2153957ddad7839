"""One network for the SDK's tests, and a way to run a test with both kinds of client."""

import asyncio
import inspect
import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

import mbi
from mbi.testing import Devnet
from tests.cluster.sdk.proxy import Proxy, proxy_for
from tests.cluster.waiting import DEADLINE_S

MYR = "issuer/MYR"
Connect = Callable[..., mbi.Client]


@pytest.fixture(scope="session")
def net() -> Iterator[Devnet]:
    """The shared network. Do not move its clock, because some tests sign with the real time."""
    with Devnet() as devnet:
        yield devnet


@pytest.fixture
def proxy(net: Devnet) -> Iterator[Proxy]:
    with proxy_for(net.urls[0]) as running:
        yield running


@pytest.fixture
def terminal(net: Devnet, proxy: Proxy, user: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give the ``mbi`` command the network's keys, and make it connect through the proxy."""
    monkeypatch.setenv("MBI_KEYS", str(net.network.accounts_directory))
    monkeypatch.setenv("MBI_NODE", proxy.url)


@pytest.fixture
def payee(net: Devnet) -> str:
    """The address of a new account that holds nothing."""
    return register(net, mbi.Key.generate())


def register(net: Devnet, key: mbi.Key) -> str:
    net.account("issuer").send(registration(key))
    return key.address


def registration(key: mbi.Key) -> mbi.ops.RegisterAccount:
    keys = [mbi.ops.KeyWeight(public_key=key.public_key, weight=1)]
    return mbi.ops.RegisterAccount(
        organisation="issuer", keys=keys, transfer_threshold=1, admin_threshold=1
    )


def new_key() -> str:
    return f"key-{secrets.token_hex(8)}"


class _Blocking:
    """Gives an asynchronous client or account the interface of the synchronous one."""

    def __init__(self, target: object, runner: asyncio.Runner) -> None:
        self._target = target
        self._runner = runner

    def __repr__(self) -> str:
        return repr(self._target)

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._target, name)
        if not callable(member):
            return member
        return lambda *args, **kwargs: self._resolve(member(*args, **kwargs))

    def _resolve(self, result: Any) -> Any:
        if inspect.iscoroutine(result):
            return self._runner.run(result)
        if inspect.isasyncgen(result):
            return self._iterate(result)
        return _Blocking(result, self._runner)

    def _iterate(self, items: Any) -> Iterator[Any]:
        async def advance() -> Any:
            return await anext(items, None)

        async def close() -> None:
            await items.aclose()

        try:
            while (item := self._runner.run(advance())) is not None:
                yield item
        finally:
            self._runner.run(close())


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Create clients with the arguments of ``mbi.Client``, of each kind in turn."""
    with ExitStack() as cleanup:

        def create(*urls: str, timeout: float = DEADLINE_S, **options: Any) -> Any:
            if request.param == "sync":
                return cleanup.enter_context(mbi.Client(*urls, timeout=timeout, **options))
            # A loop factory keeps the runner from replacing the thread's current event loop.
            runner = cleanup.enter_context(asyncio.Runner(loop_factory=asyncio.new_event_loop))
            client = _Blocking(mbi.AsyncClient(*urls, timeout=timeout, **options), runner)
            cleanup.callback(client.close)
            return client

        yield create
