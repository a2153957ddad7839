"""Packs the transactions of several calls into a batch, and signs them.

A batch is one attempt at one node. It has no deadline and is never repeated: each call decides for
itself what follows (:mod:`mbi.sdk.sending.delivery`).
"""

import math
import time
from typing import Final

from ledger.weight import BLOCK_WEIGHT_MAX
from mbi.errors import copy_for_caller
from mbi.sdk import queries
from mbi.sdk.sending.parcels import Parcel
from mbi.sdk.sending.submissions import Phase, Submission
from mbi.sdk.steps import Steps
from mbi.sdk.transport.pool import NodePool
from mbi.sdk.transport.retries import NodeFailure

BATCH_TRANSACTIONS_MAX: Final = 1000
"""The most transactions that a node takes in one request."""
ACCOUNT_WEIGHT_MAX: Final = BLOCK_WEIGHT_MAX // 2
"""A node's quota for the pending transactions of one account, which is about 1,900 payments with
idempotency keys. It also limits the weight of a batch."""
SIGNING_S_MAX: Final = 1.0
"""Time after which a batch takes no more signatures, so that a slow signer lets nothing age."""


class Batch:
    """The transactions of one attempt, which is the one that the ``first`` parcel would make alone.

    The errors of nodes and signers are stored in the parcels that they concern.
    """

    def __init__(self, pool: NodePool, first: Parcel) -> None:
        self.pool = pool
        self.node = first.retries.choose(pool.nodes)
        self.retries = first.retries
        """The earlier failures of the first call. The batch records nothing in it."""
        self.entries: dict[Parcel, list[Submission]] = {}
        self.is_full = False
        self.signing_s = 0.0
        """The time that the signers have taken."""
        self._bytes_max = pool.request_size.bytes_max
        self._count = 0
        self._bytes = 0
        self._weight = 0

    @property
    def has_slow_signer(self) -> bool:
        """Whether signing has used up its time."""
        return self.signing_s >= SIGNING_S_MAX

    def add(self, parcel: Parcel, account_room: float = math.inf) -> bool:
        """Take as many of a parcel's due submissions as fit, and return whether any did.

        ``account_room`` is the weight that the parcel's account may still have pending.
        """
        is_same_attempt = (
            parcel.retries.choose(self.pool.nodes) is self.node
            and parcel.retries.is_patient == self.retries.is_patient
        )
        if not is_same_attempt:
            return False
        bytes_max = min(self._bytes_max, parcel.bytes_max)
        taken = []
        for submission in parcel.due():
            decoded = submission.transaction.decoded
            self.is_full = self._count > 0 and (
                self._count == BATCH_TRANSACTIONS_MAX
                or self._bytes + len(decoded.wire) > bytes_max
                or self._weight + decoded.weight > ACCOUNT_WEIGHT_MAX
            )
            if self.is_full or decoded.weight > account_room:
                break
            self._count += 1
            self._bytes += len(decoded.wire)
            self._weight += decoded.weight
            account_room -= decoded.weight
            taken.append(submission)
        if not taken:
            return False
        self.entries[parcel] = taken
        self._bytes_max = bytes_max
        if not parcel.is_started:
            del parcel.submissions[parcel.submissions.index(taken[-1]) + 1 :]
        return True

    def sign(self) -> Steps[list[Parcel]]:
        """Sign what is unsigned. Remove and return the new parcels for which no time was left."""
        unsigned = [
            parcel
            for parcel, submissions in self.entries.items()
            if any(item.phase is Phase.UNSIGNED for item in submissions)
        ]
        if unsigned:
            try:
                until_ms = yield from queries.expiry_ms(self.pool, self.node, self.retries)
            except NodeFailure as failure:  # Posting the rest would wait for this node again.
                fail(list(self.entries), failure)
            except Exception as error:
                fail(unsigned, error)
            else:
                self._sign_until_slow(unsigned, until_ms)
        postponed = []
        were_unsigned = set(unsigned)
        for parcel in self.entries:
            if parcel.is_started or parcel.failure or not parcel.unsettled():
                continue
            signed = [item for item in parcel.submissions if item.phase is not Phase.UNSIGNED]
            if signed:
                parcel.submissions = signed
                parcel.is_started = True
                if parcel in were_unsigned:
                    # Otherwise an outage would cost one timeout for each round of queued calls.
                    parcel.deadline.restart(less_s=parcel.stalled_s)
            else:
                postponed.append(parcel)
        for parcel in postponed:
            del self.entries[parcel]
        return postponed

    def _sign_until_slow(self, parcels: list[Parcel], until_ms: int) -> None:
        start_s = time.monotonic()
        for parcel in parcels:
            for submission in self.entries[parcel]:
                has_ended = parcel.error is not None or parcel.is_cancelled()
                if has_ended or submission.phase is not Phase.UNSIGNED:
                    continue
                try:
                    parcel.context.run(submission.sign, until_ms)
                except KeyboardInterrupt, SystemExit:
                    raise
                except BaseException as error:  # A signer can even raise asyncio's cancellation.
                    parcel.error = error
                self.signing_s = time.monotonic() - start_s
                if self.has_slow_signer:
                    return


def fail(parcels: list[Parcel], error: Exception) -> None:
    """Tell calls about the error of their attempt. They can retry only after a ``NodeFailure``."""
    for parcel in parcels:
        if isinstance(error, NodeFailure):
            parcel.failure = error
        else:
            parcel.error = error if len(parcels) == 1 else copy_for_caller(error)
