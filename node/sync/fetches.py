"""State machines that fetch missing data: which peer to ask, when to retry, and when to give up.

A fetch obtains the missing transactions of a proposal, one block, or the chain from a given height.
It has no socket, clock or event loop. ``node.sync.fetcher`` sends its requests and passes the
responses back, and the simulator does the same on virtual time.

In one *pass*, a fetch asks each connected peer in turn. A *segment* is a run of consecutive blocks
from one peer, and a *page* is the part of a segment that fits into one response. Fetched blocks go
into the *pool*, which holds the blocks that are not executed yet.

No response is trusted. The hashes of a block are recomputed, every signature is verified, and a
chain segment is accepted only when a finalization certificate covers it. A peer that sends invalid
data is penalized, and the next peer is asked. A fetch ignores the height that a peer claims.
All pages of a segment come from one peer, so an invalid segment is always that peer's fault.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import ClassVar, Final, NamedTuple, Protocol

from consensus import ports
from consensus.errors import ConsensusError
from consensus.messages import Certificate, CertificateMessage, verify_certificate
from consensus.ports import PeerId
from ledger.block import PARENT_CERTIFICATE_BYTES_MAX, Block, block_hash, transactions_root
from ledger.errors import LedgerError
from ledger.transaction import wire_hash
from ledger.validators import VoteKind
from ledger.values import ZERO_DIGEST, Digest, Height, StrictDecoder
from node.blocks.pool import BlockPool, PoolBlock
from node.core.epochs import validate_next_validators
from node.core.shared import Core
from p2p import messages
from p2p.messages import BLOCK_WIRE_BYTES_MAX, CHAIN_BLOCKS_MAX, Request, Response

REQUEST_TIMEOUT_MS: Final = 20_000
"""Timeout of a request for blocks. A late response is discarded, so this timeout decides the
slowest link on which a node can catch up. Three peers that send the largest block at the same time
need 14 s at 2 Mbit/s."""
STAGGER_MS: Final = 150
"""Time without a response after which the next peer is asked as well."""
PASSES_MAX: Final = 5
"""Number of times that every peer is asked. Consensus starts a new fetch if it still needs one."""
PASS_PAUSE_MS: Final = 200
"""Pause between two passes."""

TRANSACTIONS_STAGGER_MS: Final = 25
"""Replaces ``STAGGER_MS`` for a proposal's transactions. With a longer wait, a leader that
withholds a transaction from its successor makes the successor's turn count as slow (ADR 0035)."""
TRANSACTIONS_REQUEST_TIMEOUT_MS: Final = 2_000
"""Replaces ``REQUEST_TIMEOUT_MS`` for a proposal's transactions. If they are late, the node fetches
the whole block once it is certified."""
TRANSACTIONS_TIMEOUT_MS: Final = 2_500
"""Time limit for fetching a proposal's transactions, however many peers fail to respond. The limit
is short because the node does not start to fetch the whole block while this fetch is running, even
if the block has been certified in the meantime."""

SEGMENT_PAGES_MAX: Final = 32
"""Maximum number of pages in a segment. If none has a certificate, they are all discarded. These
pages use little memory: in a run of blocks without a finalization, only the first few blocks may
contain transactions (header validity rule V4 in section 8 of ``docs/protocol.md``)."""
SEGMENT_TIMEOUT_MS: Final = 60_000
"""Time after which no further page of a segment is requested. A segment can hold eight of the
largest blocks, which need 38 s at 2 Mbit/s."""
REJOIN_INTERVAL_MS: Final = 2_000
"""Interval at which a running block or chain fetch adds all connected peers to its pass again. A
peer drops out of the pass when one request to it fails, so a slow peer could otherwise end up as
the only source."""
PREFERENCE_FACTOR: Final = 10
"""How strongly a chain fetch favours its *preferred* peers, which consensus named as likely to have
the blocks. ``ChainFetch._rank`` has the formula."""
PREFERENCE_HANDICAP_MS: Final = 2_000
"""The waiting time with which a peer that is not preferred starts in a chain fetch."""
BACKLOG_BLOCKS_MAX: Final = 64
"""Number of fetched but unexecuted blocks at which a chain fetch pauses."""
BACKLOG_WEIGHT_MAX: Final = 6_000_000
"""Total weight of fetched but unexecuted blocks above which a chain fetch pauses. It bounds memory
use, and equals 40,000 payments or eight full blocks."""
BACKLOG_WAIT_MS_MAX: Final = 2_000
"""Longest pause for execution to catch up. After it, execution is presumably blocked on something
else, and the chain fetch ends."""
BACKLOG_POLL_MS: Final = 20
"""Interval at which a paused chain fetch checks the executed height."""

SIGNED_BYTES_MIN: Final = 96
"""A lower bound on the size of a transaction: one public key and one signature."""

log = logging.getLogger("fetch")

_decode_block = StrictDecoder(Block, BLOCK_WIRE_BYTES_MAX).decode
_decode_certificate = StrictDecoder(Certificate, PARENT_CERTIFICATE_BYTES_MAX).decode


class Peers(Protocol):
    """The methods of the peer manager that a fetch uses."""

    def connected(self) -> list[PeerId]:
        """Return the peers that are connected now, with the validators first."""

    def penalize(self, peer: PeerId, reason: str) -> None:
        """Penalize a peer for sending invalid data."""


class FetchContext(NamedTuple):
    """The dependencies that all fetches of a node share."""

    core: Core
    pool: BlockPool
    peers: Peers


class PeerRequest(NamedTuple):
    """A request and the peer to send it to. The network assigns the request id later."""

    peer: PeerId
    message: Request


class FetchedBlock(NamedTuple):
    """A block whose body matches its header. Its transactions are not yet decoded or verified."""

    block_hash: Digest
    block: Block


@dataclass(slots=True)
class _Segment:
    """The pages that one peer has sent since it was asked for a segment."""

    started_ms: int
    blocks: list[FetchedBlock] = field(default_factory=list)
    page_count: int = 0
    is_continued: bool = False
    """Whether the same peer is to be asked for another page."""


class BadResponse(Exception):
    """A peer's response does not match the request."""


class Fetch(ABC):
    """The search for one piece of missing data.

    Peers are asked in turn, a short delay apart. Until :attr:`is_done`, the caller must:

    1. Send every request that :meth:`next_request` returns, and call it again at :attr:`wake_ms`.
    2. Pass each response to :meth:`on_response`. Pass None instead if a request fails or gets no
       response within :attr:`request_timeout_ms`.
    3. Verify the transactions of any blocks that :meth:`on_response` returns, and report the result
       with :meth:`accept` or :meth:`reject`.

    All times are monotonic milliseconds.
    """

    stagger_ms: ClassVar[int] = STAGGER_MS
    request_timeout_ms: ClassVar[int] = REQUEST_TIMEOUT_MS

    def __init__(
        self,
        context: FetchContext,
        preferred_peers: Sequence[PeerId],
        now_ms: int,
        passes: int = PASSES_MAX,
    ) -> None:
        """Start a fetch.

        Args:
            context: The node's shared state, block pool and peers.
            preferred_peers: The peers to ask first, because they probably have the data.
            now_ms: The current time.
            passes: How many times to ask every peer.
        """
        self.is_done = False
        """Whether the fetch has succeeded or given up."""
        self.wake_ms = now_ms
        """The time at which the next request is due, unless a response arrives earlier."""
        self._core = context.core
        self._pool = context.pool
        self._peers = context.peers
        self._preferred_peers = preferred_peers
        self._passes_left = passes
        self._peers_to_ask: deque[PeerId] = deque()
        """The peers that have not been asked in this pass."""
        self._outstanding: set[PeerId] = set()
        """The peers whose response is awaited or being verified."""
        self._rejoined_ms = now_ms
        """The time from which ``REJOIN_INTERVAL_MS`` counts."""

    @abstractmethod
    def _make_request(self) -> Request:
        """Return the request for the next peer."""

    @abstractmethod
    def _process_response(
        self, peer: PeerId, response: Response, now_ms: int
    ) -> list[FetchedBlock] | None:
        """Return the requested blocks, or None if the response yields no blocks to verify.

        Raises:
            BadResponse: The response does not match the request.
            LedgerError: The response is malformed.
        """

    def next_request(self, now_ms: int) -> PeerRequest | None:
        """Return a request that is due. Call this repeatedly until it returns None."""
        if self.is_done or now_ms < self.wake_ms:
            return None
        if not self._peers_to_ask and not self._outstanding:
            self._start_pass()
        if not self._peers_to_ask:
            self._schedule_next(now_ms)
            return None
        peer = self._choose_peer(now_ms)
        self._peers_to_ask.remove(peer)
        self._outstanding.add(peer)
        self.wake_ms = now_ms + self.stagger_ms
        return PeerRequest(peer, self._make_request())

    def on_response(
        self, peer: PeerId, response: Response | None, now_ms: int
    ) -> Sequence[FetchedBlock] | None:
        """Process a peer's response.

        Args:
            peer: The peer that was asked.
            response: Its response, or None if the request failed or timed out.
            now_ms: The current time.

        Returns:
            The blocks whose transactions the caller must verify, or None if there are none.
        """
        if self.is_done:
            return None
        blocks = None
        if response is not None:
            try:
                with self._core.cpu_timers.measure("resolve"):
                    blocks = self._process_response(peer, response, now_ms)
            except (BadResponse, LedgerError) as error:
                self.reject(peer, error, now_ms)
                return None
        if blocks is None:
            self._outstanding.discard(peer)
            self._schedule_next(now_ms)
        return blocks

    def reject(self, peer: PeerId, error: Exception, now_ms: int) -> None:
        """Penalize a peer for an invalid response, and continue with the other peers.

        Args:
            peer: The peer that sent the response.
            error: The defect that was found, for the log.
            now_ms: The current time.
        """
        log.warning("peer_response_rejected", extra={"peer": peer.hex(), "reason": str(error)})
        self._peers.penalize(peer, "bad_response")
        self._outstanding.discard(peer)
        self._schedule_next(now_ms)

    def accept(self, peer: PeerId, blocks: Sequence[PoolBlock], now_ms: int) -> None:
        """Deliver verified blocks to the pool and the consensus engine.

        Args:
            peer: The peer that sent the blocks.
            blocks: The blocks from :meth:`on_response`, with their transactions verified.
            now_ms: The current time.
        """
        self.is_done = True
        self._deliver(blocks)

    def _choose_peer(self, now_ms: int) -> PeerId:
        """Return the peer to ask now, among those that are left in this pass."""
        return self._peers_to_ask[0]

    def _start_pass(self) -> None:
        self._passes_left -= 1
        self._add_connected_peers()

    def _add_connected_peers(self) -> None:
        """Add every connected peer that owes no response to the pass, the preferred peers first."""
        connected = [peer for peer in self._peers.connected() if peer not in self._outstanding]
        ordered = dict.fromkeys((*self._preferred_peers, *connected))
        self._peers_to_ask = deque(peer for peer in ordered if peer in connected)

    def _schedule_next(self, now_ms: int) -> None:
        """Make the next request due now. At the end of a pass, pause or give up instead."""
        self.wake_ms = now_ms
        if self._peers_to_ask:
            return
        if self._outstanding or self._passes_left > 0:
            self.wake_ms += PASS_PAUSE_MS
        else:
            self.is_done = True

    def _deliver(self, blocks: Sequence[PoolBlock]) -> bool:
        """Add unexecuted blocks to the pool and tell the engine.

        Returns:
            Whether the pool had room for all the blocks.
        """
        for block in blocks:
            if block.header.height <= self._core.progress.height:
                continue
            encoded = block.wire_block.parent_certificate
            parent_certificate = _decode_certificate(encoded) if encoded else None
            if not self._pool.add(block):
                return False
            self._core.post(ports.BlockReceived(block.header, parent_certificate))
        return True


class TransactionFetch(Fetch):
    """Fetches the transactions of a proposal that gossip has not delivered."""

    stagger_ms = TRANSACTIONS_STAGGER_MS
    request_timeout_ms = TRANSACTIONS_REQUEST_TIMEOUT_MS

    def __init__(
        self,
        context: FetchContext,
        request: ports.RequestValidation,
        missing: Mapping[int, Digest],
        now_ms: int,
    ) -> None:
        """Start with the peer that sent the proposal, and ask each peer once.

        Args:
            context: The node's shared state, block pool and peers.
            request: The proposal that is being validated.
            missing: The wire hashes of the missing transactions, by index in the block.
            now_ms: The current time.
        """
        preferred_peers = () if request.source is None else (request.source,)
        super().__init__(context, preferred_peers, now_ms, passes=1)
        self.wires: Sequence[bytes] = ()
        """The result: all the missing transactions, or none if the fetch failed."""
        self._block_hash = request.block_hash
        self._missing = dict(sorted(missing.items()))
        self._deadline_ms = now_ms + TRANSACTIONS_TIMEOUT_MS
        self.is_done = not missing

    def next_request(self, now_ms: int) -> PeerRequest | None:
        """Return a request that is due, unless the time limit has passed."""
        if now_ms >= self._deadline_ms:
            self.is_done = True
        return super().next_request(now_ms)

    def _make_request(self) -> Request:
        return messages.GetTransactions(
            request_id=0, block_hash=self._block_hash, indexes=tuple(self._missing)
        )

    def _process_response(self, peer: PeerId, response: Response, now_ms: int) -> None:
        if not isinstance(response, messages.Transactions) or not response.wires:
            return
        if [wire_hash(wire) for wire in response.wires] != list(self._missing.values()):
            raise BadResponse("the transactions are not the requested ones")
        self.wires = response.wires
        self.is_done = True


class BlockFetch(Fetch):
    """Fetches one block by its hash."""

    def __init__(self, context: FetchContext, request: ports.FetchBlock, now_ms: int) -> None:
        """Look in the pool first, because it may hold a block that the engine has pruned.

        Args:
            context: The node's shared state, block pool and peers.
            request: The block hash and the peers to ask first.
            now_ms: The current time.
        """
        super().__init__(context, request.peers, now_ms)
        self._block_hash = request.block_hash
        self._last_rejoin_ms = now_ms + PASSES_MAX * REQUEST_TIMEOUT_MS
        """The time after which no peer is added again, so that silent peers let the fetch end."""
        pooled = self._pool.get(request.block_hash)
        if pooled is not None:
            self.is_done = True
            self._deliver((pooled,))

    def next_request(self, now_ms: int) -> PeerRequest | None:
        """Return a request that is due. While a peer is silent, the others are asked again."""
        is_only_waiting = bool(self._outstanding) and not self._peers_to_ask
        is_rejoin_due = self._rejoined_ms + REJOIN_INTERVAL_MS <= now_ms <= self._last_rejoin_ms
        if is_only_waiting and is_rejoin_due:
            self._rejoined_ms = now_ms
            self._add_connected_peers()
        return super().next_request(now_ms)

    def _make_request(self) -> Request:
        return messages.GetBlock(request_id=0, block_hash=self._block_hash)

    def _process_response(
        self, peer: PeerId, response: Response, now_ms: int
    ) -> list[FetchedBlock] | None:
        if not isinstance(response, messages.BlockResponse) or response.block is None:
            return None
        fetched = decode_and_match(self._core.chain_id, response.block)
        if fetched.block_hash != self._block_hash:
            raise BadResponse(f"expected block {self._block_hash.hex()}, got another block")
        return [fetched]


class ChainFetch(Fetch):
    """Fetches final blocks from a given height, as far as peers can prove them.

    The chain arrives in segments. A segment is a run of blocks from one peer, in one or more pages,
    that ends with a finalization certificate. The next segment is requested from the peer for which
    the fetch has waited the least in total, so fast peers supply most of the segments. A peer that
    times out, sends invalid data or has no more blocks is dropped from the pass.

    The request's ``target`` is a certificate which proves that more blocks exist. Without one, only
    a peer's claim suggests that they do, and the fetch has a single pass.
    """

    stagger_ms = 60_000  # Longer than any request takes, so only one peer is asked at a time.

    def __init__(self, context: FetchContext, request: ports.FetchChain, now_ms: int) -> None:
        """Start at the first missing height.

        Args:
            context: The node's shared state, block pool and peers.
            request: The first height to fetch and the peers to ask first.
            now_ms: The current time.
        """
        passes = 1 if request.target is None else PASSES_MAX
        super().__init__(context, request.peers, now_ms, passes)
        self._first_height = request.first
        """The height at which the current segment starts."""
        self._required_height = request.first - BACKLOG_BLOCKS_MAX
        """The height that must be executed before the next request is sent."""
        self._accepted_ms = now_ms
        """The time at which the last segment was accepted."""
        self._time_taken_ms: Counter[PeerId] = Counter()
        """The total time for which this fetch has waited for each peer."""
        self._asked_ms = now_ms
        """The time at which the latest request was sent."""
        self._segment = _Segment(started_ms=now_ms)
        """The current segment. No certificate covers its blocks yet."""
        self._segment_end: tuple[Block, Certificate] | None = None
        """The last block and the certificate of the segment that the caller is verifying."""

    def next_request(self, now_ms: int) -> PeerRequest | None:
        """Return a request that is due, unless execution is too far behind."""
        if not self.is_done and not self._outstanding and self._is_execution_behind():
            self.wake_ms = now_ms + BACKLOG_POLL_MS
            self.is_done = now_ms > self._accepted_ms + BACKLOG_WAIT_MS_MAX
            return None
        return super().next_request(now_ms)

    def _is_execution_behind(self) -> bool:
        if self._core.progress.height < self._required_height:
            return True
        return self._pool.weight_below(self._first_height) > BACKLOG_WEIGHT_MAX

    def _choose_peer(self, now_ms: int) -> PeerId:
        """Continue the segment with the same peer, or start an empty segment with the next one."""
        self._asked_ms = now_ms
        if self._segment.is_continued:
            self._segment.is_continued = False
            return self._peers_to_ask[0]
        self._segment = _Segment(started_ms=now_ms)
        return min(self._peers_to_ask, key=self._rank)

    def _rank(self, peer: PeerId) -> int:
        """Return the key by which peers are ordered. The peer with the lowest key is asked next.

        The key is the total time spent waiting for the peer. A peer that is not preferred starts
        with ``PREFERENCE_HANDICAP_MS``, and its total is multiplied by ``PREFERENCE_FACTOR``. The
        preferred peers therefore come first unless they are much slower.
        """
        taken_ms = self._time_taken_ms[peer]
        if peer in self._preferred_peers:
            return taken_ms
        return (taken_ms + PREFERENCE_HANDICAP_MS) * PREFERENCE_FACTOR

    def on_response(
        self, peer: PeerId, response: Response | None, now_ms: int
    ) -> Sequence[FetchedBlock] | None:
        """Record how long the peer took to respond, and then call :meth:`Fetch.on_response`.

        Args:
            peer: The peer that was asked.
            response: Its response, or None if the request failed or timed out.
            now_ms: The current time.

        Returns:
            The blocks whose transactions the caller must verify, or None if there are none.
        """
        self._time_taken_ms[peer] += now_ms - self._asked_ms
        return super().on_response(peer, response, now_ms)

    def _make_request(self) -> Request:
        first = self._first_height + len(self._segment.blocks)
        return messages.GetChain(request_id=0, first=first, count=CHAIN_BLOCKS_MAX)

    def _process_response(
        self, peer: PeerId, response: Response, now_ms: int
    ) -> list[FetchedBlock] | None:
        segment = self._segment.blocks
        if not isinstance(response, messages.ChainResponse) or not response.blocks:
            return None
        for data in response.blocks:
            segment.append(decode_and_match(self._core.chain_id, data))
            self._validate_last_link(segment)
        if response.certificate is None:
            self._segment.page_count += 1
            if now_ms >= self._segment.started_ms + SEGMENT_TIMEOUT_MS:
                log.warning("segment_timed_out", extra={"peer": peer.hex(), "blocks": len(segment)})
            elif self._segment.page_count < SEGMENT_PAGES_MAX:
                self._segment.is_continued = True
                self._peers_to_ask.appendleft(peer)  # The same peer sends the next page.
            return None
        # Blocks that were executed in the meantime need no proof. Their certificate might also
        # belong to an epoch that has ended, and would then fail verification.
        last = segment[-1]
        executed_height = self._core.progress.height
        if last.block.header.height > executed_height:
            self._verify_finalization(response.certificate, last.block_hash)
        self._segment_end = (last.block, response.certificate)
        return [fetched for fetched in segment if fetched.block.header.height > executed_height]

    def _validate_last_link(self, segment: Sequence[FetchedBlock]) -> None:
        """Check that the last block of a segment extends the block before it."""
        header = segment[-1].block.header
        expected_height = self._first_height + len(segment) - 1
        if header.height != expected_height:
            raise BadResponse(f"expected height {expected_height}, got {header.height}")
        if len(segment) > 1:
            parent = segment[-2]
            if parent.block.next_validators:
                raise BadResponse(f"block {header.height} is beyond the end of the epoch")
            if header.parent_hash != parent.block_hash:
                raise BadResponse(f"block {header.height} does not extend the previous block")

    def _verify_finalization(self, certificate: Certificate, digest: Digest) -> None:
        if certificate.kind is not VoteKind.FINALIZE or certificate.value.block_hash != digest:
            raise BadResponse("the certificate is not a finalization of the last block")
        core = self._core
        epoch = core.epochs.current
        try:
            verify_certificate(
                certificate, core.chain_id, epoch.validators, epoch.number, core.verify
            )
        except ConsensusError as error:
            raise BadResponse(str(error)) from error

    def accept(self, peer: PeerId, blocks: Sequence[PoolBlock], now_ms: int) -> None:
        """Deliver a verified segment, and continue with the next one unless the pool is full.

        Args:
            peer: The peer that sent the segment.
            blocks: The blocks from :meth:`on_response`, with their transactions verified.
            now_ms: The current time.
        """
        assert self._segment_end is not None
        last_block, certificate = self._segment_end
        self._outstanding.discard(peer)
        if not self._deliver(blocks):
            self.is_done = True
            return
        self._first_height = Height(max(last_block.header.height, self._core.progress.height) + 1)
        if last_block.next_validators:
            # The next segment is signed by a new validator set, which this node knows only after it
            # has executed this block.
            self._required_height = last_block.header.height
        else:
            self._required_height = self._first_height - BACKLOG_BLOCKS_MAX
        # After a successful segment, the fetch starts no further pass: it ends once every peer has
        # dropped out. Consensus starts a new fetch if blocks are still missing.
        self._passes_left = 0
        self._peers_to_ask.append(peer)  # This peer stays in the pass.
        if now_ms >= self._rejoined_ms + REJOIN_INTERVAL_MS:
            self._rejoined_ms = now_ms
            self._add_connected_peers()
        self.wake_ms = now_ms
        self._accepted_ms = now_ms
        # The engine finalizes the delivered blocks when it receives their certificate.
        self._core.post(ports.Received(peer, CertificateMessage((certificate,))))


def decode_and_match(chain_id: Digest, data: bytes) -> FetchedBlock:
    """Decode a block, and check that its body matches the hashes in its header.

    Raises:
        BadResponse: The parent certificate or the transactions do not match the header.
        LedgerError: The block is malformed, or its next validators do not match the header.
    """
    block = _decode_block(data)
    header = block.header
    validate_next_validators(header, block.next_validators)
    certificate_hash = ZERO_DIGEST
    if block.parent_certificate:
        certificate_hash = Digest(sha256(block.parent_certificate).digest())
        _decode_certificate(block.parent_certificate)  # Raises if the certificate is malformed.
    if certificate_hash != header.parent_certificate_hash:
        raise BadResponse("the parent certificate does not match the header")
    if len(block.transactions) != header.transaction_count:
        raise BadResponse("the number of transactions does not match the header")
    # Without this check, one page of tiny "transactions" would take half a second to hash.
    if len(block.transactions) * SIGNED_BYTES_MIN > len(data):
        raise BadResponse("the transactions are too short to be signed")
    wire_hashes = [wire_hash(wire) for wire in block.transactions]
    if transactions_root(wire_hashes) != header.transactions_root:
        raise BadResponse("the transactions do not match the header")
    return FetchedBlock(block_hash(chain_id, header), block)
