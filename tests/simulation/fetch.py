"""The wants of one simulated node, on virtual time.

Whom to ask for what, and what to believe, is the production code's (:mod:`node.fetching`), and so
is the server that answers. Here the questions travel over the simulated network.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from consensus.ports import Penalise
from ledger.errors import LedgerError
from node.fetching import REQUEST_TIMEOUT_MS
from p2p.messages import GetChain
from tests.simulation.knowledge import Violation

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from consensus.ports import PeerId
    from node.fetching import Ask, Want
    from p2p.messages import Answer
    from tests.simulation.process import Process

WANTS_MAX: Final = 128
"""Wants of one node at a time; more would mean that it asks for what it does not need (I10)."""
PAGE_BLOCKS: Final = 16
"""Blocks asked for at a time; small, so that a node far behind needs several pages."""


class Fetcher:
    """Drives the wants of one process; they see it as the network, and as the judge of peers."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._pursuits: dict[Hashable, Pursuit] = {}
        self._asked: dict[int, tuple[Pursuit, PeerId]] = {}
        # An answer ends with its connection. Here it may outlive a restart, and must fit nothing.
        self._ids = process.node.boots << 16

    def pursue(self, key: Hashable, want: Want, end: Callable[[], None] = lambda: None) -> None:
        """Ask as a want says until it is over, unless one with this key is under way."""
        if key in self._pursuits:
            return
        if len(self._pursuits) >= WANTS_MAX:
            raise Violation("I10", f"node {self._process.node.index} asks for too much: {key}")

        def forget() -> None:
            del self._pursuits[key]
            end()

        self._pursuits[key] = Pursuit(self._process, want, forget)
        self._pursuits[key].go_on()

    def ask(self, pursuit: Pursuit, ask: Ask) -> None:
        """Send a question; it is answered in time, if only by None."""
        self._ids += 1
        question = replace(ask.question, request_id=self._ids)
        if isinstance(question, GetChain):
            question = replace(question, count=PAGE_BLOCKS)
        self._asked[self._ids] = pursuit, ask.peer
        self._process.send(self._process.world.index_of_peer(ask.peer), question)
        self._process.after(REQUEST_TIMEOUT_MS, self._give_up, self._ids)

    def _give_up(self, request_id: int) -> None:
        if request_id in self._asked:
            pursuit, peer = self._asked.pop(request_id)
            pursuit.take(peer, None)

    def on_answer(self, source: int, answer: Answer) -> None:
        """Take an answer from the network."""
        pursuit, peer = self._asked.get(answer.request_id, (None, None))
        if pursuit is not None and peer == self._process.world.peer_id(source):
            del self._asked[answer.request_id]
            pursuit.take(peer, answer)

    # --- what wants see of a node -----------------------------------------------------------------

    def connected(self) -> list[PeerId]:
        """Return the peers with an open channel."""
        world, here = self._process.world, self._process.node.index
        return [
            world.peer_id(peer) for peer in self._process.peers if world.is_connected(here, peer)
        ]

    def penalise(self, peer: PeerId, reason: str) -> None:
        """Have the checker look whether a peer deserves it."""
        self._process.on_penalise(Penalise(peer, reason))


class Pursuit:
    """A want, with what is planned for it."""

    def __init__(self, process: Process, want: Want, end: Callable[[], None]) -> None:
        self._process = process
        self._want = want
        self._end = end
        self._looks = 0

    def go_on(self) -> None:
        """Ask what is due, and look again when more will be."""
        want, now_ms = self._want, self._process.now_ms()
        while (ask := want.next(now_ms)) is not None:
            self._process.fetcher.ask(self, ask)
        self._looks += 1
        if want.is_over:
            self._end()
        else:
            self._process.after(want.wake_ms - now_ms, self._look, self._looks)

    def _look(self, number: int) -> None:
        if number == self._looks:  # nothing has come since this was planned
            self.go_on()

    def take(self, peer: PeerId, answer: Answer | None) -> None:
        """Take an answer; whoever is late has one that nobody needs."""
        want, ledger, now_ms = self._want, self._process.ledger, self._process.now_ms()
        if want.is_over:
            return
        found = want.answered(peer, answer, now_ms)
        if found is not None:
            try:
                blocks = [ledger.pool_block(*whole) for whole in found]
            except LedgerError as error:
                want.refuse(peer, error, now_ms)
            else:
                want.keep(peer, blocks, now_ms)
        self.go_on()
