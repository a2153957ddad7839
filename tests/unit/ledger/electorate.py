"""A network whose validator set changes: one organisation per validator.

Everybody signs a change unless a test takes them away. A boundary block comes as soon as the
executed height covers a schedule, as the rules of consensus make it come.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from ledger.block import Block
from ledger.crypto import SigningKey
from ledger.genesis import DEFAULT_PARAMETERS, Genesis, founded, keyed
from ledger.instrument import Record
from ledger.network import Change, ChangeNetwork, SetValidators, approve
from ledger.transaction import Receipt
from ledger.validators import Chamber, Validator, ValidatorSet
from ledger.values import DAY_MS, ZERO_DIGEST, Epoch, Height, TimeMs
from storage.kv import KeyValueStore
from tests.unit.ledger.builders import (
    GENESIS_TIME_MS,
    Chain,
    make_account,
    make_key,
    make_organisation,
)


def chamber_of(name: str) -> Chamber:
    """Return the chamber that a name like ``gov-1`` says."""
    return Chamber.GOVERNMENT if name.startswith("gov") else Chamber.COMMERCIAL


def consensus_key(name: str, number: int = 0) -> SigningKey:
    """Return the consensus key of a validator; the number tells rotated keys apart."""
    return make_key(f"{name} consensus {number}")


def validator(name: str, number: int = 0) -> Validator:
    """Return the validator of a name with its keys."""
    keys = consensus_key(name, number).public_key, make_key(f"{name} node {number}").public_key
    return Validator(name, name, chamber_of(name), *keys)


def names(government: int, commercial: int) -> list[str]:
    """Return ``gov-1``, ... and ``com-1``, ..."""
    return [f"gov-{i}" for i in range(1, government + 1)] + [
        f"com-{i}" for i in range(1, commercial + 1)
    ]


def make_network(government: int = 2, commercial: int = 3) -> Genesis:
    """Return a network with these validators; four more organisations run none yet.

    Each organisation has an admin account named like it and an ordinary one, ``NAME clerk``.
    """
    running = names(government, commercial)
    everyone = [*running, "gov-8", "gov-9", "com-8", "com-9"]
    records: dict[bytes, Record] = {}
    for name in everyone:
        records |= founded(make_organisation(name, chamber_of(name)))
        records |= keyed(make_account(name, name), make_account(f"{name} clerk", name))
    return Genesis(
        network="electorate",
        time_ms=TimeMs(GENESIS_TIME_MS),
        dev=True,
        parameters=DEFAULT_PARAMETERS,
        validators=tuple(validator(name) for name in running),
        records=records,
    )


class Electorate(Chain):
    """A chain whose blocks have executed heights and boundaries."""

    lag = 2
    """Heights between the parent of a block and the executed height in its header."""

    def __init__(self, genesis: Genesis | None = None, store: KeyValueStore | None = None) -> None:
        super().__init__(genesis or make_network(), store)

    # --- Blocks ---

    @property
    def members(self) -> ValidatorSet:
        return ValidatorSet(self.state.validators.members)

    @property
    def epoch(self) -> Epoch:
        """Of the next block."""
        return self.state.validators.epoch

    def _executed_height(self) -> Height:
        head = self.chain.head().header
        return Height(max(head.height - self.lag, head.executed_height, 0))

    def due(self) -> tuple[Validator, ...]:
        """Return the set that the next block must bring; empty if it is no boundary block."""
        executed = self._executed_height()
        later = self.chain.schedules(self.base.executed_height)
        due = [members for height, members in later if height <= executed]
        return due[-1] if due else ()

    def next_block(
        self, wires: Sequence[bytes] = (), next_members: tuple[Validator, ...] = ()
    ) -> Block:
        block = super().next_block(wires, next_members)
        following = ValidatorSet(next_members).hash if next_members else ZERO_DIGEST
        header = replace(
            block.header,
            epoch=self.epoch,
            executed_height=self._executed_height(),
            proposer=block.header.height % len(self.members),
            next_validator_set_hash=following,
        )
        return replace(block, header=header)

    def blocks(self, count: int) -> None:
        """Add empty blocks, and boundary blocks where they are due."""
        for _ in range(count):
            self.add(self.next_block((), self.due()))

    # --- Changes of the network ---

    def signed(
        self,
        change: Change,
        by: Iterable[SigningKey] | None = None,
        *,
        number: int | None = None,
        until_ms: int | None = None,
    ) -> ChangeNetwork:
        """Return a change as these keys sign it: by default all of the present and the next set."""
        if by is None:
            members = {*self.state.validators.members}
            if isinstance(change, SetValidators):
                members |= {*change.validators}
            by = [key_of(member) for member in members]
        fields = (
            self.state.validators.changes + 1 if number is None else number,
            TimeMs(self.next_time_ms + DAY_MS if until_ms is None else until_ms),
            change,
        )
        approvals = {key.public_key: approve(self.chain_id, *fields, key) for key in by}
        return ChangeNetwork(None, *fields, tuple(approvals[key] for key in sorted(approvals)))

    def members_with(
        self, *joining: Validator, without: Iterable[str] = ()
    ) -> tuple[Validator, ...]:
        """Return the present set with others, and without some, as a change names it."""
        staying = [m for m in self.state.validators.members if m.name not in set(without)]
        return ValidatorSet([*staying, *joining]).members

    def enact(self, change: Change) -> Receipt:
        """Let an ordinary account send a change that all have signed."""
        return self.send("gov-9 clerk", self.signed(change))

    def settle(self) -> None:
        """Execute blocks until a scheduled set has had its boundary."""
        self.blocks(self.lag + 2)


def key_of(member: Validator) -> SigningKey:
    """Return the consensus key of a validator of :func:`validator`."""
    keys = (consensus_key(name, n) for name in (member.name, *names(9, 9)) for n in range(3))
    return next(key for key in keys if key.public_key == member.consensus_key)
