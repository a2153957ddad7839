"""Routes that describe the network: consensus, validators, parameters and misconduct."""

from __future__ import annotations

from typing import Final, Literal

from ledger.records import Parameters
from ledger.validators import Chamber, Validator, ValidatorSet, Vote
from ledger.values import PublicKey
from node.http.problems import NotFound
from node.http.routing import ResponseModel, get
from node.http.transaction_models import organisation_name
from node.node import Node

NetworkState = Literal[
    "finalizing", "ready", "catching_up", "not_voting", "stopped", "halted", "clock_wrong"
]

_STATE_BY_FAILED_CHECK: Final[dict[str, NetworkState]] = {
    "clock": "clock_wrong",
    "clock_offset": "clock_wrong",
    "synced": "catching_up",
    "voting": "not_voting",
    "consensus": "stopped",
}
"""The state to report when a readiness check fails. Any other failed check means ``halted``."""


class ValidatorStatus(ResponseModel):
    """A current validator, with its activity since this node started."""

    index: int
    """The validator's position in the set, by which headers and certificates refer to it."""
    name: str
    organisation: str
    """The id of the organisation that operates the validator."""
    organisation_name: str
    chamber: Chamber
    consensus_key: PublicKey
    """The public key with which the validator signs votes."""
    node_key: PublicKey
    """The public key that identifies the validator's node to its peers."""
    connected: bool
    """Whether the validator is connected to this node, or is this node."""
    proposed: int
    """The number of final blocks that the validator proposed."""
    signed: int
    """The number of certificates of final blocks that include the validator's vote."""
    missed: int
    """The number of the validator's turns to propose a block that were skipped."""


class QuorumRule(ResponseModel):
    """The quorum requirement for one group of validators: one chamber, or all validators."""

    present: int
    """The number of validators in the group that are connected."""
    total: int
    """The number of validators in the group."""
    needed: int
    """The number of votes that a quorum needs from the group."""


class Quorum(ResponseModel):
    """A quorum needs more than two thirds of all validators, and at least half of each chamber."""

    all: QuorumRule
    government: QuorumRule
    commercial: QuorumRule


class Consensus(ResponseModel):
    """The state of consensus, as this node sees it."""

    state: NetworkState
    """`finalizing`: the network is producing blocks. `ready`: the network is healthy but idle.
    `catching_up`: this node is behind its peers. `clock_wrong`: this node's clock is behind the
    latest block or differs from the validators' clocks. `not_voting`: this node is `quarantined`,
    but the network is running. `stopped`: this node has left the network for the reason in the
    field `halted`. `halted`: no block can become final, usually because there is no quorum."""
    reason: str | None
    """An explanation of the problem, or null if the state is `finalizing` or `ready`."""
    epoch: int
    """The current epoch, starting at 0. A change of validators or parameters starts a new epoch."""
    view: int
    """The current view, which is one validator's turn to propose a block. Views are counted within
    the epoch."""
    leader: str
    """The name of the validator that may propose a block in the current view."""
    active: bool
    """Whether the validators are working on a block. It is false while the chain is idle."""
    validator: str | None
    """This node's name in the validator set, or null if it is an observer."""
    quarantined: bool
    """Whether this node has temporarily stopped voting, because it may have lost the record of its
    earlier votes."""
    halted: str | None
    """The reason why this node has permanently stopped voting, or null if it has not. This differs
    from the value `halted` of `state`, which can be temporary."""
    missing: tuple[str, ...]
    """The names of the validators that are not connected."""
    votes: dict[str, tuple[str, ...]]
    """The names of the validators that have voted in the current view, by kind of vote: `notarize`
    (the block is valid), `nullify` (skip the view) or `finalize` (make the block final)."""
    quorum: Quorum
    validators: tuple[ValidatorStatus, ...]
    changes: int
    """The number of `change_network` operations applied so far. The next such operation must have
    this value plus one in its `number` field."""


class Equivocation(ResponseModel):
    """Proof of misconduct: two contradictory votes that one validator signed in the same view."""

    validator: Validator
    epoch: int
    view: int
    first: Vote
    second: Vote


@get("/v1/consensus")
async def consensus(node: Node) -> Consensus:
    """Get the state of consensus, including the validators that are online and the quorum."""
    engine = node.engine.status()
    names = [validator.name for validator in node.validators]
    failed_checks = [check for check in node.readiness.checks() if not check.ok]
    # A quarantine is reported only if nothing else is wrong, because it could hide a halt.
    failed_check = min(failed_checks, key=lambda check: check.name == "voting", default=None)
    state: NetworkState
    if failed_check is not None:
        state = _STATE_BY_FAILED_CHECK.get(failed_check.name, "halted")
    else:
        state = "finalizing" if engine.active else "ready"
    return Consensus(
        state=state,
        reason=None if failed_check is None else failed_check.detail,
        epoch=engine.epoch,
        view=engine.view,
        leader=names[engine.leader],
        active=engine.active,
        validator=None if engine.own_index is None else names[engine.own_index],
        quarantined=engine.quarantined,
        halted=engine.halted,
        missing=tuple(names[index] for index in engine.missing),
        votes={
            kind.name.lower(): tuple(names[index] for index in voters)
            for kind, voters in engine.votes.items()
        },
        quorum=_describe_quorum(node.validators, set(engine.connected)),
        validators=_validator_statuses(node),
        changes=node.state.validators.changes,
    )


@get("/v1/validators")
async def validators(node: Node) -> dict[str, tuple[ValidatorStatus, ...]]:
    """List the current validators."""
    return {"items": _validator_statuses(node)}


@get("/v1/validators/{name}")
async def validator(node: Node, name: str) -> ValidatorStatus:
    """Get one of the current validators.

    Args:
        name: The validator's name, such as `gov-1`.
    """
    for status in _validator_statuses(node):
        if status.name == name:
            return status
    raise NotFound(f"no current validator is named {name}; /v1/validators lists them")


@get("/v1/parameters")
async def parameters(node: Node) -> Parameters:
    """Get the current network parameters, which are the limits that all nodes enforce."""
    return node.state.parameters


@get("/v1/evidence")
async def evidence(node: Node) -> dict[str, list[Equivocation]]:
    """List the evidence that this node has of validators signing contradictory votes."""
    items = [
        Equivocation(
            validator=accused,
            epoch=votes.first.epoch,
            view=votes.first.view,
            first=votes.first,
            second=votes.second,
        )
        for votes, accused in node.evidence.cases()
    ]
    return {"items": items}


def _validator_statuses(node: Node) -> tuple[ValidatorStatus, ...]:
    connected = node.engine.status().connected
    participation = node.participation
    return tuple(
        ValidatorStatus(
            index=index,
            name=member.name,
            organisation=member.organisation,
            organisation_name=organisation_name(node, member.organisation),
            chamber=member.chamber,
            consensus_key=member.consensus_key,
            node_key=member.node_key,
            connected=index in connected,
            proposed=participation.proposed[member.name],
            signed=participation.signed[member.name],
            missed=participation.missed[member.name],
        )
        for index, member in enumerate(node.validators)
    )


def _describe_quorum(members: ValidatorSet, connected: set[int]) -> Quorum:
    # With an empty mask of voters, the votes that are still missing are a whole quorum.
    quorum_sizes = members.missing_for_quorum(mask=0)

    def chamber_rule(chamber: Chamber, needed: int) -> QuorumRule:
        indices = {index for index, member in enumerate(members) if member.chamber == chamber}
        return QuorumRule(present=len(indices & connected), total=len(indices), needed=needed)

    return Quorum(
        all=QuorumRule(present=len(connected), total=members.size, needed=quorum_sizes.members),
        government=chamber_rule(Chamber.GOVERNMENT, quorum_sizes.government),
        commercial=chamber_rule(Chamber.COMMERCIAL, quorum_sizes.commercial),
    )
