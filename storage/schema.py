"""The layout of the database: every key prefix and the type of its values.

Numbers in the table are sizes in bytes. A *topic* is an account, object or event type by which
transactions can be looked up. The *head* is the last executed block. The *history tree* is the
Merkle tree over all executed blocks. A *round* is an epoch and a view in that epoch.

An *object* is something other than an account that an event refers to, such as an asset. A *span*
is a group of up to :data:`SPAN_HEIGHTS` consecutive heights. Under the prefix ``x``, *offset* is a
block's position in its span, and *index* is a transaction's position in that block. A *page* is a
group of hashes of the history tree that are stored as one value. A *chunk* is a group of
:data:`CHUNK_TRANSACTIONS` consecutive transactions of a block. A *holding* is one account's balance
of one asset; as a topic, it is the account's topic, the byte 255, the asset id and a zero byte.

======  ========================  ====================  ============================================
Prefix  Rest of the key           Value                 Content
======  ========================  ====================  ============================================
m       name                      varies                Metadata; see the ``*_KEY`` constants
b       height 8, block hash 32   Block                 A block that is finalized or was voted for,
                                                        without its transactions
w       height 8, block hash 32,  [bytes, ...]          The encoded transactions of one chunk
        chunk 2
n       block hash 32             height 8              The height of a stored block
h       height 8                  ExecutedBlock         Header and roots of an executed block
c       height 8                  Certificate           The block's own finalization, if it has one
r       height 8, chunk 2         ChunkResults          The receipts and new balances of one chunk
g       height 8                  ChunkDigests          Two digests per chunk, for proofs
t       transaction id 32         height 8, index 2     The location of a finalized transaction
x       kind 1, length 1, name,   [offset 1, index 2]   A topic's transactions in a span of heights;
        first height of span 8    repeated, ascending   see ``storage.index``
x       kind 1, name, zero byte,  integer               A supply or a locked amount before a block;
        height 8                                        see ``storage.totals``
a       topic, zero byte,         empty                 Links an asset to a holder, or an account to
        address or settlement id                        a settlement that locks its funds;
                                                        see ``storage.relations``
s       state key                 StateRecord           The ledger state after the head block
l       number of the first       [IdempotencyEntry,    Up to 16 entries of the log of used
        entry 8                   ...]                  idempotency keys
k       key hash 32               number 8              The key under ``l`` that has this entry
p       page key                  digests               A page of the history tree
v       epoch 8, view 8, kind 1   Vote                  A vote that this validator signed
q       epoch 8, view 8, kind 1   Certificate           A certificate of a recent view
o       epoch 8, view 8           Proposal              A proposal that this validator made
u       height 8                  [Validator, ...]      The validator set that the block scheduled
d       epoch 8, voter 2          [Vote, Vote]          Evidence of equivocation
======  ========================  ====================  ============================================

Integers are unsigned and big-endian, so keys sort in numerical order. Values are canonical msgpack
arrays unless a size is given. Block keys start with the height because LevelDB can move files with
ascending keys between levels without rewriting them. Block bodies are most of the data, and if they
were keyed by hash alone, compaction would rewrite each of them about ten times.

A change to this layout that makes existing databases unreadable must increase
:data:`SCHEMA_VERSION`, and migrate the databases of every earlier release.
"""

from collections.abc import Sequence
from enum import IntEnum
from functools import lru_cache
from struct import Struct as BinaryLayout
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import Struct

from consensus.messages import Certificate, Proposal
from ledger.block import BLOCK_TRANSACTIONS_MAX, Block, Header
from ledger.idempotency import IdempotencyEntry
from ledger.merkle import ARITY
from ledger.state import StateRecord
from ledger.transaction import Receipt
from ledger.validators import RoundNumber, Validator, Vote, VoteKind
from ledger.values import ADDRESS_BYTES, UINT64_MAX, Address, Digest, Epoch, Height, View, Wire
from storage.errors import StoreCorrupt
from storage.kv import prefix_end

if TYPE_CHECKING:
    from collections.abc import Iterator

    from storage.kv import Batch, KeyValueStore

SCHEMA_VERSION: Final = 10
"""Version of the layout. A database with another version is rejected at startup."""

IDENTITY_KEY: Final = b"m/identity"
"""Key of the :class:`storage.signer.DatabaseIdentity` record."""
OWNER_KEY: Final = b"m/owner"
"""Key of the node id (32 bytes) to which the database belongs. The key is absent until a node key
is known."""
QUARANTINE_KEY: Final = b"m/quarantine"
"""Key of the text that explains why the validator must not vote yet. The key is absent if the
validator may vote."""
CHECKPOINTS_KEY: Final = b"m/checkpoints"
"""Key of the checkpoints with which the database was created, as pairs of an epoch and a block
hash in ascending order. The key is absent if there are none."""
HEAD_KEY: Final = b"m/head"
"""Key of the height (8 bytes) of the *head*, which is the last executed block."""
FIRST_HEIGHT_KEY: Final = b"m/first-height"
"""Key of the first retained height (8 bytes). The key is absent if the history is complete."""
DELETED_HEIGHT_KEY: Final = b"m/deleted-height"
"""Key of the height (8 bytes) below which the pruned blocks have been deleted."""
SIGN_FLOOR_KEY: Final = b"m/sign-floor"
"""Key of the round (epoch 8 bytes, view 8 bytes) at or below which the validator never signs."""

SPAN_HEIGHTS: Final = 32
"""Number of consecutive heights that share one index entry per topic. With 100,000 accounts,
doubling this number would save only a tenth of the entries, but would double the index's memory
(10 MB at 1,000 transactions per block) and its rebuild time at startup."""
SPAN_TOPICS_MAX: Final = 120_000
"""Number of topics after which a span takes no further block. They use about 16 MB of memory for
payments, and about 36 MB if every transaction registers a title. Rebuilding a span must give the
same result, so this number is part of the database layout."""

CHUNK_TRANSACTIONS: Final = ARITY
"""Number of transactions that are stored as one value, so that reading one of them does not read
the whole block. A chunk has the leaves of one node in the Merkle trees over the block's
transactions and receipts, so a proof needs only its own chunk and the digests of the others."""

TOPIC_BYTES_MAX: Final = 255
"""Longest topic name, because its length is stored in one byte. No real id is this long, but a
query may contain a longer name, which is then truncated."""


encode = msgspec.msgpack.Encoder().encode


class Table[T]:
    """Typed access to the records under one key prefix.

    The methods take and return keys without the prefix. Reading a record that cannot be decoded
    raises ``StoreCorrupt``.

    Args:
        prefix: The key prefix.
        record_type: The type as which values are decoded.
        name: Name of a record in error messages.
    """

    def __init__(self, prefix: bytes, record_type: Any, name: str) -> None:
        self.prefix = prefix
        self._decode = msgspec.msgpack.Decoder(record_type).decode
        self._name = name

    def put(self, batch: Batch, key: bytes, value: T) -> None:
        """Add a record to a batch.

        Args:
            batch: The batch to add to.
            key: The record's key. An existing record with this key is replaced.
            value: The record.
        """
        batch.put(self.prefix + key, encode(value))

    def get(self, store: KeyValueStore, key: bytes) -> T | None:
        """Return the record with a key, or None if there is none."""
        data = store.get(self.prefix + key)
        return None if data is None else self.decode(store, key, data)

    def scan(
        self,
        store: KeyValueStore,
        start: bytes = b"",
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, T]]:
        """Iterate over a range of records.

        Args:
            store: The store to read.
            start: Inclusive lower bound of the keys.
            stop: Exclusive upper bound of the keys, or None for the end of the table.
            reverse: Whether to iterate in descending order of keys.
            limit: Maximum number of records, or None for all of them.

        Returns:
            An iterator of ``(key, record)`` pairs.
        """
        end = prefix_end(self.prefix) if stop is None else self.prefix + stop
        entries = store.iterate(self.prefix + start, end, reverse=reverse, limit=limit)
        for full_key, data in entries:
            key = full_key[len(self.prefix) :]
            yield key, self.decode(store, key, data)

    def values(self, store: KeyValueStore) -> Iterator[T]:
        """Iterate over all records in ascending order of keys."""
        return (record for _, record in self.scan(store))

    def decode(self, store: KeyValueStore, key: bytes, data: bytes) -> T:
        """Decode a stored value.

        Args:
            store: The store that the value was read from. An error names its path.
            key: The record's key, for an error message.
            data: The value.
        """
        try:
            record: T = self._decode(data)
        except msgspec.MsgspecError as error:
            location = f"{self._name} {key.hex()}"
            raise StoreCorrupt(store.path, location, str(error)) from error
        return record


class ExecutedBlock(Wire, frozen=True):
    """The header of a finalized block, and the Merkle roots that result from executing it."""

    block_hash: Digest
    header: Header
    state_root: Digest
    """Root of the state after this block. The header of a later block contains this root, so that
    validators sign it."""
    history_root: Digest
    """Root of the history tree over all executed blocks, up to and including this block."""
    receipts_root: Digest
    """Root of the tree over this block's receipts."""

    @property
    def height(self) -> Height:
        """The block's height."""
        return self.header.height


class ChunkResults(Wire, frozen=True):
    """The results of executing the transactions of one chunk."""

    receipts: Sequence[Receipt]
    balances: Sequence[Sequence[int]]
    """The balance after each movement (``ledger.movements``), in one list per receipt."""


class ChunkDigests(Wire, frozen=True):
    """The concatenated digests of a block's chunks, in each of the block's two Merkle trees."""

    transactions: bytes
    receipts: bytes


class Location(Struct, array_like=True, frozen=True, order=True, gc=False):
    """The position of a finalized transaction in the chain."""

    height: Height
    index: int
    """Position of the transaction in its block, starting at 0."""


class _TopicKind(IntEnum):
    """The byte that distinguishes the kinds of topics in a key."""

    ACCOUNT = 1
    OBJECT = 2
    EVENT_TYPE = 3
    SUPPLY = 4
    LOCKED = 5


class Topic(bytes):
    """An account, holding, object or event type by which transactions can be looked up.

    The bytes are the common prefix of the topic's keys in the index. The totals in
    ``storage.totals`` are named in the same way.
    """

    @classmethod
    def account(cls, address: Address) -> Topic:
        """Return the topic of an account."""
        return cls(ACCOUNT_TOPIC_PREFIX + address)

    @classmethod
    def holding(cls, address: Address, asset: str) -> Topic:
        """Return the topic of the transactions that change an account's balance of an asset."""
        return cls(ACCOUNT_TOPIC_PREFIX + address + holding_suffix(asset))

    @classmethod
    def supply(cls, asset: str) -> Topic:
        """Return the name of the total that is an asset's supply."""
        return cls(SUPPLY_PREFIX + asset.encode() + b"\0")

    @classmethod
    def locked(cls, address: Address, asset: str) -> Topic:
        """Return the name of the total that an account has locked of an asset."""
        return cls(LOCKED_PREFIX + address + asset.encode() + b"\0")

    @classmethod
    def object(cls, name: str) -> Topic:
        """Return the topic of an object such as an asset, named like ``asset:bank/MYR``."""
        return cls._from_name(_TopicKind.OBJECT, name)

    @classmethod
    def type(cls, name: str) -> Topic:
        """Return the topic of an event type, such as ``transferred``."""
        return cls._from_name(_TopicKind.EVENT_TYPE, name)

    def address_and_asset(self) -> tuple[Address, str | None]:
        """Return the address and the asset id in the topic of an account or a holding.

        The asset id is None for an account. Other kinds of topics are not supported.
        """
        name = self.removeprefix(ACCOUNT_TOPIC_PREFIX)
        suffix = name[ADDRESS_BYTES:]
        # The asset id is between the first and the last byte of a `holding_suffix`.
        asset = suffix[1:-1].decode() if suffix else None
        return Address(name[:ADDRESS_BYTES]), asset

    @classmethod
    def _from_name(cls, kind: _TopicKind, name: str) -> Topic:
        value = name.encode()[:TOPIC_BYTES_MAX]
        return cls(TOPIC_PREFIX + bytes((kind, len(value))) + value)


@lru_cache(maxsize=256)
def holding_suffix(asset: str) -> bytes:
    """Return the bytes that extend an account's topic to the topic of one of its holdings.

    The keys of a holding thus directly follow those of its account, and LevelDB stores their common
    prefix only once. They do not mix, because no height starts with the byte 255.
    """
    return b"\xff%b\0" % asset.encode()


BLOCKS: Final = Table[Block](b"b", Block, "block")
BODIES: Final = Table[list[bytes]](b"w", list[bytes], "transactions")
EXECUTED: Final = Table[ExecutedBlock](b"h", ExecutedBlock, "header")
CERTIFICATES: Final = Table[Certificate](b"c", Certificate, "finalization")
RECEIPTS: Final = Table[ChunkResults](b"r", ChunkResults, "receipts")
CHUNK_DIGESTS: Final = Table[ChunkDigests](b"g", ChunkDigests, "chunk digests")
TOTALS: Final = Table[int](b"", int, "total")
"""The values of totals. The table has no prefix, because a :class:`Topic` already includes it."""
STATE: Final = Table[StateRecord](b"s", StateRecord, "state record")
IDEMPOTENCY_LOG: Final = Table[Sequence[IdempotencyEntry]](
    b"l", list[IdempotencyEntry], "idempotency keys"
)
VOTES: Final = Table[Vote](b"v", Vote, "vote")
VIEW_CERTIFICATES: Final = Table[Certificate](b"q", Certificate, "certificate")
PROPOSALS: Final = Table[Proposal](b"o", Proposal, "proposal")
SCHEDULES: Final = Table[tuple[Validator, ...]](b"u", tuple[Validator, ...], "scheduled set")
EVIDENCE: Final = Table[tuple[Vote, Vote]](b"d", tuple[Vote, Vote], "evidence")

BLOCK_HEIGHT_PREFIX: Final = b"n"
TRANSACTION_PREFIX: Final = b"t"
TOPIC_PREFIX: Final = b"x"
RELATION_PREFIX: Final = b"a"
ACCOUNT_TOPIC_PREFIX: Final = TOPIC_PREFIX + bytes((_TopicKind.ACCOUNT, ADDRESS_BYTES))
SUPPLY_PREFIX: Final = TOPIC_PREFIX + bytes((_TopicKind.SUPPLY,))
LOCKED_PREFIX: Final = TOPIC_PREFIX + bytes((_TopicKind.LOCKED,))
HISTORY_PAGE_PREFIX: Final = b"p"
IDEMPOTENCY_INDEX_PREFIX: Final = b"k"

ENCODED_INDEXES: Final = tuple(index.to_bytes(2, "big") for index in range(BLOCK_TRANSACTIONS_MAX))
"""The 2-byte encoding of each transaction index in a block. A lookup in this tuple is four times as
fast as encoding."""

_HEIGHT = BinaryLayout(">Q")
_LOCATION = BinaryLayout(">QH")
_ROUND = BinaryLayout(">QQ")


def encode_height(height: int) -> bytes:
    """Encode a height in 8 bytes. A number above ``UINT64_MAX`` is clamped to that value."""
    return _HEIGHT.pack(min(height, UINT64_MAX))


def decode_height(data: bytes) -> Height:
    """Decode the result of :func:`encode_height`."""
    return Height(_HEIGHT.unpack(data)[0])


def encode_chunk(index: int) -> bytes:
    """Encode in 2 bytes the number of the chunk that has the transaction with this index."""
    return (index // CHUNK_TRANSACTIONS).to_bytes(2, "big")


def decode_location(data: bytes) -> Location:
    """Decode a transaction's location from its height (8 bytes) and index (2 bytes)."""
    height, index = _LOCATION.unpack(data)
    return Location(Height(height), index)


def encode_round(round_number: RoundNumber, kind: VoteKind | None = None) -> bytes:
    """Encode a round in 16 bytes, followed by one byte for ``kind`` if it is given."""
    key = _ROUND.pack(round_number.epoch, round_number.view)
    return key if kind is None else key + bytes((kind,))


def decode_round(data: bytes) -> RoundNumber:
    """Decode the result of :func:`encode_round` without a kind."""
    epoch, view = _ROUND.unpack(data)
    return RoundNumber(Epoch(epoch), View(view))
