"""An insider without keys edits a database. The audit fails, or names the data as unchecked."""

import json
import re
import struct
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import pytest
from msgspec.structs import replace

from ledger.genesis import genesis_json
from ledger.merkle import History, history_leaf
from ledger.records import Holding
from ledger.values import DAY_MS, ZERO_DIGEST, Height, encode
from node.home.directory import DATA, Database
from storage import schema
from storage.chain import put_receipts
from storage.kv import HIGHEST_KEY, LOWEST_KEY, MemoryStore
from storage.leveldb import LevelDBStore
from storage.pruning import Pruner
from storage.schema import (
    CHECKPOINTS_KEY,
    EXECUTED,
    SPAN_HEIGHTS,
    ExecutedBlock,
    Table,
    encode_height,
)
from tests.support.chain import Chain, write_batch
from tests.support.operations import pay
from tests.support.torn_writes import append_batch
from tests.unit.mbi.commands import Outcome, mbi
from tests.unit.node.history.snapshots.conftest import (
    add_activity,
    contents,
    export,
    make_genesis_with_everything,
    restore,
)

BOUNDARY: Final = 4
"""The height of a boundary block, which is below the first retained height."""
PAYMENTS: Final = 33
"""The height of a retained block with two chunks of payments."""
HEAD: Final = 46

Entries = dict[bytes, bytes]
Edit = Callable[[Entries, bytes], None]


def make_chain() -> Chain:
    """Return a short, idle chain with every kind of movement."""
    chain = Chain(make_genesis_with_everything())
    chain.change_validators(without=["com-3"])
    chain.blocks(PAYMENTS - 1 - chain.state.height)
    add_activity(chain, 0)
    chain.blocks(HEAD - chain.state.height)
    assert chain.steps[BOUNDARY].block.next_validators
    return chain


def prune_first_span(chain: Chain) -> Entries:
    with write_batch(chain.store) as batch:
        chain.chain.set_first_height(batch, Height(SPAN_HEIGHTS))
        list(Pruner(chain.store, chain.chain).delete_steps(batch))
    return contents(chain.store)


def write_home(home: Path, entries: Entries) -> None:
    (home / "genesis.json").write_bytes(genesis_json(make_genesis_with_everything()))
    with closing(LevelDBStore.create(home / DATA)) as store, write_batch(store) as batch:
        for key, value in entries.items():
            batch.put(key, value)


def audit(home: Path, entries: Entries, code: int) -> Outcome:
    """Write a database to a home, audit it, and assert the exit code."""
    write_home(home, entries)
    return mbi(f"audit verify {home} --json", code)


@pytest.fixture(scope="module")
def honest() -> dict[str, Entries]:
    chain = make_chain()
    return {"archive": contents(chain.store), "pruned": prune_first_span(chain)}


# --- One edit under every key prefix --------------------------------------------------------------


class Row(NamedTuple):
    """An edit, and the words that ``not_checked`` must have. With None, the audit must fail."""

    prefix: bytes
    edit: Edit
    """Receives the first key with the prefix, or the prefix itself if there is no such key."""
    archive: str | None = None
    pruned: str | None = None


def at(prefix: bytes, height: int) -> bytes:
    return prefix + encode_height(height)


def put(value: bytes) -> Edit:
    return lambda entries, key: entries.update({key: value})


def copy_from(source: bytes) -> Edit:
    return lambda entries, key: entries.update({key: entries[source]})


def delete(entries: Entries, key: bytes) -> None:
    del entries[key]


def flip_last_bit(entries: Entries, key: bytes) -> None:
    value = entries[key]
    entries[key] = value[:-1] + bytes([value[-1] ^ 1])


def change(table: Table[Any], **fields: object) -> Edit:
    def edit(entries: Entries, key: bytes) -> None:
        entries[key] = encode(replace(table.decode(MemoryStore(), key, entries[key]), **fields))

    return edit


def backdate(entries: Entries, key: bytes) -> None:
    header = EXECUTED.decode(MemoryStore(), key, entries[key]).header
    change(EXECUTED, header=replace(header, time_ms=header.time_ms - 40 * DAY_MS))(entries, key)


def lengthen_key(entries: Entries, key: bytes) -> None:
    """Hide a chunk from lookups, but keep it in the same place of a scan."""
    entries[key + b"\0"] = entries.pop(key)


def shift_head(entries: Entries, key: bytes) -> None:
    """File the last block and its finalization under the next height as well."""
    for prefix in (b"h", b"c"):
        entries[at(prefix, HEAD + 1)] = entries[at(prefix, HEAD)]
    entries[key] = encode_height(HEAD + 1)


FIRST_RECEIPTS: Final = at(b"r", PAYMENTS) + b"\0\0"
ROWS: Final = {
    "identity": Row(schema.IDENTITY_KEY, flip_last_bit, "metadata", "metadata"),
    "owner": Row(schema.OWNER_KEY, put(bytes(32)), "metadata", "metadata"),
    "quarantine": Row(schema.QUARANTINE_KEY, put(b"forged"), "metadata", "metadata"),
    "checkpoints": Row(schema.CHECKPOINTS_KEY, put(b"")),
    "sign floor": Row(schema.SIGN_FLOOR_KEY, put(bytes(16)), "metadata", "metadata"),
    "deleted height": Row(schema.DELETED_HEIGHT_KEY, put(bytes(8)), "metadata", "metadata"),
    "earlier head": Row(schema.HEAD_KEY, put(encode_height(HEAD - 1))),
    "shifted head": Row(schema.HEAD_KEY, shift_head),
    "malformed head": Row(schema.HEAD_KEY, put(b"many")),
    "first height": Row(schema.FIRST_HEIGHT_KEY, put(encode_height(HEAD + 1))),
    "block": Row(at(b"b", PAYMENTS), change(schema.BLOCKS, parent_certificate=b"")),
    "block 0": Row(at(b"b", 0), change(schema.BLOCKS, parent_certificate=b"forged")),
    "unexecuted block": Row(at(b"b", HEAD + 1), put(b"forged"), "unexecuted", "unexecuted"),
    "transactions": Row(at(b"w", PAYMENTS), flip_last_bit),
    "misplaced transactions": Row(at(b"w", PAYMENTS), lengthen_key),
    "height of a hash": Row(b"n", flip_last_bit),
    "time": Row(at(b"h", PAYMENTS), backdate),
    "time of block 0": Row(at(b"h", 0), backdate),
    "time of a boundary": Row(at(b"h", BOUNDARY), backdate),
    "time of the head": Row(at(b"h", HEAD), backdate),
    "receipts root": Row(at(b"h", PAYMENTS), change(EXECUTED, receipts_root=ZERO_DIGEST)),
    "state root": Row(at(b"h", PAYMENTS), change(EXECUTED, state_root=ZERO_DIGEST)),
    "results of block 0": Row(at(b"h", 0), change(EXECUTED, state_root=ZERO_DIGEST)),
    "results of a boundary": Row(
        at(b"h", BOUNDARY), change(EXECUTED, state_root=ZERO_DIGEST), pruned="results below"
    ),
    "results above the head": Row(at(b"h", HEAD + 5), copy_from(at(b"h", HEAD))),
    "surplus results": Row(at(b"h", PAYMENTS) + b"\0", copy_from(at(b"h", HEAD))),
    "block 0 at another height": Row(at(b"h", 9), copy_from(at(b"h", 0))),
    "finalization": Row(at(b"c", PAYMENTS), flip_last_bit),
    "finalization of block 0": Row(at(b"c", 0), copy_from(at(b"c", HEAD))),
    "finalization above the head": Row(at(b"c", HEAD + 1), copy_from(at(b"c", HEAD))),
    "receipts": Row(at(b"r", PAYMENTS + 1), copy_from(at(b"r", PAYMENTS + 2) + b"\0\0")),
    "misplaced receipts": Row(FIRST_RECEIPTS, lengthen_key),
    "receipts of block 0": Row(at(b"r", 0) + b"\0\0", copy_from(FIRST_RECEIPTS)),
    "receipts above the head": Row(at(b"r", HEAD + 1) + b"\0\0", copy_from(FIRST_RECEIPTS)),
    "running balance": Row(FIRST_RECEIPTS, flip_last_bit, pruned="running balances"),
    "chunk digests": Row(b"g", flip_last_bit),
    "location": Row(b"t", delete, "indexes", "indexes"),
    "topic": Row(schema.ACCOUNT_TOPIC_PREFIX, put(b""), "indexes", "indexes"),
    "supply": Row(schema.SUPPLY_PREFIX, flip_last_bit, pruned="totals"),
    "locked amount": Row(schema.LOCKED_PREFIX, flip_last_bit, pruned="locked amounts"),
    "holder": Row(b"a", delete, pruned="holders"),
    "balance": Row(b"s" + Holding.prefix, flip_last_bit),
    "idempotency log": Row(b"l", flip_last_bit),
    "idempotency index": Row(b"k", delete),
    "history page": Row(b"p", flip_last_bit, pruned="history tree"),
    "vote": Row(b"v", put(b"forged"), "votes", "votes"),
    "view certificate": Row(b"q", put(b"forged"), "view certificates", "view certificates"),
    "proposal": Row(b"o", put(b"forged"), "proposals", "proposals"),
    "scheduled set": Row(b"u", flip_last_bit, pruned="scheduled validator sets"),
    "evidence": Row(b"d", put(b"forged"), "evidence", "evidence"),
}


def test_every_key_prefix_has_a_row() -> None:
    values = vars(schema).values()
    prefixes = {value.prefix for value in values if isinstance(value, Table)}
    prefixes |= {value for value in values if isinstance(value, bytes)}
    prefixes |= {letter.encode() for letter in re.findall(r"(?m)^(\w)  ", schema.__doc__)}
    for prefix in prefixes:
        assert any(row.prefix.startswith(prefix) for row in ROWS.values()), prefix


@pytest.mark.parametrize("kind", ["archive", "pruned"])
@pytest.mark.parametrize("name", ROWS)
def test_an_edit_fails_the_audit_or_is_named_as_unchecked(
    honest: dict[str, Entries], tmp_path: Path, name: str, kind: str
) -> None:
    row = ROWS[name]
    entries = dict(honest[kind])
    row.edit(entries, next((key for key in entries if key.startswith(row.prefix)), row.prefix))
    assert entries != honest[kind]
    unchecked = getattr(row, kind)
    if unchecked is None:
        audit(tmp_path, entries, code=5)
    else:
        assert unchecked in json.loads(audit(tmp_path, entries, code=0).out)["not_checked"]


@pytest.mark.parametrize("kind", ["archive", "pruned"])
def test_the_unedited_database_is_verified(
    honest: dict[str, Entries], tmp_path: Path, kind: str
) -> None:
    report = json.loads(audit(tmp_path, honest[kind], code=0).out)
    assert (report["state_verified"], report["state_height"]) == (True, HEAD)
    assert "the directory's own" in report["genesis"]
    assert ("lists of orders" in report["not_checked"]) == (kind == "pruned")


@pytest.mark.parametrize("kind", ["archive", "pruned"])
@pytest.mark.parametrize(("epoch", "is_true"), [(1, True), (1, False), (2, False)])
def test_the_audit_and_the_export_obey_the_stored_checkpoints(
    honest: dict[str, Entries], tmp_path: Path, kind: str, epoch: int, *, is_true: bool
) -> None:
    boundary = msgspec.msgpack.decode(honest[kind][at(b"h", BOUNDARY)], type=ExecutedBlock)
    digest = boundary.block_hash if is_true else b"x" * 32
    entries = honest[kind] | {CHECKPOINTS_KEY: encode([(epoch, digest)])}
    code = 0 if is_true else 5
    audited = audit(tmp_path, entries, code)
    member = tmp_path / "member.toml"
    mbi(
        f"member new bank --kind commercial --home {tmp_path}/bank --address h:1 --unencrypted "
        f"--key-dir {tmp_path}/keys --out {member}"
    )
    exported = mbi(f"genesis export {tmp_path} {member} --yes --out {tmp_path}/next.json", code)
    assert (tmp_path / "next.json").exists() is is_true
    if not is_true:
        assert digest.hex() in audited.err
        assert f"checkpoint {epoch}:{digest.hex()}" in exported.err


def test_an_honest_snapshot_that_ends_without_a_finalization_passes(
    archive: Chain, tmp_path: Path
) -> None:
    source = archive.store.frozen()
    height = archive.chain.head().header.executed_height
    with write_batch(source) as batch:
        batch.delete(at(b"c", height))
    snapshot = b"".join(export(Database(source, archive.chain_id)))
    report = json.loads(audit(tmp_path, contents(restore(archive.genesis, snapshot)), code=0).out)
    assert report["height"] < report["state_height"] == height
    assert report["state_root"] == archive.steps[height].outcome.state_root.hex()


# --- A lookup and a scan that disagree ------------------------------------------------------------


@pytest.mark.parametrize("forged_for", ["lookup", "scan"])
def test_receipts_must_be_right_both_in_a_lookup_and_in_a_scan(
    honest: dict[str, Entries], tmp_path: Path, forged_for: str
) -> None:
    """LevelDB's lookup prefers the newest file, and its scan the greatest sequence number."""
    entries = honest["archive"]
    forged = dict(entries)
    flip_last_bit(forged, FIRST_RECEIPTS)
    scanned, looked_up = (entries, forged) if forged_for == "lookup" else (forged, entries)
    write_home(tmp_path, scanned)
    with closing(LevelDBStore.open(tmp_path / DATA)) as store:
        store.compact(LOWEST_KEY, HIGHEST_KEY)
    log = max((tmp_path / DATA).glob("*.log"))
    log.write_bytes(append_batch(b"", oldest_batch(FIRST_RECEIPTS, looked_up[FIRST_RECEIPTS])))
    assert FIRST_RECEIPTS.hex() in mbi(f"audit verify {tmp_path}", 5).err


def oldest_batch(key: bytes, value: bytes) -> bytes:
    """Encode a LevelDB batch that has the first sequence number, and puts one entry."""
    sequence_number = entry_count = put_tag = 1
    batch = struct.pack("<QIB", sequence_number, entry_count, put_tag)
    for field in (key, value):
        high, low = divmod(len(field), 128)
        batch += bytes([low | 128, high]) + field  # The length is a varint of two bytes.
    return batch


# --- Edits that keep the stored roots consistent --------------------------------------------------


@pytest.mark.parametrize("has_payment", [True, False])
def test_an_unsigned_last_block_is_reported_with_the_root_of_the_records(
    tmp_path: Path, has_payment: bool
) -> None:
    chain = make_chain()
    wires = [chain.wire("alice", pay("bob", 1))] if has_payment else []
    chain.save(chain.apply(chain.next_block(wires))._replace(certificate=None))
    printed = audit(tmp_path, prune_first_span(chain), code=0)
    report = json.loads(printed.out)
    assert (report["height"], report["skipped_blocks"]) == (HEAD, 1)
    assert report["time_ms"] == chain.steps[HEAD].block.header.time_ms
    assert (report["state_root"], report["state_height"]) == (chain.state.root.hex(), HEAD + 1)
    assert not report["state_verified"]
    assert "the state" in report["not_checked"]
    assert f"above height {HEAD} were skipped" in printed.err
    assert f"with that of block {HEAD + 1}" in printed.err


@pytest.mark.parametrize("reason", ["number of receipts", "certified state root"])
def test_results_of_an_empty_block_are_checked_before_a_header_covers_them(
    tmp_path: Path, reason: str
) -> None:
    chain = make_chain()
    height = Height(HEAD - 1)
    forged = chain.chain.require_executed(height)
    with write_batch(chain.store) as batch:
        if reason == "number of receipts":
            payments = chain.steps[PAYMENTS].outcome
            put_receipts(batch, height, payments.receipts, payments.balances)
            forged = replace(forged, receipts_root=payments.receipts_root)
        else:
            forged = replace(forged, state_root=ZERO_DIGEST)
        path = chain.state.history_path(count=HEAD + 1, height=height)
        history = History.before_leaf(height, path)
        for block in (forged, chain.chain.head()):
            leaf = history_leaf(block.block_hash, block.state_root, block.receipts_root)
            history, _ = history.append(leaf)
            consistent = replace(block, history_root=history.root)
            EXECUTED.put(batch, encode_height(block.height), consistent)
    assert reason in audit(tmp_path, prune_first_span(chain), code=5).err
