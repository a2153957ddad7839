"""Validates transactions from clients and peers, and adds them to the mempool.

Transactions wait in the validation queue undecoded. They leave it in groups, and each group passes
through these steps, cheapest first:

1. Decode each transaction and check its nonce, expiry and sender's authority.
2. Verify the signatures of the whole group together.
3. Check any new public keys in the operations. This is expensive, so it is done only for
   transactions that an account has really signed.
4. Add the valid transactions to the mempool and publish them to peers.

Every rejection is counted by its error code.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from time import monotonic
from typing import Final

from consensus.ports import PeerId
from ledger.errors import InvalidSignature, LedgerError
from ledger.execution import AdmissionRules as AdmissionRules
from ledger.transaction import DecodedTransaction, decode_transaction, signature_items, wire_hash
from ledger.values import Digest
from node.admission.control import RETRY_AFTER_S, AdmissionControl
from node.admission.queue import Submission, SubmitResult, ValidationQueue
from node.core.shared import Core
from node.core.threads import Verifier

SLICE_BYTES: Final = 48 * 1024
"""Bytes that are decoded before yielding to the event loop. A slice takes 2 ms for payments, and up
to 0.1 s if it is full of public keys."""
CONCURRENT_GROUPS_MAX: Final = 2
"""Number of groups that are validated at once. The second group keeps the verifier thread busy
while the first is added to the mempool. It starts only when it is full, so that single submissions
still accumulate into groups."""

Candidate = tuple[Submission, DecodedTransaction]
"""A decoded submission that has passed the steps so far."""


class Admission:
    """The entry point for transactions from clients, from gossip and from fetched blocks."""

    def __init__(
        self,
        core: Core,
        verifier: Verifier,
        *,
        publish: Callable[[Sequence[bytes], PeerId | None], None],
        penalize: Callable[[PeerId, str], None],
        on_admitted: Callable[[], None],
    ) -> None:
        """Create the pipeline. Nothing is validated until :meth:`run` is started.

        Args:
            core: The shared state of the node.
            verifier: Verifies signatures.
            publish: Gossips admitted transactions. It also receives the peer that sent them, or
                None for local submissions.
            penalize: Penalizes a peer, with an error code as the reason.
            on_admitted: Called after each group that added transactions to the mempool.
        """
        self.rejected: Counter[str] = Counter()
        """Number of rejected transactions since the node started, by error code."""
        self._core = core
        self._verifier = verifier
        self._publish = publish
        self._penalize = penalize
        self._on_admitted = on_admitted
        self._queue = ValidationQueue()
        self._control = AdmissionControl(core, self._queue, self.rejected)
        self._active_groups = 0
        self._queue_changed = asyncio.Event()
        self._admitted = asyncio.Event()
        """An event that is set and then replaced when transactions enter the mempool."""
        self._last_admitted_s = 0.0

    @property
    def idle_s(self) -> float:
        """Seconds since a transaction last entered the mempool, or 0 while any is in flight."""
        if self._queue.in_flight:
            return 0.0
        return monotonic() - self._last_admitted_s

    async def submit(self, wires: Sequence[bytes]) -> list[SubmitResult]:
        """Validate a client's transactions and add the valid ones to the mempool.

        Queued transactions are still processed if the caller is cancelled.

        Args:
            wires: The encoded, signed transactions.

        Returns:
            One result per transaction, in the same order. A rejection is a result, not an error.
        """
        capacity = await self._control.wait_for_capacity(wires)
        request = self._control.enqueue_request(wires, capacity)
        if len(request.results) < request.size:
            self._queue_changed.set()
            await request.completed
        return [request.results[index] for index in range(request.size)]

    def on_gossip(self, peer: PeerId, wires: Sequence[bytes]) -> None:
        """Queue the transactions of a peer's gossip message for validation."""
        self._control.enqueue_gossip(peer, wires)
        self._queue_changed.set()

    async def run(self) -> None:
        """Validate the queued transactions, group by group, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(CONCURRENT_GROUPS_MAX):
                tasks.create_task(self._process_groups())

    # ------------------------------------------------------------------ the pipeline

    async def _process_groups(self) -> None:
        while True:
            while not self._may_start_group():
                self._queue_changed.clear()
                await self._queue_changed.wait()
            self._active_groups += 1
            await self._process(self._queue.pop_group())
            self._active_groups -= 1
            await asyncio.sleep(0)

    def _may_start_group(self) -> bool:
        if self._active_groups:
            return self._queue.has_full_group()
        return len(self._queue) > 0

    async def _process(self, group: Sequence[Submission], *, urgent: bool = False) -> None:
        """Take a group through all steps, and complete each of its submissions."""
        candidates: list[Candidate] = []
        slice_start = 0
        slice_bytes = 0
        for index, submission in enumerate(group):
            slice_bytes += len(submission.wire)
            if slice_bytes > SLICE_BYTES:
                candidates += self._decode_and_validate(group[slice_start:index])
                slice_start = index
                slice_bytes = len(submission.wire)
                await asyncio.sleep(0)
        candidates += self._decode_and_validate(group[slice_start:])
        candidates = await self._verify_signatures_and_keys(candidates, urgent=urgent)
        if not candidates:
            return
        added = self._add_to_mempool(candidates)
        for source, wires in added.items():
            self._publish(wires, source)
        if added:
            self._admitted.set()
            self._admitted = asyncio.Event()
            self._last_admitted_s = monotonic()
            self._on_admitted()

    def _decode_and_validate(self, submissions: Sequence[Submission]) -> list[Candidate]:
        """Run every check that is cheaper than a signature, and return the passing submissions."""
        core = self._core
        decoded = []
        valid = []
        with core.cpu_timers.measure("checks"):
            for submission in submissions:
                try:
                    transaction = decode_transaction(
                        core.chain_id, submission.wire, submission.wire_hash, validate_keys=False
                    )
                    decoded.append((submission, transaction))
                except LedgerError as error:
                    self._complete(submission, self._reject(None, error.code, str(error)))
            rules = AdmissionRules(core.state, core.now_ms(), core.chain.head().header.time_ms)
            are_all_new = self._are_all_new(decoded)
            has_room = self._has_room(decoded)
            for submission, transaction in decoded:
                result = None if are_all_new else self._duplicate_result(transaction)
                if result is None:
                    try:
                        submission.organisation = rules.validate(transaction).organisation
                    except LedgerError as error:
                        # A transaction that was finalized long ago has also expired. A client that
                        # is told "expired" might pay a second time, so "finalized" comes first.
                        result = self._finalized_result(transaction.id)
                        if result is None:
                            result = self._reject(transaction.id, error.code, str(error))
                if result is None and not has_room:
                    result = self._capacity_result(submission, transaction)
                if result is None:
                    valid.append((submission, transaction))
                else:
                    self._complete(submission, result)
        return valid

    async def _verify_signatures_and_keys(
        self, candidates: Sequence[Candidate], *, urgent: bool
    ) -> list[Candidate]:
        """Return the candidates whose signatures and new public keys are valid."""
        transactions = [transaction for _, transaction in candidates]
        verdicts = await self._verify_signatures(transactions, urgent=urgent)
        valid = []
        slice_bytes = 0
        for (submission, transaction), is_signed in zip(candidates, verdicts, strict=True):
            if not is_signed:
                self._complete(submission, self._reject_signature(transaction))
            elif not transaction.has_unvalidated_keys:
                valid.append((submission, transaction))
            else:
                slice_bytes += len(submission.wire)
                if slice_bytes > SLICE_BYTES:
                    slice_bytes = len(submission.wire)
                    await asyncio.sleep(0)
                try:
                    # Decoding again, now without `validate_keys=False`, checks the keys.
                    with self._core.cpu_timers.measure("checks"):
                        checked = decode_transaction(self._core.chain_id, submission.wire)
                    valid.append((submission, checked))
                except LedgerError as error:
                    self._complete(submission, self._reject(None, error.code, str(error)))
        return valid

    async def _verify_signatures(
        self, transactions: Sequence[DecodedTransaction], *, urgent: bool
    ) -> list[bool]:
        """Return, for each transaction, whether all of its signatures are valid."""
        if not transactions:
            return []
        verdicts = await self._verifier.verify(signature_items(transactions), urgent=urgent)
        has_one_signature_each = len(verdicts) == len(transactions)
        if has_one_signature_each:
            return verdicts
        remaining = iter(verdicts)
        # `tuple` consumes all verdicts of a transaction, even if `all` would stop at the first.
        return [
            all(tuple(islice(remaining, len(transaction.transaction.signatures))))
            for transaction in transactions
        ]

    def _add_to_mempool(self, candidates: Sequence[Candidate]) -> dict[PeerId | None, list[bytes]]:
        """Add verified transactions to the mempool, and return the added ones by source peer."""
        mempool = self._core.mempool
        in_flight = self._queue.in_flight
        added: defaultdict[PeerId | None, list[bytes]] = defaultdict(list)
        with self._core.cpu_timers.measure("checks"):
            # Nonces and capacity are checked again, because blocks and other groups may have taken
            # them while the signatures were verified.
            now_ms = self._core.now_ms()
            are_all_new = self._are_all_new(candidates)
            has_room = self._has_room(candidates)
            for submission, transaction in candidates:
                result = None if are_all_new else self._duplicate_result(transaction)
                if result is None and not has_room:
                    result = self._capacity_result(submission, transaction)
                if result is None:
                    mempool.add(transaction, submission.organisation, now_ms)
                    added[submission.peer].append(submission.wire)
                    if submission.request is None:  # Gossip needs no result.
                        in_flight.discard(submission.wire_hash)
                        continue
                    result = SubmitResult(transaction.id, "accepted")
                self._complete(submission, result)
        return added

    # ------------------------------------------------------------------ single checks

    def _are_all_new(self, candidates: Sequence[Candidate]) -> bool:
        """Return whether the nonce keys are distinct and neither pending nor finalized.

        This is almost always true, and one check per group is much cheaper than calling
        :meth:`_duplicate_result` for each transaction.
        """
        nonce_keys = {transaction.nonce_key for _, transaction in candidates}
        return (
            len(nonce_keys) == len(candidates)
            and self._core.used_nonces.isdisjoint(nonce_keys)
            and self._core.mempool.are_nonces_free(nonce_keys)
        )

    def _has_room(self, candidates: Sequence[Candidate]) -> bool:
        senders = [transaction.transaction.sender for _, transaction in candidates]
        return self._core.mempool.has_room(senders)

    def _capacity_result(
        self, submission: Submission, transaction: DecodedTransaction
    ) -> SubmitResult | None:
        """Return a rejection if the transaction does not fit into the mempool."""
        rejection = self._core.mempool.capacity_rejection(
            transaction, submission.organisation, from_peer=submission.peer is not None
        )
        if rejection is None:
            return None
        return self._reject(transaction.id, rejection.code, rejection.detail, RETRY_AFTER_S)

    def _duplicate_result(self, transaction: DecodedTransaction) -> SubmitResult | None:
        """Return the result for a transaction whose nonce is taken, or None if it is free."""
        pending = self._core.mempool.get_by_nonce_key(transaction.nonce_key)
        if pending is not None:
            if pending.transaction.id == transaction.id:
                return SubmitResult(transaction.id, "known")
            detail = (
                f"nonce {transaction.transaction.nonce} of this sender is used by pending "
                f"transaction {pending.transaction.id.hex()}; choose another nonce"
            )
            return self._reject(transaction.id, "nonce_reserved", detail, RETRY_AFTER_S)
        if transaction.nonce_key not in self._core.used_nonces:
            return None
        finalized = self._finalized_result(transaction.id)
        if finalized is not None:
            return finalized
        detail = "the sender used this nonce in a final transaction; choose another nonce"
        return self._reject(transaction.id, "nonce_used", detail)

    def _finalized_result(self, transaction_id: Digest) -> SubmitResult | None:
        """Return the result for a transaction that is already in the chain, or None."""
        location = self._core.chain.locate_transaction(transaction_id)
        if location is None:
            return None
        return SubmitResult(id=transaction_id, status="finalized", height=location.height)

    # ------------------------------------------------------------------ results

    def _reject_signature(self, transaction: DecodedTransaction) -> SubmitResult:
        # The chain id is signed but not transmitted, so the two causes cannot be told apart.
        detail = (
            "a signature is not valid: the transaction was changed after signing, or was not "
            f"signed for this chain ({self._core.chain_id.hex()}); sign it again"
        )
        return self._reject(transaction.id, InvalidSignature.code, detail)

    def _reject(
        self,
        transaction_id: Digest | None,
        code: str,
        detail: str,
        retry_after_s: int | None = None,
    ) -> SubmitResult:
        """Count a rejection and return its result.

        The rejection is not stored under the transaction id. Another node may accept the same
        transaction, and an attacker could submit a victim's transaction with bad signatures.
        """
        self.rejected[code] += 1
        return SubmitResult(
            id=transaction_id,
            status="rejected",
            code=code,
            detail=detail,
            retry_after_s=retry_after_s,
        )

    def _complete(self, submission: Submission, result: SubmitResult) -> None:
        """Deliver a result to the client, or apply the consequences of a rejection to the peer."""
        self._queue.in_flight.discard(submission.wire_hash)
        request = submission.request
        if request is not None:
            self._queue.local_in_flight[submission.charged_organisation] -= 1
            request.results[submission.index] = result
            # The future is already cancelled if the client has disconnected.
            if len(request.results) == request.size and not request.completed.done():
                request.completed.set_result(None)
        elif submission.peer is not None and result.status == "rejected":
            # An honest peer never sends malformed bytes or a bad signature. All other rejections
            # depend on this node's clock and state, which the peer could not know.
            is_peer_at_fault = result.id is None or result.code == InvalidSignature.code
            if is_peer_at_fault:
                self._penalize(submission.peer, result.code or "malformed")
            else:
                self._control.on_gossip_rejected(submission.peer)

    # ------------------------------------------------------------------ transactions of blocks

    async def prioritize(self, wire_hashes: Iterable[Digest]) -> None:
        """Validate any of these transactions that are queued now, ahead of the rest."""
        wanted = self._queue.in_flight.intersection(wire_hashes)
        if wanted:
            await self._process(self._queue.pop_matching(wanted), urgent=True)

    async def wait_until_pending(self, wire_hashes: Iterable[Digest], timeout_s: float) -> None:
        """Wait for gossip to bring the transactions of a proposal into the mempool.

        Each of them is prioritized when it arrives. The timeout restarts whenever one of them is
        admitted or still being validated. A timeout is not an error: the caller fetches the rest.
        """
        missing = set(wire_hashes)
        deadline_s = monotonic() + timeout_s
        while True:
            await self.prioritize(missing)
            still_missing = missing.difference(self._core.mempool.find(missing))
            has_progressed = len(still_missing) < len(missing)
            if has_progressed or not self._queue.in_flight.isdisjoint(still_missing):
                deadline_s = monotonic() + timeout_s
            if not still_missing or monotonic() >= deadline_s:
                return
            missing = still_missing
            with suppress(TimeoutError):
                async with asyncio.timeout(deadline_s - monotonic()):
                    await self._admitted.wait()

    async def decode_and_verify(self, wires: Sequence[bytes]) -> list[DecodedTransaction]:
        """Decode the fetched transactions of a block, without adding them to the mempool.

        Signatures are verified only for the transactions that are not pending.

        Raises:
            LedgerError: A transaction is malformed or has an invalid signature, which makes the
                block invalid.
        """
        decoded: list[DecodedTransaction] = []
        unverified: list[DecodedTransaction] = []
        slice_bytes = 0
        for wire in wires:
            digest = wire_hash(wire)
            entry = self._core.mempool.get(digest)
            if entry is None:
                transaction = decode_transaction(self._core.chain_id, wire, digest)
                unverified.append(transaction)
            else:
                transaction = entry.transaction
            decoded.append(transaction)
            slice_bytes += len(wire)
            if slice_bytes > SLICE_BYTES:
                slice_bytes = 0
                await asyncio.sleep(0)
        if not all(await self._verify_signatures(unverified, urgent=True)):
            raise InvalidSignature("the block contains a transaction whose signature is not valid")
        return decoded
