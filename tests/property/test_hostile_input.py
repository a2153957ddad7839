"""Whatever a stranger sends is refused with a typed error, or is read and written alike."""

from __future__ import annotations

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
from tests.unit.p2p.test_messages import EXAMPLES, PROPOSAL
from tests.vectors.build import OPERATIONS
from tests.world.chain import Chain

CHAIN = Chain()
MESSAGES = [encode(message) for message in (*EXAMPLES, PROPOSAL)]
WIRES = [CHAIN.wire("alice", operation) for operation in OPERATIONS]
FORMS = [json.dumps(operation_to_json(operation)).encode() for operation in OPERATIONS]

values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), UINT64_MAX) | st.floats() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=4,
)


def with_another_part(draw: st.DrawFn, whole: Any) -> Any:
    """Put any value in the place of one part, at any depth."""
    place = draw(st.sampled_from(list(whole) if type(whole) is dict else range(len(whole))))
    goes_deeper = type(whole[place]) in (list, dict) and whole[place] and draw(st.integers(0, 3))
    whole[place] = with_another_part(draw, whole[place]) if goes_deeper else draw(values)
    return whole


@st.composite
def hostile(draw: st.DrawFn, examples: list[bytes], codec: Any) -> list[bytes]:
    """Return noise, and an example that is cut, has noise within, or has another part."""
    data, noise = draw(st.sampled_from(examples)), draw(st.binary())
    at = draw(st.integers(0, len(data)))
    changed = codec.dumps(with_another_part(draw, codec.loads(data)))
    overwritten = data[:at] + noise + data[at + len(noise) :]
    return [noise, data[:at] + noise, overwritten, changed.encode() if codec is json else changed]


@given(hostile(MESSAGES, msgpack))
def test_nothing_breaks_the_decoder_of_messages(payloads: list[bytes]) -> None:
    for payload in payloads:
        with suppress(MessageError):
            assert encode(decode_message(payload)) == payload


@given(hostile(WIRES, msgpack))
def test_nothing_breaks_the_decoder_of_transactions(wires: list[bytes]) -> None:
    for wire in wires:
        with suppress(LedgerError):
            assert encode(decode_transaction(CHAIN.chain_id, wire).transaction) == wire


@given(hostile(FORMS, json))
def test_nothing_breaks_the_reader_of_json(documents: list[bytes]) -> None:
    for data in documents:
        try:
            operation = operation_from_json(load_json(data, len(data)))
        except LedgerError:
            continue
        assert operation_from_json(operation_to_json(operation)) == operation
