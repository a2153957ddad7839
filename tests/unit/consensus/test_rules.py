"""Edge cases of the rules A1-A3 and V1-V5, the block tree, the leader order and the timeouts."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.blocks import BlockTree, Gap, KnownBlock
from consensus.errors import InvalidHeader
from consensus.idle import jittered
from consensus.messages import Certificate, certificate_hash
from consensus.ports import Verdict
from consensus.rules import (
    EXECUTION_LAG_MAX,
    EpochRules,
    leader,
    leader_order,
    missing_ancestry,
    validate_header,
    validate_parent_certificate,
)
from consensus.views import ViewStates
from ledger.block import BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX, Header
from ledger.validators import Chamber
from ledger.values import Digest, Epoch, View
from tests.support.engine import CHAIN_ID, EPOCH, Block, Net, validators

NET = Net(3, 2)
RULES = EpochRules(EPOCH, NET.validators, NET.order, NET.base.hash)
CHAIN = NET.chain(6)
PARENT, CHILD = CHAIN[1], CHAIN[2]
OTHER = Digest(b"x" * 32)


def validate(header: Header, parent: Block = PARENT) -> None:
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
def test_each_wrong_header_field_breaks_the_expected_rule(
    rule: str, changes: dict[str, Any]
) -> None:
    validate(CHILD.header)
    with pytest.raises(InvalidHeader, match=rf"^{rule}: "):
        validate(replace(CHILD.header, **changes))


@pytest.mark.parametrize(("lag", "count", "valid"), [(8, 1, True), (9, 1, False), (9, 0, True)])
def test_a_block_far_ahead_of_execution_must_be_empty(lag: int, count: int, valid: bool) -> None:
    """V4: back-pressure forbids transactions, but an empty block is always allowed."""
    assert EXECUTION_LAG_MAX == 8
    parent = NET.block(20, height=30, executed_height=31 - lag)
    header = replace(
        NET.block(21, parent).header, executed_height=31 - lag, transaction_count=count
    )
    if valid:
        validate(header, parent)
    else:
        with pytest.raises(InvalidHeader, match=r"^V4: "):
            validate(header, parent)


def with_certificate(block: Block, certificate: Certificate | None) -> Header:
    """Return the block's header, changed to commit to another parent certificate."""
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
    with pytest.raises(InvalidHeader, match=r"^V1: "):
        validate_parent_certificate(with_certificate(block, certificate), certificate, RULES)


def test_the_header_must_commit_to_the_parent_certificate() -> None:
    with pytest.raises(InvalidHeader, match=r"^V1: "):
        validate_parent_certificate(CHILD.header, NET.notarization(PARENT, range(4)), RULES)
    final = NET.finalization(PARENT)
    assert validate_parent_certificate(with_certificate(CHILD, final), final, RULES) == 2


def missing_views(
    view: int, parent_view: int, parent: Digest, *certificates: Certificate, final: int = 0
) -> list[View]:
    view_states = ViewStates()
    for certificate in certificates:
        view_states.add(certificate)
    final_hash = NET.base.hash if final == 0 else CHAIN[final - 1].hash
    return missing_ancestry(
        View(view), View(parent_view), parent, View(final), final_hash, view_states
    )


@pytest.mark.parametrize("parent_view", [3, 4, 1])
def test_the_parent_view_must_be_between_the_finalized_and_the_proposed_view(
    parent_view: int,
) -> None:
    """Rule A1."""
    with pytest.raises(InvalidHeader, match=r"^A1: "):
        missing_views(3, parent_view, PARENT.hash, final=2)


@pytest.mark.parametrize("certificate", [NET.notarization(PARENT), NET.finalization(PARENT)])
def test_the_parent_must_be_certified_in_its_view(certificate: Certificate) -> None:
    """A2: either a notarization or a finalization is enough."""
    assert missing_views(3, 2, PARENT.hash, certificate) == []
    assert missing_views(3, 2, PARENT.hash) == [2]
    with pytest.raises(InvalidHeader, match=r"^A2: "):
        missing_views(3, 2, OTHER, certificate)
    with pytest.raises(InvalidHeader, match=r"^A2: "):
        missing_views(3, 2, OTHER, final=2)


def test_every_skipped_view_must_be_nullified() -> None:
    """A3: other certificates of a skipped view make no difference."""
    nullified = [NET.nullification(view) for view in (3, 4, 5)]
    parent = NET.notarization(PARENT)
    assert missing_views(6, 2, PARENT.hash, parent, *nullified) == []
    assert missing_views(6, 2, PARENT.hash, parent, nullified[1]) == [3, 5]
    also_notarized = NET.notarization(CHILD)
    assert missing_views(6, 2, PARENT.hash, parent, also_notarized, *nullified) == []
    assert missing_views(6, 2, PARENT.hash, parent, also_notarized, *nullified[1:]) == [3]


# --- The tree of unfinalized blocks ---------------------------------------------------------------


def known_block(block: Block, verdict: Verdict | None = None) -> KnownBlock:
    return KnownBlock(
        header=block.header, parent_certificate=block.parent_certificate, seen_ms=0, verdict=verdict
    )


def make_tree(*valid: Block) -> BlockTree:
    """Return a tree that is rooted at genesis and contains these blocks as VALID."""
    tree = BlockTree(NET.base.header, NET.base.hash, View(0), NET.base.hash)
    for block in valid:
        tree.add(block.hash, known_block(block, Verdict.VALID))
    return tree


def test_shrinking_leaves_no_valid_block_without_its_path() -> None:
    tree = make_tree(*CHAIN)
    tree.shrink(4)
    assert len(tree) == 4
    assert not any(tree.is_valid(b.hash) for b in CHAIN)
    assert tree.find_obstacle(CHAIN[5].hash) == Gap(CHAIN[1].hash)
    tree.shrink(4)
    assert len(tree) == 4


def test_the_latest_proposals_do_not_displace_a_fetched_segment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise a node whose tree has filled up while it was behind would never catch up."""
    monkeypatch.setattr("consensus.blocks.UNREQUESTED_HEIGHTS_MAX", 2)
    tree = make_tree(*CHAIN)
    tree.shrink(4)
    assert [b for b in CHAIN if tree.get(b.hash)] == [*CHAIN[:2], *CHAIN[4:]]


def test_a_block_on_an_abandoned_fork_loses_its_valid_verdict() -> None:
    """A descendant of a removed block conflicts with the chain, even if it was VALID before."""
    lost = NET.block(2, NET.block(1, time_ms=9_999))
    child = NET.block(3, lost)
    tree = make_tree(*CHAIN[:2], NET.block(1, time_ms=9_999), lost, child)
    tree.finalize([b.hash for b in CHAIN[:2]], View(2))
    assert not tree.is_valid(child.hash)
    assert tree.find_obstacle(child.hash) is None


# --- Leader order ---------------------------------------------------------------------------------


def test_chambers_alternate_until_the_smaller_chamber_runs_out() -> None:
    members = validators(3, 2)
    order = leader_order(CHAIN_ID, Epoch(0), members)
    chambers = [members[i].chamber for i in order]
    doubled = chambers + chambers
    alternating = [Chamber.GOVERNMENT, Chamber.COMMERCIAL] * 2 + [Chamber.GOVERNMENT]
    assert any(doubled[i : i + 5] == alternating for i in range(5))
    assert sorted(leader(order, View(view)) for view in range(10)) == sorted([*range(5)] * 2)


def test_the_first_leader_varies_between_epochs() -> None:
    members = validators(5, 5)
    orders = {leader_order(CHAIN_ID, Epoch(epoch), members)[0] for epoch in range(30)}
    assert len(orders) > 3


# --- Retries --------------------------------------------------------------------------------------


def test_jitter_varies_the_period_by_up_to_ten_percent() -> None:
    periods = {jittered(1000, seed, attempt) for seed in range(20) for attempt in range(20)}
    assert min(periods) >= 900
    assert max(periods) <= 1100
    assert len(periods) > 50
