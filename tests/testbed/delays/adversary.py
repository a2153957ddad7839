# ruff: noqa: SLF001 - a faulty validator runs a changed node
"""Plays one strategy: faulty validators follow it, while an honest client makes payments."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple
from unittest.mock import patch

from msgspec.structs import replace

from consensus.guard import Guard
from consensus.messages import CertificateMessage, GetCertificates, GetProposal, Proposal, Status
from consensus.ports import NO_FLOOR, Effect, Timer, TimerFired, TimerKind, Timing, WorkChanged
from ledger.transaction import DecodedTransaction
from ledger.validators import NULL_VALUE, Value, Vote, VoteKind
from ledger.values import Digest, View
from node.health.readiness import Readiness
from p2p.messages import Message, Priority, Request, Response, TransactionBatch
from tests.testbed.bed import Bed, network
from tests.testbed.clients import PATIENCE_S, Clients, Probe
from tests.testbed.delays.strategy import EXTRAS, VOTES, Strategy, option
from tests.testbed.faulty import answer_emptily, delay, drip, withhold
from tests.testbed.host import Host
from tests.testbed.links import Sent, Tamper

MESSAGE_TYPES: Final = {
    "proposal": Proposal,
    "certificate": CertificateMessage,
    "status": Status,
    "gossip": TransactionBatch,
    "request": Request | GetProposal | GetCertificates,
    "response": Response,
}
BLOCK_PAYMENTS: Final = {"empty": 0, "private": 1, "gossiped": 25}
"""The number of new payments in a faulty leader's block. Nobody else has a private one."""
DRIP_S: Final = 0.02
"""The time between two dripped transactions, which is just short enough to prolong a wait."""
ROTATIONS_MAX: Final = 20
"""No payment is made after this many rotations, which bounds the cost of a run."""
OUTAGE_S: Final = 30
"""The length of an outage, in which the timeouts grow to their limit or close to it."""
SLOW_LINK_S: Final = 3
"""The one-way delay of all links in an outage that slow links cause."""
ONLY_NULLIFY: Final[Strategy] = {
    "nullifies": "at_once",
    "send": "withhold",
    "send.nullify": "send",
}
"""While an honest validator is down, this makes views fail as fast as possible."""


class Workload(NamedTuple):
    """The payments of the honest client."""

    gap_s_min: float
    gap_s_max: float
    payments: int


WORKLOADS: Final = {
    "quiet": Workload(gap_s_min=5, gap_s_max=40, payments=6),
    "sparse": Workload(gap_s_min=0.3, gap_s_max=3, payments=25),
    "busy": Workload(gap_s_min=0.02, gap_s_max=0.2, payments=60),
}


class Outcome(NamedTuple):
    """The harm that a strategy has done.

    The times are divided by the backoff factor that remains of an outage, because SECURITY.md
    multiplies its bounds by that factor. A factor that the strategy has raised does not count.
    """

    delay_s: float
    """The longest time from a payment's submission until its honest validator had executed it."""
    timeout_s: float
    """The longest timeout for a view that an honest validator has had."""
    lost_share: float
    """The share of the honest leaders' views that were nullified."""


class FaultyValidator:
    """Follows a strategy. It runs a real node, whose blocks and messages it replaces.

    Args:
        host: Its machine.
        allies: All faulty validators. They do not attack each other.
        clients: Signs its transactions.
        strategy: Its choices.
    """

    def __init__(
        self, host: Host, allies: list[Host], clients: Clients, strategy: Strategy
    ) -> None:
        self.view = View(0)
        """The latest view in which it has acted."""
        self.timeout_s = 0.0
        """See :class:`Outcome`."""
        self._host = host
        self._clients = clients
        self._option: Callable[[str], Any] = partial(option, strategy)
        self._order = host.bed.in_leader_order()
        self._honest = [other for other in self._order if other not in allies]
        self._successor = min(self._honest, key=self._turn)
        self._habits: dict[str, Tamper] = {
            "send": delay(0),
            "withhold": withhold,
            "empty": answer_emptily,
            "drip": drip(DRIP_S),
        }
        node = host.node
        self._engine = node.replica._engine
        # Its own node must not halt when a certificate contains one of the extra votes.
        vars(self._engine)["_contains_unknown_own_vote"] = lambda _: False
        self._select_pending = node.builder._select_transactions
        vars(node.builder)["_select_transactions"] = self._select_transactions
        self._step_engine = node.driver.step_engine
        vars(node.driver)["step_engine"] = self._step_and_act
        host.tamper = self._tamper
        node.post(WorkChanged(pending=False))  # This input only causes a first step.

    def _leader(self, view: int) -> Host:
        return self._order[(view - 1) % len(self._order)]

    def _turn(self, leader: Host) -> int:
        """Return how many views after this validator another one leads."""
        return (self._order.index(leader) - self._order.index(self._host)) % len(self._order)

    @property
    def is_leader(self) -> bool:
        """Whether it leads the current view."""
        return self._leader(self.view) is self._host

    @property
    def _is_attacking(self) -> bool:
        """Whether the rhythm makes the current view a bad one."""
        is_honest_view = self._leader(self.view) in self._honest
        rhythm: str = self._option("rhythm" if is_honest_view else "own_rhythm")
        rotation = (self.view - 1) // len(self._order)
        return rhythm[rotation % len(rhythm)] == "b"

    def _role(self, target: Host) -> str:
        if target is self._leader(self.view):
            return "leader"
        return "successor" if target is self._successor else "others"

    def _tamper(self, target: Host, message: Message) -> Sent:
        kind = _kind(message)
        if kind is None or target not in self._honest or not self._is_attacking:
            return [(0, message)]
        action = self._option(f"send.{kind}.{self._role(target)}")
        habit = self._habits[action] if isinstance(action, str) else delay(action)
        return habit(target, message)

    def _select_transactions(self, *arguments: Any) -> list[DecodedTransaction]:
        block = self._option("block")
        if block == "pending" or not self._is_attacking:
            return self._select_pending(*arguments)
        payments = [self._clients.payment() for _ in range(BLOCK_PAYMENTS[block])]
        if block == "gossiped":
            batch = TransactionBatch(tuple(payment.wire for payment in payments))
            self._host.network.broadcast(batch, priority=Priority.CONSENSUS)
        return payments

    def _step_and_act(self, time_ms: int) -> list[Effect]:
        effects = self._step_engine(time_ms)
        if self._engine.view != self.view:
            self._record_timeouts()
            self.view = self._engine.view
            self._act()
        return effects

    def _record_timeouts(self) -> None:
        for host in self._honest:
            timeout_s = host.node.replica._engine.timeouts.view_ms / 1000
            self.timeout_s = max(self.timeout_s, timeout_s)

    def _act(self) -> None:
        """Propose or vote without a reason, and send extra messages, if the strategy says so."""
        if self.is_leader and self._option("proposes") == "at_once":
            self._engine.current.is_beacon_due = True
            self._host.node.post(WorkChanged(pending=True))
        turn = min(3, self._turn(self._leader(self.view)))
        if not self._is_attacking or str(turn) not in self._option("extras_in_turns"):
            return
        if self._option("nullifies") == "at_once":
            self._nullify()
        for extra in EXTRAS:
            messages = None
            for target in self._honest:
                after_s = self._option(f"extra.{extra}.{self._role(target)}")
                if after_s is not None:
                    messages = messages or self._extra_messages(extra)
                    self._host.send(target, [(after_s, message) for message in messages])

    def _nullify(self) -> None:
        """Let the engine's VIEW timer expire now."""
        timer = Timer(TimerKind.VIEW, self._engine.view)
        self._engine.outbox.timers[timer] = self._engine.now_ms
        self._host.node.post(TimerFired(timer))

    def _extra_messages(self, extra: str) -> list[Message]:
        view = self.view
        if extra in VOTES:
            return [self._stray_vote(VoteKind[extra.upper()], view)]
        if extra == "request":
            return [GetProposal(self._engine.config.epoch, view)]
        if extra == "transaction":
            return [TransactionBatch((self._clients.payment().wire,))]
        later = View(view + 2)
        claims: dict[str, list[View | None]] = {
            "waiting": [later],
            "waiting_briefly": [later, View(1)],
            "not_voting": [None],
        }
        status = self._engine._status_message()
        return [replace(status, first_voting_view=claim) for claim in claims[extra]]

    def _stray_vote(self, kind: VoteKind, view: View) -> Vote:
        """Sign a NULLIFY vote, or a vote for a block that does not exist."""
        config = self._engine.config
        guard = Guard(config.chain_id, config.epoch, config.own_index, config.sign, NO_FLOOR, ())
        block = Value(View(view - 1), Digest(b"x" * 32))
        vote = guard.cast(kind, view, NULL_VALUE if kind is VoteKind.NULLIFY else block)
        assert vote is not None
        return vote


def _kind(message: Message) -> str | None:
    """Return the strategy's name for a message, or None if it only maintains the connection."""
    if isinstance(message, Vote):
        return message.kind.name.lower()
    return next((kind for kind, types in MESSAGE_TYPES.items() if isinstance(message, types)), None)


def backoff(hosts: list[Host]) -> float:
    """Return the highest factor by which these validators have lengthened their timeouts."""
    return max(host.node.replica._engine.timeouts.view_ms for host in hosts) / Timing().view_ms


def pass_outage(
    kind: str, bed: Bed, clients: Clients, honest: list[Host], habits: Strategy
) -> None:
    """Stall the chain, and return once a payment of that time is final on all honest validators.

    Args:
        kind: An option of the choice ``outage``.
        bed: The network.
        clients: Signs the payment.
        honest: The honest validators.
        habits: The empty strategy that the faulty validators follow. It changes during the outage.
    """
    entry, *_, last = honest
    probe = clients.probe(entry)
    if kind == "restart":
        habits |= ONLY_NULLIFY
        last.crash()
        bed.wait(OUTAGE_S)
        last.boot()
        habits.clear()
    else:
        usual_delay_s = bed.delay_s
        bed.delay_s = lambda *_: SLOW_LINK_S
        bed.wait(OUTAGE_S)
        bed.delay_s = usual_delay_s
        bed.wait(SLOW_LINK_S)  # The slow messages hold up those behind them.
    bed.wait(PATIENCE_S, lambda: all(host.has_executed(probe.transaction.id) for host in honest))
    assert probe.executed_s, "the network has not recovered from the outage"


def play(strategy: Strategy, validators: int = 4) -> Outcome:
    """Run a network with as many faulty validators as it tolerates. A run repeats exactly."""
    seed = option(strategy, "seed")
    link_s = option(strategy, "link_s")
    workload = WORKLOADS[option(strategy, "workload")]
    random = Random(seed)
    # The health checks only report, and would take a third of a quiet run's CPU time.
    with patch.object(Readiness, "run"), network(validators, seed=seed) as bed:
        bed.delay_s = lambda *_: link_s
        clients = Clients(bed)
        order = bed.in_leader_order()
        allies = order[:: option(strategy, "spacing")][: (validators - 1) // 3]
        honest = [host for host in order if host not in allies]
        habits: Strategy = {}
        first, *_ = [FaultyValidator(host, allies, clients, habits) for host in allies]
        if outage := option(strategy, "outage"):
            pass_outage(outage, bed, clients, honest, habits)
        habits |= strategy
        first_view = first.view
        initial_backoff = remaining_backoff = backoff(honest)
        first.timeout_s = 0.0

        def is_over() -> bool:
            return first.view > first_view + ROTATIONS_MAX * validators

        probes: list[Probe] = []
        backoffs: list[float] = []
        while len(probes) < workload.payments and not is_over():
            bed.wait(random.uniform(workload.gap_s_min, workload.gap_s_max), is_over)
            if option(strategy, "payments") == "in_its_view":
                bed.wait(workload.gap_s_max, lambda: first.is_leader)
            remaining_backoff = min(remaining_backoff, backoff(honest))
            backoffs.append(remaining_backoff)
            probes.append(clients.probe(random.choice(honest)))
        bed.wait(PATIENCE_S, lambda: all(probe.executed_s for probe in probes))
        views = bed.ended_views(honest[0])
        lost = [
            is_nullified
            for view, is_nullified in views.items()
            if view >= first_view and order[(view - 1) % validators] in honest
        ]
        delays_s = [
            probe.latency_s / factor for probe, factor in zip(probes, backoffs, strict=True)
        ]
        return Outcome(
            delay_s=min(PATIENCE_S, max(delays_s)),
            timeout_s=first.timeout_s / initial_backoff,
            lost_share=sum(lost) / max(1, len(lost)),
        )
