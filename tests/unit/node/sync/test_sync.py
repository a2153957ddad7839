"""Fetched blocks are always verified, and dishonest or slow peers are replaced by others."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from itertools import count
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from consensus.messages import CertificateMessage
from consensus.ports import (
    BlockReceived,
    FetchBlock,
    FetchChain,
    Input,
    PeerId,
    Received,
    RequestVerification,
)
from ledger.block import Block
from ledger.transaction import wire_hash
from ledger.values import ZERO_DIGEST, Epoch, Height, StrictDecoder, TimeMs, encode
from node.admission.pipeline import Admission
from node.blocks.pool import BlockPool
from node.sync import fetcher, fetches, server
from node.sync.fetcher import Fetcher
from node.sync.fetches import FetchContext
from node.sync.server import SyncServer
from p2p.errors import RequestError
from p2p.messages import (
    BlockResponse,
    ChainResponse,
    GetBlock,
    GetChain,
    GetTransactions,
    Request,
    Response,
    Transactions,
)
from tests.world.chain import Chain
from tests.world.genesis import make_network
from tests.world.node import DEADLINE_S, InlineVerifier, make_core

HONEST = PeerId(b"h" * 32)
LIAR = PeerId(b"l" * 32)


Behaviour = Callable[[Request], Response | None]

decode_block = StrictDecoder(Block, 2**21).decode


def make_server(chain: Chain, send: Callable[[PeerId, Response], None] | None = None) -> SyncServer:
    return SyncServer(make_core(chain), BlockPool(must_retain=lambda *_: True), send or Mock())


@dataclass
class Harness:
    """A node at height 0 that fetches from scripted peers. The honest peer serves ``source``."""

    source: Chain = field(default_factory=lambda: Chain(make_network()))
    peers: dict[PeerId, Behaviour] = field(default_factory=dict)
    posted: list[Input] = field(default_factory=list)
    penalties: list[tuple[PeerId, str]] = field(default_factory=list)
    verifier: InlineVerifier = field(default_factory=InlineVerifier)
    tasks: set[asyncio.Task[None]] = field(default_factory=set)
    executes_blocks: bool = True
    """Whether a segment is executed as soon as its certificate arrives."""
    unresponsive: set[PeerId] = field(default_factory=set)
    """The peers whose requests never complete."""

    def __post_init__(self) -> None:
        # The source chain is still at its genesis here, so the node starts at height 0.
        self.core = make_core(self.source, post=self._post)
        self.pool = BlockPool(must_retain=lambda *_: True)
        admission = Admission(
            self.core, self.verifier, publish=Mock(), penalize=Mock(), on_admitted=Mock()
        )
        context = FetchContext(core=self.core, pool=self.pool, peers=self)
        self.fetcher = Fetcher(context, admission, self._send_request, self._spawn)
        self.honest: Behaviour = make_server(self.source).respond
        self.peers[HONEST] = self.honest

    def connected(self) -> list[PeerId]:
        return list(self.peers)

    def penalize(self, peer: PeerId, reason: str) -> None:
        self.penalties.append((peer, reason))

    async def _send_request(self, peer: PeerId, message: Request, timeout_s: float) -> Response:
        if peer in self.unresponsive:
            await asyncio.Event().wait()
        response = self.peers[peer](message)
        if response is None:
            raise RequestError("gone")
        return response

    def _spawn(self, _key: object, work: Coroutine[Any, Any, None]) -> None:
        self.tasks.add(asyncio.create_task(work))

    def _post(self, event: Input) -> None:
        self.posted.append(event)
        if isinstance(event, Received) and self.executes_blocks:
            for block in self.pool:
                self.mark_executed(block.header.height, is_boundary=block.is_boundary)
            self.pool.prune(self.core.progress.height)

    def mark_executed(self, height: Height, *, is_boundary: bool) -> None:
        """Advance the node's height and epoch. The validator set stays the same in these tests."""
        self.core.progress.height = max(self.core.progress.height, height)
        if is_boundary:
            epoch = self.core.epochs.current
            self.core.epochs.current = dataclasses.replace(epoch, number=Epoch(epoch.number + 1))

    def heights(self) -> list[int]:
        """Return the heights of the blocks that were delivered to the engine."""
        return [event.header.height for event in self.posted if isinstance(event, BlockReceived)]

    async def sync(self, liar: Behaviour | None = None) -> list[int]:
        """Fetch the chain, asking ``liar`` first if given, and return the delivered heights."""
        if liar is not None:
            self.peers = {LIAR: liar, **self.peers}
        async with asyncio.timeout(DEADLINE_S):
            await self.fetcher.fetch_chain(
                FetchChain(Height(self.core.progress.height + 1), None, (LIAR, HONEST))
            )
        return self.heights()


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Harness:
    """Return a harness whose source closed epoch 0 with block 4 and is at block 6."""
    monkeypatch.setattr(fetches, "ROUND_PAUSE_MS", 0)
    monkeypatch.setattr(fetcher, "GOSSIP_GRACE_S", 0.0)
    # The clock advances by 1 ms per reading, so a busy machine cannot make a peer look slow.
    monkeypatch.setattr(fetcher, "_monotonic_ms", count().__next__)
    found = Harness()
    for _ in range(3):
        found.source.block(found.source.anchor(), found.source.anchor())
    found.source.add_boundary(found.source.members.members)
    for _ in range(2):
        found.source.block(found.source.anchor())
    return found


ALL = [1, 2, 3, 4, 5, 6]


async def test_the_whole_chain_is_fetched_with_a_certificate_for_each_epoch(
    harness: Harness,
) -> None:
    """A segment stops at a boundary block, and the next one waits until that block is executed."""
    assert await harness.sync() == ALL
    messages = [event.message for event in harness.posted if isinstance(event, Received)]
    proofs = [cast("CertificateMessage", message).certificates[0] for message in messages]
    assert [proof.epoch for proof in proofs] == [0, 1]
    assert harness.penalties == []


# --- Dishonest and slow peers ---------------------------------------------------------------------

Edit = Callable[[Block], Block]


def edited(position: int, edit: Edit) -> Callable[[Harness, ChainResponse], Response]:
    """Return a function that changes one block of a response."""

    def lie(_: Harness, response: ChainResponse) -> Response:
        blocks = list(response.blocks)
        blocks[position] = encode(edit(decode_block(blocks[position])))
        return replace(response, blocks=tuple(blocks))

    return lie


def with_signature_flipped(block: Block) -> Block:
    wire = block.transactions[0]
    forged = wire[:-1] + bytes([wire[-1] ^ 1])
    return replace(block, transactions=[forged, *block.transactions[1:]])


def with_other_time(block: Block) -> Block:
    return replace(block, header=replace(block.header, time_ms=TimeMs(block.header.time_ms + 1)))


def unsigned(_: Harness, response: ChainResponse) -> Response:
    """Serve blocks with a certificate that no quorum signed."""
    assert response.certificate is not None
    signatures = bytes(len(response.certificate.signatures))
    return replace(response, certificate=replace(response.certificate, signatures=signatures))


def beyond_the_epoch(harness: Harness, _: ChainResponse) -> Response:
    """Serve a segment that continues past the boundary block."""
    chain = harness.source.chain
    blocks = tuple(encode(block) for block in chain.blocks(1, 6))
    return ChainResponse(0, blocks, chain.certificate(Height(6)), 6)


@pytest.mark.parametrize(
    "lie",
    [
        edited(2, with_signature_flipped),
        edited(2, with_other_time),
        edited(2, lambda block: replace(block, transactions=[])),
        edited(2, lambda block: replace(block, parent_certificate=b"none")),
        edited(3, lambda block: replace(block, next_validators=())),
        edited(3, lambda block: replace(block, next_validators=block.next_validators[1:])),
        unsigned,
        beyond_the_epoch,
    ],
)
async def test_a_peer_that_sends_an_invalid_segment_is_penalized_and_replaced(
    harness: Harness, lie: Callable[[Harness, ChainResponse], Response]
) -> None:
    def dishonest(request: Request) -> Response:
        return lie(harness, cast("ChainResponse", harness.honest(request)))

    assert await harness.sync(dishonest) == ALL
    assert harness.penalties == [(LIAR, "bad_response")]


async def test_a_peer_with_fewer_blocks_than_it_claims_is_skipped_without_a_penalty(
    harness: Harness,
) -> None:
    assert await harness.sync(lambda _: ChainResponse(0, (), None, 10**9)) == ALL
    assert harness.penalties == []


async def test_a_peer_that_stops_responding_half_way_is_replaced(harness: Harness) -> None:
    def half(request: Request) -> Response | None:
        if not isinstance(request, GetChain) or request.first > 2:
            return None
        return harness.honest(replace(request, count=2))

    assert await harness.sync(half) == ALL


async def test_a_slow_peer_is_replaced_by_a_faster_one(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer that feeds one block at a time does not set the pace."""
    monkeypatch.setattr(fetches, "SLOW_SEGMENT_MS", -1)
    request_count = 0

    def one_by_one(request: Request) -> Response | None:
        nonlocal request_count
        request_count += 1
        return harness.honest(replace(cast("GetChain", request), count=1))

    await harness.sync(one_by_one)
    assert request_count == 1


async def test_pages_without_a_certificate_are_limited_and_discarded(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fetches, "SEGMENT_PAGES_MAX", 2)
    request_count = 0

    def unproven(request: Request) -> Response:
        nonlocal request_count
        request_count += 1
        response = harness.honest(replace(cast("GetChain", request), count=1))
        return replace(cast("ChainResponse", response), certificate=None)

    del harness.peers[HONEST]
    assert await harness.sync(unproven) == []
    assert list(harness.pool) == []
    assert request_count == 2 * fetches.ROUNDS_MAX


@pytest.mark.parametrize(("ahead", "expected"), [(2, [1, 2]), (64, [1, 2, 3, 4])])
async def test_fetching_pauses_when_execution_falls_behind(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, ahead: int, expected: list[int]
) -> None:
    """It also pauses at an unexecuted boundary block, because the next set is not installed yet."""
    monkeypatch.setattr(fetches, "BACKLOG_BLOCKS_MAX", ahead)
    monkeypatch.setattr(fetches, "BACKLOG_WAIT_MS_MAX", 0)
    harness.executes_blocks = False
    harness.peers[HONEST] = lambda request: harness.honest(replace(request, count=1))
    assert await harness.sync() == expected
    assert harness.penalties == []


async def test_a_segment_that_was_executed_in_the_meantime_causes_no_penalty(
    harness: Harness,
) -> None:
    """Its epoch may have ended, so its certificate would not match the current set."""

    def late(request: Request) -> Response | None:
        response = harness.honest(request)
        if harness.core.progress.height == 0:
            harness.mark_executed(Height(4), is_boundary=True)
        return response

    harness.peers = {HONEST: late}
    assert await harness.sync() == [5, 6]
    assert harness.penalties == []
    # Executed blocks are not verified again, or a late peer could waste CPU time with forged ones.
    assert sum(harness.verifier.group_sizes) == 2


# --- Single blocks and transactions ---------------------------------------------------------------


async def test_a_block_with_the_wrong_hash_is_rejected_and_fetched_from_another_peer(
    harness: Harness,
) -> None:
    wanted = harness.source.chain.require_executed(1).block_hash
    other = encode(harness.source.chain.block(Height(2)))
    harness.peers = {LIAR: lambda _: BlockResponse(0, other), **harness.peers}
    await harness.fetcher.fetch_block(FetchBlock(wanted, (LIAR,)))
    assert harness.penalties == [(LIAR, "bad_response")]
    assert harness.heights() == [1]


async def test_an_unresponsive_peer_delays_a_block_fetch_only_briefly(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Larger clock steps reach the stagger delay sooner.
    monkeypatch.setattr(fetcher, "_monotonic_ms", count(step=25).__next__)
    harness.unresponsive.add(LIAR)
    harness.peers = {LIAR: lambda _: None, **harness.peers}
    wanted = harness.source.chain.require_executed(1).block_hash
    async with asyncio.timeout(DEADLINE_S):
        await harness.fetcher.fetch_block(FetchBlock(wanted, (LIAR,)))
    assert harness.heights() == [1]


async def test_fetched_transactions_must_match_the_requested_hashes(harness: Harness) -> None:
    digest, block, _, _ = harness.source.steps[1]
    missing = dict(enumerate(map(wire_hash, block.transactions)))
    swapped = Transactions(0, tuple(block.transactions[::-1]))
    harness.peers = {LIAR: lambda _: swapped, **harness.peers}
    request = RequestVerification(digest, block.header, None, LIAR)
    found = await harness.fetcher.fetch_transactions(request, missing)
    assert {item.wire for item in found.values()} == set(block.transactions)
    assert harness.penalties == [(LIAR, "bad_response")]


# --- Serving requests -----------------------------------------------------------------------------


def test_requests_for_invalid_indexes_or_unknown_blocks_get_empty_responses(
    harness: Harness,
) -> None:
    """Indexes must ascend, so a small request cannot produce a huge response."""
    respond, (digest, block, _, _) = harness.honest, harness.source.steps[2]
    assert respond(GetTransactions(7, digest, (1,))) == Transactions(7, (block.transactions[1],))
    for indexes in ((0, 0), (0,) * 4096, (1, 0), (2,), (0, 4095)):
        assert respond(GetTransactions(1, digest, indexes)) == Transactions(1, ())
    assert respond(GetTransactions(1, ZERO_DIGEST, (0,))) == Transactions(1, ())
    assert respond(GetBlock(1, ZERO_DIGEST)) == BlockResponse(1, None)
    assert respond(GetChain(1, 10**9, 64)) == ChainResponse(1, (), None, 6)


def test_responses_never_exceed_the_size_of_a_frame(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A segment is cut at an earlier certificate, and an oversized block is not sent."""
    respond, steps = harness.honest, harness.source.steps[2:5]
    blocks = tuple(encode(step.block) for step in steps)
    assert respond(GetChain(1, 2, 64)) == ChainResponse(1, blocks, steps[-1].certificate, 6)
    monkeypatch.setattr(server, "RESPONSE_BYTES_MAX", len(blocks[0]) + 10)
    assert respond(GetChain(1, 2, 64)) == ChainResponse(1, blocks[:1], steps[0].certificate, 6)
    monkeypatch.setattr(server, "RESPONSE_BYTES_MAX", 100)
    monkeypatch.setattr(server, "BLOCK_BYTES_MAX", 100)
    assert respond(GetBlock(1, steps[0].digest)) == BlockResponse(1, None)
    assert respond(GetTransactions(1, steps[0].digest, (0, 1))) == Transactions(1, ())


async def test_a_busy_peer_is_rate_limited_without_delaying_other_peers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The cooldown is nine times the duration of a response, and survives a reconnection."""
    now_s, served = 0.0, []

    def send(peer: PeerId, response: Response) -> None:
        nonlocal now_s
        served.append((peer, response.request_id))
        now_s += 1.0

    async def yield_to_server() -> None:
        for _ in range(20):
            await asyncio.sleep(0)

    monkeypatch.setattr(server, "time", SimpleNamespace(monotonic=lambda: now_s))
    busy_peer, quiet_peer = PeerId(b"g" * 32), PeerId(b"m" * 32)
    sync_server = make_server(Chain(), send)
    serving = asyncio.create_task(sync_server.run())
    for number in range(server.QUEUED_REQUESTS_MAX + 2):
        sync_server.on_request(busy_peer, GetBlock(number, ZERO_DIGEST))
    await yield_to_server()
    assert served == [(busy_peer, 2)], "the oldest requests were dropped"
    sync_server.on_disconnected(busy_peer)
    sync_server.on_request(busy_peer, GetBlock(50, ZERO_DIGEST))
    sync_server.on_request(quiet_peer, GetBlock(1, ZERO_DIGEST))
    await yield_to_server()
    assert served[1:] == [(quiet_peer, 1)]
    now_s = 10.0
    sync_server.on_request(quiet_peer, GetBlock(2, ZERO_DIGEST))
    await yield_to_server()
    assert served[2:] == [(busy_peer, 50), (quiet_peer, 2)]
    serving.cancel()
