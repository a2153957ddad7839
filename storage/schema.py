"""Every key of the database, in one place.

====  ==============================  =====================  ====================================
Key   Followed by                     Value                  Meaning
====  ==============================  =====================  ====================================
m     name                            by name                metadata, see the constants below
b     height 8, block hash 32         Block                  a whole block, final or voted for
n     block hash 32                   height 8               where the block of this hash is
h     height 8                        ExecutedBlock          header and roots of a final block
c     height 8                        Certificate            finalization of the block, if held
r     height 8                        [Receipt, ...]         outcomes, in order of transactions
t     transaction id 32               height 8, index 2      where a final transaction is
x     kind 1, length 1, topic,        [offset 1, index 2]... transactions that touch the topic, in
      first height of span 8                                 the span of heights; ascending
a     topic, 0, address or            empty                  who has or had an asset; where value
      settlement                                             of an account waits
s     state key                       StateRecord            authenticated state at the head
p     page key                        digests                page of the tree over the history
v     epoch 8, view 8, kind 1         Vote                   own vote, on disk before it is sent
q     epoch 8, view 8, kind 1         Certificate            certificate of a recent view
o     epoch 8, view 8                 Proposal               own proposal, repeated after a restart
u     height 8                        [Validator, ...]       set that this block scheduled
d     epoch 8, voter 2                [Vote, Vote]           proof against a validator
====  ==============================  =====================  ====================================

Integers are big-endian and unsigned, so the order of keys is the order of numbers. Values are
canonical msgpack arrays except where a width in bytes is given. Blocks are keyed by height first
because LevelDB moves ascending keys without rewriting them, and a body is most of what a block
costs; keyed by hash alone it would be written some ten times over.

A :class:`Table` reads and writes records of one type. A change of anything here is
*storage-breaking* and raises :data:`SCHEMA_VERSION`.
"""

from __future__ import annotations

from struct import Struct as BinaryLayout
from typing import TYPE_CHECKING, Annotated, Any, Final, Generic, TypeVar

import msgspec
from msgspec import Meta, Struct

from consensus.messages import Certificate, Proposal
from ledger.block import BLOCK_TRANSACTIONS_MAX, Block, Header
from ledger.state import StateRecord
from ledger.transaction import Receipt
from ledger.validators import RoundNumber, Validator, Vote, VoteKind
from ledger.values import ADDRESS_BYTES, UINT64_MAX, Address, Digest, Epoch, Height, View, Wire
from storage.errors import StoreCorrupt
from storage.kv import prefix_end

if TYPE_CHECKING:
    from collections.abc import Iterator

    from storage.kv import Batch, KeyValueStore

SCHEMA_VERSION: Final = 6
"""Layout of keys and values; a database with another one is refused."""

IDENTITY_KEY: Final = b"m/identity"
"""Which chain this is and which database: ``storage.signer.DatabaseIdentity``."""
QUARANTINE_KEY: Final = b"m/quarantine"
"""Why this node must not vote yet, as text; absent if it may."""
HEAD_KEY: Final = b"m/head"
"""Height of the last executed block, 8 bytes."""
SIGN_FLOOR_KEY: Final = b"m/sign-floor"
"""Round at or below which this node never signs again: epoch 8, view 8."""

SPAN_HEIGHTS: Final = 32
"""Heights that share one entry per topic. Twice as many would save a tenth of the entries of a
chain with 100,000 accounts, and double memory (10 MB at 1,000 transactions a block) and work at
start."""

TOPIC_BYTES_MAX: Final = 255
"""A topic's length stands in one byte. No id is that long, but what is asked for may be."""

T = TypeVar("T")

encode = msgspec.msgpack.Encoder().encode


class Table(Generic[T]):
    """Records of one type whose keys have one prefix. Damage is reported, never skipped."""

    def __init__(self, prefix: bytes, kind: Any, name: str) -> None:
        self.prefix = prefix
        self._decode = msgspec.msgpack.Decoder(kind).decode
        self._name = name

    def put(self, batch: Batch, key: bytes, value: T) -> None:
        """Add a record to a batch."""
        batch.put(self.prefix + key, encode(value))

    def get(self, store: KeyValueStore, key: bytes) -> T | None:
        """Return a record, None if there is none; raises StoreCorrupt."""
        data = store.get(self.prefix + key)
        return None if data is None else self._read(store, key, data)

    def scan(
        self,
        store: KeyValueStore,
        start: bytes = b"",
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, T]]:
        """Iterate over keys, without the prefix, and records; raises StoreCorrupt."""
        end = prefix_end(self.prefix) if stop is None else self.prefix + stop
        found = store.iterate(self.prefix + start, end, reverse=reverse, limit=limit)
        for full_key, data in found:
            key = full_key[len(self.prefix) :]
            yield key, self._read(store, key, data)

    def _read(self, store: KeyValueStore, key: bytes, data: bytes) -> T:
        try:
            record: T = self._decode(data)
        except msgspec.MsgspecError as error:
            where = f"{self._name} {key.hex()}"
            raise StoreCorrupt(store.path, where, str(error)) from error
        return record


class ExecutedBlock(Wire, frozen=True):
    """A final block without its body, and what executing it gave."""

    block_hash: Digest
    header: Header
    state_root: Digest
    """After this block; a later header certifies it."""
    history_root: Digest
    """Over all executed blocks up to this one."""
    receipts_root: Digest

    @property
    def height(self) -> Height:
        """Position of the block."""
        return self.header.height


class Location(Struct, array_like=True, frozen=True, order=True, gc=False):
    """Place of a final transaction."""

    height: Height
    index: int
    """Position in the block, from 0."""


class Topic(bytes):
    """What a transaction can be looked up by, as its key in the index without the height."""

    @classmethod
    def account(cls, address: Address) -> Topic:
        """Return the topic of an account that a transaction touches."""
        return cls(ACCOUNT_TOPIC + address)

    @classmethod
    def object(cls, name: str) -> Topic:
        """Return the topic of an object (asset, organisation, title) that it touches."""
        return cls._named(2, name)

    @classmethod
    def type(cls, name: str) -> Topic:
        """Return the topic of a type of event."""
        return cls._named(3, name)

    @classmethod
    def _named(cls, kind: int, name: str) -> Topic:
        value = name.encode()[:TOPIC_BYTES_MAX]
        return cls(TOPIC + bytes((kind, len(value))) + value)


BLOCKS: Final = Table[Block](b"b", Block, "block")
EXECUTED: Final = Table[ExecutedBlock](b"h", ExecutedBlock, "header")
CERTIFICATES: Final = Table[Certificate](b"c", Certificate, "finalization")
RECEIPTS: Final = Table[list[Receipt]](
    b"r", Annotated[list[Receipt], Meta(max_length=BLOCK_TRANSACTIONS_MAX)], "receipts"
)
STATE: Final = Table[StateRecord](b"s", StateRecord, "state record")
VOTES: Final = Table[Vote](b"v", Vote, "vote")
VIEW_CERTIFICATES: Final = Table[Certificate](b"q", Certificate, "certificate")
PROPOSALS: Final = Table[Proposal](b"o", Proposal, "proposal")
SCHEDULES: Final = Table[tuple[Validator, ...]](b"u", tuple[Validator, ...], "scheduled set")
EVIDENCE: Final = Table[tuple[Vote, Vote]](b"d", tuple[Vote, Vote], "evidence")

BLOCK_HEIGHT: Final = b"n"
TRANSACTION_PREFIX: Final = b"t"
TOPIC: Final = b"x"
RELATION_PREFIX: Final = b"a"
ACCOUNT_TOPIC: Final = TOPIC + bytes((1, ADDRESS_BYTES))
HISTORY_PAGE_PREFIX: Final = b"p"

INDEX: Final = tuple(index.to_bytes(2, "big") for index in range(BLOCK_TRANSACTIONS_MAX))
"""Encoding of each position in a block: a table is four times as fast as converting."""

_HEIGHT = BinaryLayout(">Q")
_LOCATION = BinaryLayout(">QH")
_ROUND = BinaryLayout(">QQ")


def encode_height(height: int) -> bytes:
    """Return 8 bytes in the order of heights; a number no height can reach is taken as the last."""
    return _HEIGHT.pack(min(height, UINT64_MAX))


def decode_height(data: bytes) -> Height:
    """Read what :func:`encode_height` wrote."""
    return Height(_HEIGHT.unpack(data)[0])


def decode_location(data: bytes) -> Location:
    """Read an entry of the transaction index: an encoded height and one of :data:`INDEX`."""
    height, index = _LOCATION.unpack(data)
    return Location(Height(height), index)


def encode_round(at: RoundNumber, kind: VoteKind | None = None) -> bytes:
    """Return 16 bytes in the order of rounds, and one for a kind of vote."""
    return _ROUND.pack(*at) + (b"" if kind is None else bytes((kind,)))


def decode_round(data: bytes) -> RoundNumber:
    """Read what :func:`encode_round` wrote without a kind."""
    epoch, view = _ROUND.unpack(data)
    return RoundNumber(Epoch(epoch), View(view))
