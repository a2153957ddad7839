"""Decoders either reject hostile input with their own error type or round-trip it exactly."""

import json
from contextlib import suppress
from typing import Any

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import LedgerError
from ledger.json_codec import load_json, operation_from_json, operation_to_json
from ledger.transaction import decode_transaction
from ledger.values import UINT64_MAX, encode
from p2p.errors import MessageError
from p2p.messages import decode_message
from tests.support.chain import Chain
from tests.unit.p2p.test_messages import EXAMPLES, PROPOSAL
from tools.generate.vectors import OPERATIONS

CHAIN = Chain()
MESSAGES = [encode(message) for message in (*EXAMPLES, PROPOSAL)]
WIRES = [CHAIN.wire("alice", operation) for operation in OPERATIONS]
JSON_DOCUMENTS = [json.dumps(operation_to_json(operation)).encode() for operation in OPERATIONS]

values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), UINT64_MAX) | st.floats() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=4,
)


def replace_random_element(draw: st.DrawFn, container: Any) -> Any:
    """Replace one element of a list or dict, offset any depth, with an arbitrary value."""
    key = draw(
        st.sampled_from(list(container) if type(container) is dict else range(len(container)))
    )
    goes_deeper = (
        type(container[key]) in (list, dict) and container[key] and draw(st.integers(0, 3))
    )
    container[key] = replace_random_element(draw, container[key]) if goes_deeper else draw(values)
    return container


@st.composite
def hostile(draw: st.DrawFn, examples: list[bytes], codec: Any) -> list[bytes]:
    """Return random bytes, and an example truncated, overwritten or changed in one field."""
    data, noise = draw(st.sampled_from(examples)), draw(st.binary())
    offset = draw(st.integers(0, len(data)))
    changed = codec.dumps(replace_random_element(draw, codec.loads(data)))
    overwritten = data[:offset] + noise + data[offset + len(noise) :]
    return [
        noise,
        data[:offset] + noise,
        overwritten,
        changed.encode() if codec is json else changed,
    ]


@given(hostile(MESSAGES, msgpack))
def test_the_message_decoder_rejects_or_round_trips_any_input(payloads: list[bytes]) -> None:
    for payload in payloads:
        with suppress(MessageError):
            assert encode(decode_message(payload)) == payload


@given(hostile(WIRES, msgpack))
def test_the_transaction_decoder_rejects_or_round_trips_any_input(wires: list[bytes]) -> None:
    for wire in wires:
        with suppress(LedgerError):
            assert encode(decode_transaction(CHAIN.chain_id, wire).transaction) == wire


@given(hostile(JSON_DOCUMENTS, json))
def test_the_json_reader_rejects_or_round_trips_any_input(documents: list[bytes]) -> None:
    for data in documents:
        try:
            operation = operation_from_json(load_json(data, len(data)))
        except LedgerError:
            continue
        assert operation_from_json(operation_to_json(operation)) == operation
