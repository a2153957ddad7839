"""Invalid proposals, each of which breaks one validity rule.

A forgery takes a valid draft and breaks exactly one rule, so that a validator that omits the
corresponding check is detected. The rule numbers are those of ``docs/protocol.md``.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from consensus.messages import Certificate
from consensus.rules import EXECUTION_LAG_MAX, time_gap_ms
from ledger.block import Block, Header, transactions_root
from ledger.transaction import wire_hash
from ledger.values import Digest, View
from tests.simulation.universe import BLOCK_TRANSACTIONS_MAX

if TYPE_CHECKING:
    from tests.simulation.world import World


class Draft(Struct, frozen=True):
    """An unsigned proposal."""

    block: Block
    parent_view: View
    parent_certificate: Certificate | None
    skips: tuple[Certificate, ...]
    corruption: str | None = None
    """Name of the rule that the proposal breaks, or None if it is valid."""
    named: Digest | None = None
    """A hash to put into the leader's vote in place of the block's real hash."""


def _new_transactions(world: World, count: int) -> list[bytes]:
    """Return new, valid transactions."""
    return [world.universe.transfer(world.random, world.wall_ms()) for _ in range(count)]


def _exceeds_execution_lag(header: Header) -> bool:
    return header.height - header.executed_height > EXECUTION_LAG_MAX


Forgery = Callable[[Draft, "World"], Draft | None]


def _with_header(draft: Draft, **changes: object) -> Draft:
    return replace(draft, block=replace(draft.block, header=replace(draft.block.header, **changes)))


def _with_transactions(draft: Draft, wires: list[bytes]) -> Draft:
    changed = _with_header(
        draft,
        transactions_root=transactions_root([wire_hash(wire) for wire in wires]),
        transaction_count=len(wires),
        body_bytes=sum(map(len, wires)),
    )
    return replace(changed, block=replace(changed.block, transactions=wires))


def _repeat_parent_transactions(draft: Draft, world: World) -> Draft | None:
    parent = world.find_block(Digest(draft.block.header.parent_hash))
    if parent is None or not parent.transactions:
        return None
    return _with_transactions(draft, parent.transactions)


def _bad_signature(draft: Draft, world: World) -> Draft:
    wire = _new_transactions(world, 1)[0]
    return _with_transactions(draft, [wire[:-1] + bytes([wire[-1] ^ 1])])


def _expired(draft: Draft, world: World) -> Draft:
    past = draft.block.header.time_ms - 10_000_000
    return _with_transactions(draft, [world.universe.transfer(world.random, past)])


def _within_time_gap(draft: Draft, world: World) -> Draft | None:
    """Date a block 1 ms too early, but after its parent."""
    header = draft.block.header
    gap_ms = time_gap_ms(max(1, header.height - header.executed_height))
    if gap_ms == 1:
        return None
    parent = world.conspiracy.headers[header.parent_hash]
    return _with_header(_with_transactions(draft, []), time_ms=parent.time_ms + gap_ms - 1)


def _shifted(name: str, *steps: int) -> Forgery:
    """Return a forgery that adds one of ``steps`` to a numeric header field."""

    def forge(draft: Draft, world: World) -> Draft:
        changed = getattr(draft.block.header, name) + world.random.choice(steps)
        return _with_header(draft, **{name: max(changed, 0)})

    return forge


def _random_hash(name: str) -> Forgery:
    """Return a forgery that replaces a hash in the header with random bytes."""

    def forge(draft: Draft, world: World) -> Draft:
        # A draft may repeat a final transaction, which would be a second reason to reject it.
        empty = _with_transactions(draft, [])
        return _with_header(empty, **{name: world.random.randbytes(32)})

    return forge


FORGERIES: Final[dict[str, Forgery]] = {
    "V1 height": _shifted("height", -1, 1, 2**40),
    "V1 parent": _random_hash("parent_hash"),
    "V1 proposer": _shifted("proposer", 1, 2, 100),
    "V1 epoch": _shifted("epoch", 1),
    "V1 view": _shifted("view", -1, 1),
    "V1 version": _shifted("version", 1),
    "V1 validator set": _random_hash("validator_set_hash"),
    "V1 parent certificate": _random_hash("parent_certificate_hash"),
    "V1 named hash": lambda draft, world: replace(draft, named=world.random.randbytes(32)),
    "V2 time before parent": _shifted("time_ms", -(10**13)),
    "V2 time in the future": _shifted("time_ms", 10**9),
    "V2 time within the gap": _within_time_gap,
    "V3 state root": _random_hash("state_root"),
    "V3 history root": _random_hash("history_root"),
    "V3 executed too high": lambda draft, _: _with_header(
        draft, executed_height=draft.block.header.height
    ),
    "V3 executed too low": lambda draft, world: (
        _shifted("executed_height", -1)(draft, world)
        if draft.block.header.executed_height
        else None
    ),
    "V4 not empty behind execution": lambda draft, world: (
        _with_transactions(draft, _new_transactions(world, 1))
        if _exceeds_execution_lag(draft.block.header)
        else None
    ),
    "V5 next set": _random_hash("next_validator_set_hash"),
    "V5 previous boundary": _random_hash("previous_boundary_hash"),
    "V6 transactions root": _random_hash("transactions_root"),
    "V6 transaction count": _shifted("transaction_count", 1),
    "V6 body bytes": _shifted("body_bytes", 1),
    "V6 malformed transaction": lambda draft, world: _with_transactions(
        draft, [b"\x00" + world.random.randbytes(31)]
    ),
    "V6 bad signature": _bad_signature,
    "V6 expired transaction": _expired,
    "V6 transaction of an ancestor": _repeat_parent_transactions,
    "V6 transaction twice": lambda draft, world: _with_transactions(
        draft, _new_transactions(world, 1) * 2
    ),
    "V6 too many transactions": lambda draft, world: _with_transactions(
        draft, _new_transactions(world, BLOCK_TRANSACTIONS_MAX + 1)
    ),
    # This forgery claims an older parent view than the certificates allow.
    "A parent view": lambda draft, _: (
        replace(draft, parent_view=View(draft.parent_view - 1)) if draft.parent_view else None
    ),
}
"""The forgeries, by the rule that they break. Each returns None if it does not apply to a draft.
Forgers draw from the sorted names, so renaming one changes the runs of existing seeds."""

PROPOSAL_ONLY_FORGERIES: Final = frozenset({"V1 named hash", "A parent view"})
"""The forgeries that affect only the proposal. The block itself is valid, and may be proposed
correctly to other nodes."""
