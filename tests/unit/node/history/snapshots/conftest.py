"""A chain that is old enough to be pruned, and the helpers that prune, export and restore it."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from io import BytesIO
from typing import Final
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from ledger.crypto import verify
from ledger.genesis import Genesis
from ledger.instruments.anchors import AnchorRecord
from ledger.instruments.assets import Burn
from ledger.values import Amount, Digest, Epoch
from mbi.check_proof import PROOF_BYTES_MAX
from mbi.restoring import GenesisBlock, ProvenHead, restore_store
from node.core.clock import now_ms
from node.core.shared import Core
from node.core.threads import Writer
from node.history.proofs import Prover
from node.history.pruning import Pruning
from node.history.snapshots.export import Export, can_export
from node.history.snapshots.format import FrameReader
from node.home.config import DEV_RETENTION_S_MIN
from node.home.directory import Database
from storage.kv import HIGHEST_KEY, LOWEST_KEY, KeyValueStore, MemoryStore
from storage.schema import SPAN_HEIGHTS
from tests.support.chain import Chain
from tests.support.genesis import MYR, THB, make_economy, make_network, validator
from tests.support.operations import (
    DOCUMENT,
    affirm,
    cancel,
    hold,
    leg,
    mint,
    pay,
    propose_settlement,
    title,
)

BLOCK_INTERVAL_MS: Final = 20_000
"""With this interval, 33 blocks cover the replay window and 45 cover the shortest retention."""
OLD_KEY: Final = "old-invoice"
"""The idempotency key of a transaction in the first block, and the reference of its anchor."""
OLD_OPERATIONS: Final = (AnchorRecord(None, OLD_KEY, DOCUMENT), pay("bob", 1))


def make_genesis_with_everything() -> Genesis:
    """Return a network that has both the instruments and validators that can be changed."""
    network = make_network()
    return replace(network, records={**network.records, **make_economy().records})


def add_activity(chain: Chain, number: int) -> None:
    """Add 12 blocks with every kind of movement. One settlement and one hold stay open."""
    payments = [chain.wire("alice", pay("bob", 1)) for _ in range(20)]  # More than one chunk.
    chain.block(*payments, chain.wire("issuer", mint("alice", 50), mint("issuer", 7)))
    chain.expect_ok("issuer", Burn(None, MYR, Amount(3)), idempotency_key=f"burn-{number}")
    chain.expect_failure("insufficient_balance", "carol", pay("bob", 10**9))
    legs = (leg("alice", "dave", MYR, 5), leg("dave", "alice", THB, 4))
    settlements = [
        chain.propose("alice", propose_settlement(chain.until(), *legs)) for _ in range(3)
    ]
    chain.expect_ok("dave", affirm(settlements[0]))
    chain.expect_ok("alice", cancel(settlements[1]))
    chain.expect_ok("police+court", hold("bob", 2 + number, chain.until()))
    chain.expect_ok("land", title(f"GRN-{number}", alice=3, bob=1))
    chain.blocks(2)


@pytest.fixture(scope="package")
def archive() -> Chain:
    """A complete, read-only chain with set changes before and inside its last ten minutes."""
    with patch("tests.support.chain.BLOCK_INTERVAL_MS", BLOCK_INTERVAL_MS):
        chain = Chain(make_genesis_with_everything())
        chain.block(chain.wire("alice", *OLD_OPERATIONS, idempotency_key=OLD_KEY))
        add_activity(chain, 0)
        chain.change_validators(without=["com-3"])
        chain.certified_every = 2
        for number in range(1, 8):
            add_activity(chain, number)
        chain.change_validators(validator("gov-8"))
        add_activity(chain, 8)
        chain.block(chain.wire("bob", pay("carol", 1), until_ms=chain.next_time_ms + 200_000))
        chain.certified_every = 1
        chain.blocks(3)
        # At the end of a span, all index entries of the previous span are on disk.
        assert (chain.state.height + 1) % SPAN_HEIGHTS == 0
    return chain


def core_of(database: Database) -> Core:
    """Return the shared state of a node on a database."""
    return Core(database, now_ms=now_ms, verify=verify, post=lambda _: None)


def export(database: Database) -> list[bytes]:
    """Return the parts of a snapshot of a database."""
    core = core_of(database)
    assert can_export(core)
    with closing(Export(core, Prover(core.database))) as snapshot:
        proof = snapshot.proof()
        assert proof is not None
        assert snapshot.has_required_blocks
        return list(snapshot.parts(proof))


def restore(
    genesis: Genesis, data: bytes, checkpoints: dict[Epoch, Digest] | None = None
) -> MemoryStore:
    """Verify a snapshot, and return the store that it gives."""
    reader = FrameReader(BytesIO(data))
    head = ProvenHead(genesis, reader.read_bytes(PROOF_BYTES_MAX), checkpoints or {})
    store = MemoryStore()
    restore_store(store, GenesisBlock(genesis), head, reader, lambda *_: None, bytearray)
    return store


def prune(database: Database, retention_s: int | None = DEV_RETENTION_S_MIN) -> None:
    """Run the pruning task once."""
    core = core_of(database)
    with (
        closing(Writer(database.store, core.cpu_timers, core.metrics)) as writer,
        closing(Pruning(core, writer, retention_s)) as pruning,
    ):
        asyncio.run(pruning.prune())


def contents(store: KeyValueStore, keep: Callable[[bytes], bool] = bool) -> dict[bytes, bytes]:
    """Return the keys and values of a store."""
    entries: Iterator[tuple[bytes, bytes]] = store.iterate(LOWEST_KEY, HIGHEST_KEY)
    return {key: value for key, value in entries if keep(key)}


@pytest.fixture(scope="package")
def parts(archive: Chain) -> list[bytes]:
    """The parts of a snapshot of the archive."""
    return export(archive.records)


@pytest.fixture(scope="package")
def restored(archive: Chain, parts: list[bytes]) -> Database:
    """A database that was restored from the archive, and has then received its last blocks."""
    database = Database(restore(archive.genesis, b"".join(parts)), archive.chain_id)
    for step in archive.steps[database.state.height + 1 :]:
        batch = database.store.batch()
        database.chain.add_finalized(batch, *step)
        database.store.write(batch)
    return Database(database.store, archive.chain_id)


@pytest.fixture(scope="package")
def pruned(archive: Chain) -> Database:
    """A copy of the archive that was pruned to the shortest retention."""
    database = Database(archive.store.frozen(), archive.chain_id)
    prune(database)
    return database
