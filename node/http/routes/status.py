"""What a node says of itself and of the network: for operators, monitors and every page."""

from __future__ import annotations

from typing import Any, Final, Literal

from aiohttp import web
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4

from ledger.records import Parameters
from ledger.validators import Chamber, Validator, ValidatorSet, Vote
from ledger.values import Digest, Height, PublicKey, TimeMs
from node.core import mempool as limits
from node.core.clock import now_ms
from node.core.progress import SAMPLE_INTERVAL_MS
from node.http.collector import render_metrics
from node.http.problems import DATA_HEADERS, NotFound, NotReady
from node.http.routes.transactions import name_of_organisation
from node.http.routing import VERSION, ResponseModel, get
from node.node import Node
from node.readiness import Check, failure_summary

# --- This node ------------------------------------------------------------------------------------


class Status(ResponseModel):
    """Who this node is and where it stands."""

    name: str
    role: Literal["validator", "observer"]
    version: str
    network: str
    """Name of the network, from its genesis."""
    dev: bool
    """A development network: its keys and its money are for everybody."""
    chain_id: Digest
    """Hash of the genesis; inside every signature."""
    height: Height
    """Latest block that is executed here: what every answer sees."""
    hash: Digest
    """Of that block."""
    time_ms: TimeMs
    """Of that block."""
    state_root: Digest
    network_height: Height
    """Highest height that any peer reports."""
    ready: bool
    reason: str | None
    """Why no transaction becomes final now."""
    now_ms: TimeMs
    """Clock of this node."""


@get("/v1/status")
async def status(node: Node) -> Status:
    """Say who this node is and where it stands."""
    head, reason = node.chain.head(), failure_summary(node.readiness.checks())
    return Status.of(
        node.home.config,
        head,
        head.header,
        node.genesis,
        role="observer" if node.engine.config.me is None else "validator",
        version=VERSION,
        chain_id=node.chain_id,
        hash=head.block_hash,
        network_height=node.readiness.network_height(),
        ready=reason is None,
        reason=reason,
        now_ms=now_ms(),
    )


@get("/v1/genesis")
async def genesis(node: Node) -> dict[str, Any]:
    """Return the genesis file, whose canonical form hashes to the chain id."""
    # From the disk, piece by piece: it may have a million records.
    return web.FileResponse(node.home.path / "genesis.json", headers=DATA_HEADERS)  # type: ignore[return-value]


class Ready(ResponseModel):
    """Every condition, all of them kept."""

    ready: bool
    checks: tuple[Check, ...]


@get("/healthz")
async def health(node: Node) -> dict[str, str]:
    """Answer while the event loop turns."""
    return {"status": "alive"}


@get("/readyz")
async def readiness(node: Node) -> Ready:
    """Answer 200 if a transaction sent now becomes final, otherwise 503 with what is the matter."""
    checks = tuple(node.readiness.checks())
    reason = failure_summary(checks)
    if reason is not None:
        raise NotReady(reason, retry_after_s=1, ready=False, checks=checks)
    return Ready(ready=True, checks=checks)


@get("/metrics", media_type="text/plain")
async def metrics(node: Node) -> web.Response:
    """Expose the metrics in the Prometheus text format."""
    headers = {**DATA_HEADERS, "Content-Type": CONTENT_TYPE_PLAIN_0_0_4}
    return web.Response(body=render_metrics(node), headers=headers)


class Mempool(ResponseModel):
    """What waits for a block on this node."""

    transactions: int
    transactions_max: int
    bytes: int
    bytes_max: int
    oldest_age_ms: int | None
    by_organisation: dict[str, int]
    """Pending transactions by sponsor of the sender."""
    refused: dict[str, int]
    """Refused or dropped since the start, by code."""


@get("/v1/mempool")
async def mempool(node: Node) -> Mempool:
    """Count the pending transactions."""
    pool = node.mempool
    oldest = pool.oldest(1)
    return Mempool(
        transactions=len(pool),
        transactions_max=limits.TRANSACTIONS_MAX,
        bytes=pool.bytes,
        bytes_max=limits.BYTES_MAX,
        oldest_age_ms=now_ms() - oldest[0].received_ms if oldest else None,
        by_organisation=dict(sorted(pool.by_organisation().items())),
        refused=dict(sorted(node.admission.rejected.items())),
    )


class Peer(ResponseModel):
    """Another node, and why it cannot be reached."""

    name: str
    node_id: PublicKey
    connected: bool
    reason: str | None
    """Why not, in words that say what to do."""
    address: str
    height: Height | None
    round_trip_ms: float | None
    penalty_points: float
    banned_seconds: float
    bytes_in: int
    bytes_out: int


@get("/v1/peers")
async def peers(node: Node) -> dict[str, list[Peer]]:
    """List the configured peers."""
    return {
        "items": [
            Peer.of(
                peer,
                peer.traffic,
                node_id=peer.peer_id,
                connected=peer.is_connected,
                round_trip_ms=peer.round_trip_s and round(peer.round_trip_s * 1000, 3),
                penalty_points=peer.points,
                banned_seconds=round(peer.banned_for_s, 3),
            )
            for peer in node.network.peers()
        ]
    }


# --- Who runs the network -------------------------------------------------------------------------


class Member(ResponseModel):
    """A validator, and what this node has seen of it since it started."""

    index: int
    """Place in the set: how headers and certificates name it."""
    name: str
    organisation: str
    organisation_name: str
    chamber: Chamber
    consensus_key: PublicKey
    node_key: PublicKey
    connected: bool
    """It can be reached and may vote."""
    proposed: int
    """Final blocks that it led."""
    signed: int
    """Certificates of final blocks that carry its vote."""
    missed: int
    """Views that it should have led, and that were skipped."""


class Rule(ResponseModel):
    """One part of the quorum rule."""

    present: int
    total: int
    needed: int


class Quorum(ResponseModel):
    """More than two thirds of all, and at least half of each chamber."""

    all: Rule
    government: Rule
    commercial: Rule


class Consensus(ResponseModel):
    """How the network is, as this node sees it."""

    state: Literal["finalizing", "ready", "catching_up", "halted", "clock_wrong"]
    """ready: well, and without work, so without blocks."""
    reason: str | None
    """What is the matter: what is needed, and who is missing."""
    epoch: int
    """Number of the present epoch, from 0; a change of validators or limits begins the next."""
    view: int
    leader: str
    """Whose turn it is to propose."""
    active: bool
    """A block is being made."""
    validator: str | None
    """Name of this node in the set; None for an observer."""
    quarantined: bool
    """This validator may have forgotten own votes, and casts none yet."""
    halted: str | None
    """Why this node has stopped voting for good."""
    missing: tuple[str, ...]
    """Validators that cannot be reached or may not vote."""
    votes: dict[str, tuple[str, ...]]
    """Who has voted in this view, by kind of vote."""
    quorum: Quorum
    validators: tuple[Member, ...]
    changes: int
    """Changes of the network so far: the next one has the next number."""


_STATES: Final = {"clock": "clock_wrong", "synced": "catching_up"}
"""What a failed condition makes of the network; any other halts it."""


@get("/v1/consensus")
async def consensus(node: Node) -> Consensus:
    """Say how the network is, who runs it, and who is missing."""
    engine, members = node.engine.status(), node.engine.config.validators
    failed = next((check for check in node.readiness.checks() if not check.ok), None)
    state: Any = "finalizing" if engine.active else "ready"
    if failed is not None:
        state = _STATES.get(failed.name, "halted")
    names = [member.name for member in members]
    return Consensus.of(
        engine,
        state=state,
        reason=None if failed is None else failed.detail,
        leader=names[engine.leader],
        validator=None if engine.me is None else names[engine.me],
        missing=tuple(names[index] for index in engine.missing),
        votes={
            kind.name.lower(): tuple(names[index] for index in voters)
            for kind, voters in engine.votes.items()
        },
        quorum=_quorum(members, set(engine.connected)),
        validators=_members(node),
        changes=node.state.validators.changes,
    )


def _members(node: Node) -> tuple[Member, ...]:
    connected, seen = node.engine.status().connected, node.participation
    return tuple(
        Member.of(
            member,
            index=index,
            organisation_name=name_of_organisation(node, member.organisation),
            connected=index in connected,
            proposed=seen.proposed[member.name],
            signed=seen.signed[member.name],
            missed=seen.missed[member.name],
        )
        for index, member in enumerate(node.engine.config.validators)
    )


def _quorum(members: ValidatorSet, present: set[int]) -> Quorum:
    needed = members.missing_for_quorum(0)

    def rule(chamber: Chamber | None, needed: int) -> Rule:
        those = {i for i, one in enumerate(members) if chamber in (None, one.chamber)}
        return Rule(present=len(those & present), total=len(those), needed=needed)

    return Quorum(
        all=rule(None, needed.members),
        government=rule(Chamber.GOVERNMENT, needed.government),
        commercial=rule(Chamber.COMMERCIAL, needed.commercial),
    )


@get("/v1/validators")
async def validators(node: Node) -> dict[str, tuple[Member, ...]]:
    """List the validators of the present set."""
    return {"items": _members(node)}


@get("/v1/validators/{name}")
async def validator(node: Node, name: str) -> Member:
    """Return one validator of the present set, by its name."""
    for member in _members(node):
        if member.name == name:
            return member
    raise NotFound(f"no validator of the present set is called {name}")


@get("/v1/parameters")
async def parameters(node: Node) -> Parameters:
    """Return the limits that all nodes share now."""
    return node.state.parameters


class Equivocation(ResponseModel):
    """Two votes of one validator that an honest one never signs together."""

    validator: Validator
    epoch: int
    view: int
    first: Vote
    second: Vote


@get("/v1/evidence")
async def evidence(node: Node) -> dict[str, list[Equivocation]]:
    """List the proofs that validators signed against themselves."""
    cases = node.evidence.cases()
    return {"items": [Equivocation.of(votes, votes.first, validator=who) for votes, who in cases]}


# --- Figures over time ----------------------------------------------------------------------------


class Point(ResponseModel):
    """What became final in five seconds."""

    time_ms: TimeMs
    """When they began."""
    transactions_per_second: float
    block_interval_ms: int | None
    """None without a block."""
    finality_ms: int | None
    """Mean time from a transaction's arrival at this node to its execution."""


class Statistics(ResponseModel):
    """Five minutes of figures, as this node saw them."""

    pending: int
    points: tuple[Point, ...]
    """Oldest first; the last one is not over yet."""


@get("/v1/stats")
async def statistics(node: Node) -> Statistics:
    """Return rates and latencies of the last five minutes."""
    points = []
    for step in node.progress.samples(now_ms()):
        seconds = min(SAMPLE_INTERVAL_MS, max(1000, now_ms() - step.time_ms)) / 1000
        points.append(
            Point(
                time_ms=step.time_ms,
                transactions_per_second=round(step.transactions / seconds, 1),
                block_interval_ms=round(1000 * seconds / step.blocks) if step.blocks else None,
                finality_ms=round(1000 * step.latency_sum_s / step.latency_count)
                if step.latency_count
                else None,
            )
        )
    return Statistics(pending=len(node.mempool), points=tuple(points))
