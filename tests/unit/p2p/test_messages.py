"""Strict decoding of messages, their size limits, and the stability of their encodings."""

import re
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from itertools import product
from pathlib import Path
from typing import get_args

import msgpack
import msgspec
import pytest
from msgspec import Struct, inspect
from msgspec.structs import replace

from consensus.messages import (
    Certificate,
    CertificateMessage,
    GetCertificates,
    GetProposal,
    Status,
    StatusRequest,
)
from ledger.block import TRANSACTION_BYTES_MAX, Block
from ledger.transaction import Transaction
from ledger.validators import NULL_VALUE, Value, Vote, VoteKind
from ledger.values import Digest, Epoch, Height, PublicKey, Signature, View, encode
from p2p.errors import MessageError
from p2p.messages import (
    AGENT_CHARACTERS_MAX,
    BLOCK_WIRE_BYTES_MAX,
    CHAIN_BLOCKS_MAX,
    KNOWN_TAGS,
    RESPONSE_TYPES,
    BlockResponse,
    ChainResponse,
    EvidenceMessage,
    GetBlock,
    GetChain,
    GetTransactions,
    Goodbye,
    HealthReport,
    Hello,
    Message,
    Ping,
    Pong,
    Request,
    TimedPong,
    TransactionBatch,
    Transactions,
    decode_message,
    make_goodbye,
)
from p2p.protocol import FRAME_BYTES_MAX, HELLO_BYTES_MAX
from tests.support.engine import Net

DIGEST = Digest(bytes(range(32)))
KEY = PublicKey(bytes(range(32, 64)))
VOTE = Vote(VoteKind.NULLIFY, Epoch(1), View(7), NULL_VALUE, 3, Signature(bytes(range(64))))
CERTIFICATE = Certificate(VoteKind.NULLIFY, Epoch(1), View(7), NULL_VALUE, b"\x07", bytes(192))
EXAMPLES: list[Message] = [
    VOTE,
    CertificateMessage((CERTIFICATE,)),
    StatusRequest(bytes(16)),
    Status(b"", Epoch(1), View(8), Height(5), CERTIFICATE, None, None, View(1)),
    GetCertificates(Epoch(1), View(2), View(9)),
    GetProposal(Epoch(1), View(2)),
    Hello(1, 1, DIGEST, KEY, 9, "mbi/0.1.0"),
    Goodbye("wrong_genesis", "expected another"),
    Ping(1, 9),
    Pong(1),
    TimedPong(1, 9),
    TransactionBatch((b"one", b"two")),
    GetTransactions(2, DIGEST, (0, 7)),
    Transactions(2, (b"one",)),
    GetBlock(3, DIGEST),
    BlockResponse(3, b"block"),
    BlockResponse(3, None),
    GetChain(4, 1, 64),
    ChainResponse(4, (b"one", b"two"), CERTIFICATE, 2),
    EvidenceMessage(VOTE, VOTE),
    HealthReport(1, (KEY,), (KEY,), 0, -100, is_stalled=False, first_height=0),
]
ENCODINGS_HASH = "e5e1afe3"
"""Prefix of the hash of all encoded examples. If it changes, the wire protocol has changed."""
PROPOSAL = Net().proposal(Net().chain(2)[1], [CERTIFICATE])
ODD_VALUES = [None, True, -(2**63), 2**64 - 1, 1.0, float("nan"), "é", b"", [], [[None]], {"a": 1}]


def rejection_code(payload: bytes) -> str:
    """Return the error code with which a payload is rejected."""
    with pytest.raises(MessageError) as caught:
        decode_message(payload)
    return caught.value.code


@pytest.mark.parametrize("message", [*EXAMPLES, PROPOSAL], ids=lambda m: type(m).__name__)
def test_messages_round_trip_and_corruption_raises_only_message_error(message: Message) -> None:
    """A second msgpack library produces the same bytes, and only canonical bytes are accepted."""
    payload = encode(message)
    fields = msgpack.unpackb(payload)
    assert (decode_message(payload), msgpack.packb(fields)) == (message, payload)
    damaged = [payload[:length] for length in range(len(payload))]
    for offset, bit in product(range(len(payload)), range(8)):
        damaged.append(
            payload[:offset] + bytes([payload[offset] ^ 1 << bit]) + payload[offset + 1 :]
        )
    for offset, value in product(range(len(fields) + 1), ODD_VALUES):
        damaged.append(msgpack.packb([*fields[:offset], value, *fields[offset + 1 :]]))
    for data in damaged:
        with suppress(MessageError):
            assert encode(decode_message(data)) == data


MALFORMED_PAYLOADS = [
    b"",
    b"\x93\x22\xcc\x01\x00",  # the number 1 encoded in two bytes
    b"\x92\x23\xce\x00\x00\x00\x01",  # the number 1 encoded in five bytes
    b"\x92\x24\xdc\x00\x01\xc4\x01x",  # array16 with one element
    b"\x92\x24\x91\xc5\x00\x01x",  # bin16 with one byte
    b"\x93\x21\xd9\x01a\xa1b",  # str8 with one character
    b"\xdc\x00\x02\x23\x01",  # array16 as the outer array
    b"\x92\xcc\x23\x01",  # tag in two bytes
    b"\x92\x23\x01\x00",  # trailing byte
    b"\x93\x21\xa1\xff\xa1b",  # invalid UTF-8
    b"\x92\x24\xdd\xff\xff\xff\xff",  # 2^32-1 wires announced
    b"\x92\x24\x91\xc6\xff\xff\xff\xff",  # 2^32-1 bytes announced
    b"\x92\x24" + b"\x91" * 5000,  # deeply nested arrays
    b"\xd4\x01\x01",
    b"\xc1",
]


def test_malformed_and_non_canonical_payloads_raise_message_error() -> None:
    for payload in MALFORMED_PAYLOADS:
        with pytest.raises(MessageError):
            decode_message(payload)


def test_the_examples_cover_every_message_type_except_the_proposal() -> None:
    covered = {type(message).__name__ for message in EXAMPLES}
    assert {kind.__name__ for kind in get_args(Message)} - covered == {"Proposal"}


def test_encodings_are_unchanged() -> None:
    encodings = b"".join(encode(message) for message in EXAMPLES)
    assert sha256(encodings).hexdigest()[:8] == ENCODINGS_HASH


def test_tags_are_unique_and_only_consensus_uses_tags_below_32() -> None:
    tags = [kind.__struct_config__.tag for kind in get_args(Message) if issubclass(kind, Struct)]
    assert len(tags) == len(set(tags)) == len(KNOWN_TAGS)
    p2p_types = {Hello, Goodbye, Ping, Pong, TimedPong, TransactionBatch, EvidenceMessage}
    p2p_types |= {HealthReport, *RESPONSE_TYPES, *RESPONSE_TYPES.values()}
    assert all(
        (kind.__struct_config__.tag >= 32) == (kind in p2p_types) for kind in get_args(Message)
    )


def test_every_request_type_has_its_own_response_type() -> None:
    assert set(RESPONSE_TYPES) == set(get_args(Request))
    assert len(set(RESPONSE_TYPES.values())) == len(RESPONSE_TYPES)


@pytest.mark.parametrize(
    "message",
    [
        [32, 1, 1, DIGEST, KEY, 9, "x" * (AGENT_CHARACTERS_MAX + 1)],
        [32, 1, 1, DIGEST, KEY, 9, "line\nfeed"],
        [32, 1, 1, DIGEST, KEY, 9, "mbi\n"],
        [33, "banned", "x\n"],
        [32, 1, 1, DIGEST, KEY, 9, "mbi", "extra"],
        [32, 1, 1, DIGEST, KEY, 9],
        [32, 0, 1, DIGEST, KEY, 9, "mbi"],
        [32, 1, 1, DIGEST[:31], KEY, 9, "mbi"],
        [32, 1, 1, DIGEST, KEY, -1, "mbi"],
        [33, "Upper", "x"],
        [34, 2**32, 0],
        [34, True, 0],
        [34, 1.0, 0],
        [34, "1", 0],
        [36, []],
        [36, [b""]],
        [36, [bytes(TRANSACTION_BYTES_MAX + 1)]],
        [36, [b"x"] * 4097],
        [36, ["text"]],
        [37, 1, DIGEST, [4096]],
        [37, 1, DIGEST, []],
        [37, 1, DIGEST, [0] * 4097],
        [40, 1, bytes(BLOCK_WIRE_BYTES_MAX + 1)],
        [41, 1, 1, 0],
        [41, 1, 1, CHAIN_BLOCKS_MAX + 1],
        [41, 1, 1, 10**9],
        [41, 1, 0, 1],
        [42, 1, [b"x"] * (CHAIN_BLOCKS_MAX + 1), None, 1],
        [],
        {},
        7,
        None,
    ],
    ids=lambda m: repr(m)[:40],
)
def test_a_message_outside_the_limits_is_rejected(message: object) -> None:
    """The cases cover counts that are too small or too large, extra fields and wrong types."""
    assert rejection_code(msgspec.msgpack.encode(message)) == "malformed_message"


@pytest.mark.parametrize(
    "vote",
    [
        replace(VOTE, kind=VoteKind.FINALIZE, value=Value(View(-2), DIGEST)),
        replace(VOTE, epoch=Epoch(-1)),
        replace(VOTE, view=View(-(2**63))),
        replace(VOTE, voter=-1),
        replace(VOTE, voter=128),
    ],
)
def test_a_vote_with_an_out_of_range_number_is_rejected_by_the_decoder(vote: Vote) -> None:
    """Such a number would raise an exception later, when the signed bytes are built."""
    assert rejection_code(encode(vote)) == "malformed_message"


def nested_types(
    kind: inspect.Type, path: str, visited: set[type]
) -> Iterator[tuple[str, inspect.Type]]:
    """Yield a type and all types nested in it, each with the name of its struct and field."""
    yield path, kind
    match kind:
        case inspect.StructType(cls=cls, fields=fields) if cls not in visited:
            visited.add(cls)
            for field in fields:
                yield from nested_types(field.type, f"{cls.__name__}.{field.name}", visited)
        case inspect.UnionType(types=types) | inspect.TupleType(item_types=types):
            for member in types:
                yield from nested_types(member, path, visited)
        case inspect.ListType(item_type=item) | inspect.VarTupleType(item_type=item):
            yield from nested_types(item, f"{path}[]", visited)


def test_every_field_received_from_a_peer_is_bounded() -> None:
    """Every integer has a lower bound, and every sequence or string has a maximum length.

    This covers the messages and the blocks and transactions that they carry as bytes.
    """
    visited: set[type] = set()
    roots = [inspect.type_info(root) for root in (Message, Block, Transaction)]
    found = [part for root in roots for part in nested_types(root, "", visited)]
    integers = {path: kind for path, kind in found if isinstance(kind, inspect.IntType)}
    assert {"Value.parent_view", "Header.height", "Transaction.nonce"} <= integers.keys()
    assert [name for name, kind in integers.items() if kind.ge is None and kind.gt is None] == []
    assert [path for path, kind in found if getattr(kind, "max_length", 0) is None] == []


@pytest.mark.parametrize("tag", [0, 10, 19, 31, 46, 99, 127])
def test_an_unknown_tag_has_its_own_error_code(tag: int) -> None:
    """The peer may run a newer version, so the penalty is lower than for a malformed message."""
    assert rejection_code(msgspec.msgpack.encode([tag, 1, 2])) == "unknown_message"


def test_the_largest_messages_fit_into_a_frame() -> None:
    largest = Certificate(
        VoteKind.FINALIZE, Epoch(0), View(2**40), NULL_VALUE, bytes(16), bytes(64 * 128)
    )
    response = ChainResponse(1, (bytes(BLOCK_WIRE_BYTES_MAX),), largest, 2**40)
    assert len(encode(response)) <= FRAME_BYTES_MAX
    page = CertificateMessage((largest,) * 64)
    assert len(encode(page)) <= FRAME_BYTES_MAX
    hello = Hello(65_535, 65_535, DIGEST, KEY, 2**63, "x" * AGENT_CHARACTERS_MAX)
    assert len(encode(hello)) <= HELLO_BYTES_MAX


@pytest.mark.parametrize("detail", ["", "x" * 1000, "tab\tnul\0 ünï‮code"])
def test_any_error_text_makes_a_valid_goodbye(detail: str) -> None:
    """Control characters are removed, so that an error text cannot corrupt the receiver's log."""
    message = make_goodbye("slow_peer", detail)
    assert decode_message(encode(message)) == message


# --- The documents agree with the code ------------------------------------------------------------


DOCS = Path(__file__).parents[3] / "docs"
SPECIFICATION = (DOCS / "protocol.md").read_text()
P2P_MESSAGE_TYPES: list[type] = [
    kind for kind in get_args(Message) if kind.__module__ == "p2p.messages"
]


@pytest.mark.parametrize("kind", P2P_MESSAGE_TYPES, ids=lambda k: k.__name__)
def test_every_message_is_described_with_its_tag_and_fields_in_order(kind: type) -> None:
    struct = msgspec.inspect.type_info(kind)
    assert isinstance(struct, msgspec.inspect.StructType)
    row = re.search(
        rf"^\| {struct.tag} \| {kind.__name__} \| (.*) \|$", SPECIFICATION, re.MULTILINE
    )
    assert row is not None
    described = [part.split()[0] for part in re.split(r", (?=[a-z_]+(?: |$|,))", row.group(1))]
    assert described == [field.name for field in struct.fields]
