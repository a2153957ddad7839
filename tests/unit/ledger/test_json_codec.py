"""Strict JSON parsing, defaults, and the descriptions that codecs give of their types."""

import json
from typing import Annotated, Any

import pytest
from msgspec import Meta
from msgspec.structs import replace

from ledger.errors import InvalidField, TooLarge
from ledger.instruments.assets import Transfer
from ledger.json_codec import (
    codec_for,
    field_types,
    from_json,
    load_json,
    operation_from_json,
    operation_to_json,
    parse_decimal,
    to_json,
    transaction_to_json,
)
from ledger.records import AccountStatus, AssetPolicy, KeyWeight
from ledger.registry import OPERATIONS
from ledger.values import (
    AMOUNT_MAX,
    UINT64_MAX,
    Address,
    Amount,
    Digest,
    WeightField,
    format_address,
)
from tests.support.chain import Chain
from tests.support.genesis import MYR, address
from tests.support.operations import create, register

TRANSFER = {
    "type": "transfer",
    "source": None,
    "to": format_address(address("bob")),
    "asset": MYR,
    "amount": "9007199254740993",
}


@pytest.mark.parametrize(
    "text",
    [
        *("", "-1", "01", "1.0", "1e3", "NaN", "1_000", " 12 ", "12\n", "１２", "٣", "²", "0x10"),
        *(str(UINT64_MAX + 1), "9" * 10**6, 12, True, None, ["1"]),
    ],
    ids=lambda text: ascii(text)[:20],
)
def test_malformed_decimal_strings_are_rejected(text: object) -> None:
    """The pattern is checked first, because ``int`` raises ValueError for a million digits."""
    with pytest.raises(InvalidField) as rejection:
        parse_decimal(text, "$.amount")
    assert len(str(rejection.value)) < 200


def test_an_operation_survives_a_json_round_trip() -> None:
    operation = operation_from_json(TRANSFER)
    assert operation == Transfer(None, address("bob"), MYR, Amount(2**53 + 1))
    assert operation_to_json(operation) == TRANSFER
    without_source = dict(TRANSFER)
    del without_source["source"]
    assert operation_from_json(without_source) == operation


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"type": "teleport"}, "$.type: expected one of register_account, "),
        ({"type": ["transfer"]}, "$.type: expected one of"),
        ({"extra": 1}, "$.extra: unknown field; allowed: source, to, asset, amount"),
        ({"to": None}, "$.to: expected an address"),
        ({"to": "mbi1"}, "$.to: expected an address of 42 characters"),
        ({"to": ["x"] * 10**5}, "$.to: expected an address mbi1..., got list"),
        ({"asset": "x" * 111}, "$.asset: expected text of 1 to 110 characters"),
        ({"amount": 5}, "$.amount: expected a string of digits"),
        (
            {"amount": "0"},
            f"$.amount: expected a string of digits from 1 to {AMOUNT_MAX}, in minor units",
        ),
        (
            {"amount": 10**4_000},
            f"$.amount: expected a string of digits from 1 to {AMOUNT_MAX}, in minor units "
            '(with two decimals, 12.50 is "1250"), got int',
        ),
        ({"source": 5}, "$.source: expected an address"),
    ],
)
def test_the_error_for_an_invalid_field_gives_its_path_and_the_allowed_values(
    change: dict[str, object], message: str
) -> None:
    with pytest.raises(InvalidField) as rejection:
        operation_from_json({**TRANSFER, **change})
    assert str(rejection.value).startswith(message), str(rejection.value)
    assert len(str(rejection.value)) < 600


@pytest.mark.parametrize(
    "data",
    [
        *(b"", b"{", b"NaN", b"[Infinity]", b"[1e400]", b"[1.0]", b'{"a":1,"a":1}', b"{} {}"),
        *(b"\xef\xbb\xbf{}", "{}".encode("utf-16"), b'"\xff"', b'["\\ud800"]', b"'a'"),
        *(b"[" * 10**5, b'{"a":' * 10**5, b"[" + b"9" * 10**6 + b"]"),
    ],
    ids=lambda data: ascii(data)[:24],
)
def test_ambiguous_or_hostile_json_is_rejected(data: bytes) -> None:
    with pytest.raises(InvalidField):
        load_json(data, 2 * 10**6)


def test_oversized_json_is_rejected_before_parsing() -> None:
    with pytest.raises(TooLarge):
        load_json(b" " * 101, 100)
    assert load_json(b'{"a": [1, "x", null, true]}', 100) == {"a": [1, "x", None, True]}


def test_transactions_receipts_and_events_have_a_json_form() -> None:
    chain = Chain()
    pay = Transfer(None, address("bob"), MYR, Amount(5))
    decoded = chain.transaction("alice", pay, nonce=UINT64_MAX, memo="hi")
    document = json.loads(json.dumps(transaction_to_json(decoded)))
    assert (document["id"], document["wire_hash"]) == (decoded.id.hex(), decoded.wire_hash.hex())
    assert document["nonce"] == str(UINT64_MAX)
    assert operation_from_json(document["operations"][0]) == pay
    shown = json.loads(json.dumps(to_json(chain.execute(decoded).receipts[0])))
    assert (shown["status"], shown["operation_index"]) == ("ok", -1)
    source, to = (format_address(address(name)) for name in ("alice", "bob"))
    paid = {"type": "transferred", "asset": MYR, "source": source, "to": to, "amount": "5"}
    assert shown["events"] == [paid]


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


@pytest.mark.parametrize(
    ("annotation", "expected"),
    [
        (str | None, "text"),
        (tuple[str, ...], "a list"),
        (Annotated[tuple[str, ...], Meta(min_length=1)], "a list of 1 or more items"),
    ],
)
def test_an_error_names_only_the_bounds_that_a_type_has(annotation: Any, expected: str) -> None:
    with pytest.raises(InvalidField, match=f"expected {expected}, got"):
        codec_for(annotation).read(17, "$")


def test_the_error_for_a_fraction_explains_amounts() -> None:
    with pytest.raises(
        InvalidField, match=r'integers only.*string of minor units.*12.50 is "1250"'
    ):
        load_json(b'{"amount": 12.50}', 100)
