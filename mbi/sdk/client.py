"""The synchronous client. :mod:`mbi.sdk.async_client` has the same methods for asyncio."""

import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from concurrent import futures
from contextlib import closing
from datetime import datetime
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

from mbi.errors import TransactionError, UsageError
from mbi.results import Deposit, Event, Json, Receipt, Settlement, UsedKey
from mbi.sdk import queries, settlements, simulation, streams, used_keys
from mbi.sdk.keys import Signer
from mbi.sdk.requests import Request
from mbi.sdk.sending.delivery import attempt_alone
from mbi.sdk.sending.sender import Sender, submit, submit_many
from mbi.sdk.steps import Attempt, Emit, Exchange, Gather, Read, Share, Sleep, Step, Steps
from mbi.sdk.transactions import Transaction
from mbi.sdk.transport.connections import BlockingStream, Connections
from mbi.sdk.transport.pool import TIMEOUT_S, NodePool

if TYPE_CHECKING:
    from mbi import ops


CLOSE_POLL_S: Final = 0.1
"""Interval at which a stream that is connecting checks whether its client was closed."""


class Client:
    """A connection to one or more nodes of the same network. Threads can share it.

    Every method that asks a node can raise :class:`mbi.Unreachable` if no node responds in time,
    and :class:`mbi.ApiProblem` if a node rejects the request.

    Args:
        *urls: The nodes, such as ``http://127.0.0.1:26101``. The client uses one until it fails,
            and then the next. A URL may use HTTPS, and may have a path and ``user:password@``.
        chain_id: The id of the expected network, in hex. Pass it in production. Without it, the
            client adopts the chain id of the first node that responds.
        timeout: The number of seconds after which a call gives up if it has made no progress.
        retry: If False, each request goes to each node at most once, whether or not the node is
            ready. Only a request that the node has rate limited is repeated, and ``send_many``
            still waits while the node is full. This suits interactive tools.
        headers: Additional headers for every request, such as a proxy's token.
        ssl_context: The TLS settings, for a private certificate authority or a client certificate.
        decimals: The decimal places of assets by id, as their issuers give them. To send a decimal
            amount of an asset with more than two, state them here. Sending raises
            :class:`mbi.UsageError` if they are missing, or if the node contradicts them. For
            other assets, stating them saves the proof that the client asks for once.

    Raises:
        UsageError: An argument is malformed. No node is contacted until the first call.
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
        self._connections = Connections(ssl_context)
        self._close_count = 0
        """The number of calls of ``close``. A stream of events ends when it changes."""
        self._reading: set[BlockingStream] = set()
        """The responses on which streams of events are waiting."""

    def __repr__(self) -> str:
        return f"Client({', '.join(repr(node.base) for node in self._pool.nodes)})"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the unused connections, and end the streams of :meth:`deposits` and :meth:`events`.

        Those streams raise :class:`mbi.UsageError`. Other calls go on, and the client can be used
        again. Any thread or signal handler may call this method.
        """
        self._close_count += 1
        for stream in self._reading.copy():
            stream.interrupt()
        self._connections.close()

    @property
    def url(self) -> str:
        """The URL of the node that the client will try first, without credentials."""
        return self._pool.nodes[0].base

    # --- Sending ----------------------------------------------------------------------------------

    def account(self, signer: Signer, *more_signers: Signer, address: str | None = None) -> Account:
        """Return an object that sends transactions from an account.

        Args:
            signer: A :class:`mbi.Key`, or another key that implements :class:`mbi.Signer`.
            *more_signers: Further keys that sign every transaction. Each belongs to the sending
                account, or to another account that an operation names in its field ``source``.
            address: The sending account. The default is the account that was registered with
                ``signer`` as its only key. With that default, sending raises
                :class:`mbi.UsageError` for a further key that belongs to no account that must
                sign, because the first officer of a shared account would pay from his own.
        """
        return Account(Sender(self._pool, (signer, *more_signers), address), self._run)

    def submit(self, transaction: Transaction, *, secret_is_public: bool = False) -> Receipt:
        """Submit a completely signed transaction, and wait until it is final.

        Submitting the same transaction again is always safe. ``secret_is_public`` and the errors
        are those of :meth:`Account.send`. A rejection with the reason ``expired`` means that the
        transaction can never take effect. Any other rejection applies only to this attempt: if the
        same transaction was also submitted elsewhere, it can still take effect.

        The receipt is always that of this very transaction, which may have become final long ago.
        Anyone can copy a transaction from the chain, so a payee believes only :meth:`deposits`.

        Raises:
            DuplicateTransaction: Another transaction with the same idempotency key has carried out
                the request, so this one pays nothing.
        """
        return self._run(submit(self._pool, transaction, secret_is_public=secret_is_public))

    def simulate(self, transaction: Transaction) -> Json:
        """Return what a transaction would do if all its signers had signed and it ran now.

        The signatures are not sent, so the node cannot submit the transaction. The secret of a hash
        lock is not sent either, but is compared with the lock by this client. To try a claim
        without knowing the secret, use 32 zero bytes. The node does see the validators' approvals
        in a ``ChangeNetwork``.

        Returns:
            The response of ``POST /v1/transactions/simulate``, with the fields ``would_succeed``,
            ``code``, ``detail``, ``events`` and ``changes``. An expired transaction has the code
            ``expired``, unless it is pending or final, or its idempotency key is used. A
            transaction whose expiry is still too far in the future for a node to accept it is
            treated as valid.

        Raises:
            UsageError: The transaction is for another chain, or has an invalid signature.
        """
        return self._run(simulation.simulate(self._pool, transaction))

    def check_claims(self, transaction: Transaction) -> None:
        """Check that it is safe to send the secrets of hash locks in a transaction, if it has any.

        A claim that fails still publishes its secret. :meth:`submit` and :meth:`Account.send`
        therefore call this method first. Call it yourself if you submit in another way. Unlike
        :meth:`simulate`, it compares a secret of 32 zeros with the lock too.

        Raises:
            TransactionRejected: The simulation fails with the code in ``reason``, or the reason is
                ``expiry_close`` because the settlement has less than ten minutes left.
            IdempotencyConflict: A different request has used the transaction's idempotency key.
            OutcomeUnknown: The transaction may be in a block that the node has pruned.
            Unreachable: The node is not ready, so the claim might wait until the expiry.
            IntegrityViolation: The node reports terms that do not match the settlement's id.
        """
        self._run(simulation.check_claims(self._pool, transaction))

    # --- Reading ----------------------------------------------------------------------------------

    def chain_id(self) -> str:
        """Return the chain id in hex."""
        return self._run(queries.chain_id(self._pool))

    def now(self) -> datetime:
        """Return this machine's time in UTC, or the node's time on a development network."""
        return self._run(queries.now(self._pool))

    def balance(self, address: str, asset: str) -> Decimal:
        """Return an account's available balance, such as ``Decimal("12.50")``.

        It excludes amounts that are locked for a pending settlement or by a court order.

        Raises:
            ApiProblem: The account is not registered.
            UsageError: The asset does not exist.
        """
        return self._run(queries.balance(self._pool, address, asset))

    def receipt(self, transaction_id: str) -> Receipt | None:
        """Return the receipt of a transaction, or None if it is not in a final block so far.

        None does not mean that the transaction can no longer take effect. If this chain continues
        an export, None is also the result for a transaction that was paid on the old chain.

        Raises:
            TransactionFailed: The transaction is in a final block, but had no effect.
            DuplicateTransaction: It is in a final block, but repeats an earlier transaction.
            OutcomeUnknown: The transaction may be in an old block that the nodes have deleted.
        """
        return self._run(queries.receipt(self._pool, transaction_id))

    def look_up(self, sender: str, requests: Iterable[Request]) -> list[UsedKey | None]:
        """Find out which requests have taken effect, by their idempotency keys, 1,000 at a time.

        Args:
            sender: The address of the sending account.
            requests: The requests as they were sent, each with its idempotency key.

        Returns:
            The use of each request's key, in order. None means that the key is unused so far. That
            justifies no refund, because an attempt may still be pending.

        Raises:
            UsageError: The address is malformed, or a request has no key or is invalid.
        """
        return self._run(used_keys.look_up(self._pool, sender, requests))

    def wait(
        self,
        transaction_id: str,
        *,
        timeout: float | None = None,
        on_delay: Callable[[str], None] | None = None,
    ) -> Json:
        """Wait for the outcome of a transaction that was already submitted. Nothing is sent again.

        Args:
            transaction_id: The id in hex.
            timeout: The longest wait in seconds. The default is the client's timeout.
            on_delay: A function that is called at most once, with the node's reason for a delay.

        Returns:
            The document of ``GET /v1/transactions/{id}``. Its ``status`` is ``finalized``,
            ``duplicate``, ``failed``, ``expired`` or ``rejected``. A transaction that this node has
            rejected can still take effect if another node has it.

        Raises:
            UsageError: The id is malformed.
            OutcomeUnknown: The transaction is still pending or unknown after the timeout.
        """
        return self._run(queries.wait(self._pool, transaction_id, timeout, on_delay))

    def settlement(self, settlement_id: str) -> Settlement | None:
        """Return a settlement or hold, after checking its terms against its id.

        ``ops.AffirmSettlement`` signs only the id, so read the terms with this method before you
        affirm. Terms from :meth:`get` or from events are only the node's word.

        Args:
            settlement_id: The id in hex.

        Returns:
            The settlement, or None if the node says that it does not exist.

        Raises:
            UsageError: The id is malformed.
            IntegrityViolation: The node reports terms that do not match the id. Use another node.
            OutcomeUnknown: The settlement has ended, and the node lacks the block with its terms.
        """
        return self._run(settlements.settlement(self._pool, settlement_id))

    def deposits(self, address: str, *, after: str | None) -> Generator[Deposit]:
        """Yield every amount that an account receives, once and in order, and wait for more.

        A deposit comes from a transfer, a mint or a settlement (an atomic exchange). A payment from
        the account itself is left out, for example when a cancelled settlement returns its funds.
        A mint has no payer, so an issuer's mint to itself is a deposit. To match deposits to orders
        or to refund them, follow ``docs/payments.md``.

        Args:
            address: The receiving account.
            after: The ``cursor`` field of the last deposit that was processed, or None to start at
                the first block.

        Raises:
            UsageError: The address is malformed, the cursor is empty or does not belong to this
                chain, or :meth:`close` was called after this method.
            ApiProblem: All nodes have deleted the blocks that follow the cursor (code ``pruned``).
        """
        return self._listen(streams.deposits(self._pool, address, after))

    def events(self, *topics: str, after: str | None) -> Generator[Event]:
        """Yield the events of some topics, once and in order, and wait for more.

        The topics are those of ``GET /v1/events``, such as ``asset:issuer/MYR``, and the default is
        all ledger events. ``after`` and the errors are the same as for :meth:`deposits`.
        """
        return self._listen(streams.events(self._pool, topics, after))

    def latest_cursor(self) -> str:
        """Return the cursor at the end of the latest block.

        Pass it as ``after`` to :meth:`events` or :meth:`deposits` to skip all earlier blocks.
        """
        return self._run(streams.latest_cursor(self._pool))

    # --- Any route of the HTTP API ----------------------------------------------------------------

    def get(self, path: str, **query: str | int | None) -> Any:
        """Return the JSON document at a path. Query parameters that are None are left out."""
        return self._run(self._pool.get(path, **query))

    def post(self, path: str, document: Any, *, repeatable: bool = False) -> Any:
        """Post a JSON document and return the response.

        Args:
            path: The route, such as ``/dev/faucet``.
            document: The body of the request.
            repeatable: Whether it is safe to send the request again if its response is lost.

        Raises:
            OutcomeUnknown: The response to a request that is not repeatable was lost.
        """
        return self._run(queries.post(self._pool, path, document, repeatable=repeatable))

    def items(
        self, path: str, *, limit: int | None = None, **query: str | int | None
    ) -> Generator[Json]:
        """Yield the items of all pages of a list, or only the first ``limit`` items.

        Raises:
            ApiProblem: An account's statement or transactions were requested without a start, and
                would reach into blocks that all nodes have deleted (code ``pruned``). With
                ``order="asc"`` this is raised at once, and otherwise after the last item.
        """
        return self._iterate(queries.items(self._pool, path, limit, query), self._perform)

    def download(self, path: str, **query: str | int | None) -> bytes:
        """Return a block or a proof in its binary form, or a statement as a CSV file."""
        return self._run(queries.download(self._pool, path, query))

    def snapshot(self) -> Generator[bytes]:
        """Yield the file of ``GET /v1/snapshot`` in pieces. ``mbi node restore`` verifies it.

        Raises:
            ApiProblem: The node does not send snapshots to this client.
            Unreachable: The node cannot send a snapshot now, or the download was interrupted.
        """
        return self._iterate(queries.snapshot(self._pool), self._perform)

    # --- Carrying out steps -----------------------------------------------------------------------

    def _run[T](self, steps: Steps[T]) -> T:
        """Perform all steps of a generator, and return its return value."""
        with closing(steps):
            try:
                step = next(steps)
                while True:
                    try:
                        result = self._perform(step)
                    except Exception as error:  # Only the generator knows what was sent.
                        step = steps.throw(error)
                    else:
                        step = steps.send(result)
            except StopIteration as stop:
                value: T = stop.value
                return value

    def _iterate(self, steps: Steps[None], perform: Callable[[Step], Any]) -> Generator[Any]:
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
                result = perform(step)

    def _perform(self, step: Step) -> Any:
        """Perform one step and return its result, if it has one."""
        match step:
            case Exchange():
                return self._connections.exchange(step)
            case Read(stream):
                return stream.read()
            case Sleep(seconds):
                time.sleep(seconds)
            case Gather(generators):
                for steps in generators:
                    self._run(steps)
            case Share(steps=steps):
                return self._run(steps)
            case Attempt(parcel):
                return self._run(attempt_alone(self._pool, parcel))
        return None

    def _listen(self, steps: Steps[None]) -> Generator[Any]:
        """Return a stream that the next ``close`` ends, even if it has not been iterated yet."""
        return self._iterate(steps, partial(self._perform_unless_closed, self._close_count))

    def _perform_unless_closed(self, close_count: int, step: Step) -> Any:
        """Perform one step of a stream of events, so that ``close`` can end the wait."""
        self._require_not_closed_since(close_count)
        match step:
            case Read(BlockingStream() as stream):
                self._reading.add(stream)
                try:
                    # A `close` just before the stream was added has not interrupted it.
                    self._require_not_closed_since(close_count)
                    return stream.read()
                finally:
                    self._reading.remove(stream)
                    self._require_not_closed_since(close_count)
            case Exchange() | Sleep():
                # Nothing can interrupt a name lookup or a connection attempt. Another thread
                # therefore waits for it, and is left behind until its timeout if the client closes.
                outcome = _start_in_thread(partial(self._perform, step))
                while True:
                    done, _ = futures.wait([outcome], timeout=CLOSE_POLL_S)
                    self._require_not_closed_since(close_count)
                    if done:
                        return outcome.result()
        return None

    def _require_not_closed_since(self, close_count: int) -> None:
        if self._close_count != close_count:
            raise UsageError(streams.CLIENT_CLOSED)


def believe_decimals(client: Client) -> None:
    """Let a client sign with any decimals that its nodes claim, as a test's own network may."""
    client._pool.believes_decimals = True  # noqa: SLF001 - its own module


def run_steps[T](client: Client, function: Callable[..., Steps[T]], *arguments: object) -> T:
    """Run ``function(pool, *arguments)`` with a client's nodes, for the ``mbi`` command."""
    return client._run(function(client._pool, *arguments))  # noqa: SLF001 - its own module


def submit_all(
    client: Client, transactions: Sequence[Transaction]
) -> list[Receipt | TransactionError]:
    """Send signed transactions as :meth:`Account.send_many` would, for the ``mbi`` command."""
    return run_steps(client, submit_many, transactions)


def _start_in_thread[T](function: Callable[[], T]) -> futures.Future[T]:
    """Call a function in a daemon thread. An executor's thread would delay the program's exit."""
    outcome: futures.Future[T] = futures.Future()

    def run() -> None:
        try:
            outcome.set_result(function())
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome


class Account:
    """An account that sends transactions. Create it with :meth:`Client.account`.

    Each method returns when the outcome is final.
    """

    def __init__(self, sender: Sender, run: Callable[[Steps[Any]], Any]) -> None:
        self.address = sender.address
        """The account's address, ``mbi1...``."""
        self._sender = sender
        self._run = run

    def __repr__(self) -> str:
        return f"Account({self.address!r})"

    def send(
        self,
        *operations: "ops.Operation",  # noqa: UP037 - quoted for inspect.signature
        memo: str = "",
        idempotency_key: str | None = None,
        secret_is_public: bool = False,
    ) -> Receipt:
        """Sign and submit one transaction, whose operations take effect together or not at all.

        Args:
            *operations: From 1 to 100 operations.
            memo: Public text of at most 256 bytes.
            idempotency_key: A public name for this request, such as an invoice number. With it, the
                request takes effect at most once, even if it is sent again. :class:`mbi.Request`
                gives its form.
            secret_is_public: Send the secret of a hash lock without :meth:`Client.check_claims`.
                This is for the second claimant of a swap, who has read it on the other ledger.

        Returns:
            The receipt. If the same request with the same idempotency key has taken effect before,
            this is the receipt of that earlier transaction.

        Raises:
            UsageError: An argument is invalid, so nothing was sent.
            TransactionError: This attempt had no effect. The error's ``reason`` gives the cause. An
                earlier attempt may still succeed until another request uses its idempotency key.
                Only a request with a key is signed again if its transaction expires.
            Unreachable: No node accepted the transaction in time, so this attempt had no effect.
            OutcomeUnknown: The transaction may have taken effect, or may still do so.
        """
        request = Request(
            *operations,
            memo=memo,
            idempotency_key=idempotency_key,
            secret_is_public=secret_is_public,
        )
        receipt: Receipt = self._run(self._sender.send(request))
        return receipt

    def pay(
        self,
        to: str,
        amount: "ops.Amount",  # noqa: UP037 - quoted for inspect.signature
        asset: str,
        *,
        memo: str = "",
        idempotency_key: str | None = None,
    ) -> Receipt:
        """Send a single transfer (protocol section 4.4).

        Args:
            to: The recipient's address, ``mbi1...``.
            amount: A decimal number, as ``"12.50"`` or a ``Decimal``. To count the asset's smallest
                unit instead, pass ``MinorUnits(1250)``.
            asset: The asset id, such as ``issuer/MYR``.
            memo: Public text of at most 256 bytes.
            idempotency_key: See :meth:`send`.

        Returns:
            The receipt.

        Raises:
            MbiError: See :meth:`send`.
        """
        from mbi.ops import Transfer

        transfer = Transfer(to=to, asset=asset, amount=amount)
        return self.send(transfer, memo=memo, idempotency_key=idempotency_key)

    def give_up(self, idempotency_key: str) -> Receipt:
        """Make sure that a request can never take effect.

        Call this before a refund outside the ledger or from another account. A refund from this
        account should use the request's own key instead, which is impossible after this call.

        This uses up the key with a transaction that has no operations (protocol section 2.8). It is
        safe to repeat. Never give up a submitted claim of a hash lock, whose secret is already out.

        Returns:
            The receipt of giving up. No request with this key has taken effect, or ever will. Like
            any receipt, this is the node's word.

        Raises:
            IdempotencyConflict: It is too late. The error's ``transaction_id`` names the
                transaction that has succeeded with this key.
            OutcomeUnknown: The key may not be given up. Do not refund, and repeat this call.
            UsageError: The key is malformed, or the nodes serve another chain.
        """
        receipt: Receipt = self._run(self._sender.give_up(idempotency_key))
        return receipt

    def send_many(self, requests: Iterable[Request]) -> list[Receipt | TransactionError]:
        """Send each request in its own transaction, in batches of up to 1,000.

        The requests can be executed in any order, and each succeeds or fails on its own.

        Returns:
            The receipt or the error of each request, in the order of the requests. If a
            ``replayed`` receipt has no height and no events, pass its id to :meth:`Client.receipt`.

        Raises:
            UsageError: A request is invalid, or two share an idempotency key or the secret of a
                hash lock. Nothing was sent.
            Unreachable: No node accepted any transaction in time.
            OutcomeUnknown: Some outcomes are unknown. The error's ``results`` has the known ones.
                Once anything may have been sent, it replaces any other error, such as a signer's.
        """
        results: list[Receipt | TransactionError] = self._run(self._sender.send_many(requests))
        return results
