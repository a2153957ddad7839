"""Operations as JSON text: the defaults of omitted fields, and spellings that a reader rejects."""

import json
from typing import Any

from ledger.values import encode, format_address
from tests.support.genesis import MYR
from tools.generate.rejections import BOB, DOCUMENT, KEY, NO_POLICY

TO = format_address(BOB)
OTHER_CHECKSUM = TO[:-1] + ("p" if TO.endswith("q") else "q")
KEYS = {
    "keys": [{"public_key": KEY.hex(), "weight": 1}],
    "transfer_threshold": 1,
    "admin_threshold": 1,
}


def text(operation_type: str, **fields: Any) -> str:
    """Return the JSON text of an operation."""
    return json.dumps({"type": operation_type, **fields})


def transfer(**fields: Any) -> str:
    """Return a transfer with some fields replaced."""
    return text("transfer", **{"to": TO, "asset": MYR, "amount": "5"} | fields)


def new_asset(**fields: Any) -> str:
    """Return a ``create_asset`` with some fields replaced."""
    usual = {"asset": MYR, "name": "Name", "asset_class": "e_money", "decimals": 2, "issuer": TO}
    return text("create_asset", **usual | fields)


def anchor(document: str) -> str:
    """Return an ``anchor_record`` with this spelling of its document."""
    return text("anchor_record", reference="a", document=document)


ACCEPTED: list[tuple[str, str, tuple[Any, ...]]] = [
    ("nil as null", transfer(source=None), (7, None, BOB, MYR, 5)),
    ("nil as an omitted field", transfer(), (7, None, BOB, MYR, 5)),
    ("the largest amount", transfer(amount=str(2**63 - 1)), (7, None, BOB, MYR, 2**63 - 1)),
    (
        "an account without number",
        text("register_account", organisation="bank", **KEYS),
        (1, None, "bank", [(KEY, 1)], 1, 1, 0),
    ),
    (
        "an organisation without number",
        text("register_organisation", organisation="bank", name="Bank", kind="commercial", **KEYS),
        (13, None, "bank", "Bank", 2, [(KEY, 1)], 1, 1, 0),
    ),
    ("an asset without policy", new_asset(), (4, None, MYR, "Name", 1, 2, BOB, NO_POLICY)),
    (
        "a policy with only one field",
        new_asset(policy={"day_max": "7"}),
        (4, None, MYR, "Name", 1, 2, BOB, (False, None, 7, False)),
    ),
    (
        "a cancellation without second",
        text("cancel_settlement", settlement=DOCUMENT.hex()),
        (12, None, DOCUMENT, None),
    ),
]
"""A description, the JSON text, and the operation as its tag followed by its fields."""

REJECTED: list[tuple[str, str]] = [
    ("an unknown type", text("payment")),
    ("a tag in place of the type", transfer().replace('"transfer"', "7")),
    ("an unknown field", transfer(fee="1")),
    ("an unknown field in a nested structure", new_asset(policy={"fee": "1"})),
    ("a duplicate key", transfer().replace("}", ', "amount": "5"}')),
    ("a missing field that has no default", text("transfer", to=TO, asset=MYR)),
    ("null in a field that cannot be nil", new_asset(policy=None)),
    ("set_asset without policy", text("set_asset", asset=MYR, issuer=TO, is_paused=False)),
    ("an array in place of a structure", new_asset(policy=NO_POLICY)),
    ("an amount as an integer", transfer(amount=5)),
    ("an amount with a leading zero", transfer(amount="05")),
    ("an amount with a sign", transfer(amount="+5")),
    ("an amount with a space", transfer(amount="5 ")),
    ("an amount with a fraction", transfer(amount="5.0")),
    ("an amount with a digit that is not ASCII", transfer(amount="1\u0665")),
    ("an amount of 0", transfer(amount="0")),
    ("an amount of 2^63", transfer(amount=str(2**63))),
    ("an integer as a string", new_asset(decimals="2")),
    ("an integer with a fraction", new_asset(decimals=2.0)),
    ("an integer with an exponent", new_asset().replace(": 2,", ": 2e0,")),
    ("an integer above its range", new_asset(decimals=19)),
    ("a boolean in place of an integer", new_asset(decimals=True)),
    ("an integer in place of a boolean", new_asset(policy={"memo_required": 1})),
    ("an enumeration as a number", new_asset(asset_class=1)),
    ("an enumeration in upper case", new_asset(asset_class="E_MONEY")),
    ("an address in upper case", transfer(to=TO.upper())),
    ("an address in hexadecimal", transfer(to=BOB.hex())),
    ("an address with a wrong checksum", transfer(to=OTHER_CHECKSUM)),
    ("a hash in upper case", anchor(DOCUMENT.hex().upper())),
    ("a hash with the prefix 0x", anchor("0x" + DOCUMENT.hex())),
    ("a hash of 31 bytes", anchor(DOCUMENT[:31].hex())),
    ("text with an unpaired surrogate", new_asset(name="\ud800")),
]
"""A description and the JSON text."""


def document() -> dict[str, Any]:
    """Return the content of ``spellings.json``."""
    cases: list[tuple[str, str, str | None]] = [
        *((case, written, encode(operation).hex()) for case, written, operation in ACCEPTED),
        *((case, written, None) for case, written in REJECTED),
    ]
    return {
        "operations": [
            {"case": case, "section": "2.6", "text": written, "encoded": encoded}
            for case, written, encoded in cases
        ]
    }
