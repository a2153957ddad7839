"""Candidates for the header rules V1 to V5 (protocol section 8.7)."""

from typing import Any

from msgspec.structs import replace

from ledger.block import block_hash
from ledger.instruments.governance import SetValidators
from ledger.validators import NULL_VALUE, ValidatorSet, Value, VoteKind
from ledger.values import Digest, View
from tests.support.genesis import make_network, validator
from tools.generate.certificates import smallest_quorum
from tools.generate.chains.linked import LinkedScript, with_certificate

OTHER = Digest(bytes(range(32)))


def _first_blocks(script: LinkedScript) -> None:
    offer, child = script.offer, script.child
    offer("a child of the genesis block", "ok", child())
    offer("the time of the genesis block", "V2", child(time_ms=script.head.time_ms))
    of_genesis = script.certify(script.head, view=1)
    block = with_certificate(child(view=2), of_genesis)
    offer("a child of the genesis block with a parent certificate", "V1", block)
    offer("a hash of a missing parent certificate", "V1", child(parent_certificate_hash=OTHER))
    offer("a first block for another genesis block", "V1", child(previous_boundary_hash=OTHER))
    script.extend("preparation", child(script.anchor()))
    script.extend("preparation", child(script.anchor()))


def _fields(script: LinkedScript) -> None:
    head, usual = script.head, script.child().header
    earlier = script.steps[head.height - 1].outcome
    cases: list[tuple[str, str, dict[str, Any]]] = [
        ("the next view", "ok", {}),
        ("a later view with its own leader", "ok", {"view": 2**40 + 1}),
        ("version 0", "V1", {"version": 0}),
        ("version 2", "V1", {"version": 2}),
        ("the next epoch", "V1", {"epoch": 1}),
        ("the parent's height", "V1", {"height": head.height}),
        ("a skipped height", "V1", {"height": head.height + 2}),
        ("the leader of the previous view", "V1", {"proposer": head.proposer}),
        ("a proposer outside the set", "V1", {"proposer": usual.proposer + len(script.members)}),
        ("another validator set", "V1", {"validator_set_hash": OTHER}),
        ("another base block", "V1", {"previous_boundary_hash": usual.parent_hash}),
        ("another hash of the parent certificate", "V1", {"parent_certificate_hash": OTHER}),
        ("the view of the parent certificate", "V1", {"view": head.view}),
        ("1 ms after the parent", "ok", {"time_ms": head.time_ms + 1}),
        ("the parent's time", "V2", {"time_ms": head.time_ms}),
        ("1 ms before the parent", "V2", {"time_ms": head.time_ms - 1}),
        ("the parent's executed height", "ok", {"executed_height": head.executed_height}),
        ("below the parent's executed height", "V3", {"executed_height": head.executed_height - 1}),
        ("an executed height above the parent", "V3", {"executed_height": head.height + 1}),
        ("the state root of another height", "V3", {"state_root": earlier.state_root}),
        ("the history root of another height", "V3", {"history_root": earlier.history_root}),
    ]
    for case, result, fields in cases:
        script.offer(case, result, script.child(**fields))


def _parent_certificates(script: LinkedScript) -> None:
    head, certify = script.head, script.certify
    valid = certify(head)
    too_few = smallest_quorum(script.members)[1:]
    for case, result, certificate in (
        ("a finalization", "ok", valid),
        ("signed by all validators", "ok", certify(head, signers=range(len(script.members)))),
        ("missing", "V1", None),
        ("a nullification", "V1", certify(head, VoteKind.NULLIFY, value=NULL_VALUE)),
        ("of the grandparent", "V1", certify(script.steps[-2].block.header)),
        ("of another epoch", "V1", certify(head, epoch=1)),
        ("without a quorum", "V1", certify(head, signers=too_few)),
        ("with the signatures of another kind", "V1", replace(valid, kind=VoteKind.NOTARIZE)),
    ):
        block = with_certificate(script.child(), certificate)
        script.offer(f"the parent certificate is {case}", result, block)
    of_other = certify(head, value=Value(View(1), OTHER))
    block = with_certificate(script.child(parent_hash=OTHER), of_other)
    script.offer("another parent, with a certificate of that parent", "V1", block)


def _execution_lag(script: LinkedScript) -> None:
    offer, child = script.offer, script.child
    executed = script.head.executed_height
    while script.head.height < executed + 7:
        script.extend("preparation", child(executed_height=executed))
    wire = script.anchor()
    offer("a transaction 8 heights ahead of execution", "ok", child(wire, executed_height=executed))
    script.extend("preparation", child(executed_height=executed))
    offer("a transaction 9 heights ahead of execution", "V4", child(wire, executed_height=executed))
    offer("an empty block 9 heights ahead of execution", "ok", child(executed_height=executed))


def _time_gap(script: LinkedScript) -> None:
    executed = script.head.executed_height
    for lag, gap_ms in ((15, 1), (16, 2), (31, 2), (32, 4), (47, 4), (48, 8)):
        while script.head.height + 1 < executed + lag:
            script.extend("preparation", script.child(executed_height=executed))
        for after_ms, result in ((gap_ms, "ok"), (gap_ms - 1, "V2")):
            case = f"{after_ms} ms after the parent, {lag} heights ahead of execution"
            time_ms = script.head.time_ms + after_ms
            script.offer(case, result, script.child(executed_height=executed, time_ms=time_ms))
    block = script.child(time_ms=script.head.time_ms + 1)
    script.offer("1 ms after a parent that was far ahead of execution", "ok", block)


def _boundary(script: LinkedScript) -> None:
    offer, child = script.offer, script.child
    current = script.members_with()
    first, second = (script.members_with(validator(name)) for name in ("gov-8", "com-8"))
    offer("a boundary block without a scheduled set", "V5", child(next_set=current))
    before = script.head.height
    script.extend("a set is scheduled", child(script.change(SetValidators(first))))
    block = child(script.change(SetValidators(second)), executed_height=before)
    script.extend("another set is scheduled", block)

    ordinary, boundary = child(executed_height=before), child(next_set=second)
    offer("an ordinary block before a set is due", "ok", ordinary)
    offer(
        "a boundary block before a set is due", "V5", child(next_set=first, executed_height=before)
    )
    offer("a set in the body of an ordinary block", "V5", replace(ordinary, next_validators=first))
    offer("an ordinary block when a set is due", "V5", child(executed_height=before + 1))
    offer("a set that is not due yet", "V5", child(next_set=second, executed_height=before + 1))
    offer("the earlier of two due sets", "V5", child(next_set=first))
    offer("a boundary block with a transaction", "V5", child(script.anchor(), next_set=second))
    offer("a boundary block without its set", "V5", replace(boundary, next_validators=()))
    offer("a boundary block with another set", "V5", replace(boundary, next_validators=first))
    offer(
        "a boundary block with an unsorted set",
        "V5",
        replace(boundary, next_validators=second[::-1]),
    )
    offer(
        "the due set with another hash", "V5", child(next_set=second, next_validator_set_hash=OTHER)
    )
    block = child(next_set=second, transactions_root=OTHER)
    offer("a boundary block with a root of transactions", "body_mismatch", block)

    old_base = block_hash(script.chain_id, script.base)
    script.extend("the later of two due sets", boundary)
    offer("a child of the boundary block", "ok", child())
    offer("a child of the boundary block in the old epoch", "V1", child(epoch=0))
    block = child(validator_set_hash=ValidatorSet(current).hash)
    offer("a child of the boundary block with the old set", "V1", block)
    block = child(previous_boundary_hash=old_base)
    offer("a child of the boundary block with the old base block", "V1", block)
    block = with_certificate(child(view=2), script.certify(script.head, epoch=1, view=1))
    offer("a child of the boundary block with a parent certificate", "V1", block)
    offer("a second boundary block for the same change", "V5", child(next_set=second))


def document() -> dict[str, Any]:
    """Return the content of ``candidates-headers.json``."""
    script = LinkedScript(make_network(2, 2))
    script.section = "8.7"
    _first_blocks(script)
    _fields(script)
    _parent_certificates(script)
    _execution_lag(script)
    _boundary(script)
    _time_gap(script)
    return script.document()
