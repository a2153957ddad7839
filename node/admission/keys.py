"""Validates the public keys in operations without blocking the event loop.

One transaction can hold 1,600 keys, and validating them takes over 100 ms. Admission therefore
validates keys last and in a separate queue, so that transactions without keys are not delayed. Work
is measured in *weight*, an estimate of CPU time (``ledger.weight``).
"""

import asyncio

from msgspec.structs import replace

from ledger.transaction import DecodedTransaction
from node.core.clock import CpuTimers


class KeyValidator:
    """Validates public keys, and yields to the event loop after every ``slice_weight`` of work."""

    def __init__(self, cpu_timers: CpuTimers, slice_weight: int) -> None:
        self._cpu_timers = cpu_timers
        self._slice_weight = slice_weight
        self._weight_since_yield = 0

    async def validate(self, decoded: DecodedTransaction) -> DecodedTransaction:
        """Run the checks that ``decode_transaction(..., validate_keys=False)`` skipped.

        Returns:
            The transaction with ``has_unvalidated_keys`` cleared.

        Raises:
            LedgerError: An operation that contains keys is invalid.
        """
        if not decoded.has_unvalidated_keys:
            return decoded
        for operation in decoded.transaction.operations:
            if not operation.validates_keys:
                continue
            if self._weight_since_yield >= self._slice_weight:
                self._weight_since_yield = 0
                await asyncio.sleep(0)
            self._weight_since_yield += operation.weight()
            with self._cpu_timers.measure("checks"):
                operation.validate()
        return replace(decoded, has_unvalidated_keys=False)
