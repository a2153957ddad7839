"""Compare the weights of transactions with the CPU time that they cost.

Run ``python -m tools.measure.weights``. Each case builds the most expensive state for one
operation: accounts have 16 keys, transactions have 32 signers, titles have 16 encumbrances,
settlements have 16 legs, and records are new wherever they can be. It then times decoding,
signature verification, execution, the state tree and the write to LevelDB, with empty caches.

The last column is the CPU time per unit of weight, in microseconds. The weights are well calibrated
if it is similar for all cases. A low value is harmless, but a high value is a cheap way to load the
network. Add a case for every operation that has a loop, or that reads an unusual amount of state.
"""

import gc
import sys
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.block import block_hash
from ledger.crypto import sha256, verify_each
from ledger.execution import BlockExecution
from ledger.genesis import organisation_records, records_by_key
from ledger.instruments.accounts import RegisterAccount, SetKeys
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.governance import SetValidators
from ledger.instruments.settlements import LEGS_MAX, ProposeSettlement, settlement_id
from ledger.instruments.titles import OWNERS_MAX
from ledger.operation import Operation
from ledger.records import ENCUMBRANCES_MAX, KEYS_MAX, AssetClass, KeysField
from ledger.transaction import SIGNATURES_MAX, signature_items
from ledger.validators import VALIDATORS_MAX, Chamber, Validator, ValidatorSet
from ledger.values import MEMO_BYTES_MAX, Digest
from storage.kv import KeyValueStore
from storage.leveldb import LevelDBStore
from tests.support.chain import Chain, Step
from tests.support.genesis import (
    LAND,
    address,
    key_of,
    key_weight,
    make_account,
    make_economy,
    make_key,
    make_organisation,
)
from tests.support.operations import (
    DOCUMENT,
    affirm,
    cancel,
    caveat,
    charge,
    create,
    discharge,
    leg,
    mint,
    pay,
    propose_settlement,
    title,
)

OPERATIONS: Final = 25
"""The number of operations in a transaction. It is low enough for the limit on events."""
TRANSACTIONS: Final = 8
"""The number of transactions that are timed in each case."""

COSIGNERS: Final = [f"cosigner {number}" for number in range(SIGNATURES_MAX - 1)]
PARTIES: Final = [f"party {number}" for number in range(ENCUMBRANCES_MAX)]
"""Accounts with 16 keys, for which the cosigners can sign."""


class Cost(NamedTuple):
    """The total weight and CPU time of the transactions of a case."""

    weight: int
    seconds: float


class Bench:
    """A chain on which a case prepares its state and builds its transactions."""

    def __init__(self, store: KeyValueStore | None, operations: int) -> None:
        # Only one key of each party signs, because looking for an absent key takes longest.
        keys = (*new_keys(0)[1:], key_weight(COSIGNERS[0]))
        parties = [replace(make_account(name, "bank"), keys=keys) for name in PARTIES]
        genesis = make_economy()
        bank = make_organisation("bank", Chamber.COMMERCIAL)
        licences = organisation_records(bank, (AssetClass.E_MONEY, AssetClass.MEMBERSHIP))
        records = {**genesis.records, **licences, **records_by_key(*parties)}
        self.chain = Chain(replace(genesis, records=records), store)
        self.operations = operations
        self._numbers = count(1)

    def numbers(self) -> list[int]:
        """Return an unused number for each operation of one transaction."""
        return [next(self._numbers) for _ in range(self.operations)]

    def sign(self, sender: str, operations: Sequence[Operation]) -> bytes:
        """Sign a transaction with the greatest number of signers."""
        return self.chain.wire(sender, *operations, signers=[sender, *COSIGNERS])

    def prepare(self, sender: str, operations: Sequence[Operation]) -> None:
        """Execute a transaction that is not timed."""
        self.chain.block(self.sign(sender, operations))

    def titles(self, owners: Sequence[str], encumbrances: int) -> list[str]:
        """Register one title per operation, with a caveat by each of the first parties."""
        references = [reference(number) for number in self.numbers()]
        shares = dict.fromkeys(owners, 100)
        self.prepare("land", [title(text, LAND, **shares) for text in references])
        titles = [f"{LAND}:{text}" for text in references]
        for holder in PARTIES[:encumbrances]:
            entry = replace(caveat(holder, self.chain.until()), document=document(holder))
            self.prepare("land", [replace(entry, title=title_id) for title_id in titles])
        return titles

    def settlements(self, witnesses: tuple[str, ...] = ()) -> list[ProposeSettlement]:
        """Return proposals in which alice gives a new title to each of 16 receivers."""
        return [
            propose_settlement(
                self.chain.until(),
                *(leg("alice", party, title_id, 1) for party in PARTIES[:LEGS_MAX]),
                witnesses=witnesses,
            )
            for title_id in self.titles(["alice"], encumbrances=0)
        ]

    def measure(self, wires: Sequence[bytes]) -> Cost:
        """Take transactions through every stage, and check that they succeed."""
        chain = self.chain
        block = chain.next_block(wires)
        chain.restart()
        chain.chain.load_topic_index()
        gc.collect()
        started_s = time.process_time()
        transactions = chain.decoded(wires)
        assert all(verify_each(signature_items(transactions)))
        execution = BlockExecution(chain.state, block.header)
        codes = {execution.apply(transaction).code for transaction in transactions}
        chain.save(Step(block_hash(chain.chain_id, block.header), block, execution.finish(), None))
        seconds = time.process_time() - started_s
        assert codes == {"ok"}, codes
        return Cost(sum(transaction.weight for transaction in transactions), seconds)


def document(name: object) -> Digest:
    return sha256(str(name).encode())


def reference(number: int) -> str:
    """Return a reference of the greatest length, at a random position among the state's keys."""
    return document(number).hex().upper()


def new_keys(number: int) -> KeysField:
    return tuple(key_weight(f"key {number} {index}") for index in range(KEYS_MAX))


# --- The cases. Each returns one transaction. -----------------------------------------------------


def one_payment(bench: Bench) -> bytes:
    return bench.chain.wire("alice", pay("bob", 1))


def keyed_payment(bench: Bench) -> bytes:
    return bench.chain.wire("alice", pay("bob", 1), idempotency_key=reference(bench.numbers()[0]))


def longest_memo(bench: Bench) -> bytes:
    return bench.chain.wire("alice", pay("bob", 1), memo="é" * (MEMO_BYTES_MAX // 2))


def most_signatures(bench: Bench) -> bytes:
    return bench.sign("alice", [pay("bob", 1)])


def anchors(bench: Bench) -> bytes:
    records = [AnchorRecord(None, reference(number), DOCUMENT) for number in bench.numbers()]
    return bench.chain.wire("alice", *records)


def new_accounts(bench: Bench) -> bytes:
    keys = new_keys(1)
    return bench.sign(
        "bank", [RegisterAccount(None, "bank", keys, 1, 1, n) for n in bench.numbers()]
    )


def key_changes(bench: Bench) -> bytes:
    keys = (*new_keys(1)[1:], key_weight("alice"))
    return bench.sign("alice", [SetKeys(None, keys, 1, 1)] * bench.operations)


def new_assets(bench: Bench) -> bytes:
    return bench.chain.wire("bank", *(create(f"bank/A{number}") for number in bench.numbers()))


def new_holdings(bench: Bench) -> bytes:
    assets = [f"bank/A{number}" for number in bench.numbers()]
    bench.prepare("bank", [create(asset) for asset in assets])
    bench.prepare("issuer", [mint(PARTIES[0], 1, asset) for asset in assets])
    return bench.chain.wire(
        "alice",
        *(pay(PARTIES[1], 1, asset, source=PARTIES[0]) for asset in assets),
        signers=["alice", COSIGNERS[0]],
    )


def new_titles(bench: Bench) -> bytes:
    shares = dict.fromkeys(PARTIES[:OWNERS_MAX], 1)
    return bench.sign("land", [title(reference(n), LAND, **shares) for n in bench.numbers()])


def title_transfers(bench: Bench) -> bytes:
    titles = bench.titles(["alice"], ENCUMBRANCES_MAX)
    return bench.sign("alice", [pay("bob", 1, title_id) for title_id in titles])


def title_charges(bench: Bench) -> bytes:
    owners = PARTIES[:OWNERS_MAX]
    titles = bench.titles(owners, encumbrances=11)  # A twelfth leaves no room for a charge.
    return bench.sign("alice", [charge("bob", *owners, title=title_id) for title_id in titles])


def title_discharges(bench: Bench) -> bytes:
    titles = bench.titles(["alice"], ENCUMBRANCES_MAX)
    last = discharge(document(PARTIES[-1]))
    return bench.chain.wire("land", *(replace(last, title=title_id) for title_id in titles))


def proposals(bench: Bench) -> bytes:
    return bench.chain.wire("alice", *bench.settlements()[: bench.operations // 2 + 1])


def affirmations(bench: Bench) -> bytes:
    offers = bench.settlements()[: bench.operations // 2 + 1]
    offers = [replace(offer, source=address(PARTIES[0])) for offer in offers]
    bench.prepare("bob", offers)
    ids = [settlement_id(address(PARTIES[0]), offer) for offer in offers]
    return bench.chain.wire("alice", *map(affirm, ids))


def sales_of_charged_titles(bench: Bench) -> bytes:
    """Deliver 16 titles at once, and discharge 12 charges from each."""
    titles: list[str] = []
    while len(titles) < LEGS_MAX:
        titles += bench.titles(["alice"], encumbrances=0)
    for number in range(12):
        charges = [charge("bob", "alice", title=id_, document=document(number)) for id_ in titles]
        bench.chain.block(*(bench.chain.wire("alice+bob", each) for each in charges))
    legs = [leg("alice", "carol", title_id, 100) for title_id in titles[:LEGS_MAX]]
    offer = propose_settlement(bench.chain.until(), *legs, witnesses=("bob",))
    settlement = bench.chain.propose("carol", offer)
    bench.prepare("alice", [affirm(settlement)])
    return bench.chain.wire("bob", affirm(settlement))


def cancellations(bench: Bench) -> bytes:
    offers = bench.settlements(witnesses=("bob",))[: bench.operations // 2 + 1]
    bench.prepare("alice", offers)
    ids = [settlement_id(address("alice"), offer) for offer in offers]
    return bench.chain.wire("bob", *map(cancel, ids))


def largest_validator_set(bench: Bench) -> bytes:
    chain = bench.chain
    names = [f"new-{bench.numbers()[0]}" for _ in range(VALIDATORS_MAX)]
    members = [
        Validator(
            name=name,
            organisation="bank" if index % 2 else "regulator",
            chamber=Chamber.COMMERCIAL if index % 2 else Chamber.GOVERNMENT,
            consensus_key=make_key(name).public_key,
            node_key=make_key(f"{name} node").public_key,
        )
        for index, name in enumerate(names)
    ]
    signers = [*map(make_key, names), *map(key_of, chain.members)]
    change = chain.sign_change(SetValidators(ValidatorSet(members).members), signers)
    return chain.wire("alice", change)


CASES: Final[dict[Callable[[Bench], bytes], int]] = {
    one_payment: 500,
    keyed_payment: 500,
    longest_memo: 500,
    most_signatures: 50,
    anchors: 10 * TRANSACTIONS,
    new_accounts: TRANSACTIONS,
    key_changes: TRANSACTIONS,
    new_assets: TRANSACTIONS,
    new_holdings: TRANSACTIONS,
    new_titles: TRANSACTIONS,
    title_transfers: TRANSACTIONS,
    title_charges: TRANSACTIONS,
    title_discharges: TRANSACTIONS,
    proposals: TRANSACTIONS,
    affirmations: TRANSACTIONS,
    sales_of_charged_titles: TRANSACTIONS,
    cancellations: TRANSACTIONS,
    largest_validator_set: 1,
}
"""Each case, with the number of its transactions that are timed together."""


def main() -> int:
    """Run the command; return its exit code."""
    print(f"{'case':<24}{'weight':>10}{'us':>10}{'us/weight':>11}")
    for case, transactions in CASES.items():
        with TemporaryDirectory() as directory:
            store = LevelDBStore.create(Path(directory) / "data")
            bench = Bench(store, OPERATIONS)
            cost = bench.measure([case(bench) for _ in range(transactions)])
            store.close()
        weight = cost.weight / transactions
        microseconds = cost.seconds * 1e6 / transactions
        print(
            f"{case.__name__:<24}{weight:>10.0f}{microseconds:>10.0f}{microseconds / weight:>11.2f}"
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
