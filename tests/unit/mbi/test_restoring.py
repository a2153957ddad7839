"""A snapshot gives the same database as pruning, and every change to a snapshot is detected."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec import Raw
from msgspec.structs import replace

from ledger.execution import simulate
from ledger.genesis import DEFAULT_PARAMETERS, genesis_json
from ledger.idempotency import IdempotencyEntry
from ledger.instruments.governance import SetParameters
from ledger.records import ValidatorsRecord
from ledger.state import StateRecord
from ledger.values import ZERO_DIGEST, Height, encode
from mbi.cli.operator.checkpoints import parse_checkpoints
from mbi.errors import IntegrityViolation
from mbi.restoring import SnapshotRejected
from node.errors import InvalidSnapshot
from node.history.proofs import Prover
from node.history.snapshots import export as export_module
from node.history.snapshots.export import Export, can_export
from node.history.snapshots.format import LENGTH_BYTES, SNAPSHOT_TAG, SnapshotBlock, frame
from node.home.directory import (
    DATA,
    MARKER,
    NODE_KEY,
    REJOIN_ADVICE,
    VALIDATOR_KEY,
    Database,
    init_home,
    read_node_key,
)
from node.home.keyfiles import write_key
from storage.chain import ChainStore
from storage.errors import OpenError
from storage.idempotency import idempotency_entries, verify_idempotency_keys
from storage.leaf_file import LeafFile
from storage.schema import VOTES
from storage.signer import open_database
from storage.staging import staging_directory
from storage.state import StateStore
from tests.cluster.programs import MBI
from tests.support.chain import Chain, write_batch
from tests.support.genesis import make_network, validator
from tests.support.operations import pay
from tests.unit.mbi.commands import mbi, mbi_json
from tests.unit.mbi.fake_node import FakeNode, http_response, problem, serving
from tests.unit.node.history.snapshots.conftest import (
    OLD_KEY,
    OLD_OPERATIONS,
    contents,
    core_of,
    export,
    make_genesis_with_everything,
    restore,
)
from tests.unit.waiting import DEADLINE_S, wait_until
from tools.generate.chains.idempotency import PAYMENT, genesis_entry


def test_a_restored_database_equals_a_pruned_one(restored: Database, pruned: Database) -> None:
    """This shows both that a restore rebuilds every index and that pruning leaves nothing."""

    def is_compared(key: bytes) -> bool:
        # Metadata, past schedules, the history tree's unneeded pages and the way in which the
        # idempotency log is divided into values may differ.
        return key[:1] not in (b"m", b"u", b"p", b"l", b"k")

    assert restored.chain.first_height == pruned.chain.first_height == 64
    assert contents(restored.store, is_compared) == contents(pruned.store, is_compared)
    assert list(idempotency_entries(restored.store)) == list(idempotency_entries(pruned.store))
    verify_idempotency_keys(restored.store)


def test_pruned_and_restored_nodes_export_the_same_snapshot_as_an_archive(
    parts: list[bytes], restored: Database, pruned: Database
) -> None:
    assert export(restored) == export(pruned) == parts


def test_a_restored_node_knows_every_id_that_is_in_use(archive: Chain, restored: Database) -> None:
    reloaded = Database(archive.store, archive.chain_id)
    wires = [wire for step in archive.steps for wire in step.block.transactions]
    ids = [transaction.id for transaction in archive.decoded(wires)]
    in_use = [key for key in ids if key in reloaded.used_ids]
    assert in_use
    assert [key for key in ids if key in restored.used_ids] == in_use


def test_an_idempotency_key_outlives_its_block(
    archive: Chain, restored: Database, pruned: Database
) -> None:
    repeat = archive.transaction("alice", *OLD_OPERATIONS, idempotency_key=OLD_KEY)
    for database in (restored, pruned):
        receipt, message, _ = simulate(database.state, repeat, archive.next_time_ms)
        assert receipt.code == "idempotency_duplicate"
        assert archive.ids[0].hex() in message


def test_the_keys_of_the_genesis_and_of_blocks_are_restored_from_several_frames(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(export_module, "FRAME_RECORDS_MAX", 17)
    keys = [f"key-{number}" for number in range(40)]
    entries = tuple(genesis_entry("alice", key) for key in keys[:20])
    chain = Chain(replace(make_genesis_with_everything(), idempotency_keys=entries))
    chain.block(*(chain.wire("alice", PAYMENT, idempotency_key=key) for key in keys[20:]))
    chain.blocks(3)
    chain.store = restore(chain.genesis, b"".join(export(chain.records)))
    for step in chain.steps[2:]:
        with write_batch(chain.store) as batch:
            Database(chain.store, chain.chain_id).chain.add_finalized(batch, *step)
    chain.restart()
    attempts = [chain.transaction("alice", PAYMENT, idempotency_key=key) for key in [*keys, "new"]]
    codes = [receipt.code for receipt in chain.execute(*attempts).receipts]
    assert codes == ["idempotency_duplicate"] * 40 + ["ok"]
    verify_idempotency_keys(chain.store)


@pytest.mark.parametrize("payments", [0, 1])
def test_a_young_chain_is_restored_with_its_complete_history(payments: int) -> None:
    chain = Chain(make_genesis_with_everything())
    chain.block(*(chain.wire("alice", pay("bob", 1)) for _ in range(payments)))
    chain.blocks(1 + 2 * payments)
    database = Database(restore(chain.genesis, b"".join(export(chain.records))), chain.chain_id)
    assert (database.chain.first_height, database.state.height) == (0, payments)
    assert database.state.root == chain.state.root


def test_a_snapshot_is_not_affected_by_later_blocks_and_has_no_votes() -> None:
    chain = Chain(make_genesis_with_everything())
    chain.block(chain.wire("alice", pay("bob", 1)))
    vote, _ = chain.double_vote()
    with write_batch(chain.store) as batch:
        VOTES.put(batch, bytes(17), vote)
    root = chain.state.root
    with closing(Export(core_of(chain.records), Prover(chain.records))) as snapshot:
        assert snapshot.proof() is None  # No header certifies the payment yet.
        for _ in range(3):
            chain.block(chain.wire("alice", pay("carol", 1)))
        data = b"".join(snapshot.parts(snapshot.proof() or b""))
    store = restore(chain.genesis, data)
    assert Database(store, chain.chain_id).state.root == root != chain.state.root
    assert data.find(vote.signature) < 0
    assert list(VOTES.values(store)) == []


def test_a_snapshot_during_a_set_change_is_neither_taken_nor_accepted() -> None:
    chain = Chain(make_genesis_with_everything())
    chain.schedule_set_change(validator("gov-8"))
    core = core_of(chain.records)
    assert not can_export(core)
    with closing(Export(core, Prover(chain.records))) as snapshot:
        chain.advance_to_next_epoch()
        data = b"".join(snapshot.parts(snapshot.proof() or b""))
    with pytest.raises(InvalidSnapshot, match="validators or parameters was pending"):
        restore(chain.genesis, data)


# --- Forged and damaged snapshots -----------------------------------------------------------------

OLD_BOUNDARY = 1
"""The index, among a snapshot's parts, of the boundary block from before the first height."""
RECORDS = -2
"""The index of the last frame of state records. The archive's idempotency keys follow it."""


def with_block(parts: list[bytes], index: int, **changes: Any) -> list[bytes]:
    """Return the parts with some fields of one block's frame replaced."""
    entry = replace(block_at(parts, index), **changes)
    return [*parts[:index], frame(encode(entry)), *parts[index + 1 :]]


def block_at(parts: list[bytes], index: int) -> SnapshotBlock:
    return msgspec.msgpack.decode(parts[index][LENGTH_BYTES:], type=SnapshotBlock)


def payments_index(parts: list[bytes]) -> int:
    """Return the index of the first part that is a block of payments."""
    return next(index for index in range(1, len(parts)) if len(block_at(parts, index).receipts) > 9)


def without_last_receipt(parts: list[bytes]) -> list[bytes]:
    index = payments_index(parts)
    return with_block(parts, index, receipts=block_at(parts, index).receipts[:-1])


def with_one_false_balance(parts: list[bytes]) -> list[bytes]:
    index = payments_index(parts)
    return with_block(parts, index, balances=[[1, 1], *block_at(parts, index).balances[1:]])


def with_all_balances_raised(parts: list[bytes]) -> list[bytes]:
    """The balances then agree with each other, and contradict only the state."""
    for index in range(1, len(parts) + RECORDS):
        balances = map(msgspec.msgpack.decode, block_at(parts, index).balances)
        raised = [[balance + 1 for balance in item] for item in balances]
        parts = with_block(parts, index, balances=raised)
    return parts


def with_records(change: Callable[[list[Any]], list[Any]]) -> Callable[[list[bytes]], list[bytes]]:
    """Return a forgery that changes the list of state records, which fits into one frame."""

    def forge(parts: list[bytes]) -> list[bytes]:
        payload = parts[RECORDS][LENGTH_BYTES:]
        records = msgspec.msgpack.decode(payload, type=list[tuple[bytes, StateRecord]])
        return [*parts[:RECORDS], frame(encode(change(records))), parts[-1]]

    return forge


def last_record_with(**changes: Any) -> Callable[[list[bytes]], list[bytes]]:
    return with_records(
        lambda records: [*records[:-1], (records[-1][0], replace(records[-1][1], **changes))]
    )


FORGERIES: dict[str, Callable[[list[bytes]], list[bytes]]] = {
    "does not start with the tag": lambda parts: [b"<html>" * 9],
    "above the limit": lambda parts: [parts[0], b"\xff" * 4],
    "unexpected data follows": lambda parts: [*parts, b"\0"],
    "boundary block of epoch 0 is missing": lambda parts: [parts[0], *parts[2:]],
    "block 66 cannot follow block 64": lambda parts: [*parts[:3], *parts[4:]],
    "block 64 cannot follow block 64": lambda parts: [*parts[:3], *parts[2:]],
    "has no certificate": lambda parts: with_block(parts, OLD_BOUNDARY, certificate=None),
    "expected a finalization": lambda parts: with_block(
        parts, 3, certificate=block_at(parts, 2).certificate
    ),
    "block 64 or its results": lambda parts: with_block(parts, 2, state_root=ZERO_DIGEST),
    "Merkle path": lambda parts: with_block(parts, 2, path=()),
    "not part of this chain": without_last_receipt,
    "contradicts the receipts": with_one_false_balance,
    "do not lead to those in its state": with_all_balances_raised,
    "do not match the certified state root": last_record_with(next_key=b"x"),
    "its records do not match": last_record_with(index=2**40),
    "more records than": with_records(lambda records: [(b"forged", records[0][1]), *records]),
    "records do not match the certified": last_record_with(next_key=b"x" * 256),
    "is truncated": lambda parts: with_records(lambda records: records[1:])(parts)[:-1],
    "is malformed": with_records(lambda records: [(b"k" * 256, Raw(encode(records[0][1])))]),
}


@pytest.mark.parametrize("reason", FORGERIES)
def test_a_forged_snapshot_is_rejected(
    archive: Chain, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(export_module, "RECORDS_FRAME_BYTES", 2**20)  # All records fit one frame.
    parts = export(archive.records)
    with pytest.raises(InvalidSnapshot, match=reason):
        restore(archive.genesis, b"".join(FORGERIES[reason](parts)))


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda entries: entries[1:], "is truncated"),
        (lambda entries: [entries[1], *entries[1:]], "idempotency keys do not match"),
        (lambda entries: [*entries, genesis_entry("bob", "a")], "idempotency keys do not match"),
        (lambda entries: entries[::-1], "idempotency keys do not match"),
        (
            lambda entries: [replace(entries[0], request_hash=ZERO_DIGEST), *entries[1:]],
            "idempotency keys do not match",
        ),
        (lambda entries: [], "is malformed"),
    ],
    ids=["missing", "replaced", "added", "reordered", "changed", "empty"],
)
def test_a_snapshot_with_other_idempotency_keys_is_rejected(
    archive: Chain, parts: list[bytes], change: Callable[[list[Any]], list[Any]], reason: str
) -> None:
    entries = msgspec.msgpack.decode(parts[-1][LENGTH_BYTES:], type=list[IdempotencyEntry])
    with pytest.raises(InvalidSnapshot, match=reason):
        restore(archive.genesis, b"".join([*parts[:-1], frame(encode(change(entries)))]))


def test_a_snapshot_without_the_whole_replay_window_is_rejected(
    archive: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A validator that lacked those ids would vote for a block that replays a payment."""
    with monkeypatch.context() as patched:
        patched.setattr(ChainStore, "first_required_height", lambda *_: Height(96))
        data = b"".join(export(archive.records))
    with pytest.raises(InvalidSnapshot, match="lacks blocks before height 96"):
        restore(archive.genesis, data)


def test_a_proof_of_anything_else_does_not_start_a_snapshot(archive: Chain) -> None:
    prover = Prover(archive.records)
    for proof in (
        prover.transaction_proof(archive.ids[0]),
        prover.key_proof(prover.snapshot_key(b"\x01")),
    ):
        with pytest.raises(InvalidSnapshot, match="its proof is not a proof of"):
            restore(archive.genesis, SNAPSHOT_TAG + frame(proof or b""))


def test_any_flipped_bit_and_any_truncation_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export_module, "RECORDS_FRAME_BYTES", 256)
    chain = Chain(make_genesis_with_everything())
    chain.block(chain.wire("alice", pay("bob", 1)))
    chain.blocks(3)
    parts = export(chain.records)
    data = b"".join(parts)
    restore(chain.genesis, data)
    random = Random(1)
    block_offsets = range(len(parts[0]), len(parts[0]) + len(parts[1]))
    for offset in [*random.sample(block_offsets, 60), *random.sample(range(len(data)), 40)]:
        flipped = bytearray(data)
        flipped[offset] ^= 1 << random.randrange(8)
        for damaged in (bytes(flipped), data[:offset]):
            with pytest.raises((InvalidSnapshot, IntegrityViolation)):
                restore(chain.genesis, damaged)


# --- The command ----------------------------------------------------------------------------------


@pytest.fixture
def home(tmp_path: Path, archive: Chain) -> Path:
    """A home directory that has only the archive's genesis file."""
    (tmp_path / "home").mkdir()
    (tmp_path / "home" / "genesis.json").write_bytes(genesis_json(archive.genesis))
    return tmp_path / "home"


@pytest.fixture
def file(tmp_path: Path, parts: list[bytes]) -> Path:
    (tmp_path / "snapshot").write_bytes(b"".join(parts))
    return tmp_path / "snapshot"


def checkpoint(chain: Chain, epoch: int) -> str:
    boundaries = [step for step in chain.steps if step.block.next_validators]
    return f"--checkpoint {epoch}:{[chain.steps[0], *boundaries][epoch].digest.hex()}"


def names_in(home: Path) -> set[str]:
    return {path.name for path in home.iterdir()}


def test_restore_needs_a_checkpoint_from_after_the_last_set_change(
    archive: Chain, home: Path, file: Path
) -> None:
    command = f"node restore --home {home} {file}"
    for too_old in ("", checkpoint(archive, 0), checkpoint(archive, 1)):
        error = mbi_json(f"{command} {too_old}", 2)["error"]
        assert error["code"] == "checkpoint_required"
        assert "the first field of the last line" in error["detail"]
    for wrong in (f"2:{ZERO_DIGEST.hex()}", f"3:{ZERO_DIGEST.hex()}"):
        error = mbi_json(f"{command} --trust-validator-changes --checkpoint {wrong}", 5)["error"]
        assert "light_checkpoint_mismatch" in error["detail"]
        assert "--latest" not in error["detail"]
        assert "check your genesis and checkpoints" in error["detail"]
    assert names_in(home) == {"genesis.json"}

    result = mbi_json(f"{command} {checkpoint(archive, 2)}")
    assert (result["epoch"], result["first_height"]) == (2, 64)
    assert result["hash"] == archive.steps[result["height"]].digest.hex()
    assert names_in(home) == {"genesis.json", DATA, MARKER}
    store, session = open_database(home / DATA, home / MARKER, archive.chain_id)
    store.close()
    assert session.quarantine_reason is not None
    assert mbi_json(f"{command} {checkpoint(archive, 2)}", 2)["error"]["code"] == "store_exists"


def snapshot_from_before_a_change(chain: Chain) -> bytes:
    """Change the validators, and return the earlier state under a proof from the new epoch."""
    with closing(Export(core_of(chain.records), Prover(chain.records))) as snapshot:
        chain.change_validators(validator("gov-8"))
        return b"".join(snapshot.parts(snapshot.proof() or b""))


def test_no_caller_can_skip_the_proof_or_the_checkpoint() -> None:
    chain = Chain(make_genesis_with_everything())
    chain.change_validators(without=["com-3"])
    data = snapshot_from_before_a_change(chain)
    assert contents(restore(chain.genesis, data))
    checkpoints = parse_checkpoints((checkpoint(chain, 2).removeprefix("--checkpoint "),))
    with pytest.raises(SnapshotRejected, match="before the checkpoint of epoch 2"):
        restore(chain.genesis, data, checkpoints)
    with pytest.raises(SnapshotRejected, match="the proof is invalid"):
        restore(make_network(), data)


@pytest.mark.parametrize("override", ["", "--trust-validator-changes"])
def test_a_state_from_before_the_latest_checkpoint_is_rejected(
    home: Path, file: Path, override: str
) -> None:
    chain = Chain(make_genesis_with_everything())
    chain.change_validators(without=["com-3"])
    data = snapshot_from_before_a_change(chain)
    file.write_bytes(data)
    options = f"--home {home} {checkpoint(chain, 2)} {checkpoint(chain, 1)} {override}"
    with serving(FakeNode()) as node:
        node.documents["/v1/snapshot"] = http_response(200, "application/octet-stream", data)
        for source in (file, node.url):
            error = mbi_json(f"node restore {options} {source}", 5)["error"]
            assert error["code"] == "invalid_snapshot"
            assert "from epoch 1, before the checkpoint of epoch 2" in error["detail"]
            assert names_in(home) == {"genesis.json"}


def test_a_snapshot_of_the_boundary_block_fits_the_checkpoint_of_the_new_epoch(
    home: Path, file: Path
) -> None:
    """An idle node serves this snapshot after a change. Its header is still in the old epoch."""
    chain = Chain(make_genesis_with_everything())
    chain.change_validators(without=["com-3"])
    file.write_bytes(b"".join(export(chain.records)))
    result = mbi_json(f"node restore --home {home} {file} {checkpoint(chain, 1)}")
    assert chain.steps[result["height"]].block.header.epoch == 0
    assert result["epoch"] == 1


def test_the_override_warns_and_the_audit_knows_where_the_history_begins(
    home: Path, file: Path
) -> None:
    printed = mbi(f"node restore --home {home} {file} --trust-validator-changes").err
    assert "warning: the validator set changed in epoch 2" in printed
    assert "blocks: " in printed
    assert "state records: " in printed
    assert "INTACT FROM HEIGHT 64" in mbi(f"audit verify {home}").out


@pytest.mark.parametrize("is_validator", [True, False])
def test_only_a_validator_is_warned_about_lost_votes(
    home: Path, file: Path, is_validator: bool
) -> None:
    (home / NODE_KEY).parent.mkdir()
    write_key(home / NODE_KEY, bytes(range(32)), passphrase=None)
    if is_validator:
        (home / VALIDATOR_KEY).touch()
    printed = mbi(f"node restore --home {home} {file} --trust-validator-changes").out
    assert (REJOIN_ADVICE in printed) is is_validator
    assert (
        "lost-data.md#superseded-databases: that database may be superseded" in printed
    ) is is_validator


def test_a_restored_database_belongs_to_the_node_key_of_its_home(
    home: Path, file: Path, archive: Chain
) -> None:
    (home / NODE_KEY).parent.mkdir()
    write_key(home / NODE_KEY, bytes(range(32)), passphrase=None)
    mbi(f"node restore --home {home} {file} --trust-validator-changes")
    with pytest.raises(OpenError, match=f"belongs to the node {read_node_key(home).node_id.hex()}"):
        open_database(home / DATA, home / MARKER, archive.chain_id, node_id=bytes(32))


def test_the_first_start_after_a_restore_does_not_hash_the_records_again(
    home: Path, file: Path, archive: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    mbi(f"node restore --home {home} {file} --trust-validator-changes")
    scans = []
    records = StateStore.records

    def count_scan(self: StateStore) -> Iterator[tuple[bytes, StateRecord]]:
        scans.append(self)
        return records(self)

    monkeypatch.setattr(StateStore, "records", count_scan)
    store, _ = open_database(home / DATA, home / MARKER, archive.chain_id)
    with closing(store):
        first = Database(store, archive.chain_id, leaves=LeafFile(store.path))
        assert not scans
        second = Database(store, archive.chain_id)
        assert len(scans) == 1
        key = ValidatorsRecord.key()
        assert first.state.prove(key) == second.state.prove(key)


def test_a_change_of_parameters_alone_needs_no_checkpoint(home: Path, file: Path) -> None:
    chain = Chain(make_genesis_with_everything())
    chain.submit_change(SetParameters(replace(DEFAULT_PARAMETERS, block_transactions_max=99)))
    chain.blocks(8)
    file.write_bytes(b"".join(export(chain.records)))
    assert mbi_json(f"node restore --home {home} {file}")["epoch"] == 1


def test_a_young_chain_with_changes_passes_the_audit_after_a_restore(
    home: Path, file: Path
) -> None:
    chain = Chain(make_genesis_with_everything())
    chain.change_validators(without=["com-3"])
    chain.change_validators(validator("gov-8"))
    file.write_bytes(b"".join(export(chain.records)))
    mbi(f"node restore --home {home} {file} {checkpoint(chain, 2)}")
    report = mbi_json(f"audit verify {home}")
    assert (report["replayed"], report["epoch"]) == (True, 2)


def test_a_rejected_snapshot_leaves_nothing_behind(home: Path, file: Path) -> None:
    data = file.read_bytes()
    foreign = Chain(replace(make_genesis_with_everything(), network="another"))
    foreign.blocks(2)
    for rejected in (data[:-1], data[:-1] + b"?", b"", b"".join(export(foreign.records))):
        file.write_bytes(rejected)
        error = mbi_json(f"node restore --home {home} {file} --trust-validator-changes", 5)["error"]
        assert error["code"] == "invalid_snapshot"
        assert names_in(home) == {"genesis.json"}


def test_a_download_waits_for_a_busy_node_and_tells_a_cut_from_a_forgery(
    home: Path, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def response(body: bytes) -> bytes:
        return http_response(200, "application/octet-stream", body)

    data = file.read_bytes()
    with serving(FakeNode()) as node:
        command = f"node restore --home {home} {node.url} --trust-validator-changes"
        # A node sends chunks. Here an invalid chunk follows the first, as if the transfer broke.
        chunked = response(b"").replace(b"Content-Length: 0", b"Transfer-Encoding: chunked")
        node.documents["/v1/snapshot"] = chunked + b"64\r\n" + data[:0x64] + b"\r\n?\r\n"
        assert "was interrupted" in mbi(command, 3).err
        node.documents["/v1/snapshot"] = response(data[:-100])
        assert "truncated" in mbi(command, 5).err
        node.documents["/v1/snapshot"] = problem(503, "snapshot_unavailable", "already sending")
        assert "already sending" in mbi(f"{command} --timeout 1", 3).err
        assert names_in(home) == {"genesis.json"}

        recovered = {"/v1/snapshot": response(data)}
        monkeypatch.setattr("time.sleep", lambda _: node.documents.update(recovered))
        printed = mbi(command).err
    assert "already sending; retrying" in printed
    assert "state records: " in printed
    assert names_in(home) == {"genesis.json", DATA, MARKER}


def test_a_new_node_takes_its_genesis_from_an_option(home: Path, file: Path) -> None:
    genesis = (home / "genesis.json").rename(home.parent / "genesis.json")
    command = f"node restore --home {home} {file} --trust-validator-changes --genesis {genesis}"
    assert "has the chain id" in mbi(f"{command} --chain-id {ZERO_DIGEST.hex()}", 2).err
    assert names_in(home) == set()
    # The copy of a wrong genesis must not block the next attempt.
    wrong = home.parent / "wrong.json"
    wrong.write_bytes(genesis_json(replace(make_genesis_with_everything(), network="another")))
    mbi(f"node restore --home {home} {file} --genesis {wrong}", 5)
    assert names_in(home) == set()
    wrong.write_text("{")
    assert f"{wrong} is not a valid genesis" in mbi(f"genesis verify {wrong}", 2).err
    mbi(command)
    assert names_in(home) >= {"genesis.json", DATA, MARKER}


def test_the_database_is_built_where_a_symbolic_link_points(home: Path, file: Path) -> None:
    volume = home.parent / "volume"
    volume.mkdir()
    (home / DATA).symlink_to(volume / "chain")
    mbi(f"node restore --home {home} {file} --trust-validator-changes")
    assert names_in(volume) == {"chain"}
    assert (home / DATA / "CURRENT").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("signal_number", "remains"), [(signal.SIGKILL, {"data.restoring"}), (signal.SIGTERM, set())]
)
def test_a_killed_restore_leaves_no_database_and_can_be_repeated(
    home: Path, file: Path, signal_number: signal.Signals, remains: set[str]
) -> None:
    arguments = ["node", "restore", "--home", str(home), "--trust-validator-changes"]
    with subprocess.Popen(
        [*MBI, *arguments, "-"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0
    ) as process:
        assert process.stdin is not None
        process.stdin.write(file.read_bytes()[:-100])
        process.stdin.flush()
        wait_until((home / "data.restoring").exists)
        command = " ".join([*arguments, str(file)])
        assert mbi_json(command, 2)["error"]["code"] == "store_locked"
        os.killpg(process.pid, signal_number)
        process.communicate(timeout=DEADLINE_S)
    assert names_in(home) == {"genesis.json", *remains}
    mbi(command)
    assert names_in(home) == {"genesis.json", DATA, MARKER}


def test_rejoin_and_start_delete_the_remains_of_a_power_failure(home: Path, archive: Chain) -> None:
    def start() -> None:
        store, _ = open_database(home / DATA, home / MARKER, archive.chain_id)
        store.close()

    for step in (lambda: init_home(home, rejoin=True), start):
        (home / "data.restoring").mkdir()
        (home / "data.restoring" / "000003.log").touch()
        step()
        assert names_in(home) == {"genesis.json", DATA, MARKER}


def test_rejoin_does_not_disturb_a_running_restore(home: Path) -> None:
    with staging_directory(home / DATA) as staging:
        staging.mkdir()
        with pytest.raises(OpenError, match="is running"):
            init_home(home, rejoin=True)
        assert names_in(home) == {"genesis.json", staging.name}


def test_an_address_without_a_scheme_is_explained(home: Path) -> None:
    assert "a URL such as http://" in mbi(f"node restore --home {home} 127.0.0.1:9", 2).err
