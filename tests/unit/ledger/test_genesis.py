"""Parsing and validation of genesis files, and the chain id."""

import copy
import json
from typing import Any

import pytest

from ledger.errors import GenesisError
from ledger.genesis import chain_id, genesis_json, parse_genesis, validate_genesis
from ledger.instruments.governance import PROTOCOL_VERSION
from ledger.values import format_address
from tests.support.genesis import GENESIS_TIME_MS, address, make_genesis, make_key, make_network

GENESIS = make_genesis()
DOCUMENT = json.loads(genesis_json(GENESIS))
ALICE, UNREGISTERED, REGULATOR = (
    format_address(address(x)) for x in ("alice", "nobody", "regulator")
)
VALIDATORS = DOCUMENT["validators"]
FIRST_ACCOUNT = DOCUMENT["records"]["accounts"][0]
IDENTITY_KEY = "01" + "00" * 31


def genesis_with(path: str, value: object) -> bytes:
    """Return the genesis file with the value at a path such as ``records.accounts.0`` replaced."""
    document = copy.deepcopy(DOCUMENT)
    *parents, last = [int(part) if part.isdigit() else part for part in path.split(".")]
    target: Any = document
    for part in parents:
        target = target[part]
    target[last] = value
    return json.dumps(document).encode()


def test_the_chain_id_does_not_depend_on_the_files_formatting_or_order() -> None:
    document = copy.deepcopy(DOCUMENT)
    document["records"]["accounts"].reverse()
    compact = json.dumps(document, sort_keys=True, separators=(",", ":")).encode()
    assert chain_id(parse_genesis(compact)) == chain_id(GENESIS)


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("network", "other"),
        ("time_ms", GENESIS_TIME_MS + 1),
        ("dev", False),
        ("parameters.block_transactions_max", 1),
        ("validators.0.name", "x"),
        ("faucet", ALICE),
        ("records.organisations.0.weight", 7),
        ("records.holdings.0.day", 1),
        ("records.accounts.0.status", "suspended"),
    ],
)
def test_changing_any_field_changes_the_chain_id(path: str, value: object) -> None:
    assert chain_id(parse_genesis(genesis_with(path, value))) != chain_id(GENESIS)


@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        ("version", 2, "$.version: expected an integer from 1 to 1, got 2"),
        ("network", "a\u202eb", "network: character U+202E"),
        ("time_ms", 0, "$.time_ms: expected an integer from 1"),
        ("time_ms", 1.5, "$: expected integers only"),
        ("dev", 1, "$.dev: expected true or false"),
        ("faucet", UNREGISTERED, f"account {UNREGISTERED} is not registered"),
        ("parameters", None, "$.parameters: expected an object with block_transactions_max"),
        ("parameters.block_bytes_max", 2**40, "$.parameters.block_bytes_max: expected an integer"),
        ("hello", 1, "$.hello: unknown field"),
        ("validators", [], "$.validators: expected a list of 1 to 128"),
        (
            "validators.1.consensus_key",
            IDENTITY_KEY,
            f"$.validators[1].consensus_key: public key {IDENTITY_KEY}",
        ),
        ("validators.0.node_key", "ff" * 31, "$.validators[0].node_key: expected 64 lower-case"),
        (
            "validators.0.node_key",
            "ff" * 32,
            f"$.validators[0].node_key: public key {'ff' * 32} is not",
        ),
        (
            "validators.0.node_key",
            make_key("bank consensus").public_key.hex(),
            "the validators' consensus keys and node keys must all be different",
        ),
        ("validators.1.name", "regulator-1", "two validators have the same name"),
        (
            "validators.0.chamber",
            "commercial",
            "regulator-1: there is no organisation regulator in the com",
        ),
        (
            "validators.0.organisation",
            "none",
            "regulator-1: there is no organisation none in the gov",
        ),
        ("records", None, "$.records: expected an object with lists of accounts, "),
        ("records.people", [], "$.records: expected an object with lists of accounts, "),
        ("records.accounts", FIRST_ACCOUNT, "$.records.accounts: expected a list"),
        ("records.accounts", [5], "$.records.accounts[0]: expected an object of type account"),
        ("records.epochs", [{}], "$.records.epochs[0].epoch: expected an integer"),
        (
            "records.epochs",
            [{"epoch": 3, "members": VALIDATORS, "opened_height": 0, "closed_height": 0}],
            "epoch_record 3: this record is derived from the other fields",
        ),
        (
            "records.accounts.0.keys",
            [{"public_key": IDENTITY_KEY, "weight": 1}],
            f"account {FIRST_ACCOUNT['address']}: public key {IDENTITY_KEY} is not a "
            "canonically encoded Ed25519",
        ),
        ("records.accounts.0.transfer_threshold", 2, "account mbi1"),
        ("records.accounts.1.organisation", "none", "account mbi1"),
        ("records.accounts.1", FIRST_ACCOUNT, "$.records.accounts[1]: duplicate"),
        ("records.organisations.0.name", "a\u202eb", "organisation bank: name: character U+202E"),
        ("records.organisations.0.kind", "royal", "$.records.organisations[0].kind: expected one"),
        ("records.organisations.0.admin", REGULATOR, "organisation bank: the admin account"),
        ("records.organisations.0.weight", 0, "$.records.organisations[0].weight: expected"),
        ("records.licences.1.holder", "none", "licence none: organisation none does not exist"),
        ("records.licences", [], "asset bank/MYR: bank has no licence for e_money"),
        ("records.assets.0.id", "bank/myr", "asset bank/myr: expected an asset id"),
        ("records.assets.0.id", "bank/MYR:1", "asset bank/MYR:1: a title must have a document"),
        ("records.assets.0.document", "ab" * 32, "asset bank/MYR: a title must have a document"),
        ("records.assets.0.issuer", UNREGISTERED, "asset bank/MYR: account"),
        ("records.assets.0.policy.day_max", "-1", "$.records.assets[0].policy.day_max: expected a"),
        ("records.assets.0.color", "red", "$.records.assets[0].color: unknown field; allowed: id"),
        (
            "records.assets.0.supply",
            "7",
            "bank/MYR: the amounts held differ from the supply by 2993",
        ),
        ("records.holdings.0.amount", 1000, "$.records.holdings[0].amount: expected a string"),
        (
            "records.holdings.0.amount",
            "1001",
            "bank/MYR: the amounts held differ from the supply by 1",
        ),
        ("records.holdings.0.account", ALICE.upper(), "$.records.holdings[0].account: "),
        ("records.holdings.0.account", UNREGISTERED, f"holding {UNREGISTERED}: account"),
        ("records.holdings.0.asset", "bank/NONE", "holding mbi1"),
        (
            "records.anchors",
            [{"account": ALICE, "reference": "x" * 235, "document": "ab" * 32, "time_ms": 1}],
            f"anchor {ALICE}: ",
        ),
        ("parameters.transaction_bytes_max", 128 * 101, "$.parameters.transaction_bytes_max: "),
    ],
)
def test_an_invalid_genesis_is_rejected_with_the_location_and_reason(
    path: str, value: object, expected: str
) -> None:
    """The message identifies the first problem by its JSON path or by its record."""
    with pytest.raises(GenesisError) as rejection:
        parse_genesis(genesis_with(path, value))
    assert str(rejection.value).startswith(expected), str(rejection.value)
    assert rejection.value.code == "invalid_genesis"


@pytest.mark.parametrize("count", [0, 129])
def test_a_genesis_with_no_validators_or_too_many_is_rejected(count: int) -> None:
    with pytest.raises(GenesisError, match=f"1 to 128 validators, got {count}"):
        validate_genesis(make_network(count, 0))


CHARGE = {
    "holder": ALICE,
    "document": "cd" * 32,
    "is_charge": True,
    "owner": None,
    "until_ms": None,
}
LEG = {"giver": ALICE, "receiver": REGULATOR, "asset": "bank/MYR", "amount": "1"}
RESTRICTED = DOCUMENT["records"]["assets"][0]["policy"] | {"holder_authorisation": True}


@pytest.mark.parametrize(
    ("record", "fields", "expected"),
    [
        ("title", {"encumbrances": [CHARGE | {"holder": UNREGISTERED}]}, "is not registered"),
        ("title", {"encumbrances": [CHARGE | {"owner": UNREGISTERED}]}, "is not registered"),
        ("title", {"encumbrances": [CHARGE, CHARGE]}, "have the same document"),
        ("title", {"policy": RESTRICTED}, "must not have a policy"),
        ("title", {"id": "bank/MYR:1", "asset_class": "e_money"}, "must belong to a register"),
        ("title", {"decimals": 1}, "must have 0 decimals, got 1"),
        ("register", {"decimals": 2}, "must have 0 decimals, got 2"),
        ("register", {"policy": RESTRICTED}, "must not have a policy"),
        ("register", {"encumbrances": [CHARGE]}, "only a title can have encumbrances"),
        ("register", {"asset_class": "membership"}, "cannot have the class membership"),
        ("settlement", {"legs": [LEG], "waiting": [ALICE]}, "a closed settlement must have no"),
        ("settlement", {"witnesses": [ALICE]}, "a closed settlement must have no"),
        ("settlement", {"outcome": "open"}, "must have at least one leg"),
        ("licence", {"regulator": "none"}, "organisation none does not exist"),
        ("parameters", {"protocol_version": PROTOCOL_VERSION + 1}, "supports only version"),
    ],
)
def test_a_genesis_cannot_contain_a_state_that_no_operation_can_create(
    record: str, fields: dict[str, Any], expected: str
) -> None:
    document = copy.deepcopy(DOCUMENT)
    records = document["records"]
    register = records["assets"][0] | {"id": "bank/LOTS", "asset_class": "land", "supply": "0"}
    register["decimals"] = 0
    title = register | {"id": "bank/LOTS:1", "document": "ab" * 32, "encumbrances": [CHARGE]}
    licence = records["licences"][0] | {"holder": "bank", "licence_class": "land"}
    settlement: dict[str, Any] = {
        "id": "ab" * 32,
        "outcome": "delivered",
        "legs": [],
        "waiting": [],
    }
    settlement |= {"witnesses": [], "lock": None, "until_ms": 1, "is_order": False}
    records["assets"] += [register, title]
    records["licences"].append(licence)
    records["settlements"] = [settlement]
    parse_genesis(json.dumps(document).encode())

    named = {"register": register, "title": title, "licence": licence, "settlement": settlement}
    named["parameters"] = document["parameters"]
    named[record].update(fields)
    with pytest.raises(GenesisError, match=expected):
        parse_genesis(json.dumps(document).encode())


def test_a_faucet_requires_a_development_network() -> None:
    document = DOCUMENT | {"dev": False, "faucet": ALICE}
    with pytest.raises(GenesisError, match=r"\$\.faucet: expected null"):
        parse_genesis(json.dumps(document).encode())


@pytest.mark.parametrize(
    "data",
    [b"", b"[]", b"null", b"{", b"\xff\xfe", b"\xef\xbb\xbf{}", b'{"a":1,"a":2}', b"[" * 10**5],
)
def test_input_that_is_not_a_json_object_is_rejected(data: bytes) -> None:
    with pytest.raises(GenesisError):
        parse_genesis(data)
