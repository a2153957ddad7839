"""What a validator must not forget: its own votes, and how it notices that it has forgotten some.

**Votes** are written before they leave, so no peer ever holds a vote that this disk
does not. They may be forgotten only below a sign floor that is on disk (rule P5 of
``docs/protocol.md``).

**The signer marker**, a small file beside the database, tells a lost or copied one: the database
counts its *signing writes*, every start of the node and every write of own votes, and the file
repeats the count, in this order: write the votes, note the count, send the votes. If the file knows
of more than the database, votes were lost; if it belongs to another database or is missing, nobody
knows. Then the node must not vote until a quorum has proved where the chain is (*quarantine*,
``docs/protocol.md``, Restart). A crash leaves the database at most one ahead, which is no
loss. Why each note is synced: ``docs/adr/0008-one-database-one-batch.md``. What it
cannot see: a whole home, marker and all, restored from an older copy.
"""

from __future__ import annotations

import os
import secrets
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec import Meta, Struct

from ledger.values import Digest
from storage.chain import ChainStore
from storage.errors import OpenError, StoreCorrupt, WriteError, recovery_command
from storage.leveldb import LevelDBStore, missing
from storage.schema import (
    HEAD_KEY,
    IDENTITY_KEY,
    QUARANTINE_KEY,
    SCHEMA_VERSION,
    encode,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from ledger.block import Header
    from ledger.execution import BlockOutcome
    from ledger.values import Digest
    from storage.kv import Batch, KeyValueStore

MARKER_BYTES: Final = 256
"""Size of the file, filled up with spaces: within one sector, which a disk writes whole or not at
all, so that a note can be written over the one before."""

REJOINED: Final = "the database was created anew; earlier votes may be lost"
"""Why a node that was initialised again must not vote yet."""


# --- which database signs here --------------------------------------------------------------------


class DatabaseIdentity(Struct, array_like=True, frozen=True):
    """First record of a database. ``schema`` stays the first field in every version."""

    schema: int
    chain_id: Digest
    store_id: Annotated[bytes, Meta(min_length=16, max_length=16)]
    """Drawn when the database was created."""
    signing_writes: int
    """Starts of the node on this database, and synced writes of its own votes."""


class Marker(Struct, frozen=True, forbid_unknown_fields=True):
    """What the file beside the database repeats of its identity, as JSON for operators to read."""

    store_id: Annotated[str, Meta(pattern="^[0-9a-f]{32}$")]
    signing_writes: Annotated[int, Meta(ge=0)]


class _SchemaOnly(Struct, array_like=True, frozen=True):
    schema: int


class SignerSession:
    """One run of a node on a database; the only one that counts signing writes."""

    def __init__(
        self, marker_path: Path, identity: DatabaseIdentity, quarantine: str | None
    ) -> None:
        self._marker_path = marker_path
        self._identity = identity
        self.quarantine = quarantine
        """Why this node must not vote yet, as it was at the start; None if it may."""

    def count_signing_write(self, batch: Batch) -> Callable[[], None]:
        """Count a batch with own votes; return what to call between its write and their sending.

        The call syncs a file; it raises WriteError, which is fatal as for the database.
        """
        self._identity = _count(batch, self._identity, self._identity.signing_writes + 1)
        return partial(note, self._marker_path, self._identity)


def create_database(
    path: Path,
    marker_path: Path,
    chain_id: Digest,
    genesis: Header,
    outcome: BlockOutcome,
    *,
    rejoin: bool,
) -> None:
    """Make a new database that holds the genesis block, and its marker.

    ``rejoin`` is for a node that may have voted before, with a database that is lost: the new one
    starts in quarantine. Without it, a marker of earlier votes makes this refuse.

    Raises:
        OpenError: this node has signed before, so that only ``rejoin`` is safe; or there is
            something at ``path``. Nothing was changed.
        StorageError: see :meth:`LevelDBStore.create`.
    """
    if not rejoin and marker_path.exists():
        raise OpenError(
            "marker_exists",
            f"{marker_path} shows that this node has signed before. Put its database back, or run "
            f"`{recovery_command(marker_path)}`: it then votes only once a quorum has proved where "
            "the chain is",
        )
    store = LevelDBStore.create(path)
    try:
        identity = initialize_store(store, chain_id, genesis, outcome, rejoin=rejoin)
    finally:
        store.close()
    marker_path.unlink(missing_ok=True)
    note(marker_path, identity, is_first=True)


def open_database(
    path: Path, marker_path: Path, chain_id: Digest
) -> tuple[LevelDBStore, SignerSession]:
    """Open the database of a node that starts; errors as those of the two steps."""
    store = LevelDBStore.open(path)
    try:
        return store, begin_session(store, marker_path, chain_id)
    except BaseException:
        store.close()
        raise


def initialize_store(
    store: KeyValueStore, chain_id: Digest, genesis: Header, outcome: BlockOutcome, *, rejoin: bool
) -> DatabaseIdentity:
    """Write the first batch of a new store: its identity together with the genesis block."""
    batch = store.batch()
    identity = _count(
        batch, DatabaseIdentity(SCHEMA_VERSION, chain_id, secrets.token_bytes(16), 0), 0
    )
    if rejoin:
        batch.put(QUARANTINE_KEY, REJOINED.encode())
    ChainStore(store, chain_id).add_genesis(batch, genesis, outcome)
    store.write(batch)
    return identity


def begin_session(store: KeyValueStore, marker_path: Path, chain_id: Digest) -> SignerSession:
    """Check that the database belongs here, count this start, and say whether the node may vote.

    The quarantine is recorded before the start is counted, so that it outlives any crash; the sign
    floor that ends it removes the record.

    Raises:
        OpenError: wrong chain or schema, unreadable marker, or creation was not finished.
        WriteError: the start could not be recorded.
    """
    identity = read_identity(store, chain_id)
    marker = read_marker(marker_path)
    reason = reason_for_quarantine(identity, marker)
    if reason is None:
        # The last run may have ended between a write and its note. Another such end would look like
        # a loss.
        note(marker_path, identity)
    # Above both, so that no older copy of either ever fits again.
    count = max(identity.signing_writes, marker.signing_writes if marker else 0) + 1
    batch = store.batch()
    identity = _count(batch, identity, count)
    if reason is not None:
        batch.put(QUARANTINE_KEY, reason.encode())
    store.write(batch)
    note(marker_path, identity, is_first=True)
    recorded = store.get(QUARANTINE_KEY)
    return SignerSession(marker_path, identity, None if recorded is None else recorded.decode())


def read_identity(store: KeyValueStore, chain_id: Digest) -> DatabaseIdentity:
    """Return the identity of a database of this chain; see :func:`begin_session` for errors."""
    data = store.get(IDENTITY_KEY)
    if data is None or store.get(HEAD_KEY) is None:
        raise missing(store.path, "its first record (creation was interrupted)")
    try:
        # The version alone first: the other fields may have another form in another one.
        schema = msgspec.msgpack.decode(data, type=_SchemaOnly).schema
        if schema != SCHEMA_VERSION:
            raise OpenError(
                "other_schema",
                f"the database has schema version {schema}, this software reads {SCHEMA_VERSION} "
                "only. Start the version that wrote it, or give the node a new database that it "
                "fills from its peers: mbi node rejoin",
            )
        identity = msgspec.msgpack.decode(data, type=DatabaseIdentity)
    except msgspec.MsgspecError as error:
        raise StoreCorrupt(store.path, "the identity record", str(error)) from error
    if identity.chain_id != chain_id:
        raise OpenError(
            "wrong_chain",
            f"the database belongs to chain {identity.chain_id.hex()}, the genesis file to chain "
            f"{chain_id.hex()}; give each network its own home directory",
        )
    return identity


def _count(batch: Batch, identity: DatabaseIdentity, signing_writes: int) -> DatabaseIdentity:
    counted = msgspec.structs.replace(identity, signing_writes=signing_writes)
    batch.put(IDENTITY_KEY, encode(counted))
    return counted


# --- the signer marker ----------------------------------------------------------------------------


def read_marker(path: Path) -> Marker | None:
    """Return the marker, None if there is none; raises OpenError if it cannot be read."""
    try:
        data = path.read_bytes()
        # A power cut may leave a new file empty.
        return msgspec.json.decode(data, type=Marker) if data else None
    except FileNotFoundError:
        return None
    except (OSError, msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise OpenError(
            "marker_invalid",
            f"{path} is not a signer marker: {error}. Move it away; the validator then starts "
            "without voting until a quorum has proved where the chain is",
        ) from error


def note(path: Path, identity: DatabaseIdentity, *, is_first: bool = False) -> None:
    """Write what a database has counted into its marker; it is on disk when this returns.

    So is, with ``is_first``, everything that was made beside it, the database among it.

    Raises:
        WriteError: fatal, as for the database.
    """
    marker = Marker(identity.store_id.hex(), identity.signing_writes)
    try:
        file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o644)
        try:
            os.pwrite(file, msgspec.json.encode(marker).ljust(MARKER_BYTES - 1) + b"\n", 0)
            os.fsync(file)
        finally:
            os.close(file)
        if is_first:
            directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
    except OSError as error:
        raise WriteError(path, str(error)) from error


def reason_for_quarantine(identity: DatabaseIdentity, marker: Marker | None) -> str | None:
    """Compare a database with its marker; return why it must not vote yet, None if it may."""
    count = identity.signing_writes
    if marker is None:
        return None if count == 0 else "the signer marker is missing"
    if marker.store_id != identity.store_id.hex():
        return "the signer marker belongs to another database"
    noted = marker.signing_writes
    if count < noted:
        return f"the database is older than its marker: {count} signing writes against {noted}"
    if count > noted + 1:
        return f"the marker is older than its database: {noted} signing writes against {count}"
    return None
