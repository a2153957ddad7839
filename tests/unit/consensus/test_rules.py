"""Rules of docs/protocol.md at their edges: A1-A3, V1-V5, leaders and timers."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.blocks import BlockTree, Gap, KnownBlock
from consensus.errors import InvalidHeader
from consensus.messages import Certificate, certificate_hash
from consensus.pacing import Backoff, jittered
from consensus.ports import Timing, Verdict
from consensus.rounds import Rounds
from consensus.rules import (
    EXECUTION_LAG_MAX,
    EpochRules,
    leader,
    leader_order,
    missing_ancestry,
    validate_header,
    validate_parent_certificate,
)
from ledger.block import BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX, Header
from ledger.validators import Chamber
from ledger.values import Digest, Epoch, View
from tests.world.engine import CHAIN_ID, EPOCH, Block, Net, validators

NET = Net(3, 2)
RULES = EpochRules(EPOCH, NET.validators, NET.order, NET.base.hash)
CHAIN = NET.chain(6)
PARENT, CHILD = CHAIN[1], CHAIN[2]
OTHER = Digest(b"x" * 32)


def check(header: Header, parent: Block = PARENT) -> None:
    validate_header(header, parent.header, parent.hash, RULES)


@pytest.mark.parametrize(
    ("rule", "changes"),
    [
        ("V1", {"version": 2}),
        ("V1", {"epoch": 1}),
        ("V1", {"height": 2}),
        ("V1", {"height": 4}),
        ("V1", {"view": 4}),
        ("V1", {"parent_hash": OTHER}),
        ("V1", {"proposer": (CHILD.header.proposer + 1) % 5}),
        ("V1", {"validator_set_hash": OTHER}),
        ("V1", {"previous_boundary_hash": OTHER}),
        ("V1", {"transaction_count": -1}),
        ("V1", {"transaction_count": BLOCK_TRANSACTIONS_MAX + 1}),
        ("V1", {"body_bytes": -1}),
        ("V1", {"body_bytes": BLOCK_BYTES_MAX + 1}),
        ("V2", {"time_ms": PARENT.header.time_ms}),
        ("V2", {"time_ms": PARENT.header.time_ms - 1}),
        ("V3", {"executed_height": PARENT.header.executed_height - 1}),
        ("V3", {"executed_height": PARENT.header.height + 1}),
        ("V5", {"next_validator_set_hash": OTHER}),
    ],
    ids=str,
)
def test_every_field_that_is_wrong_breaks_its_rule(rule: str, changes: dict[str, Any]) -> None:
    """One mutator per header field."""
    check(CHILD.header)
    with pytest.raises(InvalidHeader, match=rf"^{rule}: "):
        check(replace(CHILD.header, **changes))


@pytest.mark.parametrize(("lag", "count", "valid"), [(8, 1, True), (9, 1, False), (9, 0, True)])
def test_blocks_far_above_execution_are_empty(lag: int, count: int, valid: bool) -> None:
    """V4: back-pressure never forbids a block, only transactions in it."""
    assert EXECUTION_LAG_MAX == 8
    parent = NET.block(20, height=30, executed_height=31 - lag)
    header = replace(
        NET.block(21, parent).header, executed_height=31 - lag, transaction_count=count
    )
    if valid:
        check(header, parent)
    else:
        with pytest.raises(InvalidHeader, match=r"^V4: "):
            check(header, parent)


def certified(block: Block, certificate: Certificate | None) -> Header:
    """Return the header naming another certificate."""
    return replace(block.header, parent_certificate_hash=certificate_hash(certificate))


@pytest.mark.parametrize(
    ("block", "certificate"),
    [
        (CHILD, None),
        (CHILD, NET.notarization(CHAIN[0])),
        (CHILD, NET.nullification(2)),
        (CHILD, NET.certificate(PARENT.parent_certificate.kind, 3, PARENT.value)),  # type: ignore[union-attr]
        (CHAIN[0], NET.certificate(CHILD.parent_certificate.kind, 1, NET.base.value)),  # type: ignore[union-attr]
    ],
    ids=["none", "of another block", "a nullification", "not below the view", "of the base"],
)
def test_a_wrong_parent_certificate_breaks_v1(
    block: Block, certificate: Certificate | None
) -> None:
    """Parent, certificate."""
    with pytest.raises(InvalidHeader, match=r"^V1: "):
        validate_parent_certificate(certified(block, certificate), certificate, RULES)


def test_a_certificate_that_the_header_does_not_name_breaks_v1() -> None:
    with pytest.raises(InvalidHeader, match=r"^V1: "):
        validate_parent_certificate(CHILD.header, NET.notarization(PARENT, range(4)), RULES)
    final = NET.finalization(PARENT)
    assert validate_parent_certificate(certified(CHILD, final), final, RULES) == 2, "if it is named"


def ancestry(
    view: int, parent_view: int, parent: Digest, *certificates: Certificate, final: int = 0
) -> list[View]:
    store = Rounds()
    for certificate in certificates:
        store.add(certificate)
    final_hash = NET.base.hash if final == 0 else CHAIN[final - 1].hash
    return missing_ancestry(View(view), View(parent_view), parent, View(final), final_hash, store)


@pytest.mark.parametrize("parent_view", [3, 4, 1])
def test_the_parent_view_lies_between_final_and_own_view(parent_view: int) -> None:
    """A1."""
    with pytest.raises(InvalidHeader, match=r"^A1: "):
        ancestry(3, parent_view, PARENT.hash, final=2)


@pytest.mark.parametrize("certificate", [NET.notarization(PARENT), NET.finalization(PARENT)])
def test_the_parent_is_certified_in_its_view(certificate: Certificate) -> None:
    """A2: by a notarization or a finalization."""
    assert ancestry(3, 2, PARENT.hash, certificate) == []
    assert ancestry(3, 2, PARENT.hash) == [2]
    with pytest.raises(InvalidHeader, match=r"^A2: "):
        ancestry(3, 2, OTHER, certificate)
    with pytest.raises(InvalidHeader, match=r"^A2: "):
        ancestry(3, 2, OTHER, final=2)


def test_every_view_between_is_nullified() -> None:
    """A3: and what else is certified there does not matter."""
    nullified = [NET.nullification(view) for view in (3, 4, 5)]
    parent = NET.notarization(PARENT)
    assert ancestry(6, 2, PARENT.hash, parent, *nullified) == []
    assert ancestry(6, 2, PARENT.hash, parent, nullified[1]) == [3, 5]
    also_notarized = NET.notarization(CHILD)
    assert ancestry(6, 2, PARENT.hash, parent, also_notarized, *nullified) == []
    assert ancestry(6, 2, PARENT.hash, parent, also_notarized, *nullified[1:]) == [3]


# --- The tree of blocks that are not final --------------------------------------------------------


def known(block: Block, verdict: Verdict | None = None) -> KnownBlock:
    return KnownBlock(
        header=block.header, parent_certificate=block.parent_certificate, seen_ms=0, verdict=verdict
    )


def tree(*valid: Block) -> BlockTree:
    """Return a tree above genesis with these VALID blocks."""
    found = BlockTree(NET.base.header, NET.base.hash, View(0), NET.base.hash)
    for block in valid:
        found.add(block.hash, known(block, Verdict.VALID))
    return found


def test_shrinking_leaves_no_valid_block_without_its_path() -> None:
    """I10: the tree is bounded, and what is VALID always has a VALID path."""
    found = tree(*CHAIN)
    found.shrink(4)
    assert len(found) == 4
    assert not any(found.is_valid(b.hash) for b in CHAIN)
    assert found.find_obstacle(CHAIN[5].hash) == Gap(CHAIN[1].hash, CHAIN[1].header.height)
    found.shrink(4)
    assert len(found) == 4


def test_a_fork_that_lost_is_not_valid_any_more() -> None:
    """What stands on a dropped block conflicts with the chain, also if it was VALID before."""
    lost = NET.block(2, NET.block(1, time_ms=9_999))
    child = NET.block(3, lost)
    found = tree(*CHAIN[:2], NET.block(1, time_ms=9_999), lost, child)
    found.finalize([b.hash for b in CHAIN[:2]], View(2))
    assert not found.is_valid(child.hash)
    assert found.find_obstacle(child.hash) is None


# --- Who leads ------------------------------------------------------------------------------------


def test_chambers_alternate_until_the_smaller_is_used_up() -> None:
    members = validators(3, 2)
    order = leader_order(CHAIN_ID, Epoch(0), members)
    chambers = [members[i].chamber for i in order]
    doubled = chambers + chambers
    alternating = [Chamber.GOVERNMENT, Chamber.COMMERCIAL] * 2 + [Chamber.GOVERNMENT]
    assert any(doubled[i : i + 5] == alternating for i in range(5))
    assert sorted(leader(order, View(view)) for view in range(10)) == sorted([*range(5)] * 2)


def test_order_starts_elsewhere_in_another_epoch() -> None:
    members = validators(5, 5)
    orders = {leader_order(CHAIN_ID, Epoch(epoch), members)[0] for epoch in range(30)}
    assert len(orders) > 3


# --- How long a node waits ------------------------------------------------------------------------


def test_waiting_is_capped_however_long_a_halt_was() -> None:
    """No timer grows to hours (Besu: 4096 s)."""
    backoff = Backoff()
    for _ in range(10_000):
        backoff.grow()
    assert backoff.scaled(Timing().view_ms) == 16_000


def test_waiting_decays_slowly_with_finalised_blocks() -> None:
    """A reset to 1 would fail every second view on a slow network."""
    backoff = Backoff()
    for _ in range(3):
        backoff.grow()
    grown = backoff.factor
    backoff.decay()
    assert grown * 0.89 < backoff.factor < grown * 0.91
    for _ in range(100):
        backoff.decay()
    assert backoff.scaled(800) == 800


def test_jitter_is_within_a_tenth_and_spreads() -> None:
    periods = {jittered(1000, who, attempt) for who in range(20) for attempt in range(20)}
    assert min(periods) >= 900
    assert max(periods) <= 1100
    assert len(periods) > 50
