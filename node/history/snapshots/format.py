"""The layout of a snapshot file (protocol section 11.1).

A snapshot holds the state after one block, whose height is the *snapshot's height*, and the recent
blocks up to that one. The file starts with :data:`SNAPSHOT_TAG`, which is followed by *frames*. A
frame is a four-byte length followed by one msgpack value.

1. The first frame is a proof file for the state record that lists the validators. Its purpose is to
   prove the snapshot's height, state root and number of records to a receiver that trusts only the
   genesis.
2. The second frame is the *first retained height*. From there on, the snapshot has every block.
3. Each block has a frame, in order of height. Below the first retained height, only the boundary
   blocks (the last block of each epoch) are included.
4. The next frames are lists of state records, in order of their keys.
5. The remaining frames are lists of the used idempotency keys, in the order of their log.
"""

from typing import Annotated, Any, Final, Protocol

import msgspec
from msgspec import Meta, Raw

from consensus.messages import Certificate
from ledger.block import BLOCK_TRANSACTIONS_MAX
from ledger.crypto import tag
from ledger.values import DECODING_ERRORS, Digest, Wire
from node.errors import InvalidSnapshot

SNAPSHOT_TAG: Final = tag("MBI-SNAP-v1")
LENGTH_BYTES: Final = 4

FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
"""Size limit of a frame other than the proof. The largest block with its receipts is below half of
this size."""
FRAME_RECORDS_MAX: Final = 1_024
"""Limit on the state records or idempotency keys in a frame, which bounds its decoded size."""
PATH_LEVELS_MAX: Final = 16
"""Limit on the levels of a Merkle path. Each tree node has 16 children, so this many levels cover
2**64 leaves."""


class SnapshotBlock(Wire, frozen=True):
    """A finalized block, the results of its execution, and a Merkle path that proves both.

    The path is in the *history tree*, which has one leaf per block. A leaf commits to the block's
    hash, its receipts and the state root after the block.
    """

    block: bytes
    """The encoded block with its transactions."""
    certificate: Certificate | None
    """The block's finalization, or None if the block became final only through a descendant."""
    receipts: Annotated[list[Raw], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]
    balances: Annotated[list[Raw], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]
    """One encoded list per receipt. It has the account's balance after each debit or credit of the
    transaction (``ledger.movements``)."""
    state_root: Digest
    path: Annotated[tuple[bytes, ...], Meta(max_length=PATH_LEVELS_MAX)]
    """The block's Merkle path in the history tree, as the tree was at the snapshot's height."""


def frame(payload: bytes) -> bytes:
    """Return an encoded value with its length in front."""
    return len(payload).to_bytes(LENGTH_BYTES, "big") + payload


class Readable(Protocol):
    """A binary file or an HTTP response."""

    def read(self, size: int, /) -> bytes:
        """Return the next ``size`` bytes. Fewer bytes are returned only at the end."""


class FrameReader:
    """Reads the frames of an untrusted snapshot. Every method may raise ``InvalidSnapshot``."""

    def __init__(self, source: Readable) -> None:
        """Read the tag at the start of the file."""
        self._source = source
        self.offset = 0
        """The number of bytes that were read so far."""
        if self._read(len(SNAPSHOT_TAG)) != SNAPSHOT_TAG:
            raise InvalidSnapshot("it does not start with the tag MBI-SNAP-v1")

    def read_bytes(self, bytes_max: int) -> bytes:
        """Return the next frame without decoding it."""
        size = int.from_bytes(self._read(LENGTH_BYTES), "big")
        if size > bytes_max:
            raise InvalidSnapshot(
                f"the frame at byte {self.offset:,} has {size:,} bytes, above the limit of "
                f"{bytes_max:,}"
            )
        return self._read(size)

    def read_value(self, value_type: Any) -> Any:
        """Decode the next frame as a value of ``value_type``."""
        start = self.offset
        payload = self.read_bytes(FRAME_BYTES_MAX)
        try:
            return msgspec.msgpack.decode(payload, type=value_type)
        except DECODING_ERRORS as error:
            raise InvalidSnapshot(f"the frame at byte {start:,} is malformed: {error}") from error

    def require_end(self) -> None:
        """Check that no data follows the frames that were read."""
        if self._source.read(1):
            raise InvalidSnapshot(f"unexpected data follows its end at byte {self.offset:,}")

    def _read(self, size: int) -> bytes:
        data = self._source.read(size)
        self.offset += len(data)
        if len(data) < size:
            raise InvalidSnapshot(f"it is truncated after {self.offset:,} bytes")
        return data
