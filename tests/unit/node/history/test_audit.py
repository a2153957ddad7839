"""An audit replays a chain and detects every change to its blocks or its stored results."""

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.genesis import genesis_json
from ledger.instruments.accounts import SetKeys
from ledger.validators import NULL_VALUE, VoteKind
from ledger.values import ZERO_DIGEST, Digest, Epoch, Height
from node.history.audit import Mismatch, Replay, Report, audit_home, require_equal
from node.home.directory import DATA
from storage.kv import Batch, KeyValueStore
from storage.leveldb import LevelDBStore
from storage.schema import (
    BLOCKS,
    CERTIFICATES,
    CHUNK_DIGESTS,
    EXECUTED,
    RECEIPTS,
    RELATION_PREFIX,
    SCHEDULES,
    STATE,
    Table,
    Topic,
    encode_height,
)
from storage.totals import CURRENT
from tests.support.chain import Chain, write_batch
from tests.support.genesis import key_weight, make_network, validator


def chain_in(home: Path) -> Chain:
    """Return a chain that is written into a new home."""
    home.mkdir()
    (home / "genesis.json").write_bytes(genesis_json(make_network()))
    return Chain(make_network(), LevelDBStore.create(home / DATA))


@pytest.fixture(scope="module")
def honest(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the home of a chain with three set changes."""
    home = tmp_path_factory.mktemp("chain") / "home"
    chain_in(home).run_set_changes().store.close()
    return home


def test_a_chain_with_three_set_changes_passes_the_audit(honest: Path) -> None:
    heads: list[int] = []
    report = audit_home(honest, heads.append)
    assert (report.epoch, report.transactions) == (3, 3)
    assert report.height == heads[-1] == len(heads) > 20


def test_a_mismatch_names_the_first_field_that_differs() -> None:
    expected = Chain().chain.require_executed(0)
    found = replace(expected, state_root=ZERO_DIGEST, receipts_root=expected.state_root)
    message = f"^results, state_root: expected {expected.state_root.hex()}, found 0{{64}}$"
    with pytest.raises(Mismatch, match=message):
        require_equal(found, expected, "results")


def test_a_mismatch_names_the_first_item_that_differs_or_is_missing() -> None:
    header = Chain().base
    with pytest.raises(Mismatch, match=r"^headers, item 1, view: expected 0, found 7$"):
        require_equal([header, replace(header, view=7)], [header, header], "headers")
    with pytest.raises(Mismatch, match=r"^headers, item 1: expected Header.*, found None$"):
        require_equal((header,), (header, header), "headers")


# --- Tampered blocks and certificates -------------------------------------------------------------


class ServedChain:
    """The blocks and certificates of a valid chain, which a test can tamper with."""

    def __init__(self) -> None:
        chain = Chain(make_network()).run_set_changes()
        self.genesis = chain.genesis
        self.blocks = [step.block for step in chain.steps[1:]]
        self.finalizations = [step.certificate for step in chain.steps[1:]]
        self.boundaries = [i for i, block in enumerate(self.blocks) if block.next_validators]
        self.non_empty = [i for i, block in enumerate(self.blocks) if block.transactions]

    def replay(self, checkpoints: dict[Epoch, Digest] | None = None) -> Report:
        replay = Replay(self.genesis, checkpoints)
        for block, certificate in zip(self.blocks, self.finalizations, strict=True):
            replay.add(block, certificate)
        return replay.finish()

    def change(self, at: int, **fields: Any) -> None:
        self.blocks[at] = replace(self.blocks[at], **fields)

    def change_header(self, **fields: Any) -> None:
        self.change(5, header=replace(self.blocks[5].header, **fields))

    def change_finalization(self, at: int, **fields: Any) -> None:
        certificate = self.finalizations[at]
        assert certificate is not None
        self.finalizations[at] = replace(certificate, **fields)

    def forge_a_transaction(self) -> None:
        wire = self.blocks[self.non_empty[0]].transactions[0]
        self.change(self.non_empty[0], transactions=[wire[:-1] + bytes([wire[-1] ^ 1])])


@pytest.fixture
def served() -> ServedChain:
    return ServedChain()


@pytest.mark.parametrize(
    ("tamper", "reason"),
    [
        (lambda served: served.change_header(parent_hash=ZERO_DIGEST), "V1"),
        (lambda served: served.change_header(height=Height(7)), "V1"),
        (lambda served: served.change_header(proposer=99), "V1"),
        (lambda served: served.change_header(time_ms=1), "V2"),
        (lambda served: served.change_header(state_root=ZERO_DIGEST), "certified roots"),
        (lambda served: served.change_header(history_root=ZERO_DIGEST), "certified roots"),
        (lambda served: served.change_header(transaction_count=1), "transactions"),
        (lambda served: served.change(5, parent_certificate=b""), "parent certificate"),
        (lambda served: served.change(5, next_validators=served.genesis.validators), "next val"),
        (lambda served: served.change(served.non_empty[0], transactions=[]), "transactions"),
        (ServedChain.forge_a_transaction, "does not verify"),
        (lambda served: served.blocks.__delitem__(5), "V1"),
        (
            lambda served: served.finalizations.insert(5, served.finalizations[-1]),
            "expected a finalization",
        ),
        (lambda served: served.change_finalization(5, kind=VoteKind.NOTARIZE), "a finalization"),
        (lambda served: served.change_finalization(5, signatures=bytes(64 * 5)), "signature"),
        (lambda served: served.change_finalization(5, bitmap=b"\1"), "signatures"),
        (lambda served: served.finalizations.__setitem__(served.boundaries[1], None), "boundary"),
    ],
)
def test_each_change_to_a_block_or_certificate_is_detected(
    served: ServedChain, tamper: Callable[[ServedChain], None], reason: str
) -> None:
    tamper(served)
    with pytest.raises(Mismatch, match=reason):
        served.replay()


def test_a_finalization_covers_the_blocks_below_it(served: ServedChain) -> None:
    ordinary = [i for i in range(len(served.blocks) - 1) if i not in served.boundaries]
    for i in ordinary:
        served.finalizations[i] = None
    assert served.replay().height == len(served.blocks)
    served.finalizations[-1] = None
    with pytest.raises(Mismatch, match=r"no finalization covers the last 6 blocks.*catch up first"):
        served.replay()


def test_checkpoints_must_match_the_blocks_that_opened_their_epochs(served: ServedChain) -> None:
    opened = Digest(served.blocks[-1].header.previous_boundary_hash)
    served.replay({Epoch(3): opened})
    for epoch in (0, 3, 4):
        with pytest.raises(Mismatch, match=f"checkpoint {epoch}"):
            served.replay({Epoch(epoch): ZERO_DIGEST})


# --- Invalid blocks that a quorum has finalized ---------------------------------------------------


def include_transaction_twice(chain: Chain) -> None:
    wire = chain.wire("gov-1", SetKeys(None, (key_weight("gov-1"),), 1, 1))
    chain.block(wire)
    chain.block(wire)


def omit_boundary_block(chain: Chain) -> None:
    chain.schedule_set_change(without=["com-3"])
    for _ in range(12):
        chain.block()


@pytest.mark.parametrize(
    ("break_rule", "reason"),
    [
        (lambda chain: chain.add(chain.next_block(), state_root=ZERO_DIGEST), "certified roots"),
        (include_transaction_twice, "already in an ancestor"),
        (lambda chain: chain.add_boundary(chain.genesis.validators[1:]), "next validator set"),
        (omit_boundary_block, "next validator set"),
    ],
)
def test_a_finalized_block_that_breaks_a_rule_is_detected(
    tmp_path: Path, break_rule: Callable[[Chain], None], reason: str
) -> None:
    chain = chain_in(tmp_path / "home")
    with closing(chain.store):
        chain.blocks(4)
        break_rule(chain)
    with pytest.raises(Mismatch, match=reason):
        audit_home(tmp_path / "home", lambda _head: None)


# --- A tampered database --------------------------------------------------------------------------


Damage = Callable[[KeyValueStore, Batch], None]


def edit(table: Table[Any], change: Callable[[Any], object]) -> Damage:
    """Apply ``change`` to the last record of a table that it modifies."""

    def damage(store: KeyValueStore, batch: Batch) -> None:
        *_, (key, record) = (item for item in table.scan(store) if change(item[1]) != item[1])
        table.put(batch, key, change(record))

    return damage


def copy(table: Table[Any], height: int) -> Damage:
    """Copy the last record of a table to another height."""
    return lambda store, batch: table.put(batch, encode_height(height), [*table.scan(store)][-1][1])


def delete(table: Table[Any], index: int) -> Damage:
    return lambda store, batch: batch.delete(table.prefix + [*table.scan(store)][index][0])


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (edit(BLOCKS, lambda block: replace(block, next_validators=())), "next validators"),
        (edit(EXECUTED, lambda at: replace(at, receipts_root=ZERO_DIGEST)), "results of block"),
        (copy(EXECUTED, 0), "genesis block"),
        (delete(EXECUTED, 5), "block 5 is missing"),
        (edit(RECEIPTS, lambda chunk: replace(chunk, receipts=[])), "receipts of block"),
        (edit(RECEIPTS, lambda chunk: replace(chunk, balances=[[1]])), "records of block"),
        (edit(CHUNK_DIGESTS, lambda digests: replace(digests, receipts=b"")), "records of block"),
        (lambda _, batch: batch.put(Topic.supply("a/B") + CURRENT, b"1"), "stored supplies"),
        (edit(STATE, lambda record: replace(record, value=b"changed")), "stored state"),
        (lambda _, batch: batch.put(RELATION_PREFIX + b"made up", b""), "stored holders"),
        (copy(SCHEDULES, 3), "scheduled sets"),
        (edit(SCHEDULES, lambda members: members[1:]), "scheduled sets"),
        (copy(CERTIFICATES, 1), "expected a finalization"),
        (edit(CERTIFICATES, lambda last: replace(last, value=NULL_VALUE)), "a finalization"),
    ],
)
def test_each_change_to_the_database_is_detected(
    honest: Path, tmp_path: Path, damage: Damage, reason: str
) -> None:
    home = Path(shutil.copytree(honest, tmp_path / "home"))
    with closing(LevelDBStore.open(home / DATA)) as store, write_batch(store) as batch:
        damage(store, batch)
    with pytest.raises(Mismatch, match=reason):
        audit_home(home, lambda _head: None)


@pytest.mark.parametrize("is_after_boundary", [False, True])
def test_a_missing_schedule_is_detected_while_it_is_pending(
    tmp_path: Path, is_after_boundary: bool
) -> None:
    """A set stays pending after a boundary block that did not take it into account yet."""
    chain = chain_in(tmp_path / "home")
    with closing(chain.store):
        chain.schedule_set_change(without=["com-3"])
        chain.schedule_set_change(validator("gov-8"))
        while is_after_boundary and chain.epoch == 0:
            chain.blocks(1)
        with write_batch(chain.store) as batch:
            delete(SCHEDULES, -1)(chain.store, batch)
    with pytest.raises(Mismatch, match="scheduled sets"):
        audit_home(tmp_path / "home", lambda _head: None)
