"""docs/protocol.md states the messages, limits and prices that the code has."""

from __future__ import annotations

import re
from pathlib import Path
from typing import get_args

import msgspec
import pytest

from p2p import messages, protocol
from p2p.errors import POINTS
from p2p.messages import Message
from p2p.protocol import QUEUE_BOUNDS, Limits

TEXT = (Path(__file__).parents[3] / "docs" / "protocol.md").read_text()
OWN: list[type] = [kind for kind in get_args(Message) if kind.__module__ == "p2p.messages"]


@pytest.mark.parametrize("kind", OWN, ids=lambda k: k.__name__)
def test_every_message_is_described_with_its_tag_and_fields_in_order(kind: type) -> None:
    struct = msgspec.inspect.type_info(kind)
    assert isinstance(struct, msgspec.inspect.StructType)
    row = re.search(rf"^\| {struct.tag} \| {kind.__name__} \| (.*) \|$", TEXT, re.MULTILINE)
    assert row is not None
    described = [part.split()[0] for part in re.split(r", (?=[a-z_]+(?: |$|,))", row.group(1))]
    assert described == [field.name for field in struct.fields]


@pytest.mark.parametrize("code", POINTS)
def test_every_fault_with_a_price_is_in_the_table(code: str) -> None:
    row = re.search(rf"^\|.*`{code}`.*\| (\d+) \|", TEXT, re.MULTILINE)
    assert row is not None
    assert int(row.group(1)) == POINTS[code]


@pytest.mark.parametrize(
    "number",
    [
        protocol.FRAME_BYTES_MAX,
        protocol.HELLO_BYTES_MAX,
        messages.BLOCK_WIRE_BYTES_MAX,
        int(Limits().messages_per_s),
        *(frames_max for frames_max, _ in QUEUE_BOUNDS.values()),
    ],
)
def test_limits_are_stated(number: int) -> None:
    assert f"{number:,}" in TEXT or str(number) in TEXT
