"""The registry rejects conflicting declarations and indexes events as they declare."""

import subprocess
import sys
from pathlib import Path

import pytest

from ledger.json_codec import field_types
from ledger.operation import Event, Operation
from ledger.records import FUNGIBLE_CLASSES, REGISTER_CLASSES, AssetClass, KeysField, Record
from ledger.registry import EVENT_NAMES, OPERATIONS, RECORDS
from ledger.values import Address

PROJECT_ROOT = Path(__file__).parents[3]

IMPORTS = """
from ledger.operation import Event, Operation
from ledger.records import Account, Record
from ledger.values import Address
"""


def run_python(program: str) -> subprocess.CompletedProcess[str]:
    """Run a program in a new interpreter, because the registry is built once, on import."""
    return subprocess.run(
        [sys.executable, "-c", IMPORTS + program],
        cwd=PROJECT_ROOT,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    ("declaration", "message"),
    [
        ("class Extra(Record, frozen=True): prefix = b'\\x01'", "both have the prefix 1"),
        ("class Extra(Account, frozen=True): pass", "both have the prefix 1"),
        (
            "class Extra(Record, frozen=True): prefix = b'\\xf0'; collection = 'accounts'",
            "both have the collection 'accounts'",
        ),
        ("class Extra(Operation, frozen=True, tag=7): pass", "both have the tag 7"),
        ("class Extra(Event, frozen=True, tag=7): pass", "both have the tag 7"),
        ("class Transfer(Operation, frozen=True, tag=200): pass", "both have the name 'transfer'"),
        ("class Extra(Operation, frozen=True): pass", "needs an integer tag"),
        ("class Extra(Operation, frozen=True, tag=200): pass", "needs a weight method"),
        (
            "class Extra(Event, frozen=True, tag=200): account_fields = ('payer',)",
            "has no such field",
        ),
    ],
)
def test_a_conflicting_declaration_fails_on_import(declaration: str, message: str) -> None:
    result = run_python(f"{declaration}\nimport ledger.registry")
    assert result.returncode != 0
    assert message in result.stderr


def test_an_optional_address_that_is_none_is_not_indexed() -> None:
    result = run_python("""
class Referred(Event, frozen=True, tag=200):
    account_fields = ("account", "referrer")
    object_fields = ("asset",)
    account: Address
    referrer: Address | None
    asset: str | None

from ledger.registry import event_accounts, event_objects
from ledger.transaction import Receipt
from storage.index import TopicIndex
from storage.kv import MemoryStore
from storage.schema import SPAN_HEIGHTS, Location, Topic

alice = b"a" * 20
bob = b"b" * 20
event = Referred(alice, None, None)
store = MemoryStore()
index = TopicIndex(store, 0)
index.add(1, [bytes(100)], [Receipt(bytes(32), 1, "ok", -1, (event,))])
for height in range(2, 2 * SPAN_HEIGHTS):
    index.add(height, [], [])
    batch = store.batch()
    index.flush(batch, height)
    store.write(batch)
found = index.find(Topic.account(alice), None, range(2), newest_first=False)
assert list(found) == [Location(1, 0)]
assert event_accounts(event) == (alice,)
assert event_objects(event) == ()
assert event_accounts(Referred(alice, bob, None)) == (alice, bob)
""")
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("event_type", EVENT_NAMES)
def test_an_event_declares_all_its_accounts_and_objects(event_type: type[Event]) -> None:
    """A forgotten declaration would silently leave the event out of a history."""
    types = field_types(event_type)
    addresses = [name for name in types if types[name] in (Address, Address | None)]
    objects = [name for name in types if name in ("asset", "organisation", "settlement")]
    assert list(event_type.account_fields) == addresses, f"declare account_fields in {event_type}"
    assert list(event_type.object_fields) == objects, f"declare object_fields in {event_type}"


@pytest.mark.parametrize("operation_type", OPERATIONS.values())
def test_an_operation_with_account_keys_declares_that_it_validates_keys(
    operation_type: type[Operation],
) -> None:
    assert operation_type.validates_keys == (KeysField in field_types(operation_type).values())


@pytest.mark.parametrize("record_type", RECORDS.values())
def test_a_record_type_with_many_records_names_its_collection(record_type: type[Record]) -> None:
    has_many_records = bool(record_type.key_fields or record_type.key_only_fields)
    assert (record_type.collection is not None) == has_many_records


def test_the_asset_classes_are_grouped_as_in_the_protocol() -> None:
    assert sorted(FUNGIBLE_CLASSES) == [AssetClass(number) for number in range(1, 6)]
    assert sorted(REGISTER_CLASSES) == [AssetClass(number) for number in range(6, 10)]
