"""Run random operations on the ledger and on the independent model in ``rulebook``.

Each receipt must have the code that the model predicts, and a failed transaction must not change
the state. At the end, the balances must match both the model and the sum of the events, and each
supply must equal the available plus the locked amounts. A restart and a replay must give the same
state, and the state must export to a genesis from which a new chain starts. Some operations get an
*oddity*, such as an unregistered address, because a rule that forgets to check one can write a
record that the genesis loader rejects.

``HYPOTHESIS_PROFILE=release`` puts 800,000 operations into blocks, and simulates several times as
many that the model rejects. ``--hypothesis-show-statistics`` shows in how many runs each operation
succeeded, and failed with each error code.
"""

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator, MutableMapping, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final, get_args

import pytest
from hypothesis import Phase, event, given, settings
from hypothesis import strategies as st
from msgspec import Struct
from msgspec.structs import replace

from ledger.crypto import sha256
from ledger.errors import LedgerError
from ledger.execution import simulate
from ledger.genesis import Genesis, genesis_json, parse_genesis, records_by_key, successor_genesis
from ledger.instruments.accounts import StatusChanged
from ledger.instruments.attestations import Attestation
from ledger.instruments.freezes import AccountRecovered
from ledger.instruments.governance import SetOrganisation
from ledger.instruments.organisations import Licence, LicenceSet, OrganisationRegistered, Sandbox
from ledger.instruments.settlements import Leg
from ledger.instruments.titles import Share
from ledger.json_codec import base_type, field_types, union_members
from ledger.movements import movements
from ledger.operation import Operation
from ledger.records import (
    HOLDING_ASSET_OFFSET,
    Account,
    AccountStatus,
    Asset,
    AssetClass,
    AssetPolicy,
    Holding,
    IdempotencyLog,
    Organisation,
    ValidatorsRecord,
)
from ledger.registry import OPERATIONS
from ledger.transaction import (
    NO_SIGNATURE,
    DecodedTransaction,
    Receipt,
    Transaction,
    decode_transaction,
)
from ledger.validators import Chamber
from ledger.values import (
    AMOUNT_MAX,
    DAY_MS,
    MEMO_BYTES_MAX,
    NAME_BYTES_MAX,
    REFERENCE_BYTES_MAX,
    TIME_MS_MAX,
    Address,
    Amount,
    AmountField,
    AssetField,
    Digest,
    NameField,
    Nonce,
    OrganisationField,
    ReferenceField,
    TextField,
    TimeField,
    TimeMs,
    encode,
)
from storage.idempotency import idempotency_entries
from tests.support.chain import Chain
from tests.support.genesis import (
    GENESIS_TIME_MS,
    LAND,
    OPEN_POLICY,
    THB,
    address,
    key_weight,
    make_asset,
    make_economy,
)
from tests.unit.property import rulebook
from tests.unit.property.rulebook import Rulebook, operation_name

AUTHORISED_HOLDERS_ONLY: Final = AssetPolicy(holder_authorisation=True)
LIMITED: Final = AssetPolicy(False, Amount(400), Amount(900), memo_required=True)
SANDBOX_RECORDS: Final = (
    Licence(
        *("bank", AssetClass.SECURITY, "regulator", "", TimeMs(GENESIS_TIME_MS + 150 * DAY_MS)),
        Sandbox("bank/A1", Amount(900), 2),
    ),
    replace(make_asset("bank/A1", "issuer", AssetClass.SECURITY), policy=AUTHORISED_HOLDERS_ONLY),
)
BAHT: Final = replace(make_asset(THB, "thaibank"), supply=Amount(2_000), policy=LIMITED)
GENESIS: Final = replace(
    make_economy(), records={**make_economy().records, **records_by_key(*SANDBOX_RECORDS, BAHT)}
)
BLOCKS: Final = 150
"""The blocks per run. Their 200 operations are enough to register, charge and sell a title."""
CHANGE_PROBABILITY: Final = 0.04
"""The share of blocks in which the validators change an organisation's admin and powers."""
IDEMPOTENCY_KEYS: Final = [""] * 12 + [f"key-{number}" for number in range(6)]
"""A third of the transactions have a key. There are few keys, so that they collide."""
REPEAT_PROBABILITY: Final = 0.05
"""The share of transactions that are an earlier one with an idempotency key, signed again."""
GIVING_UP_PROBABILITY: Final = 0.03
"""The share of transactions with an idempotency key that have no operations."""
DOCUMENTS: Final = [Digest(bytes([n]) * 32) for n in range(4)]
SECRETS: Final = [b"s" * 32, b"t" * 32]
CLASSES: Final = [AssetClass.E_MONEY, AssetClass.SECURITY, AssetClass.LAND, AssetClass.MEMBERSHIP]
POLICIES: Final = [OPEN_POLICY, OPEN_POLICY, AUTHORISED_HOLDERS_ONLY, LIMITED]
OPERATION_TYPES: Final = [kind for name, kind in OPERATIONS.items() if name != "change_network"]
"""The operations to generate. ``Player.change_organisation`` generates network changes."""
CHOICES_BY_TYPE: Final[dict[Any, Sequence[Any]]] = {
    Digest: DOCUMENTS,
    bool: [True, False],
    int: [0, 1],
    str: "12345",
}
"""The choices for a field whose name has neither fixed choices nor a generator."""
GENERATORS_BY_TYPE: Final[dict[Any, str]] = {
    Address: "account",
    Amount: "amount",
    TimeMs: "until_ms",
}
"""For the types that depend on the state, the generator in ``Player.values`` of such a field."""
FIXED_CHOICES: Final[dict[str, Sequence[Any]]] = {
    "admin_threshold": [1],
    "asset_class": CLASSES[:3],
    "basis": [""],
    "decimals": [0, 2],
    "is_authorised": [True, True, False],
    "is_paused": [False, False, True],
    "kind": [Chamber.COMMERCIAL],
    "licence_class": CLASSES,
    "lock": [None, None, None, None, *map(sha256, SECRETS)],
    "policy": POLICIES,
    "scope": [""],
    "secret": [None, None, *SECRETS],
    "status": list(AccountStatus),
    "terms": [None, DOCUMENTS[0]],
    "transfer_threshold": [1],
}
"""The choices for fields that do not depend on the state. ``Player.values`` has the others."""
GENERATOR_OVERRIDES: Final[dict[str, dict[str, str]]] = {
    "register_account": {"source": "admin"},
    "set_status": {"source": "admin"},
    "adopt_account": {"source": "admin"},
    "create_asset": {"source": "admin", "asset": "new"},
    "set_asset": {"source": "admin", "asset": "own_asset", "issuer": "member"},
    "register_organisation": {"source": "regulator"},
    "grant_licence": {"source": "regulator", "holder": "organisation"},
    "revoke_licence": {"source": "regulator", "holder": "organisation"},
    "register_title": {"owners": "shares"},
    "cancel_settlement": {"source": "participant", "second": "agency_or_none"},
    "affirm_settlement": {"source": "participant"},
    "order_hold": {"source": "agency", "second": "agency"},
    "freeze_account": {
        "source": "agency",
        "account": "debtor",
        "second": "agency_or_none",
        "until_ms": "freeze_end",
    },
    "recover_account": {"source": "agency", "second": "agency"},
    "attest_document": {"source": "admin", "until_ms": "optional_expiry"},
    "revoke_document": {"source": "admin"},
}
"""The fields of each operation that use another generator than the one with their own name."""
POWERS: Final = [(), (AssetClass.ENFORCEMENT,), (AssetClass.ENFORCEMENT,)]
"""The powers that a random network change can give to an organisation."""
ODDITY_PROBABILITY: Final = 0.5
"""The share of operations in which one value is replaced by an oddity."""
ODD_TEXT: Final = ' "\\ud800" \u200d\u0645\U0001f600'
"""Valid text that JSON must escape, or that is not ASCII."""
ODDITIES: Final[dict[Any, Sequence[Any]]] = {
    Address: [address("unregistered")],
    AmountField: [AMOUNT_MAX],
    AssetField: ["nobody/A1", f"{LAND}:NONE", ODD_TEXT],
    NameField: [ODD_TEXT, "\u0645" * (NAME_BYTES_MAX // 2)],
    OrganisationField: ["nobody", ODD_TEXT],
    ReferenceField: ["A" * REFERENCE_BYTES_MAX, "H.S.(D) 1/2", "a_b:c/../"],
    TextField: [ODD_TEXT, "\u0645" * (MEMO_BYTES_MAX // 2)],
    TimeField: [0, 1, TIME_MS_MAX],
}
"""Values of each field type that are extreme or that refer to no record."""


Names = dict[str, list[Any]]


def rewind_balances(
    receipts: Sequence[Receipt], balances: MutableMapping[tuple[bytes, str], int]
) -> list[list[int]]:
    """Compute the balance after each movement of a block, by undoing the movements in reverse.

    The result equals ``BlockOutcome.balances``, but the block does not have to be executed.

    Args:
        receipts: The receipts of one block.
        balances: The available balances after the block, by address and asset id. This function
            changes them in place to the balances before the block.

    Returns:
        For each receipt, the balance after each of its movements.
    """
    by_receipt = []
    for receipt in reversed(receipts):
        balances_after = []
        for movement in reversed(movements(receipt.events)):
            holding = (movement.account, movement.asset)
            balances_after.append(balances[holding])
            balances[holding] -= movement.amount
        by_receipt.append(balances_after[::-1])
    return by_receipt[::-1]


class Player:
    """Generates plausible random transactions and runs them on both the ledger and the model."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.chain = Chain(GENESIS)
        self.rules = Rulebook()
        self.now = GENESIS_TIME_MS
        self.attempts: list[Transaction] = []
        """The transactions with an idempotency key that were put into blocks."""
        self.counts: Counter[str] = Counter()
        """The count of each successful operation and each error code. Rare ones are favoured."""
        self.outcomes: Counter[str] = Counter()
        """The count of each operation's receipt codes and event types, for the statistics."""
        self.balances = Counter[tuple[bytes, str]]()
        """The balances by (account, asset), computed from the genesis and the events."""
        state = self.rules.state
        for key, record in GENESIS.records.items():
            match record:
                case Organisation():
                    state["organisation", record.id] = rulebook.Organisation(
                        record.powers, record.admin
                    )
                case Licence():
                    granted = rulebook.Licence(record.regulator, record.until_ms, record.sandbox)
                    state["licence", record.holder, record.licence_class] = granted
                case Account():
                    state["account", record.address] = rulebook.Account(
                        record.organisation, record, True
                    )
                case Asset():
                    terms: Any = (
                        record.asset_class,
                        record.issuer,
                        record.policy,
                        record.supply,
                        0,
                        False,
                        {},
                    )
                    state["asset", record.id] = rulebook.Asset(*terms)
                case Holding():
                    asset = key[HOLDING_ASSET_OFFSET:].decode()
                    held = rulebook.Holding(record.amount, is_authorised=True)
                    state["holding", key[1:HOLDING_ASSET_OFFSET], asset] = held
                    self.balances[key[1:HOLDING_ASSET_OFFSET], asset] = record.amount

    def play_block(self) -> None:
        """Execute a block of random transactions, and compare its receipts with the model."""
        random = self.random
        self.now += random.choice([1000] * 16 + [DAY_MS, 3 * DAY_MS, 30 * DAY_MS])
        block, codes, acts = [], [], []
        if random.random() < CHANGE_PROBABILITY:
            transaction = self.change_organisation()
            codes.append(self.rules.execute(transaction, self.now))
            block.append(decode_transaction(self.chain.chain_id, encode(transaction)))
        for _ in range(random.choice([1, 1, 2])):
            names = self.names()
            while True:
                transaction = self.transaction(names)
                code = self.rules.execute(transaction, self.now)
                if code == "ok" or random.random() < 1 / (5 + 40 * self.counts[code]):
                    break
                if not block:
                    self.compare_rejection(transaction, code)
            block.append(decode_transaction(self.chain.chain_id, encode(transaction)))
            codes.append(code)
            acts += self.rules.acts
            if transaction.idempotency_key:
                self.attempts.append(transaction)
        receipts = self._execute_and_compare(block, codes)
        assert acting_organisations(receipts) == acts, block

    def play_transactions(self, block: list[DecodedTransaction]) -> None:
        """Execute a block of given transactions, and compare its receipts with the model."""
        self.now += 1000
        codes = [self.rules.execute(decoded.transaction, self.now) for decoded in block]
        self._execute_and_compare(block, codes)

    def _execute_and_compare(
        self, block: list[DecodedTransaction], codes: list[str]
    ) -> list[Receipt]:
        root = self.chain.state.root
        outcome = self.chain.execute(*block, time_ms=self.now)
        receipts = outcome.receipts
        assert [receipt.code for receipt in receipts] == codes, block
        assert "ok" in codes or self.chain.state.root == root, "a failure changes nothing"
        for movement in movements(one for receipt in receipts for one in receipt.events):
            self.balances[movement.account, movement.asset] += movement.amount
        assert outcome.balances == rewind_balances(receipts, self.balances.copy())
        for decoded, code in zip(block, codes, strict=True):
            kinds = [type(operation).__name__ for operation in decoded.transaction.operations]
            self.counts.update(kinds if code == "ok" else [code])
        for decoded, receipt in zip(block, receipts, strict=True):
            self.record_outcome(decoded.transaction, receipt)
        return receipts

    def compare_rejection(self, transaction: Transaction, code: str) -> None:
        """Check a rejected transaction in a simulation, which is much cheaper than a block."""
        decoded = decode_transaction(self.chain.chain_id, encode(transaction))
        receipt, _, _ = simulate(self.chain.state, decoded, TimeMs(self.now))
        assert receipt.code == code, transaction
        self.record_outcome(transaction, receipt)

    def record_outcome(self, transaction: Transaction, receipt: Receipt) -> None:
        """Count a receipt for the operation that failed, or for all if none failed."""
        names = [operation_name(type(operation)) for operation in transaction.operations]
        names = names or ["giving up"]
        deciding = names if receipt.code == "ok" else [names[receipt.operation_index]]
        self.outcomes.update(f"{name}: {receipt.code}" for name in deciding)
        if len(names) == 1:
            effects = {operation_name(type(each)) for each in receipt.events}
            self.outcomes.update(f"{names[0]}: emits {effect}" for effect in effects)

    def change_organisation(self) -> Transaction:
        """Return a change that hands over an office, or gives or withdraws enforcement powers."""
        names = self.names()
        organisation = self.choice(["police", "court", "regulator", "thaibank"])
        admin = self.rules.state["organisation", organisation].admin
        successor = self.choice([admin, self.choice(names["account"])])
        change = SetOrganisation(organisation, 1, self.choice(POWERS), successor)
        operation = replace(self.chain.sign_change(change, until_ms=self.now), source=admin)
        return self.signed((operation,), cosigners=[])

    def names(self) -> Names:
        """Return the identifiers in the model's state by kind, and the operations' weights."""
        names: Names = {"title": [], "settlement": [], "closed": [DOCUMENTS[0]], "regulator": []}
        names["agency"] = []
        names["weight"] = [1 / (1 + self.counts[kind.__name__]) for kind in OPERATION_TYPES]
        for (kind, *name), record in self.rules.state.items():
            if record is None:
                names["closed"] = name
            elif kind != "holding" or record.amount:
                names.setdefault(kind, []).append(name if kind == "holding" else name[0])
            if kind == "organisation" and record.powers:
                names["regulator"].append(record.admin)
                if AssetClass.ENFORCEMENT in record.powers:
                    names["agency"].append(record.admin)
            if kind == "asset" and (record.is_title or not names["title"]):
                names["title"] += name
        names["encumbered_holding"] = [
            holding
            for holding in names["holding"]
            if self.rules.state["asset", holding[1]].encumbrances
        ] or names["holding"]
        return names

    def choice[T](self, items: Sequence[T]) -> T:
        """Return a random item, five times faster than ``Random.choice``."""
        return items[int(self.random.random() * len(items))]

    def transaction(self, names: Names) -> Transaction:
        """Return up to two random operations, signed by their sources and sometimes by others."""
        choice, accounts = self.choice, names["account"]
        if self.attempts and self.random.random() < REPEAT_PROBABILITY:
            return replace(choice(self.attempts), nonce=Nonce(self.now), until_ms=TimeMs(self.now))
        kinds = self.random.choices(OPERATION_TYPES, names["weight"], k=choice([1] * 9 + [2]))
        operations = tuple(self.operation(kind, names) for kind in kinds)
        others = choice([[], [], [choice(accounts)], accounts])
        transaction = self.signed(operations, cosigners=others)
        idempotency_key = choice(IDEMPOTENCY_KEYS)
        if idempotency_key and self.random.random() < GIVING_UP_PROBABILITY:
            transaction = replace(transaction, operations=(), memo="")
        return replace(transaction, idempotency_key=idempotency_key)

    def signed(self, operations: tuple[Operation, ...], cosigners: list[Any]) -> Transaction:
        """Return a transaction that lists the keys of its sources and cosigners as signers."""
        signing = {*(operation.source for operation in operations), *cosigners}
        state = self.rules.state
        keys = {
            key.public_key for account in signing for key in state["account", account].signing.keys
        }
        signers = tuple(sorted(keys)[:32])
        sender, nonce, until = operations[0].source, Nonce(self.now), TimeMs(self.now)
        assert sender is not None
        memo, signatures = self.choice(["", "memo"]), (NO_SIGNATURE,) * len(signers)
        return Transaction(1, sender, nonce, until, operations, memo, "", signers, signatures)

    def operation(self, kind: type[Operation], names: Names) -> Operation:
        """Return a valid operation whose fields mostly refer to existing records."""
        values = self.values(names)
        overrides = GENERATOR_OVERRIDES.get(operation_name(kind), {})
        values |= {name: values[other] for name, other in overrides.items()}
        operation = kind(
            **{
                name: self.value(name, annotation, values)
                for name, annotation in field_types(kind).items()
            }
        )
        if self.random.random() < ODDITY_PROBABILITY:
            operation = self.with_oddity(operation)
        try:
            operation.validate()
        except LedgerError:
            return self.operation(kind, names)  # Invalid in any state, so try again.
        return operation

    def value(self, name: str, annotation: Any, values: dict[str, Callable[[], Any]]) -> Any:
        """Return a value for a field, chosen by its name, or else by its type."""
        if name in values:
            return values[name]()
        if name in FIXED_CHOICES:
            return self.choice(FIXED_CHOICES[name])
        value_type = base_type(annotation)
        if value_type in GENERATORS_BY_TYPE:
            return values[GENERATORS_BY_TYPE[value_type]]()
        assert value_type in CHOICES_BY_TYPE, f"add {name} to FIXED_CHOICES in {__file__}"
        return self.choice(CHOICES_BY_TYPE[value_type])

    def with_oddity(self, operation: Operation) -> Operation:
        """Replace one value by an oddity, or one address by that of the acting account."""
        oddities = {**ODDITIES, Address: [*ODDITIES[Address], operation.source]}
        variants: list[Operation] = [
            variant
            for variant in variants_of(operation, type(operation), oddities)
            if variant.source == operation.source  # An unregistered account has no key to sign.
        ]
        return self.choice(variants or [operation])

    def values(self, names: Names) -> dict[str, Callable[[], Any]]:
        """Return a value generator for each field that refers to the current state."""
        choice, state = self.choice, self.rules.state
        account, other, third = (choice(names["account"]) for _ in range(3))
        owner, asset = choice(names[choice(["holding", "holding", "encumbered_holding"])])
        giver, given = choice(names["holding"])
        organisation, settlement = (
            choice(names["organisation"]),
            choice([*names["settlement"][-5:], *names["closed"]]),
        )
        admin = state["organisation", organisation].admin
        amount = state["holding", owner, asset].amount
        sponsor = state["organisation", state["account", account].organisation].admin
        named, title, register = (choice(names[kind]) for kind in ("asset", "title", "asset"))
        issuers = (state["asset", name].issuer for name in (named, title, register))
        open_settlement = state.get(("settlement", settlement))
        waiting = sorted(open_settlement.waiting) if open_settlement else ()
        regulator = choice(names["regulator"])
        agencies = [*names["agency"] * 3, third]
        settled = open_settlement.legs if open_settlement else ()
        givers = [leg.giver for leg in settled]
        encumbrances = state["asset", asset].encumbrances.values()
        claimants = tuple(dict.fromkeys(encumbrance.holder for encumbrance in encumbrances))
        legs = Leg(owner, account, asset, amount), Leg(giver, owner, given, Amount(1))
        sandbox = Sandbox(f"{organisation}/A1", Amount(900), 2)
        return {
            "source": lambda: choice([account, owner, admin, regulator, *issuers, *waiting]),
            "account": lambda: account,
            "admin": lambda: choice([admin, admin, sponsor, account]),
            "agency": lambda: choice(agencies),
            "agency_or_none": lambda: choice([None, choice(agencies)]),
            "amount": lambda: Amount(choice([1, 3, 400, amount])),
            "asset": lambda: choice([asset, named, SANDBOX_RECORDS[1].id]),
            "debtor": lambda: choice([account, *givers]),
            "freeze_end": lambda: choice([0, self.now + DAY_MS * choice([0, 3, 4, 30, 367])]),
            "issuer": lambda: choice([admin, account]),
            "keys": lambda: (key_weight(f"new {choice(range(9))}"),),
            "legs": lambda: legs[: choice([1, 2])],
            "member": lambda: choice([admin, account, other]),
            "new": lambda: f"{organisation}/A{choice('123')}",
            "optional_expiry": lambda: choice([None, self.now - 1, self.now, self.now + DAY_MS]),
            "organisation": lambda: choice([organisation] * 3 + [f"org-{choice('123')}"]),
            "own_asset": lambda: choice([named, asset, f"{organisation}/A1"]),
            "owner": lambda: choice([owner, other]),
            "owners": lambda: tuple(names["account"][:16]),
            "participant": lambda: choice([account, choice(agencies), *givers, *waiting]),
            "register": lambda: register,
            "regulator": lambda: choice([regulator, regulator, regulator, account]),
            "sandbox": lambda: choice([None, sandbox]),
            "second": lambda: choice([None, choice(agencies)]),
            "settlement": lambda: settlement,
            "shares": lambda: tuple(
                Share(each, Amount(3)) for each in dict.fromkeys([account, other])
            ),
            "title": lambda: title,
            "until_ms": lambda: TimeMs(self.now + DAY_MS * choice([0, 1, 3, 30, 300, 3000])),
            "witnesses": lambda: choice([(), (other,), claimants[:4]]),
        }


def acting_organisations(receipts: list[Receipt]) -> list[tuple[str, ...]]:
    """Return the organisations of each event that names who acted, in the rulebook's form."""
    acts = []
    for each in (each for receipt in receipts for each in receipt.events):
        if isinstance(each, AccountRecovered):
            acts.append((*each.agencies, each.sponsor_organisation))
        elif isinstance(each, LicenceSet | OrganisationRegistered):
            acts.append((each.regulator_organisation,))
        elif isinstance(each, StatusChanged):
            acts.append((each.organisation,))
        elif agencies := getattr(each, "agencies", ()):
            acts.append(agencies)
    return acts


def variants_of(value: Any, annotation: Any, oddities: dict[Any, Sequence[Any]]) -> Iterator[Any]:
    """Yield the copies of a value in which one part, at any depth, is replaced by an oddity."""
    for member in union_members(annotation) or [annotation]:
        yield from oddities.get(member, ())
    if isinstance(value, Struct):
        for name, field_type in field_types(type(value)).items():
            for variant in variants_of(getattr(value, name), field_type, oddities):
                yield replace(value, **{name: variant})
    elif isinstance(value, tuple) and value:
        item_type = get_args(base_type(annotation))[0]
        for variant in variants_of(value[-1], item_type, oddities):
            yield (*value[:-1], variant)


def records_of(chain: Chain) -> list[tuple[bytes, Any]]:
    return [(key, chain.state.record(key)) for key in chain.state.keys(b"") if key]


def export(chain: Chain) -> Genesis:
    """Return the genesis that continues a chain, or raise GenesisError if it is invalid."""
    time_ms = chain.chain.head().header.time_ms
    return successor_genesis(
        chain.genesis,
        records_of(chain),
        time_ms,
        chain.genesis.validators,
        idempotency_entries=idempotency_entries(chain.store),
    )


def check_export(chain: Chain) -> None:
    """Export a chain's state to a file, and start a new chain that must have the same records."""
    successor = Chain(parse_genesis(genesis_json(export(chain))))
    for key, record in records_of(chain):
        if isinstance(record, Account):
            assert successor.state.record(key) == replace(record, created_height=0)
        elif not isinstance(record, ValidatorsRecord):
            assert successor.state.record(key) == record


# Shrinking is disabled, because a smaller seed does not give a simpler run.
@settings(max_examples=settings().max_examples // 5, phases=set(Phase) - {Phase.shrink})
@given(st.integers(0, 2**32))
def test_the_ledger_and_the_rulebook_agree(seed: int) -> None:
    for outcome in play_and_compare(seed).outcomes:
        event(outcome)


def play_and_compare(seed: int) -> Player:
    """Play one run, and check the final state against the model, a restart and a replay."""
    player = Player(seed)
    chain = player.chain
    for _ in range(BLOCKS):
        player.play_block()
        export(chain)  # A later block may remove a record that makes the export fail.
    rules = player.rules.state
    totals = Counter[str]()
    for key in chain.state.keys(b""):
        record = chain.state.record(key) if key else None
        if isinstance(record, Holding):
            name = key[1:HOLDING_ASSET_OFFSET], key[HOLDING_ASSET_OFFSET:].decode()
            assert record.amount == rules["holding", *name].amount
            assert record.amount == player.balances[name], "events must explain the balance"
            totals[name[1]] += record.amount
        elif isinstance(record, Account):
            account = rules["account", record.address]
            assert record.keys == account.signing.keys
            assert record.frozen_until_ms == account.frozen_until
        elif isinstance(record, IdempotencyLog):
            assert (record.count, record.digest) == player.rules.idempotency_log(chain.chain_id)
        elif isinstance(record, Attestation):
            status = rules["attestation", (key[1:33], key[33:].decode())]
            assert (record.revoked_ms is not None) == (status == "revoked")
        elif isinstance(record, Asset):
            actual = chain.state.asset(record.id)
            expected = player.rules.asset(record.id)
            assert actual is not None
            assert (actual.issuer, actual.policy) == (expected.issuer, expected.policy)
            assert actual.is_paused == expected.is_paused
            assert [each.document for each in actual.encumbrances] == list(expected.encumbrances)
        for asset, amount in record.locked_amounts() if record else ():
            totals[asset] += amount
    for (kind, name, *_), found in rules.items():
        assert kind != "asset" or found.supply == chain.supply(name) == totals[name]
    chain.restart()
    check_export(chain)
    replay = Chain(GENESIS)
    for step in chain.steps[1:]:
        replay.add(step.block)
    assert replay.state.root == chain.state.root, "a replay gives the same state"
    return player


# --- The same roots in every process --------------------------------------------------------------


ROOT = Path(__file__).parents[3]


def short_play() -> str:
    """Run a few blocks and return the history root, which commits to all their results."""
    player = Player(1)
    for _ in range(8):
        player.play_block()
    return player.chain.state.history.root.hex()


@pytest.mark.slow
@pytest.mark.parametrize("seed", ["0", "4242"])
def test_roots_do_not_depend_on_pythons_hash_seed(seed: str) -> None:
    """The iteration order of a set must never affect a root."""
    result = subprocess.run(
        [sys.executable, "-c", f"from {__name__} import short_play; print(short_play())"],
        env={**os.environ, "PYTHONHASHSEED": seed, "TZ": "Asia/Kuala_Lumpur", "LC_ALL": "C"},
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    assert result.stdout.strip() == short_play()
