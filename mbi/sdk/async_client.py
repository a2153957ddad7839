"""The client for asyncio. :mod:`mbi.sdk.client` documents its methods."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import closing
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import Any, Final, Self

from mbi import ops
from mbi.errors import TransactionError, UsageError
from mbi.results import Deposit, Event, Json, Receipt, Settlement, UsedKey
from mbi.sdk import queries, settlements, simulation, streams, used_keys
from mbi.sdk.keys import Signer
from mbi.sdk.requests import Request
from mbi.sdk.sending.merging import Merger
from mbi.sdk.sending.sender import Sender, submit
from mbi.sdk.steps import (
    Attempt,
    Emit,
    Exchange,
    Gather,
    Read,
    Response,
    Share,
    Sleep,
    Step,
    Steps,
)
from mbi.sdk.transactions import Transaction
from mbi.sdk.transport.async_connections import REQUESTS_MAX, AsyncConnections
from mbi.sdk.transport.pool import TIMEOUT_S, NodePool

GATHERED_MAX: Final = REQUESTS_MAX // 2
"""The generators of one ``Gather`` step that run at a time. They leave room for other requests."""


class AsyncClient:
    """The same as :class:`mbi.Client`, with coroutines and asynchronous iterators.

    The tasks of one event loop can share it. Use it in ``async with``, or call :meth:`close`.
    Another event loop, such as that of a second ``asyncio.run``, gets a :class:`mbi.UsageError`
    unless the client was closed.

    Calls that send at the same time share batches, whatever their accounts. Each keeps its own
    result, error, retries and timeout. The time for which a call waits for its turn counts against
    its timeout only while no call makes progress.
    """

    def __init__(
        self,
        *urls: str,
        chain_id: str | None = None,
        timeout: float = TIMEOUT_S,
        retry: bool = True,
        headers: Mapping[str, str] | None = None,
        ssl_context: ssl.SSLContext | None = None,
        decimals: Mapping[str, int] | None = None,
    ) -> None:
        self._pool = NodePool(
            urls,
            chain_id=chain_id,
            timeout_s=timeout,
            retry=retry,
            headers=headers,
            decimals=decimals,
        )
        self._connections = AsyncConnections(ssl_context)
        self._merger: Merger | None = None
        self._close_count = 0
        """The number of calls of ``close``. A stream of events ends when it changes."""
        self._stream_steps: set[asyncio.Task[Any]] = set()
        """The steps on which streams of events are waiting."""

    def __repr__(self) -> str:
        return f"AsyncClient({', '.join(repr(node.base) for node in self._pool.nodes)})"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections, and end the streams of :meth:`deposits` and :meth:`events`.

        Those streams raise :class:`mbi.UsageError`. The client can be used again. Let other calls
        finish first: closing does not withdraw a payment, whose call may reconnect and go on.
        """
        self._close_count += 1
        for task in self._stream_steps:
            task.cancel()
        await self._connections.close()

    @property
    def url(self) -> str:
        """The URL of the node that the client will try first, without credentials."""
        return self._pool.nodes[0].base

    def account(
        self, signer: Signer, *more_signers: Signer, address: str | None = None
    ) -> AsyncAccount:
        """Return an object that sends transactions. See :meth:`mbi.Client.account`."""
        return AsyncAccount(Sender(self._pool, (signer, *more_signers), address), self._run)

    async def submit(self, transaction: Transaction, *, secret_is_public: bool = False) -> Receipt:
        """Submit a signed transaction and wait until it is final. See :meth:`mbi.Client.submit`."""
        return await self._run(submit(self._pool, transaction, secret_is_public=secret_is_public))

    async def simulate(self, transaction: Transaction) -> Json:
        """Execute a transaction without any effect. See :meth:`mbi.Client.simulate`."""
        return await self._run(simulation.simulate(self._pool, transaction))

    async def check_claims(self, transaction: Transaction) -> None:
        """Check that a secret is safe to send. See :meth:`mbi.Client.check_claims`."""
        await self._run(simulation.check_claims(self._pool, transaction))

    async def chain_id(self) -> str:
        """Return the chain id in hex."""
        return await self._run(queries.chain_id(self._pool))

    async def now(self) -> datetime:
        """Return the time in UTC. See :meth:`mbi.Client.now`."""
        return await self._run(queries.now(self._pool))

    async def balance(self, address: str, asset: str) -> Decimal:
        """Return an account's available balance. See :meth:`mbi.Client.balance`."""
        return await self._run(queries.balance(self._pool, address, asset))

    async def receipt(self, transaction_id: str) -> Receipt | None:
        """Return the receipt of a transaction. See :meth:`mbi.Client.receipt`."""
        return await self._run(queries.receipt(self._pool, transaction_id))

    async def look_up(self, sender: str, requests: Iterable[Request]) -> list[UsedKey | None]:
        """Find out which requests have taken effect. See :meth:`mbi.Client.look_up`."""
        return await self._run(used_keys.look_up(self._pool, sender, requests))

    async def wait(
        self,
        transaction_id: str,
        *,
        timeout: float | None = None,
        on_delay: Callable[[str], None] | None = None,
    ) -> Json:
        """Wait for the outcome of a submitted transaction. See :meth:`mbi.Client.wait`."""
        return await self._run(queries.wait(self._pool, transaction_id, timeout, on_delay))

    async def settlement(self, settlement_id: str) -> Settlement | None:
        """Return a settlement with checked terms. See :meth:`mbi.Client.settlement`."""
        return await self._run(settlements.settlement(self._pool, settlement_id))

    def deposits(self, address: str, *, after: str | None) -> AsyncGenerator[Deposit]:
        """Yield every amount that an account receives. See :meth:`mbi.Client.deposits`."""
        return self._listen(streams.deposits(self._pool, address, after))

    def events(self, *topics: str, after: str | None) -> AsyncGenerator[Event]:
        """Yield the events of some topics. See :meth:`mbi.Client.events`."""
        return self._listen(streams.events(self._pool, topics, after))

    async def latest_cursor(self) -> str:
        """Return the cursor at the end of the latest block."""
        return await self._run(streams.latest_cursor(self._pool))

    async def get(self, path: str, **query: str | int | None) -> Any:
        """Return the JSON document at a path. See :meth:`mbi.Client.get`."""
        return await self._run(self._pool.get(path, **query))

    async def post(self, path: str, document: Any, *, repeatable: bool = False) -> Any:
        """Post a JSON document and return the response. See :meth:`mbi.Client.post`."""
        return await self._run(queries.post(self._pool, path, document, repeatable=repeatable))

    def items(
        self, path: str, *, limit: int | None = None, **query: str | int | None
    ) -> AsyncGenerator[Json]:
        """Yield the items of all pages of a list. See :meth:`mbi.Client.items`."""
        return self._iterate(queries.items(self._pool, path, limit, query), self._perform)

    async def download(self, path: str, **query: str | int | None) -> bytes:
        """Return a block or a proof in its binary form, or a statement as a CSV file."""
        return await self._run(queries.download(self._pool, path, query))

    def snapshot(self) -> AsyncGenerator[bytes]:
        """Yield a node's snapshot in pieces. See :meth:`mbi.Client.snapshot`."""
        return self._iterate(queries.snapshot(self._pool), self._perform)

    async def _run[T](self, steps: Steps[T]) -> T:
        """Perform all steps of a generator, and return its return value."""
        with closing(steps):
            try:
                step = next(steps)
                while True:
                    try:
                        result = await self._perform(step)
                    except Exception as error:  # Only the generator knows what was sent.
                        step = steps.throw(error)
                    else:
                        step = steps.send(result)
            except StopIteration as stop:
                value: T = stop.value
                return value

    async def _iterate(
        self, steps: Steps[None], perform: Callable[[Step], Awaitable[Any]]
    ) -> AsyncGenerator[Any]:
        """Perform the steps of a generator, and yield the item of each ``Emit`` step."""
        with closing(steps):
            result = None
            while True:
                try:
                    step = steps.send(result)
                except StopIteration:
                    return
                if isinstance(step, Emit):
                    yield step.item
                result = await perform(step)

    async def _perform(self, step: Step) -> Any:
        """Perform one step and return its result, if it has one."""
        match step:
            case Exchange():
                return await self._connections.exchange(step)
            case Read(stream):
                return await stream.read()
            case Sleep(seconds):
                await asyncio.sleep(seconds)
            case Gather(generators):
                await self._run_together(iter(generators))
            case Share():
                return await self._current_merger().share(step)
            case Attempt(parcel):
                return await self._current_merger().attempt(parcel)
        return None

    async def _run_together(self, generators: Iterator[Steps[None]]) -> None:
        async def work() -> None:
            for steps in generators:
                await self._run(steps)

        async with asyncio.TaskGroup() as workers:
            for _ in range(GATHERED_MAX):
                workers.create_task(work())

    def _current_merger(self) -> Merger:
        self._connections.bind_to_running_loop()
        if self._merger is None or self._merger.loop is not asyncio.get_running_loop():
            self._merger = Merger(self._pool, self._run)
        return self._merger

    def _listen(self, steps: Steps[None]) -> AsyncGenerator[Any]:
        """Return a stream that the next ``close`` ends, even if it has not been iterated yet."""
        return self._iterate(steps, partial(self._perform_unless_closed, self._close_count))

    async def _perform_unless_closed(self, close_count: int, step: Step) -> Any:
        """Perform one step of a stream of events, in a task that ``close`` can cancel."""
        self._require_not_closed_since(close_count)
        if isinstance(step, Emit):
            return None
        task = asyncio.create_task(self._perform(step))
        self._stream_steps.add(task)
        try:
            await asyncio.wait([task])
            self._require_not_closed_since(close_count)
        except asyncio.CancelledError, UsageError:
            _abandon(task)
            raise
        finally:
            self._stream_steps.remove(task)
        return task.result()

    def _require_not_closed_since(self, close_count: int) -> None:
        if self._close_count != close_count:
            raise UsageError(streams.CLIENT_CLOSED)


def _abandon(step: asyncio.Task[Any]) -> None:
    """Cancel a step whose result is not needed, or close the stream that it has just opened."""
    if not step.done():
        step.cancel()
    elif not step.cancelled() and step.exception() is None:
        result = step.result()
        if isinstance(result, Response) and result.stream is not None:
            result.stream.close()


class AsyncAccount:
    """The same as :class:`mbi.Account`, with coroutines.

    A call that is cancelled sends nothing more. But that does not withdraw a transaction that it
    has sent, which may still take effect.
    """

    def __init__(self, sender: Sender, run: Callable[[Steps[Any]], Awaitable[Any]]) -> None:
        self.address = sender.address
        """The account's address, ``mbi1...``."""
        self._sender = sender
        self._run = run

    def __repr__(self) -> str:
        return f"AsyncAccount({self.address!r})"

    async def send(
        self,
        *operations: ops.Operation,
        memo: str = "",
        idempotency_key: str | None = None,
        secret_is_public: bool = False,
    ) -> Receipt:
        """Sign and submit one transaction. See :meth:`mbi.Account.send`."""
        request = Request(
            *operations,
            memo=memo,
            idempotency_key=idempotency_key,
            secret_is_public=secret_is_public,
        )
        receipt: Receipt = await self._run(self._sender.send(request))
        return receipt

    async def pay(
        self,
        to: str,
        amount: ops.Amount,
        asset: str,
        *,
        memo: str = "",
        idempotency_key: str | None = None,
    ) -> Receipt:
        """Send a single transfer. See :meth:`mbi.Account.pay`."""
        transfer = ops.Transfer(to=to, asset=asset, amount=amount)
        return await self.send(transfer, memo=memo, idempotency_key=idempotency_key)

    async def give_up(self, idempotency_key: str) -> Receipt:
        """Make sure that a request can never take effect. See :meth:`mbi.Account.give_up`."""
        receipt: Receipt = await self._run(self._sender.give_up(idempotency_key))
        return receipt

    async def send_many(self, requests: Iterable[Request]) -> list[Receipt | TransactionError]:
        """Send each request in its own transaction. See :meth:`mbi.Account.send_many`.

        It takes all requests when the coroutine starts to run, which is later than the call. With
        ``create_task`` or ``gather``, give each call a list of its own.
        """
        steps = self._sender.send_many(requests)
        results: list[Receipt | TransactionError] = await self._run(steps)
        return results
