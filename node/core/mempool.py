"""The mempool holds validated transactions until they are in a final block.

A transaction enters after its encoding, its sender's authority and its signatures have been
checked. It leaves when its block is final, or when no block can include it any more. In the second
case, the mempool remembers the reason so that the client can look it up by transaction id.

Organisations share the mempool and the space in a block in proportion to their weights, so that
none can starve the others. The mempool limits the total number of transactions, the number per
sender, and the total size. It reads no clock and does no I/O.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import filterfalse, islice, repeat
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from ledger.block import TRANSACTION_BYTES_MAX
from ledger.block_rules import NONCE_PERIOD_MS
from ledger.errors import Expired, TooLarge
from ledger.records import Parameters
from ledger.transaction import DecodedTransaction
from ledger.values import TIME_MS_MAX, Digest, TimeMs, time_text

TRANSACTIONS_MAX: Final = 20_000
"""Limit on pending transactions, which bounds memory. Admission control stops local submissions
earlier, at :attr:`Mempool.admission_limit`. Gossiped transactions may fill the rest."""
BYTES_MAX: Final = 32 * 1024 * 1024
"""Limit on the total wire size. It is nine times the size of a mempool full of transfers, so only
large transactions reach it."""
SMALL_TRANSACTION_BYTES: Final = 1024
"""Transactions up to this size are exempt from ``BYTES_MAX``. Otherwise one account could block all
payments by sending large transactions."""
SENDER_TRANSACTIONS_MAX: Final = 2_048
"""Limit on the pending transactions of one account: half of the largest block."""
DROP_REASONS_MAX: Final = 100_000
"""Number of dropped transactions whose reason is remembered. The oldest are evicted first."""
ARRIVAL_TIMES_KEPT: Final = 20_000
"""Minimum number of final transactions whose arrival time is remembered for the API."""
FREE_SHARE_DIVISOR: Final = 2
"""An organisation may exceed its share while the mempool is less than half full."""
GOSSIP_HEADROOM_PERCENT: Final = 25
"""Percentage by which gossiped transactions may exceed each limit."""
TURN_TRANSACTIONS: Final = 16
"""Transactions that an organisation of weight 1 adds to a block in one round-robin turn."""
THROUGHPUT_WINDOW_S: Final = 5
"""Period over which throughput is measured. It covers several blocks even on a degraded network."""
ADMISSION_LIMIT_MIN: Final = 4_096
"""Lower bound of :attr:`Mempool.admission_limit`: one full block. An idle or briefly slow network
has a low measured throughput, which must not throttle the next burst."""


class Dropped(NamedTuple):
    """The reason why a formerly pending transaction can never become final.

    Clients rely on this verdict and may sign the payment again, so it must be certain.
    """

    stage: Literal["rejected", "expired"]
    code: str
    detail: str


class CapacityRejection(NamedTuple):
    """The error code and message for a transaction that does not fit into the mempool now."""

    code: str
    detail: str


class Entry(Struct, frozen=True, gc=False):
    """A pending transaction, its sender's organisation, and the time at which it was admitted."""

    transaction: DecodedTransaction
    organisation: str
    received_ms: TimeMs


class Mempool:
    """Pending transactions, in one FIFO queue per organisation."""

    def __init__(self, weights: Mapping[str, int]) -> None:
        """Create an empty mempool. See :meth:`set_weights` for ``weights``."""
        self.set_weights(weights)
        self._by_hash: dict[Digest, Entry] = {}
        self._by_id: dict[Digest, Entry] = {}
        self._by_nonce_key: dict[bytes, Entry] = {}
        self._queues: defaultdict[str, dict[Digest, Entry]] = defaultdict(dict)
        """The queue of each organisation. The next block starts with the first queue."""
        self._count_by_sender: dict[bytes, int] = {}
        self._drop_reasons: OrderedDict[Digest, Dropped] = OrderedDict()
        self._arrivals_ms: dict[Digest, TimeMs] = {}
        """Arrival times of recently finalized transactions, by transaction id."""
        self._older_arrivals_ms: dict[Digest, TimeMs] = {}
        """The previous generation of ``_arrivals_ms``, which is evicted as a whole."""
        self._earliest_expiry_ms = TimeMs(TIME_MS_MAX)
        """A lower bound on the ``until_ms`` of all pending transactions."""
        self._finalized_by_second: Counter[int] = Counter()
        """Number of transactions finalized in each second of the throughput window."""
        self.bytes = 0
        """Total wire size of the pending transactions."""

    def set_weights(self, weights: Mapping[str, int]) -> None:
        """Set the throughput weight of each organisation. An unlisted organisation has weight 1.

        Pending transactions stay, even if their organisation now exceeds its share.
        """
        self._weights = weights
        self._weight_total = max(1, sum(weights.values()))

    # ------------------------------------------------------------------ lookups

    def __len__(self) -> int:
        return len(self._by_hash)

    def get(self, wire_hash: Digest) -> Entry | None:
        """Return the pending transaction with this wire hash, which covers the signatures."""
        return self._by_hash.get(wire_hash)

    def get_by_id(self, transaction_id: Digest) -> Entry | None:
        """Return the pending transaction with this id, which does not cover the signatures."""
        return self._by_id.get(transaction_id)

    def get_by_nonce_key(self, nonce_key: bytes) -> Entry | None:
        """Return the pending transaction with this sender and nonce."""
        return self._by_nonce_key.get(nonce_key)

    def find(self, wire_hashes: Iterable[Digest]) -> dict[Digest, DecodedTransaction]:
        """Return the pending transactions among ``wire_hashes``, by wire hash."""
        get = self._by_hash.get
        return {
            digest: entry.transaction
            for digest in wire_hashes
            if (entry := get(digest)) is not None
        }

    def are_nonces_free(self, nonce_keys: set[bytes]) -> bool:
        """Return whether no pending transaction uses any of these nonce keys."""
        return self._by_nonce_key.keys().isdisjoint(nonce_keys)

    def received_ms(self, transaction_id: Digest) -> TimeMs | None:
        """Return when a recently finalized transaction entered this mempool, if it ever did."""
        return self._arrivals_ms.get(transaction_id) or self._older_arrivals_ms.get(transaction_id)

    def drop_reason(self, transaction_id: Digest) -> Dropped | None:
        """Return why a transaction was dropped, if the reason is still remembered."""
        return self._drop_reasons.get(transaction_id)

    def oldest(self, count: int) -> list[Entry]:
        """Return up to ``count`` pending transactions, oldest first."""
        return list(islice(self._by_hash.values(), count))

    def pending_count(self, organisation: str) -> int:
        """Return the number of pending transactions of an organisation."""
        return len(self._queues.get(organisation, ()))

    def by_organisation(self) -> dict[str, int]:
        """Return the number of pending transactions of each organisation that has any."""
        return {name: len(queue) for name, queue in sorted(self._queues.items()) if queue}

    # ------------------------------------------------------------------ capacity

    def has_room(self, senders: Sequence[bytes]) -> bool:
        """Return whether a group of transactions, given by their senders, is far from every limit.

        If so, the caller can skip :meth:`capacity_rejection` for the whole group.
        """
        pending = len(self._by_hash) + len(senders)
        busiest_sender = max(map(self._count_by_sender.get, senders, repeat(0)), default=0)
        return (
            busiest_sender + len(senders) <= SENDER_TRANSACTIONS_MAX
            and pending * FREE_SHARE_DIVISOR < TRANSACTIONS_MAX
            and self.bytes + TRANSACTION_BYTES_MAX <= BYTES_MAX
        )

    def capacity_rejection(
        self, transaction: DecodedTransaction, organisation: str, *, from_peer: bool = False
    ) -> CapacityRejection | None:
        """Check one transaction against the limits of the mempool.

        Gossiped transactions get extra headroom. If this node rejected them, it would have to fetch
        them for the peer's next proposal, at the time when it is busiest. The organisation's share
        is checked only for gossip, because admission control has already checked it for a local
        submission.

        Args:
            transaction: The transaction to add.
            organisation: The organisation of its sender.
            from_peer: Whether the transaction arrived by gossip.

        Returns:
            The reason for a rejection, or None if the transaction fits.
        """
        pending = len(self._by_hash)
        size = len(transaction.wire)
        percent = 100 + GOSSIP_HEADROOM_PERCENT if from_peer else 100
        exceeds_bytes = (
            size > SMALL_TRANSACTION_BYTES and 100 * (self.bytes + size) > BYTES_MAX * percent
        )
        if 100 * pending >= TRANSACTIONS_MAX * percent or exceeds_bytes:
            return CapacityRejection(
                "mempool_full",
                f"the mempool holds {pending} transactions and {self.bytes} bytes, and its limits "
                f"are {TRANSACTIONS_MAX} transactions and {BYTES_MAX} bytes; retry later",
            )
        sender_count = self._count_by_sender.get(transaction.transaction.sender, 0)
        if 100 * sender_count >= SENDER_TRANSACTIONS_MAX * percent:
            return CapacityRejection(
                "sender_quota",
                f"this account has reached the limit of {SENDER_TRANSACTIONS_MAX} pending "
                "transactions; retry later",
            )
        if from_peer and pending * FREE_SHARE_DIVISOR >= TRANSACTIONS_MAX:
            organisation_count = self.pending_count(organisation)
            share = self.share(organisation, TRANSACTIONS_MAX)
            if 100 * organisation_count >= share * percent:
                return CapacityRejection(
                    "mempool_full",
                    f"organisation {organisation} has {organisation_count} pending transactions, "
                    f"and its share is {share} while the mempool is half full or more; retry later",
                )
        return None

    def share(self, organisation: str, slots: int) -> int:
        """Return an organisation's weighted share of ``slots``, which is at least 1."""
        return max(1, slots * self._weights.get(organisation, 1) // self._weight_total)

    @property
    def admission_limit(self) -> int:
        """The mempool size at which admission control stops local submissions (ADR 0022).

        The limit is the number of transactions that the network can finalize in one second. A
        longer queue adds latency but no throughput, and most clients prefer a prompt rejection. The
        estimate uses the best second in the window, because the other seconds may have had little
        load. The limit never exceeds the size at which peers start to enforce organisation shares.
        """
        best_throughput = max([ADMISSION_LIMIT_MIN, *self._finalized_by_second.values()])
        return min(TRANSACTIONS_MAX // FREE_SHARE_DIVISOR, best_throughput)

    # ------------------------------------------------------------------ adding and removing

    def add(self, transaction: DecodedTransaction, organisation: str, now_ms: TimeMs) -> None:
        """Add a validated transaction without checking the limits.

        The caller checks capacity once per group, so a group may overshoot ``BYTES_MAX``.

        Args:
            transaction: The transaction. No pending transaction may have the same nonce key.
            organisation: The organisation of its sender.
            now_ms: The current time, recorded as the arrival time.
        """
        entry = Entry(transaction, organisation, now_ms)
        body = transaction.transaction
        self._by_hash[transaction.wire_hash] = entry
        self._by_id[transaction.id] = entry
        self._by_nonce_key[transaction.nonce_key] = entry
        self._queues[organisation][transaction.wire_hash] = entry
        self._count_by_sender[body.sender] = self._count_by_sender.get(body.sender, 0) + 1
        self.bytes += len(transaction.wire)
        if body.until_ms < self._earliest_expiry_ms:
            self._earliest_expiry_ms = body.until_ms

    def _remove(self, wire_hash: Digest) -> Entry | None:
        entry = self._by_hash.pop(wire_hash, None)
        if entry is None:
            return None
        transaction = entry.transaction
        sender = transaction.transaction.sender
        del self._by_id[transaction.id]
        del self._by_nonce_key[transaction.nonce_key]
        del self._queues[entry.organisation][wire_hash]
        remaining = self._count_by_sender[sender] - 1
        if remaining:
            self._count_by_sender[sender] = remaining
        else:
            del self._count_by_sender[sender]
        self.bytes -= len(transaction.wire)
        return entry

    def remove_finalized(
        self, transactions: Sequence[DecodedTransaction], now_ms: TimeMs
    ) -> list[float]:
        """Remove the transactions of a final block, and pending ones that use the same nonces.

        Returns:
            For each of the block's transactions that was pending here, the seconds since its
            arrival.
        """
        latencies_s = []
        for transaction in transactions:
            entry = self._remove(transaction.wire_hash)
            if entry is None:
                self._drop_conflicting(transaction)
            else:
                latencies_s.append((now_ms - entry.received_ms) / 1000)
                self._arrivals_ms[transaction.id] = entry.received_ms
        if len(self._arrivals_ms) > ARRIVAL_TIMES_KEPT:
            self._older_arrivals_ms = self._arrivals_ms
            self._arrivals_ms = {}
        self._finalized_by_second[now_ms // 1000] += len(transactions)
        self.advance_throughput_window(now_ms)
        return latencies_s

    def advance_throughput_window(self, now_ms: TimeMs) -> None:
        """Discard throughput measurements that are older than the window."""
        last_stale_second = now_ms // 1000 - THROUGHPUT_WINDOW_S
        for second in list(self._finalized_by_second):
            if second <= last_stale_second:
                del self._finalized_by_second[second]

    def _drop_conflicting(self, finalized: DecodedTransaction) -> None:
        """Drop the pending transaction, if any, that has the nonce key of a finalized one."""
        entry = self._by_nonce_key.get(finalized.nonce_key)
        if entry is None:
            return
        pending = entry.transaction
        self._remove(pending.wire_hash)
        # The ledger releases a nonce at the end of the period in which its transaction expires. A
        # transaction that is valid beyond that period could still become final, so it must not be
        # reported as rejected.
        pending_period = pending.transaction.until_ms // NONCE_PERIOD_MS
        finalized_period = finalized.transaction.until_ms // NONCE_PERIOD_MS
        if pending.id != finalized.id and pending_period <= finalized_period:
            detail = f"transaction {finalized.id.hex()} used the sender's nonce first"
            self._record_drop(pending.id, Dropped("rejected", "nonce_used", detail))

    def expire(self, final_ms: TimeMs) -> list[Digest]:
        """Drop the transactions that expired before ``final_ms``, and return their ids.

        ``final_ms`` is the timestamp of the latest final block. The local clock cannot decide
        expiry, because another leader may include a transaction until a later block is final.
        """
        if final_ms <= self._earliest_expiry_ms:
            return []
        # A full scan costs 0.1 us per transaction, which is cheaper than maintaining a heap.
        transactions = [entry.transaction for entry in self._by_hash.values()]
        expired = [item for item in transactions if item.transaction.until_ms < final_ms]
        for transaction in expired:
            self._remove(transaction.wire_hash)
            detail = (
                f"the transaction was valid until {time_text(transaction.transaction.until_ms)}, "
                f"and a block dated {time_text(final_ms)} is final; sign it again"
            )
            self._record_drop(transaction.id, Dropped("expired", Expired.code, detail))
        expiries_ms = (entry.transaction.transaction.until_ms for entry in self._by_hash.values())
        self._earliest_expiry_ms = min(expiries_ms, default=TimeMs(TIME_MS_MAX))
        return [transaction.id for transaction in expired]

    def apply_parameters(self, parameters: Parameters, now_ms: TimeMs) -> None:
        """Drop the transactions that no block may include under new network parameters."""
        size_max = min(parameters.transaction_bytes_max, parameters.block_bytes_max)
        latest_expiry_ms = now_ms + parameters.validity_window_ms
        for wire_hash, entry in list(self._by_hash.items()):
            transaction = entry.transaction
            size = len(transaction.wire)
            if size > size_max:
                detail = f"the transaction has {size} bytes, and the limit is now {size_max} bytes"
                self._record_drop(transaction.id, Dropped("rejected", TooLarge.code, detail))
                self._remove(wire_hash)
            elif transaction.transaction.until_ms > latest_expiry_ms:
                # No reason is recorded, because the transaction becomes valid again later.
                self._remove(wire_hash)

    def _record_drop(self, transaction_id: Digest, reason: Dropped) -> None:
        self._drop_reasons[transaction_id] = reason
        if len(self._drop_reasons) > DROP_REASONS_MAX:
            self._drop_reasons.popitem(last=False)

    # ------------------------------------------------------------------ filling blocks

    def select(
        self,
        transactions_max: int,
        bytes_max: int,
        excluded: Iterable[set[Digest]],
        time_ms: TimeMs,
    ) -> list[DecodedTransaction]:
        """Choose the transactions for a block by weighted round-robin between organisations.

        In each turn, an organisation adds up to ``weight * TURN_TRANSACTIONS`` transactions, oldest
        first. Every call starts with the next organisation.

        Args:
            transactions_max: The largest number of transactions to choose.
            bytes_max: The largest total wire size to choose.
            excluded: Sets of wire hashes to skip, one for each unexecuted ancestor of the block.
            time_ms: The block's timestamp. Transactions that expire before it are skipped.

        Returns:
            The transactions in block order. They stay in the mempool until the block is final.
        """
        excluded_hashes: set[Digest] = set().union(*excluded)
        queues = [
            (self._weights.get(organisation, 1) * TURN_TRANSACTIONS, iter(queue.values()))
            for organisation, queue in self._queues.items()
        ]
        if self._queues:
            first_organisation = next(iter(self._queues))
            self._queues[first_organisation] = self._queues.pop(first_organisation)
        chosen: list[DecodedTransaction] = []
        bytes_left = bytes_max
        while queues:
            unfinished = []
            for turn_size, queue in queues:
                added = 0
                for entry in queue:
                    transaction = entry.transaction
                    is_expired = transaction.transaction.until_ms < time_ms
                    if is_expired or transaction.wire_hash in excluded_hashes:
                        continue
                    bytes_left -= len(transaction.wire)
                    if bytes_left < 0 or len(chosen) == transactions_max:
                        return chosen
                    chosen.append(transaction)
                    added += 1
                    if added == turn_size:
                        unfinished.append((turn_size, queue))
                        break
            queues = unfinished
        return chosen

    def has_pending_outside(
        self, excluded: Sequence[set[Digest]], since_ms: TimeMs, until_ms: TimeMs | None = None
    ) -> bool:
        """Return whether a transaction is pending that is in none of the ``excluded`` sets.

        Args:
            excluded: Sets of wire hashes, one for each block that may still become final.
            since_ms: Ignore transactions that expire before this time.
            until_ms: If given, ignore transactions that expire at or after this time.

        Returns:
            True if at least one such transaction is pending.
        """
        excluded_count = sum(len(hashes) for hashes in excluded)
        if until_ms is None:
            if since_ms <= self._earliest_expiry_ms and len(self) > excluded_count:
                return True
            until_ms = TimeMs(TIME_MS_MAX + 1)
        # Search from the newest transaction, which is the least likely to be in a block.
        candidates: Iterable[Digest] = reversed(self._by_hash)
        for hashes in excluded:
            candidates = filterfalse(hashes.__contains__, candidates)
        entries = (self._by_hash[digest] for digest in candidates)
        return any(
            since_ms <= entry.transaction.transaction.until_ms < until_ms for entry in entries
        )
