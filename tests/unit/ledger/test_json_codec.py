"""Defaults in JSON input, and the descriptions that codecs give of their types."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from ledger.errors import InvalidField
from ledger.json_codec import (
    codec_for,
    field_types,
    from_json,
    operation_from_json,
    operation_to_json,
)
from ledger.records import AccountStatus, AssetPolicy, KeyWeight
from ledger.registry import OPERATIONS
from ledger.values import Address, Digest, WeightField
from tests.world.operations import create, register


def test_an_omitted_field_gets_its_default() -> None:
    document = operation_to_json(replace(register("dave"), number=5))
    del document["number"]
    assert operation_from_json(document) == register("dave")


def test_an_omitted_structure_gets_its_default() -> None:
    document = operation_to_json(create("bank/NEW", policy=AssetPolicy(memo_required=True)))
    del document["policy"]
    assert operation_from_json(document) == create("bank/NEW", policy=AssetPolicy())


def test_defaults_fill_in_a_partial_structure() -> None:
    assert from_json(AssetPolicy, {"memo_required": True}) == AssetPolicy(memo_required=True)


def test_null_does_not_select_the_default() -> None:
    with pytest.raises(InvalidField, match=r"\$\.memo_required: expected true or false, got None"):
        from_json(AssetPolicy, {"memo_required": None})


def test_a_required_field_cannot_be_omitted() -> None:
    with pytest.raises(InvalidField, match=r"\$\.weight: expected an integer"):
        from_json(KeyWeight, {"public_key": "00" * 32})


@pytest.mark.parametrize(
    ("annotation", "description"),
    [
        (Address, "an address mbi1..."),
        (Digest | None, "64 lower-case hex digits"),
        (WeightField, "an integer from 1 to 1000"),
        (AccountStatus, "one of active, suspended"),
        (KeyWeight, "an object with public_key, weight"),
    ],
)
def test_a_codec_describes_its_type(annotation: Any, description: str) -> None:
    assert codec_for(annotation).description == description


def test_help_and_error_messages_use_the_same_description() -> None:
    for operation_type in OPERATIONS.values():
        for annotation in field_types(operation_type).values():
            codec = codec_for(annotation)
            with pytest.raises(InvalidField) as rejection:
                codec.read(object(), "$")
            assert str(rejection.value) == f"$: expected {codec.description}, got object"
