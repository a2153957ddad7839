"""Creates and opens a node's home directory, which holds its configuration, keys and database.

::

    HOME/config.toml               settings of this node (``node.home.config``)
    HOME/genesis.json              the network's genesis file, identical on every node
    HOME/members/*.toml            files from the network's members, which name this node's peers
    HOME/keys/validator.pem        the consensus key; absent on an observer
    HOME/keys/validator-next.pem   the next consensus key, during a key rotation
    HOME/keys/node.pem             the node key, which identifies the node to its peers
    HOME/data/                     the database
    HOME/data/state-leaves         the leaves of the state tree, which the node can rebuild
    HOME/signer.json               the signer marker, which detects a database that has lost votes
    HOME/halt-TIME.json            evidence, written if consensus halts permanently
    HOME/data/halted               exists after such a halt, and keeps the node from starting

Only :func:`init_home` creates a database. Opening a home never does, because a validator that
starts with an empty database could sign votes that contradict its earlier votes.
"""

from collections.abc import Callable, Mapping
from contextlib import closing
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from ledger.block import Block, Header, block_hash
from ledger.block_rules import EXPIRY_PERIOD_MS, UsedIds, replay_window_start_ms
from ledger.crypto import SigningKey
from ledger.errors import LedgerError, TooLarge
from ledger.execution import execute_genesis
from ledger.genesis import (
    GENESIS_BYTES_MAX,
    Genesis,
    chain_id,
    genesis_block,
    parse_genesis,
    successor_genesis,
)
from ledger.merkle import History
from ledger.records import HOLDING_ASSET_OFFSET, EpochRecord, Holding
from ledger.state import ENCODED_CACHE_BYTES, State
from ledger.transaction import DecodedTransaction, decode_transaction, peek_expiry_and_id
from ledger.validators import Validator, ValidatorSet
from ledger.values import Digest, Epoch, PublicKey, Signature, checkpoint_text
from node.errors import CheckpointMismatch, HaltedError, HomeError
from node.home.config import NodeConfig
from node.home.files import replace_file
from node.home.keyfiles import KEY_FILE_BYTES_MAX, open_key, read_key, read_passphrase_file
from p2p.identity import Identity
from storage.chain import ChainStore
from storage.errors import READ_RECOVERY_GUIDE
from storage.files import path_exists, read_file
from storage.idempotency import idempotency_entries
from storage.kv import Batch, KeyValueStore
from storage.leaf_file import LeafFile
from storage.leveldb import LevelDBStore
from storage.queries import ChainQueries
from storage.signer import (
    claim_database,
    create_database,
    open_database,
    read_checkpoints,
    read_identity,
)
from storage.state import StateStore
from storage.votes import VoteStore

VALIDATOR_KEY: Final = "keys/validator.pem"
NEXT_VALIDATOR_KEY: Final = "keys/validator-next.pem"
NODE_KEY: Final = "keys/node.pem"
DATA: Final = "data"
MARKER: Final = "signer.json"
HALT_MARKER: Final = f"{DATA}/halted"
"""A file that keeps a halted node from starting. It is in the database's directory, so that
replacing the database also removes it."""

REJOIN_ADVICE: Final = (
    "start the node, and wait until its /readyz returns 200 before you recover another validator: "
    "two validators that have lost their votes at the same time can stop the network permanently. "
    "Do not start this validator's old home or database without reading "
    "docs/operating/lost-data.md#superseded-databases: that database may be superseded, and the "
    "validator could then vote twice"
)


def init_home(
    home: Path, *, rejoin: bool, checkpoints: Mapping[Epoch, Digest] | None = None
) -> str:
    """Create a node's database from its genesis file.

    Args:
        home: The home directory, which must contain ``genesis.json``.
        rejoin: Whether the node has lost an earlier database. The node then starts in quarantine:
            it does not vote until the other validators have reported how far consensus has
            advanced. This keeps it from contradicting a vote that was in the lost database.
        checkpoints: The trusted hashes of base blocks, by epoch. The database keeps them, and the
            node accepts only a chain with these blocks (rule RS3 in protocol section 8.12).

    Returns:
        A message for the operator.

    Raises:
        CheckpointMismatch: The checkpoint of epoch 0 is not that of the genesis.
        HomeError: The genesis file is missing or invalid.
        KeyFileError: The node key exists, but cannot be read.
        OpenError: A database already exists. Also raised if an earlier database was lost and
            ``rejoin`` is false.
    """
    genesis = read_genesis(home)
    genesis_chain_id = chain_id(genesis)
    header = genesis_block(genesis)
    checkpoints = checkpoints or {}
    first_hash = checkpoints.get(header.epoch)
    if first_hash is not None and first_hash != block_hash(genesis_chain_id, header):
        raise CheckpointMismatch(
            f"the genesis contradicts the checkpoint {checkpoint_text(header.epoch, first_hash)}, "
            "so no database was created; check that both belong to this network"
        )
    create_database(
        home / DATA,
        home / MARKER,
        genesis_chain_id,
        header,
        execute_genesis(genesis),
        rejoin=rejoin,
        owner=find_node_id(home),
        checkpoints=checkpoints,
    )
    message = f"initialized {home / DATA} for chain {genesis_chain_id.hex()}"
    for text in checkpoint_texts(checkpoints):
        message += f"; stored the checkpoint {text}"
    return f"{message}; {recovery_advice(home)}" if rejoin else message


def checkpoint_texts(checkpoints: Mapping[Epoch, Digest]) -> list[str]:
    """Return each checkpoint as ``EPOCH:HASH``, in ascending order of epochs."""
    return [checkpoint_text(epoch, checkpoints[epoch]) for epoch in sorted(checkpoints)]


def recovery_advice(home: Path) -> str:
    """Return the operator's next step after a rejoin or a restore.

    The advice for a validator warns about lost votes. An observer does not need that warning.
    """
    return "start the node" if is_observer_home(home) else REJOIN_ADVICE


def is_observer_home(home: Path) -> bool:
    """Return whether a home has a node key, but no consensus key.

    Raises:
        OSError: A key is out of reach, so the role of the node is unknown.
    """
    has_consensus_key = any(
        path_exists(home / name) for name in (VALIDATOR_KEY, NEXT_VALIDATOR_KEY)
    )
    # A home without any keys may belong to a validator whose keys are restored later.
    return path_exists(home / NODE_KEY) and not has_consensus_key


def read_genesis(home: Path) -> Genesis:
    """Read and validate ``genesis.json``.

    Raises:
        HomeError: The file is missing or invalid. The message names the invalid field.
    """
    path = home / "genesis.json"
    try:
        return parse_genesis(read_file(path, GENESIS_BYTES_MAX))
    except OSError as error:
        raise HomeError(
            f"{path}: {error.strerror}; copy the network's genesis file to this path"
        ) from error
    except LedgerError as error:
        raise HomeError(f"{path}: {error}") from error


class Database:
    """A stored chain, with the ledger state and the used transaction ids as of its head."""

    def __init__(
        self,
        store: KeyValueStore,
        chain_id: Digest,
        cache_bytes: int = ENCODED_CACHE_BYTES,
        leaves: LeafFile | None = None,
    ) -> None:
        """Load the state.

        Args:
            store: The open database.
            chain_id: The network's chain id.
            cache_bytes: The memory for the cache of state records.
            leaves: The file for the leaves of the state tree, which is rebuilt if it is wrong.
                Without it, all records are hashed, and the leaves take 32 bytes of memory each.

        Raises:
            HomeError: The stored state does not match the roots of the latest block.
            StoreCorrupt: A record is damaged.
        """
        self.store = store
        self.chain_id = chain_id
        self.chain = ChainStore(store, chain_id)
        self.queries = ChainQueries(store, self.chain)
        self.votes = VoteStore(store, self.chain)
        self.checkpoints = read_checkpoints(store)
        """The trusted hashes of base blocks with which the database was created, by epoch."""
        self.state_store = StateStore(store)
        head = self.chain.head()
        # The history is a Merkle tree with one leaf per block, including the genesis at height 0.
        history = History.load(count=head.height + 1, read_page=self.state_store.history_page)
        if leaves is None:
            tree = self.state_store.build_tree()
        else:
            tree = self.state_store.load_tree(leaves, head.state_root)
        self.state = State(chain_id, self.state_store, tree, history, cache_bytes)
        if head.state_root != self.state.root or head.history_root != self.state.history.root:
            raise HomeError(
                f"the data directory is damaged: its records do not match block {head.height} "
                f"(state root {self.state.root.hex()}, expected {head.state_root.hex()}). "
                f"To recover, {READ_RECOVERY_GUIDE}"
            )
        self.used_ids = self._load_used_ids()
        """The id of each recently executed transaction, to reject replays."""

    def _load_used_ids(self) -> UsedIds:
        """Read the ids of the executed transactions that may not have expired yet."""
        head = self.chain.head()
        # A running node keeps an id until the end of the period in which its transaction expires.
        period_start_ms = head.header.time_ms // EXPIRY_PERIOD_MS * EXPIRY_PERIOD_MS
        earliest_block_ms = replay_window_start_ms(head.header.time_ms)
        # Find the oldest block whose ids may still be needed, and read from there to the head.
        first_height = head.height
        for executed in self.chain.executed_blocks(first=0, last=head.height, reverse=True):
            if executed.header.time_ms < earliest_block_ms:
                break
            first_height = executed.height
        used = UsedIds()
        for block in self.chain.blocks(first_height, head.height):
            for wire in block.transactions:
                until_ms, transaction_id = peek_expiry_and_id(self.state.chain_id, wire)
                if until_ms >= period_start_ms:
                    used.add(until_ms, transaction_id)
        return used

    def unexecuted_blocks(self, epoch: Epoch, count: int) -> list[Block]:
        """Return the newest ``count`` stored but unexecuted blocks of an epoch, in view order."""
        blocks = [block for block in self.chain.unexecuted_blocks() if block.header.epoch == epoch]
        return sorted(blocks, key=lambda block: block.header.view)[-count:]

    def decode_transactions(self, block: Block) -> list[DecodedTransaction]:
        """Decode the transactions of a stored block. They were verified before it was stored."""
        return [decode_transaction(self.chain_id, wire) for wire in block.transactions]


class ValidatorIdentity(NamedTuple):
    """A node's index in a validator set, and the function with which it signs votes."""

    member_index: int
    """The node's index in the set."""
    sign: Callable[[bytes], Signature]
    """Signs a vote with the consensus key that the set lists for this node."""


def require_not_halted(home: Path) -> None:
    """Raise ``HaltedError`` if a halt in an earlier run has left the file ``HALT_MARKER``."""
    marker = home / HALT_MARKER
    if path_exists(marker):
        reason = marker.read_text(errors="replace").strip()
        raise HaltedError(
            f"this node has halted: {reason}. Find the cause first (see "
            "docs/operating/alerts.md#mbinodehalted). Then replace the database as in "
            f"docs/operating/lost-data.md, or delete {marker} if the cause was not in this "
            "node's data. Never delete it if a second process has used the key"
        )


def validate_config_for_network(home: Path, config: NodeConfig, genesis: Genesis) -> None:
    """Reject the settings that only a development network allows.

    Args:
        home: The home directory. It is used only in the error message.
        config: The node's settings.
        genesis: The network's genesis.

    Raises:
        HomeError: ``dev.clock_file`` is set on a production network.
        ConfigError: ``storage.retention_s`` is too short for a production network.
    """
    if config.dev.clock_file is not None and not genesis.dev:
        raise HomeError(
            f"{home}: dev.clock_file is set, but only a development network can move its "
            "clock; remove the setting"
        )
    config.storage.validate_retention(is_dev=genesis.dev)


class OpenHome(Database):
    """An open home directory: the database together with the configuration, genesis and keys."""

    def __init__(self, path: Path, config: NodeConfig) -> None:
        """Open a home that :func:`init_home` has prepared, and lock its database.

        Raises:
            HomeError: The genesis file is unusable, a configured peer uses this node's key, or
                the consensus key and the node key do not belong to the same validator.
            ConfigError: ``storage.retention_s`` is too short for a production network.
            KeyFileError: A key cannot be read.
            OpenError: The database is missing, locked or damaged, or belongs to another chain. Also
                raised if the home has a consensus key, and the database belongs to another node.
        """
        self.path = path
        self.config = config
        self.genesis = read_genesis(path)
        validate_config_for_network(path, config, self.genesis)
        self._consensus_keys = self._read_consensus_keys()
        """The consensus keys by public key: none on an observer, and two during a rotation."""
        self.identity = self._read_identity()
        """The TLS identity for connections to other nodes."""
        self.node_id = self.identity.node_id
        genesis_chain_id = chain_id(self.genesis)
        # `session` is a `SignerSession`, which lasts for one run of the node. It counts the
        # database writes that contain this validator's votes, and records whether the node started
        # in quarantine (see `init_home`).
        store, self.session = open_database(
            path / DATA,
            path / MARKER,
            genesis_chain_id,
            node_id=self.node_id,
            has_consensus_key=bool(self._consensus_keys),
        )
        try:
            cache_bytes = config.storage.state_cache_mib * 2**20
            super().__init__(store, genesis_chain_id, cache_bytes, LeafFile(store.path))
            self._validate_key_pairing()
            # This comes last, so that a start that is rejected does not choose the owner.
            self.owns_database = claim_database(store, self.node_id) == self.node_id
            """Whether the database belongs to this node key. If not, the node never votes."""
        except BaseException:
            store.close()
            raise

    def _read_consensus_keys(self) -> dict[PublicKey, SigningKey]:
        keys = read_validator_keys(self.path, self.config, self.genesis)
        return {key.public_key: key for key in keys}

    def _read_identity(self) -> Identity:
        """Load the TLS identity, and reject a node key that a configured peer also uses."""
        path = self.path / NODE_KEY
        identity = read_node_key(self.path)
        node_id = identity.node_id
        for index, peer in enumerate(self.config.p2p.peers):
            if peer.node_id == node_id.hex():
                raise HomeError(
                    f"{path}: key {node_id.hex()} is also the key of p2p.peers[{index}] "
                    f"({peer.name}); every node needs its own key"
                )
        return identity

    def _validate_key_pairing(self) -> None:
        """Reject a home that has only one of a validator's two keys (consensus key, node key)."""
        for member in self.state.validators.members:
            has_consensus_key = member.consensus_key in self._consensus_keys
            has_node_key = bytes(member.node_key) == self.node_id
            # A node in quarantine may still be replaying the chain from the genesis. Its validator
            # set is then an old one, and may list a consensus key that the node has since replaced.
            # The quarantine can also end without the key, and the node must still start then.
            is_in_quarantine = self.session.quarantine_reason is not None
            if (is_in_quarantine or self.session.is_recovering) and not has_consensus_key:
                continue
            if has_consensus_key != has_node_key:
                raise HomeError(
                    f"{self.path / NODE_KEY}: node key {self.node_id.hex()} and the keys in "
                    f"{VALIDATOR_KEY} and {NEXT_VALIDATOR_KEY} do not belong to one validator; "
                    f"{member.name} votes with consensus key {member.consensus_key.hex()} and node "
                    f"key {member.node_key.hex()}"
                )

    def identity_in(self, validators: ValidatorSet) -> ValidatorIdentity | None:
        """Return this node's index and signing function in a set, or None if it is an observer.

        The key files are read again if the set lists an unknown consensus key for this node, so a
        key rotation needs no restart. The result is also None if the key is still missing, or if
        the database belongs to another node key, and may therefore lack this node's votes.
        """
        index = validators.index_of_node(self.node_id)
        if index is None or not self.owns_database:
            return None
        consensus_key = validators[index].consensus_key
        if consensus_key not in self._consensus_keys:
            self._consensus_keys = self._read_consensus_keys()
        key = self._consensus_keys.get(consensus_key)
        if key is None:
            return None
        return ValidatorIdentity(member_index=index, sign=key.sign)

    def count_signing_write(self, batch: Batch) -> Callable[[], None]:
        """Increment the counter of database writes that contain this validator's votes.

        The new value is added to ``batch``. The returned function copies the value to the signer
        marker, and must be called after the batch is written. A database whose counter is lower
        than the marker's has lost votes (see :mod:`storage.signer`).
        """
        return self.session.count_signing_write(batch)

    def record_halt(self, reason: str, evidence: Path) -> None:
        """Keep the node from starting again until an operator has dealt with a halt."""
        replace_file(self.path / HALT_MARKER, f"{reason} (evidence: {evidence.name})\n".encode())

    def faucet_key(self) -> SigningKey | None:
        """Return the key of the faucet account, or None if this node has no faucet."""
        file_name = self.config.keys.faucet_seed_file
        if file_name is None or self.genesis.faucet is None:
            return None
        try:
            seed = bytes.fromhex(read_file(self.path / file_name, KEY_FILE_BYTES_MAX).decode())
        except OSError as error:  # The setting is not quoted, because it may be the seed itself.
            raise HomeError(f"keys.faucet_seed_file cannot be read: {error.strerror}") from None
        except TooLarge as error:
            raise HomeError(f"keys.faucet_seed_file: {error}") from None
        except ValueError:
            raise HomeError("keys.faucet_seed_file must have hex digits, saved as UTF-8") from None
        return SigningKey(seed)

    @cached_property
    def faucet_asset(self) -> str | None:
        """The asset of which the genesis gives the faucet the most minor units, or None."""
        if self.genesis.faucet is None:
            return None
        prefix = Holding.prefix + self.genesis.faucet
        holdings = [
            (record.amount, key[HOLDING_ASSET_OFFSET:].decode())
            for key, record in self.genesis.records.items()
            if isinstance(record, Holding) and key.startswith(prefix)
        ]
        _, asset = max(holdings, default=(0, None))
        return asset


def read_node_key(home: Path) -> Identity:
    """Read the node key in a home directory, or raise ``KeyFileError``."""
    return Identity(read_key(home / NODE_KEY, passphrase=None))


def find_node_id(home: Path) -> bytes | None:
    """Return the node id of a home, or None if it has no node key yet.

    Raises:
        KeyFileError: The node key exists, but cannot be read.
    """
    return read_node_key(home).node_id if path_exists(home / NODE_KEY) else None


def read_validator_passphrase(home: Path, config: NodeConfig) -> bytes | None:
    """Return the passphrase of the consensus keys, or None if the configuration names none."""
    file_name = config.keys.passphrase_file
    return None if file_name is None else read_passphrase_file(home / file_name)


def read_validator_keys(home: Path, config: NodeConfig, genesis: Genesis) -> tuple[SigningKey, ...]:
    """Read the consensus keys in a home directory.

    Args:
        home: The home directory.
        config: The node's settings, which name the passphrase file.
        genesis: The network's genesis. Only a development network allows unencrypted keys.

    Returns:
        The current key, followed by the next key. A key whose file does not exist is omitted.

    Raises:
        KeyFileError: A key file or the passphrase file is unusable.
    """
    passphrase = read_validator_passphrase(home, config)
    return tuple(
        open_key(path, passphrase, require_encryption=not genesis.dev)
        for path in (home / VALIDATOR_KEY, home / NEXT_VALIDATOR_KEY)
        if path_exists(path)
    )


class OldChain(NamedTuple):
    """The chain that an exported genesis continues."""

    chain_id: Digest
    last_header: Header
    """The header of the block after which the state was exported. It may be the genesis block."""
    validators: tuple[Validator, ...]
    """The validators in the exported state."""


def export_genesis(
    home: Path, validators: tuple[Validator, ...], since_ms: int
) -> tuple[Genesis, OldChain]:
    """Build the genesis of a new network that starts from the ledger state of a stopped node.

    The arguments after ``home`` are those of ``ledger.genesis.successor_genesis``.

    Returns:
        The new genesis, and the chain that it continues.

    Raises:
        CheckpointMismatch: The chain contradicts a checkpoint in the database, or ends before one.
        TooLarge: The records or the idempotency keys cannot fit into a genesis file.
        StoreCorrupt: A record or the log of idempotency keys is damaged.
        HomeError: The genesis file is unusable, or the state is damaged.
        OpenError: The database is missing or in use, contains a link, or belongs to another chain.
    """
    genesis = read_genesis(home)
    old_chain_id = chain_id(genesis)
    with closing(LevelDBStore.open(home / DATA, refuse_links=True)) as store:
        read_identity(store, old_chain_id)  # Raises if the database belongs to another chain.
        database = Database(store, old_chain_id)
        _verify_checkpoints(database)
        all_keys = database.state.keys(b"")  # The empty prefix matches every key.
        entries = ((key, database.state.record(key)) for key in all_keys)
        records = ((key, record) for key, record in entries if record is not None)
        old_chain = OldChain(
            chain_id=old_chain_id,
            last_header=database.chain.head().header,
            validators=database.state.validators.members,
        )
        successor = successor_genesis(
            genesis,
            records,
            old_chain.last_header.time_ms,
            validators,
            idempotency_entries=idempotency_entries(store),
            since_ms=since_ms,
        )
        return successor, old_chain


def _verify_checkpoints(database: Database) -> None:
    """Raise ``CheckpointMismatch`` unless the chain has the block of every stored checkpoint."""
    for epoch, trusted_hash in database.checkpoints.items():
        record = database.state.record(EpochRecord.key(epoch))
        if not isinstance(record, EpochRecord):
            finding = "ends before"
        elif database.chain.require_executed(record.opened_height).block_hash != trusted_hash:
            finding = "contradicts"
        else:
            continue
        raise CheckpointMismatch(
            f"the chain {finding} the stored checkpoint {checkpoint_text(epoch, trusted_hash)}, so "
            "it may be a fork, and nothing was exported. See "
            "docs/operating/lost-quorum.md#if-the-members-disagree"
        )
