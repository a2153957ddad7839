"""Generates the test vectors.

Other implementations test themselves against these JSON files, so any change to an encoded value is
a change to the protocol.
"""

import json
from pathlib import Path
from typing import Any

from ledger import registry
from ledger.block import Block, block_hash, transactions_root
from ledger.crypto import SigningKey, sha256, validate_public_key, verify
from ledger.errors import LedgerError
from ledger.genesis import (
    chain_id,
    encode_genesis,
    genesis_block,
    genesis_json,
    genesis_state,
)
from ledger.idempotency import (
    EMPTY_IDEMPOTENCY_LOG,
    IdempotencyEntry,
    extend_log,
    idempotency_key_hash,
    request_hash,
)
from ledger.instruments.accounts import (
    AdoptAccount,
    RegisterAccount,
    SetKeys,
    SetStatus,
    account_address,
)
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.assets import AuthoriseHolder, Burn, CreateAsset, Mint, SetAsset, Transfer
from ledger.instruments.attestations import AttestDocument, RevokeDocument
from ledger.instruments.freezes import FreezeAccount, RecoverAccount
from ledger.instruments.governance import (
    Change,
    ChangeNetwork,
    SetOrganisation,
    SetParameters,
    SetValidators,
    approve,
)
from ledger.instruments.orders import OrderHold
from ledger.instruments.organisations import (
    GrantLicence,
    RegisterOrganisation,
    RevokeLicence,
    Sandbox,
)
from ledger.instruments.settlements import (
    AffirmSettlement,
    CancelSettlement,
    Leg,
    ProposeSettlement,
)
from ledger.instruments.titles import ChargeTitle, DischargeTitle, EnterCaveat, RegisterTitle, Share
from ledger.json_codec import operation_to_json, to_json, transaction_to_json
from ledger.operation import Operation
from ledger.records import AccountStatus, AssetClass, AssetPolicy, Holding, KeyWeight
from ledger.transaction import decode_transaction, sign_transaction
from ledger.validators import Chamber, ValidatorSet
from ledger.values import Amount, Digest, Height, TimeMs, encode, format_address, name_of
from tests.support import zip215
from tests.support.chain import Chain, make_header
from tests.support.genesis import (
    GENESIS_TIME_MS,
    MYR,
    VERSION_1_PARAMETERS,
    address,
    consensus_key,
    key_weight,
    make_genesis,
    make_key,
    validator,
)
from tests.support.operations import pay
from tools.generate import certificates, genesis_rules, limits, proof_cases, spellings
from tools.generate.chains import (
    agencies,
    assets,
    authority,
    bodies,
    changes,
    deliveries,
    encumbrances,
    freezes,
    headers,
    holds,
    members,
    network,
    sequences,
    settlements,
    titles,
    tour,
)
from tools.generate.chains import idempotency as idempotency_chain
from tools.generate.chains.script import Script
from tools.generate.rejections import rejections

FOLDER = Path(__file__).parents[2] / "docs" / "vectors"
PROTOCOL = FOLDER.parent.parent / "docs" / "protocol.md"

JsonObject = dict[str, Any]

POLICY = AssetPolicy(
    holder_authorisation=True,
    transfer_max=Amount(1_000),
    day_max=Amount(2**63 - 1),
    memo_required=False,
)

CHANGES: list[Change] = [
    SetValidators(ValidatorSet(validator(name) for name in ("gov-1", "com-1", "com-9")).members),
    SetParameters(VERSION_1_PARAMETERS),
    SetOrganisation("bank", 7, (AssetClass.E_MONEY, AssetClass.SECURITY), address("issuer")),
]


DOCUMENT = Digest(bytes(range(32)))
UNTIL_MS = TimeMs(GENESIS_TIME_MS + 86_400_000)


def _signed_change(change: Change) -> ChangeNetwork:
    """Return a change that two validators have signed."""
    fields = 128, UNTIL_MS, change
    signed = [
        approve(Chain().chain_id, *fields, consensus_key(name)) for name in ("gov-1", "com-9")
    ]
    return ChangeNetwork(None, *fields, tuple(sorted(signed, key=lambda each: each.consensus_key)))


_OWN_EXAMPLES: list[Operation] = [
    RegisterAccount(None, "bank", (key_weight("dave", 2), key_weight("erin")), 2, 3),
    SetKeys(address("alice"), (key_weight("alice 2"),), 1, 1),
    SetStatus(None, address("alice"), AccountStatus.SUSPENDED),
    CreateAsset(None, "bank/GOLD.1", "Gold é", AssetClass.COMMODITY, 3, address("issuer"), POLICY),
    Mint(None, MYR, address("alice"), Amount(128)),
    Burn(None, MYR, Amount(65_536)),
    Transfer(None, address("bob"), MYR, Amount(1)),
    AuthoriseHolder(None, MYR, address("bob"), True),
    _signed_change(CHANGES[0]),
    ProposeSettlement(
        None,
        128,
        (
            Leg(address("alice"), address("bob"), "land/JOHOR:GRN-1234", Amount(1)),
            Leg(address("bob"), address("alice"), MYR, Amount(300)),
        ),
        (address("bank"),),
        None,
        UNTIL_MS,
    ),
    AffirmSettlement(None, DOCUMENT, b"s" * 32),
    CancelSettlement(address("bob"), DOCUMENT, address("court")),
    RegisterOrganisation(
        None, "ministry", "Ministry", Chamber.GOVERNMENT, (key_weight("minister"),), 1, 1
    ),
    GrantLicence(
        None,
        "bank",
        AssetClass.DEPOSIT,
        "trial of tokens",
        UNTIL_MS,
        Sandbox("bank/TOK", Amount(500), 200),
    ),
    RevokeLicence(None, "bank", AssetClass.DEPOSIT),
    RegisterTitle(
        None, "land/JOHOR", "GRN-1234/1", DOCUMENT, (Share(address("alice"), Amount(3)),)
    ),
    ChargeTitle(None, "land/JOHOR:GRN-1234", (address("alice"),), address("bank"), DOCUMENT),
    EnterCaveat(None, "land/JOHOR:GRN-1234", address("bob"), DOCUMENT, address("alice"), UNTIL_MS),
    DischargeTitle(None, "land/JOHOR:GRN-1234", DOCUMENT, None),
    OrderHold(
        None,
        address("alice"),
        MYR,
        Amount(2**40),
        address("bob"),
        address("bank"),
        DOCUMENT,
        "Act 593 s. 51",
        UNTIL_MS,
    ),
    AnchorRecord(None, "INV/2026/0077", DOCUMENT),
    AdoptAccount(None, "bank", address("alice")),
    FreezeAccount(None, address("alice"), address("bank"), DOCUMENT, "Act 613 s. 44", UNTIL_MS),
    RecoverAccount(
        None, address("alice"), (key_weight("heir"),), 1, 1, address("bank"), DOCUMENT, "Act 97"
    ),
    SetAsset(None, MYR, address("issuer"), POLICY, True, DOCUMENT),
    AttestDocument(None, "bank", DOCUMENT, UNTIL_MS),
    RevokeDocument(None, "bank", DOCUMENT),
]


def _example_operations() -> list[Operation]:
    examples = {type(row[2]): row[2] for row in authority.operation_rows(Script())}
    examples |= {type(operation): operation for operation in _OWN_EXAMPLES}
    return [examples[kind] for kind in registry.OPERATIONS.values()]


OPERATIONS = _example_operations()
"""One example of each operation, in tag order. By default, it is the row in ``authority``."""


def encodings() -> JsonObject:
    """Return the JSON form and the encoding of every operation and every kind of change."""
    return {
        "operations": [
            _encoding_vector(name_of(type(operation)), "4", operation) for operation in OPERATIONS
        ],
        "changes": [
            _encoding_vector(name_of(type(change)), "4.9", _signed_change(change))
            for change in CHANGES
        ],
        "chain_id": Chain().chain_id.hex(),
    }


def _encoding_vector(case: str, section: str, operation: Operation) -> JsonObject:
    return {
        "case": case,
        "section": section,
        "json": operation_to_json(operation),
        "encoded": encode(operation).hex(),
    }


def keys() -> JsonObject:
    """Return addresses derived from seeds, and examples of valid and weak public keys."""
    return {
        "addresses": [
            *(_address_vector("one key", [(number, 1)], 1, 1, 0) for number in range(3)),
            # Changing the number, a weight, a threshold or the key order changes the address.
            _address_vector("another number", [(0, 1)], 1, 1, 1),
            _address_vector("another weight", [(0, 2)], 1, 1, 0),
            _address_vector("another admin threshold", [(0, 2)], 1, 2, 0),
            _address_vector("two keys", [(0, 1), (1, 1)], 1, 1, 0),
            _address_vector("two keys in the other order", [(1, 1), (0, 1)], 1, 1, 0),
            _address_vector(
                "the highest values",
                [(number, 1000) for number in range(16)],
                300,
                16_000,
                2**32 - 1,
            ),
        ],
        "public_keys": [
            {
                "case": case,
                "section": "1.3",
                "public_key": key.hex(),
                "is_valid": _is_valid_key(key),
            }
            for case, key in (
                ("prime order", make_key("alice").public_key),
                *(("low order", encoding) for encoding in zip215.LOW_ORDER_ENCODINGS),
                ("not a point", (2).to_bytes(32, "little")),
                ("y = 3, not reduced", (zip215.P + 3).to_bytes(32, "little")),
                ("a low-order component", zip215.sign(7, b"", zip215.IDENTITY, zip215.ORDER_8)[0]),
            )
        ],
    }


def _address_vector(
    case: str, seeds: list[tuple[int, int]], transfer: int, admin: int, number: int
) -> JsonObject:
    """Return one address vector. Each (byte, weight) gives a seed of that byte, repeated."""
    keys = [(SigningKey(bytes([seed]) * 32).public_key, weight) for seed, weight in seeds]
    made = account_address(tuple(KeyWeight(*key) for key in keys), transfer, admin, number)
    return {
        "case": case,
        "section": "3.1",
        "seeds": [(bytes([seed]) * 32).hex() for seed, _ in seeds],
        "keys": [{"public_key": key.hex(), "weight": weight} for key, weight in keys],
        "transfer_threshold": transfer,
        "admin_threshold": admin,
        "number": number,
        "address": made.hex(),
        "text": format_address(made),
    }


def _is_valid_key(key: bytes) -> bool:
    try:
        validate_public_key(key)
    except LedgerError:
        return False
    return True


def signatures() -> JsonObject:
    """Return valid and hostile signatures with their results according to ZIP 215."""
    key, message = make_key("alice").public_key, b"message"
    signature = make_key("alice").sign(message)
    r, s = signature[:32], int.from_bytes(signature[32:], "little")
    identity, no_point = zip215.write_point(zip215.IDENTITY), (2).to_bytes(32, "little")
    cases = [
        ("honest", key, message, signature),
        ("other message", key, b"other", signature),
        ("other key", make_key("bob").public_key, message, signature),
        ("S + L", key, message, r + (s + zip215.L).to_bytes(32, "little")),
        ("S = L", identity, message, identity + zip215.L.to_bytes(32, "little")),
        ("R is not a point", key, message, no_point + signature[32:]),
        ("key is not a point", no_point, message, identity + bytes(32)),
        ("R = 0, S = 0", key, message, identity + bytes(32)),
        ("63 bytes", key, message, signature[:63]),
        ("65 bytes", key, message, signature + b"\0"),
        ("key of 31 bytes", key[:31], message, signature),
    ]
    for in_r, in_key in ((4, 0), (2, 0), (1, 0), (0, 4), (0, 1), (1, 1), (3, 6)):
        torsion = zip215.TORSION[in_r], zip215.TORSION[in_key]
        odd_key, odd = zip215.sign(7, message, *torsion)
        cases.append((f"torsion {in_r} in R, {in_key} in key", odd_key, message, odd))
    low = zip215.LOW_ORDER_ENCODINGS
    for encoding, other in zip(low, low[1:] + low[:1], strict=True):
        cases.append(("low order", encoding, message, other + bytes(32)))
    return {
        "signatures": [
            {
                "case": name,
                "section": "1.3",
                "public_key": public_key.hex(),
                "message": text.hex(),
                "signature": case.hex(),
                "is_valid": verify(public_key, text, case),
            }
            for name, public_key, text, case in cases
        ]
    }


def transactions() -> JsonObject:
    """Return signed transactions with their preimages, hashes and weights."""
    chain = Chain()
    wires = {
        case: sign_transaction(
            chain.chain_id,
            address("alice"),
            nonce,
            GENESIS_TIME_MS + 60_000,
            operations,
            memo,
            [make_key(name) for name in signers],
            idempotency_key=idempotency_key,
        )
        for case, nonce, operations, memo, idempotency_key, signers in (
            ("a payment", 0, [OPERATIONS[6]], "", "", ["alice"]),
            (
                "two operations and two signers",
                2**64 - 1,
                [OPERATIONS[6], OPERATIONS[4]],
                "invoice 4711",
                "",
                ["alice", "issuer"],
            ),
            (
                "every operation",
                300,
                OPERATIONS,
                "café",
                "",
                [f"key {number}" for number in range(17)],
            ),
            (
                "a payment with an idempotency key",
                1,
                [OPERATIONS[6]],
                "",
                "invoice-4711",
                ["alice"],
            ),
            ("giving up an idempotency key", 2, [], "", "invoice-4711", ["alice"]),
        )
    }
    cases = []
    for case, wire in wires.items():
        decoded = decode_transaction(chain.chain_id, wire)
        cases.append(
            {
                "case": case,
                "section": "2.2",
                "wire": wire.hex(),
                "preimage": decoded.preimage.hex(),
                "id": decoded.id.hex(),
                "weight": decoded.weight,
                "wire_hash": decoded.wire_hash.hex(),
                "json": transaction_to_json(decoded),
            }
        )
    return {"chain_id": chain.chain_id.hex(), "transactions": cases}


def idempotency() -> JsonObject:
    """Return the entries of successful transactions, and the running hash after each."""
    log = EMPTY_IDEMPOTENCY_LOG
    cases = []
    for case, sender, key, operations, memo in (
        ("a payment", "alice", "invoice-4711", [OPERATIONS[6]], ""),
        ("the same request with another key", "alice", "shop:order_17", [OPERATIONS[6]], ""),
        ("the same key of another sender", "carol", "invoice-4711", [OPERATIONS[6]], ""),
        ("two operations and a memo", "alice", "a/../b", [OPERATIONS[6], OPERATIONS[4]], "café"),
        ("giving up", "alice", "invoice-4712", [], ""),
    ):
        entry = IdempotencyEntry(
            key_hash=idempotency_key_hash(address(sender), key),
            request_hash=request_hash(operations, memo),
            transaction_id=sha256(case.encode()),
            time_ms=TimeMs(GENESIS_TIME_MS + log.count),
        )
        log = extend_log(log, [entry])
        cases.append(
            {
                "case": case,
                "section": "2.8",
                "sender": format_address(address(sender)),
                "idempotency_key": key,
                "operations": [operation_to_json(operation) for operation in operations],
                "memo": memo,
                "request": encode((operations, memo)).hex(),
                "entry": to_json(entry),
                "log": to_json(log),
            }
        )
    return {"requests": cases}


def genesis() -> JsonObject:
    """Return a genesis with its encoding, its initial state and its header."""
    made = make_genesis()
    header = genesis_block(made)
    return {
        "case": "a regulator, a bank and three holders",
        "section": "7",
        "json": json.loads(genesis_json(made)),
        "encoded": encode_genesis(made).hex(),
        "chain_id": chain_id(made).hex(),
        "state": [[key.hex(), value.hex()] for key, value in genesis_state(made)],
        "state_root": header.state_root.hex(),
        "header": encode(header).hex(),
        "block_hash": block_hash(chain_id(made), header).hex(),
    }


def blocks() -> JsonObject:
    """Return blocks with their receipts and roots, and proofs of the resulting state."""
    chain = Chain()
    plans: dict[str, list[tuple[str, list[Operation]]]] = {
        "a payment, a failed payment and a new account": [
            ("alice", [Transfer(None, address("bob"), MYR, Amount(5))]),
            ("alice", [Transfer(None, address("bob"), MYR, Amount(9_999))]),
            ("bank", [RegisterAccount(None, "bank", (key_weight("dave"),), 1, 1)]),
        ],
        "an empty block": [],
        "a new holding and an unknown sender": [
            ("issuer", [Mint(None, MYR, address("dave"), Amount(70))]),
            ("nobody", [Transfer(None, address("bob"), MYR, Amount(1))]),
        ],
    }
    bodies = {
        case: [chain.transaction(sender, *operations) for sender, operations in plan]
        for case, plan in plans.items()
    }
    bodies[
        "idempotency keys: a failure, a success, a duplicate, a conflict and two more entries"
    ] = [
        chain.transaction("alice", pay("bob", 9_999), idempotency_key="b"),
        chain.transaction("alice", pay("bob", 1), idempotency_key="b"),
        chain.transaction("alice", pay("bob", 1), idempotency_key="b"),
        chain.transaction("alice", pay("bob", 2), idempotency_key="b"),
        chain.transaction("carol", pay("bob", 1), idempotency_key="b"),
        chain.transaction("alice", idempotency_key="a"),
    ]
    executed = []
    for case, made in bodies.items():
        header = make_header(chain.state.height + 1, made)
        outcome = chain.add(Block(header, b"", [each.wire for each in made], ())).outcome
        executed.append(
            {
                "case": case,
                "section": "5.3",
                "header": encode(header).hex(),
                "block_hash": block_hash(chain.chain_id, header).hex(),
                "transactions": [decoded.wire.hex() for decoded in made],
                "transactions_root": transactions_root([item.wire_hash for item in made]).hex(),
                "receipts": [encode(receipt).hex() for receipt in outcome.receipts],
                "receipts_root": outcome.receipts_root.hex(),
                "state_root": outcome.state_root.hex(),
                "history_root": outcome.history_root.hex(),
                "state_writes": [
                    [key.hex(), record.index, record.next_key.hex(), record.value.hex()]
                    for key, record in outcome.state_writes
                ],
            }
        )
    proofs = []
    for case, name in (("a key that exists", "dave"), ("an absent key", "nobody")):
        key = Holding.key(address(name), MYR)
        value = chain.state.get(key)
        proofs.append(
            {
                "case": case,
                "section": "6.3",
                "key": key.hex(),
                "value": None if value is None else value.hex(),
                "proof": encode(chain.state.prove(key)).hex(),
            }
        )
    return {
        "chain_id": chain.chain_id.hex(),
        "blocks": executed,
        "proofs": proofs,
        "history_path_of_block_1": [part.hex() for part in chain.state.history_path(5, Height(1))],
    }


DOCUMENTS = {
    "encodings": encodings,
    "keys": keys,
    "signatures": signatures,
    "transactions": transactions,
    "idempotency": idempotency,
    "genesis": genesis,
    "genesis-rules": genesis_rules.document,
    "blocks": blocks,
    "execution": tour.document,
    "execution-titles": titles.document,
    "execution-encumbrances": encumbrances.document,
    "execution-settlements": settlements.document,
    "execution-deliveries": deliveries.document,
    "execution-holds": holds.document,
    "execution-freezes": freezes.document,
    "execution-agencies": agencies.document,
    "execution-authority": authority.document,
    "execution-sequences": sequences.document,
    "execution-members": members.document,
    "execution-assets": assets.document,
    "execution-idempotency": idempotency_chain.document,
    "rejections": rejections,
    "limits": limits.document,
    "spellings": spellings.document,
    "network": network.document,
    "execution-changes": changes.document,
    "execution-small-chamber": changes.small_chamber_document,
    "candidates-headers": headers.document,
    "candidates-bodies": bodies.document,
    "candidates-limits": bodies.limits_document,
    "certificates": certificates.document,
    "proofs-format": proof_cases.file_format,
    "proofs-finality": proof_cases.finality,
    "proofs-claims": proof_cases.claims,
}
"""The function that generates each vector file, by file name."""


def document(name: str) -> bytes:
    """Return the content of one vector file as the current code generates it."""
    text = json.dumps(DOCUMENTS[name](), indent=1, ensure_ascii=False)
    return (text + "\n").encode()
