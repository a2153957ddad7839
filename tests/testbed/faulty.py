"""The habits of a faulty validator that never lies: it withholds, delays, drips or has nothing.

Each habit takes a recipient and a message, and returns the messages to send with their delays.
"""

from collections import defaultdict
from collections.abc import Container
from dataclasses import dataclass
from types import UnionType
from typing import Final

from msgspec.structs import replace

from consensus.messages import CertificateMessage, Proposal, Status
from ledger.validators import Vote
from p2p.messages import BlockResponse, ChainResponse, Message, TransactionBatch, Transactions
from tests.testbed.host import Host
from tests.testbed.links import Sent, Tamper

VOTING: Final = Vote | Proposal | CertificateMessage | Status
"""The messages that carry a validator's votes."""


def withhold(_target: Host, _message: Message) -> Sent:
    """Send nothing."""
    return []


def delay(seconds: float) -> Tamper:
    """Send each message late."""
    return lambda _target, message: [(seconds, message)]


def answer_emptily(_target: Host, response: Message) -> Sent:
    """Claim not to have the requested data."""
    match response:
        case Transactions():
            return [(0, replace(response, wires=()))]
        case BlockResponse():
            return [(0, replace(response, block=None))]
        case ChainResponse():
            return [(0, replace(response, blocks=(), certificate=None))]
    return [(0, response)]


def drip(period_s: float) -> Tamper:
    """Send gossip one transaction at a time."""
    last_s: defaultdict[Host, float] = defaultdict(float)

    def habit(target: Host, batch: Message) -> Sent:
        assert isinstance(batch, TransactionBatch)
        now_s = target.bed.now_s
        sent: Sent = []
        for wire in batch.wires:
            last_s[target] = max(last_s[target], now_s) + period_s
            sent.append((last_s[target] - now_s, TransactionBatch((wire,))))
        return sent

    return habit


@dataclass(frozen=True, slots=True)
class _Rule:
    habit: Tamper
    kinds: type | UnionType
    targets: Container[Host] | None


class Faulty:
    """A validator's habits. For each message, the habit that was added last and fits applies."""

    def __init__(self, host: Host | None = None) -> None:
        """Begin without habits. Without a host, the caller must use :meth:`apply` itself."""
        self._rules: list[_Rule] = []
        if host is not None:
            host.tamper = self.apply

    def add(
        self, habit: Tamper, kinds: type | UnionType, to: Container[Host] | None = None
    ) -> None:
        """Apply a habit to some kinds of message, for some recipients or for all."""
        self._rules.append(_Rule(habit, kinds, to))

    def stop_voting(self) -> None:
        """Stay connected, but leave consensus to the others."""
        self.add(withhold, VOTING)

    def apply(self, target: Host, message: Message) -> Sent:
        """Return what the host sends in place of a message."""
        for rule in reversed(self._rules):
            if isinstance(message, rule.kinds) and (rule.targets is None or target in rule.targets):
                return rule.habit(target, message)
        return [(0, message)]
