"""Makes proof files from the chain on disk: ``docs/protocol.md`` 10.3 says what they contain.

A file holds a claim about one block and all that binds the block to the genesis, so that anyone
with the genesis file checks it alone (``mbi/cli/check_proof.py``). All of it is final, so what was
once read stays true: the changes of the validator set are kept in their encoded form, and each is
read from disk once.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from consensus.messages import Certificate
from ledger.block import Header
from ledger.crypto import tag
from ledger.errors import InvariantViolation
from ledger.merkle import dense_path
from ledger.state import State, StateProof
from ledger.transaction import receipt_leaf, wire_hash
from ledger.values import DIGEST_BYTES, ZERO_DIGEST, Digest, Epoch, Height, encode
from storage.chain import ChainStore
from storage.schema import ExecutedBlock

PROOF_VERSION: Final = 1
PROOF_TAG: Final = tag("MBI-PROOF-v1")

TRANSACTION_CLAIM: Final = 1
STATE_CLAIM: Final = 2

CERTIFIED_HEADERS_MAX: Final = 256
"""Certified headers looked at; the first or second one nearly always covers the block."""


def with_checksum(data: bytes) -> bytes:
    """Return a proof file with its last field put right: a digest of all that is before it."""
    before = data[: -len(encode(ZERO_DIGEST))]
    return data[:-DIGEST_BYTES] + sha256(PROOF_TAG + before).digest()


class KeyProof(NamedTuple):
    """What the state holds under a key now; provable once a header covers the height."""

    key: bytes
    height: Height
    proof: StateProof


class Prover:
    """Answers with proof files; None where no certified header covers the block yet."""

    def __init__(self, chain: ChainStore, state: State) -> None:
        self._chain = chain
        self._state = state
        self._changes: list[msgspec.Raw] = []
        """Encoded set changes by epoch; all of them together fit into one file's limit."""

    def transaction_proof(self, transaction_id: Digest, *, newest: bool = False) -> bytes | None:
        """Return the proof of a final transaction and its outcome.

        The first certified header that covers its block makes the smallest file; ``newest`` takes
        the last one, so that the file passes through all checkpoints up to now.
        """
        location = self._chain.locate_transaction(transaction_id)
        if location is None:
            return None
        covering = self._covering(location.height, newest=newest)
        block = self._chain.block(location.height)
        if covering is None or block is None:
            return None
        executed = self._chain.require_executed(location.height)
        index, receipts = location.index, self._chain.receipts(location.height)
        claim = [
            TRANSACTION_CLAIM,
            block.transactions[index],
            receipts[index],
            index,
            dense_path([wire_hash(wire) for wire in block.transactions], index),
            dense_path([receipt_leaf(encode(receipt)) for receipt in receipts], index),
            executed.state_root,
        ]
        return self._file(executed, covering, claim)

    def snapshot_key(self, key: bytes) -> KeyProof:
        """Return what the state holds under a key now, for ``key_file``.

        As of the last height that a header certifies, if nothing has changed since: an idle network
        makes no block for the sake of its last one.
        """
        height, covering = self._state.height, self._last_covering(Height(0))
        if covering is not None:
            certified = covering[0].executed_height
            if self._chain.require_executed(certified).state_root == self._state.root:
                height = certified
        return KeyProof(key, height, self._state.prove(key))

    def key_proof(self, found: KeyProof) -> bytes | None:
        """Return the proof file of what the state held under a key."""
        executed = self._chain.executed(found.height)
        covering = self._covering(found.height, newest=True)
        if executed is None or covering is None:
            return None
        claim = [STATE_CLAIM, found.key, found.proof, executed.state_root, executed.receipts_root]
        return self._file(executed, covering, claim)

    def _file(
        self, executed: ExecutedBlock, covering: tuple[Header, Certificate], claim: list[object]
    ) -> bytes:
        certified, certificate = covering
        while len(self._changes) < certified.epoch:
            self._changes.append(self._change(Epoch(len(self._changes))))
        data = encode(
            [
                PROOF_VERSION,
                self._state.chain_id,
                self._changes[: certified.epoch],
                certified,
                certificate,
                self._state.history_path(certified.executed_height + 1, executed.height),
                executed.header,
                claim,
                ZERO_DIGEST,
            ]
        )
        return with_checksum(data)

    def _covering(self, height: Height, *, newest: bool) -> tuple[Header, Certificate] | None:
        """Return a certified header whose ``history_root`` covers a height."""
        if newest:
            return self._last_covering(height)
        after = Height(height + 1)
        for _ in range(CERTIFIED_HEADERS_MAX):
            found = self._chain.first_certified_at_or_after(after)
            if found is None:
                return None
            certified, certificate = found
            header = self._chain.require_executed(certified).header
            if header.executed_height >= height:
                return header, certificate
            after = Height(certified + 1)
        return None

    def _last_covering(self, height: Height) -> tuple[Header, Certificate] | None:
        head = self._chain.head().height
        for at in range(head, max(height, head - CERTIFIED_HEADERS_MAX), -1):
            header = self._chain.require_executed(at).header
            if header.executed_height < height:
                return None
            certificate = self._chain.certificate(at)
            if certificate is not None:
                return header, certificate
        return None

    def _change(self, epoch: Epoch) -> msgspec.Raw:
        """Return how an epoch was closed: its last header, the finalization, and the next set."""
        record = self._state.epoch(epoch)
        assert record is not None  # a later epoch has a final block
        block = self._chain.block(record.closed_height)
        closing = self._chain.certificate(record.closed_height)
        if block is None or closing is None:
            raise InvariantViolation("closing_certificates", f"nothing closes epoch {epoch}")
        return msgspec.Raw(encode([block.header, closing, block.next_validators]))
