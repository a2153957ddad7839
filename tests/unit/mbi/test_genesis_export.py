"""``mbi genesis export`` on a state that may be too large for a genesis file."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from ledger.genesis import genesis_json, parse_genesis
from ledger.instruments.anchors import Anchor, AnchorRecord
from ledger.values import DAY_MS, time_text
from storage.leveldb import LevelDBStore
from tests.support.chain import Chain
from tests.support.genesis import GENESIS_TIME_MS, address, make_economy
from tests.support.operations import DOCUMENT
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

EXPORT: Final = "genesis export old member.toml --yes"
OLD_ANCHORS: Final = 300
MIDNIGHT_MS: Final = (GENESIS_TIME_MS // DAY_MS + 2) * DAY_MS
DROP_OLD: Final = f"--drop-anchors-before {time_text(MIDNIGHT_MS).partition('T')[0]}"


@pytest.fixture(autouse=True)
def stopped_node(user: None) -> None:
    """Create a home with many anchors from just before midnight, and one from midnight."""
    Path("old").mkdir()
    Path("old/genesis.json").write_bytes(genesis_json(make_economy()))
    with closing(LevelDBStore.create(Path("old/data"))) as store:
        chain = Chain(make_economy(), store)
        old = [AnchorRecord(None, f"order_{number}", DOCUMENT) for number in range(OLD_ANCHORS)]
        new = AnchorRecord(None, "order:new", DOCUMENT)
        for operations, time_ms in ((old, MIDNIGHT_MS - 1), ([new], MIDNIGHT_MS)):
            wires = [chain.wire("alice", operation, until_ms=time_ms) for operation in operations]
            chain.execute(*chain.decoded(wires), time_ms=time_ms)
    mbi("member new bank --kind commercial --home h --address h:1 --unencrypted --out member.toml")


def anchor_keys(file: str) -> list[bytes]:
    records = parse_genesis(Path(file).read_bytes()).records
    return [key for key, record in records.items() if isinstance(record, Anchor)]


def test_anchors_are_left_out_only_on_request_and_with_warnings() -> None:
    complete = mbi(f"{EXPORT} --out complete.json")
    assert len(anchor_keys("complete.json")) == OLD_ANCHORS + 1
    assert "left out" not in complete.err

    reduced = mbi(f"{EXPORT} {DROP_OLD} --out reduced.json")
    assert anchor_keys("reduced.json") == [Anchor.key(address("alice"), "order:new")]
    for warning in ("pay twice", "document anchors", "the same date"):
        assert warning in reduced.err
    again = mbi_json(f"{EXPORT} {DROP_OLD} --out again.json")
    assert again["chain_id"] in reduced.out
    assert any("pay twice" in warning for warning in again["preview"]["warnings"])


def test_the_preview_and_the_help_say_which_database_to_export() -> None:
    advice = "only a database that your own node has written, after auditing it"
    assert advice in mbi(f"{EXPORT} --out next.json").err
    assert advice in " ".join(mbi("genesis export --help").out.split())


def test_the_date_must_mean_the_same_time_for_all_members() -> None:
    error = mbi_error(f"{EXPORT} --drop-anchors-before 2026-01-01T09:00")
    assert "--drop-anchors-before: '2026-01-01T09:00' must be a date, or a time with" in error


def test_the_export_refuses_exactly_the_files_that_are_too_large_to_load(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mbi(f"{EXPORT} --out complete.json")
    size = Path("complete.json").stat().st_size
    monkeypatch.setattr("ledger.genesis.GENESIS_BYTES_MAX", size)
    mbi(f"{EXPORT} --out fits.json")
    mbi("genesis verify fits.json")

    monkeypatch.setattr("ledger.genesis.GENESIS_BYTES_MAX", size - 1)
    for destination in ("--out large.json", ""):
        error = mbi_error(f"{EXPORT} {destination}")
        assert f"would have {size} bytes" in error
        assert "--drop-anchors-before" in error
    assert not Path("large.json").exists()


def test_a_state_that_is_far_too_large_is_not_read_to_its_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("ledger.genesis.GENESIS_BYTES_MAX", 30_000)
    error = mbi_error(EXPORT)
    assert "more than 300 records" in error
    assert "--drop-anchors-before" in error

    mbi(f"{EXPORT} {DROP_OLD} --out reduced.json")
    mbi("genesis verify reduced.json")
