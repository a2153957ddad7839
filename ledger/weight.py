"""The constants from which a transaction's *weight* is computed (protocol section 2.7).

The weight estimates the work that a transaction causes on one node, from decoding to storage. It
depends only on the transaction's bytes, so work that depends on the state is charged at its worst
case. Each operation adds up its own weight from these constants in ``Operation.weight``.

One unit is about a microsecond of CPU time on one core of an AMD EPYC server. The constants are
part of the protocol and stay the same on faster or slower hardware. To compare them with measured
CPU time, run ``python -m tools.measure.weights``.
"""

from typing import Final

BASE_WEIGHT: Final = 20
"""Queuing one transaction, and storing its receipt, its position in the chain and its id."""
BYTES_PER_WEIGHT: Final = 8
"""The number of transaction bytes that add one unit, for decoding, sending and storing them."""
SIGNATURE_WEIGHT: Final = 50
"""Verifying one signature on its own, which is necessary when batch verification fails."""
SIGNED_BYTES_PER_WEIGHT: Final = 256
"""The number of transaction bytes that add one unit per signature. Verifying a signature hashes the
transaction, so it takes longer for a large transaction."""
KEY_WEIGHT: Final = 60
"""Validating one new public key."""

EVENT_WEIGHT: Final = 10
"""Emitting and indexing one event, plus the basic work of the action that the event reports."""
UPDATE_WEIGHT: Final = 10
"""Reading and writing a record that must already exist."""
INSERT_WEIGHT: Final = 40
"""Writing a record that may be new, and so may have to be inserted into the state tree."""
AUTHORITY_WEIGHT: Final = 15
"""Checking that an account has signed. At worst, the account has 16 keys, and each is looked up
among the 32 signatures that a transaction can carry."""
IDEMPOTENCY_KEY_WEIGHT: Final = 40
"""Looking up an idempotency key, and storing and indexing its entry. It includes a search of the
index, because a client can choose keys that pass a node's filter (ADR 0049)."""

TRANSACTION_WEIGHT_MAX: Final = 250_000
"""The limit on a transaction's weight, which is enough for 100 operations with 16 keys each. A
network may not set its limit on a block's weight below this value."""
BLOCK_WEIGHT_MAX: Final = 750_000
"""The highest limit on a block's weight that a network may set. It fits 4,096 payments."""


def size_weight(size_bytes: int) -> int:
    """Return the part of a transaction's weight that is known before it is decoded."""
    return BASE_WEIGHT + size_bytes // BYTES_PER_WEIGHT


def signature_weight(size_bytes: int) -> int:
    """Return the weight of each signature of a transaction with this size."""
    return SIGNATURE_WEIGHT + size_bytes // SIGNED_BYTES_PER_WEIGHT
