"""The intake: cheap checks before the signature, one result per item, nothing lost on the way."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from unittest.mock import ANY, patch

import pytest

from consensus.ports import PeerId
from ledger.errors import LedgerError
from ledger.instruments.accounts import SetKeys
from ledger.records import KeyWeight
from ledger.transaction import DecodedTransaction, decode_transaction, wire_hash
from ledger.values import DAY_MS, Digest, PublicKey, TimeMs, time_text
from node.admission import control, pipeline, queue
from node.admission.control import CONGESTED_SLOTS, QUEUE_DELAY_MS_MAX, RETRY_AFTER_S
from node.admission.pipeline import Admission
from node.admission.queue import SubmitResult
from node.core import mempool
from tests.unit.waiting import DEADLINE_S, NEVER_S
from tests.world.chain import Chain
from tests.world.genesis import GENESIS_TIME_MS
from tests.world.node import InlineVerifier, make_core, until
from tests.world.operations import pay, register

PEER = PeerId(b"p" * 32)
PAY = pay("bob", 1)
PAY_TWO = pay("bob", 2)


class Harness:
    """An admission pipeline on a test chain, with manual clocks and recorded callbacks."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._monkeypatch = monkeypatch
        self.chain = Chain()
        self.verifier = InlineVerifier()
        self.now_ms = GENESIS_TIME_MS
        self.monotonic_s = 1000.0
        """The monotonic clock of the code under test. Only the test advances it."""
        for module in (control, pipeline):
            monkeypatch.setattr(module, "monotonic", lambda: self.monotonic_s)
        self.published: list[tuple[list[bytes], PeerId | None]] = []
        self.penalties: list[str] = []
        self.mempool_sizes: list[int] = []
        """The size of the mempool after each group that added transactions."""
        core = make_core(self.chain)
        core.now_ms = lambda: TimeMs(self.now_ms)
        self.mempool = core.mempool
        self.admission = Admission(
            core,
            self.verifier,
            publish=lambda wires, source: self.published.append((list(wires), source)),
            penalize=lambda _, reason: self.penalties.append(reason),
            on_admitted=lambda: self.mempool_sizes.append(len(self.mempool)),
        )

    def set_limits(self, **limits: int) -> None:
        """Override constants of the admission package or the mempool for this test."""
        for name, value in limits.items():
            (module,) = [item for item in (control, pipeline, queue, mempool) if name in vars(item)]
            self._monkeypatch.setattr(module, name, value)

    def finalize(self, transaction: DecodedTransaction, height: int = 1) -> None:
        """Let the chain grow to a block of this height with the transaction."""
        self.chain.blocks(height - 1)
        self.chain.records.used_nonces.add_block(self.chain.next_time_ms, [transaction])
        self.chain.execute(transaction)

    def is_pending(self, wire: bytes) -> bool:
        return self.mempool.get(wire_hash(wire)) is not None

    def wire(self, sender: str = "alice", *, nonce: int | None = None) -> bytes:
        return self.chain.wire(sender, PAY, nonce=nonce)

    async def submit_one(self, wire: bytes) -> SubmitResult:
        (result,) = await self.admission.submit([wire])
        return result


@pytest.fixture
async def harness(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Harness]:
    monkeypatch.setattr(control, "RETRY_CAPACITY_WAIT_S_MAX", NEVER_S)
    harness = Harness(monkeypatch)
    task = asyncio.create_task(harness.admission.run())
    yield harness
    task.cancel()


def damaged(wire: bytes) -> bytes:
    """Flip a bit of the signature's S that keeps it below the group order."""
    return wire[:-32] + bytes([wire[-32] ^ 1]) + wire[-31:]


async def test_a_batch_has_one_result_per_item_in_order(harness: Harness) -> None:
    good = harness.wire()
    results = await harness.admission.submit(
        [good, b"\x90", damaged(harness.wire()), good, harness.wire()]
    )
    assert [(result.status, result.code) for result in results] == [
        ("accepted", None),
        ("rejected", "malformed_encoding"),
        ("rejected", "invalid_signature"),
        ("known", None),
        ("accepted", None),
    ]
    assert results[3].id == results[0].id
    assert [source for _, source in harness.published] == [None]
    assert harness.mempool_sizes == [2]


async def test_a_bad_signature_is_refused_and_not_remembered_against_the_sender(
    harness: Harness,
) -> None:
    """Anybody can post a bad signature under the id of another's transaction."""
    wire = harness.wire()
    result = await harness.submit_one(damaged(wire))
    assert result.code == "invalid_signature"
    assert result.id is not None
    assert harness.mempool.drop_reason(result.id) is None
    assert (await harness.submit_one(wire)).status == "accepted"


async def test_an_unregistered_sender_is_refused_before_the_signature_is_checked(
    harness: Harness,
) -> None:
    result = await harness.submit_one(damaged(harness.wire("mallory")))
    assert result.code == "account_unknown"
    assert harness.verifier.group_sizes == []


async def test_a_final_transaction_is_reported_with_its_height(harness: Harness) -> None:
    """Replaying a finalised transaction changes nothing and says where it is."""
    transaction = harness.chain.transaction("alice", PAY)
    harness.finalize(transaction, height=9)
    result = await harness.submit_one(transaction.wire)
    assert (result.status, result.height) == ("finalized", 9)


async def test_a_payment_that_was_final_long_ago_is_not_called_expired(harness: Harness) -> None:
    """Its nonce is forgotten by then. Who hears "expired" may sign anew, and pay twice."""
    transaction = harness.chain.transaction("alice", PAY)
    harness.finalize(transaction, height=9)
    harness.now_ms = transaction.transaction.until_ms + DAY_MS
    harness.chain.execute(time_ms=harness.now_ms)
    harness.chain.records.used_nonces.add_block(TimeMs(harness.now_ms), [])
    result = await harness.submit_one(transaction.wire)
    assert (result.status, result.height) == ("finalized", 9)


async def test_one_nonce_of_a_sender_belongs_to_one_transaction(harness: Harness) -> None:
    """Same nonce, two bodies: the second is refused while the first waits and once it is final."""
    final = harness.chain.transaction("alice", PAY_TWO, nonce=5)
    harness.finalize(final)
    assert (await harness.submit_one(harness.wire(nonce=5))).code == "nonce_used"
    await harness.submit_one(harness.chain.wire("alice", PAY_TWO, nonce=6))
    pending, rival = await harness.admission.submit(
        [harness.wire(nonce=7), harness.wire("bob", nonce=6)]
    )
    assert (pending.status, rival.status) == ("accepted", "accepted")
    assert (await harness.submit_one(harness.wire(nonce=6))).code == "nonce_reserved"
    both = [harness.wire(nonce=8), harness.chain.wire("alice", PAY_TWO, nonce=8)]
    assert [one.code for one in await harness.admission.submit(both)] == [None, "nonce_reserved"]


async def test_a_transaction_that_becomes_final_during_its_check_does_not_wait_again(
    harness: Harness,
) -> None:
    """A node that wakes up late must not offer final transactions as pending ones."""
    transaction = harness.chain.transaction("alice", PAY)
    harness.verifier.gate.clear()
    posting = asyncio.create_task(harness.submit_one(transaction.wire))
    await until(lambda: bool(harness.verifier.group_sizes))
    harness.finalize(transaction, height=4)
    harness.verifier.gate.set()
    result = await posting
    assert (result.status, result.height) == ("finalized", 4)
    assert len(harness.mempool) == 0


async def test_a_transaction_is_expired_once_a_final_block_is_later(harness: Harness) -> None:
    """What this node's clock says is not the last word: a leader elsewhere may still take it."""
    harness.now_ms = GENESIS_TIME_MS + 5_000
    wire = harness.chain.wire("alice", PAY, until_ms=GENESIS_TIME_MS)
    assert (await harness.submit_one(wire)).status == "accepted"
    wire = harness.chain.wire("alice", PAY, until_ms=GENESIS_TIME_MS - 1)
    result = await harness.submit_one(wire)
    assert result.code == "expired"
    assert time_text(GENESIS_TIME_MS - 1) in (result.detail or "")


async def test_a_temporary_refusal_says_when_to_try_again(harness: Harness) -> None:
    harness.set_limits(TRANSACTIONS_MAX=0)
    result = await harness.submit_one(harness.wire())
    assert (result.code, result.retry_after_s) == ("mempool_full", RETRY_AFTER_S)
    harness.admission.on_gossip(PEER, [harness.wire() for _ in range(9)])
    await until(lambda: harness.admission.rejected["mempool_full"] == 10)
    assert harness.penalties == [], "overload must not make honest validators ban each other"


async def test_overload_is_refused_before_signatures_pile_up(harness: Harness) -> None:
    harness.set_limits(BACKLOG_MAX=3, CAPACITY_WAIT_S_MAX=0)
    harness.verifier.gate.clear()
    harness.admission.on_gossip(PEER, [harness.wire() for _ in range(4)])
    result = await harness.submit_one(harness.wire())
    assert (result.code, result.retry_after_s) == ("mempool_full", RETRY_AFTER_S)
    harness.verifier.gate.set()
    await until(lambda: len(harness.mempool) == 4)
    assert (await harness.submit_one(harness.wire())).status == "accepted"


async def test_a_request_waits_for_room_before_it_is_refused(harness: Harness) -> None:
    """Refused at once, all would come back together and be refused again."""
    harness.set_limits(BACKLOG_MAX=3, CAPACITY_WAIT_S_MAX=int(NEVER_S))
    harness.admission.on_gossip(PEER, [harness.wire() for _ in range(4)])
    assert (await harness.submit_one(harness.wire())).status == "accepted"
    assert not harness.admission.rejected


async def test_who_comes_back_when_it_was_told_gets_the_next_room(harness: Harness) -> None:
    """Coming too early earns nothing, and whoever is within its share waits behind nobody."""
    harness.set_limits(ADMISSION_LIMIT_MIN=2, CAPACITY_WAIT_S_MAX=0)
    harness.mempool.set_weights({"bank": 1, "regulator": 1})
    await harness.admission.submit([harness.wire(), harness.wire()])
    wire = harness.wire()
    async with asyncio.timeout(DEADLINE_S):
        for _ in range(2):
            assert (await harness.submit_one(wire)).retry_after_s == RETRY_AFTER_S
        harness.now_ms += 1000 * RETRY_AFTER_S
        back = asyncio.create_task(harness.submit_one(wire))
        assert (await harness.submit_one(harness.wire("regulator"))).status == "accepted"
        assert (await harness.submit_one(harness.wire())).code == "mempool_full"
        assert not back.done()
        first, _, third = (entry.transaction for entry in harness.mempool.oldest(3))
        harness.mempool.remove_finalized([first, third], TimeMs(harness.now_ms))
        assert (await back).status == "accepted"


async def test_a_large_request_that_comes_back_does_not_stand_in_the_door(harness: Harness) -> None:
    """It takes whatever room there is first, and does so once."""
    harness.set_limits(ADMISSION_LIMIT_MIN=2, CAPACITY_WAIT_S_MAX=0)
    async with asyncio.timeout(DEADLINE_S):
        for code in ("mempool_full", "malformed_encoding", "mempool_full"):
            assert (await harness.admission.submit([b"a", b"b", b"c"]))[-1].code == code
            harness.now_ms += 1000 * RETRY_AFTER_S


async def test_whom_the_door_let_in_is_not_refused_for_what_peers_brought_meanwhile(
    harness: Harness,
) -> None:
    harness.set_limits(TRANSACTIONS_MAX=8)
    harness.mempool.set_weights({"bank": 1, "regulator": 3})
    posting = asyncio.create_task(harness.submit_one(harness.wire()))
    await asyncio.sleep(0)
    harness.admission.on_gossip(PEER, [harness.wire() for _ in range(4)])
    assert (await posting).status == "accepted"


async def test_copies_of_one_transaction_take_a_place_each(harness: Harness) -> None:
    harness.set_limits(BACKLOG_MAX=3, CAPACITY_WAIT_S_MAX=0, GROUP_TRANSACTIONS=1)
    harness.verifier.gate.clear()
    copies = asyncio.create_task(harness.admission.submit([harness.wire()] * 9))
    await until(lambda: bool(harness.verifier.group_sizes))
    async with asyncio.timeout(DEADLINE_S):
        assert (await harness.submit_one(harness.wire())).code == "mempool_full"
    copies.cancel()


async def test_the_quota_of_a_sender_holds_within_a_group(harness: Harness) -> None:
    """Peers have little more room, and would have to fetch the rest."""
    harness.set_limits(GROUP_TRANSACTIONS=3, SENDER_TRANSACTIONS_MAX=2)
    await harness.admission.submit([harness.wire() for _ in range(6)])
    assert len(harness.mempool) == 2


async def test_what_is_not_let_in_is_not_even_decoded(harness: Harness) -> None:
    """Overload must not be paid with the time that what was let in needs."""
    harness.set_limits(CAPACITY_WAIT_S_MAX=0, ADMISSION_LIMIT_MIN=2)
    harness.mempool.set_weights({"bank": 1, "regulator": 1})
    results = await harness.admission.submit(
        [harness.wire(), harness.wire(), harness.wire(), b"\x90"]
    )
    full = SubmitResult(None, "rejected", "mempool_full", ANY, None, RETRY_AFTER_S)
    assert [result.status for result in results[:2]] == ["accepted", "accepted"]
    assert results[2:] == [full, full]
    assert harness.admission.rejected == {"mempool_full": 2}
    assert sum(harness.verifier.group_sizes) == 2


async def test_peers_are_not_kept_out_by_the_door(harness: Harness) -> None:
    """Validators that refuse each other's transactions must fetch them for every block."""
    harness.set_limits(ADMISSION_LIMIT_MIN=2)
    harness.admission.on_gossip(PEER, [harness.wire() for _ in range(5)])
    await until(lambda: len(harness.mempool) == 5)


async def test_a_line_that_takes_too_long_lets_nobody_in(harness: Harness) -> None:
    """A node that cannot keep up with the checks says so instead of keeping its clients waiting."""
    harness.set_limits(CAPACITY_WAIT_S_MAX=0)
    harness.verifier.gate.clear()
    harness.mempool.set_weights({"bank": 1, "regulator": CONGESTED_SLOTS})
    waiting = []
    for _ in range(2):  # one in check, one in line
        waiting.append(asyncio.create_task(harness.submit_one(harness.wire())))
        for _ in range(5):
            await asyncio.sleep(0)
    harness.now_ms += QUEUE_DELAY_MS_MAX + 1
    assert (await harness.submit_one(harness.wire())).code == "mempool_full"
    waiting.append(asyncio.create_task(harness.submit_one(harness.wire("regulator"))))
    await asyncio.sleep(0)
    harness.verifier.gate.set()
    for each in waiting:
        assert (await each).status == "accepted"
    assert (await harness.submit_one(harness.wire())).status == "accepted"


async def test_an_organisation_below_its_share_is_let_in_at_any_time(harness: Harness) -> None:
    """Whoever fills the mempool keeps nobody out who wants a fair part of it."""
    harness.set_limits(CAPACITY_WAIT_S_MAX=0, ADMISSION_LIMIT_MIN=4)
    harness.mempool.set_weights({"bank": 1, "regulator": 1})
    await harness.admission.submit([harness.wire() for _ in range(4)])
    assert (await harness.submit_one(harness.wire())).code == "mempool_full"
    for _ in range(2):
        assert (await harness.submit_one(harness.wire("regulator"))).status == "accepted"
    assert (await harness.submit_one(harness.wire("regulator"))).code == "mempool_full"
    assert (await harness.submit_one(harness.wire("mallory"))).code == "mempool_full"


async def test_gossip_is_verified_admitted_and_passed_on_with_its_source(harness: Harness) -> None:
    wires = [harness.wire() for _ in range(3)]
    harness.admission.on_gossip(PEER, wires + wires[:1])
    harness.admission.on_gossip(PEER, wires[1:])
    await until(lambda: len(harness.mempool) == 3)
    assert harness.published == [(wires, PEER)]
    assert harness.verifier.group_sizes == [3]


async def test_a_peer_that_sends_rubbish_is_penalised(harness: Harness) -> None:
    harness.admission.on_gossip(PEER, [b"\xc1", damaged(harness.wire())])
    await until(lambda: len(harness.penalties) == 2)
    assert harness.penalties == ["malformed_encoding", "invalid_signature"]
    assert len(harness.mempool) == 0


async def test_what_a_proposal_needs_is_checked_before_the_rest(harness: Harness) -> None:
    wires = [harness.wire() for _ in range(5)]
    harness.admission.on_gossip(PEER, wires)
    await harness.admission.prioritize([wire_hash(wires[4]), wire_hash(wires[3])])
    assert harness.is_pending(wires[4])
    assert harness.verifier.group_sizes[0] == 2
    await until(lambda: len(harness.mempool) == 5)
    assert sum(harness.verifier.group_sizes) == 5


async def test_what_a_proposal_needs_is_taken_from_the_line_of_own_ones_too(
    harness: Harness,
) -> None:
    """A client may post to several nodes; where its transaction waits, a block must not wait."""
    harness.set_limits(GROUP_TRANSACTIONS=2)
    harness.admission.on_gossip(PEER, [harness.wire() for _ in range(50)])
    posted = harness.wire()
    posting = asyncio.create_task(harness.submit_one(posted))
    await asyncio.sleep(0)
    assert not harness.is_pending(posted)
    await harness.admission.prioritize([wire_hash(posted)])
    assert harness.is_pending(posted)
    assert len(harness.mempool) < 50
    assert (await posting).status == "accepted"


async def test_posts_that_come_in_together_are_checked_together(harness: Harness) -> None:
    """A hand-over to the verifying thread costs as much as a signature."""
    wires = [harness.wire() for _ in range(9)]
    wires[4] = damaged(wires[4])
    results = await asyncio.gather(*(harness.submit_one(wire) for wire in wires))
    assert harness.verifier.group_sizes == [9]
    assert [result.status for result in results] == ["accepted"] * 4 + ["rejected"] + [
        "accepted"
    ] * 4
    assert (len(harness.published), harness.mempool_sizes) == (1, [8])


async def test_no_transaction_is_measured_by_itself(harness: Harness) -> None:
    """A look at the clock is a system call: one for each would cost more than what it measures."""
    looks = []
    for count in (10, 100):
        with patch.object(time, "thread_time", wraps=time.thread_time) as clock:
            results = await harness.admission.submit([harness.wire() for _ in range(count)])
        assert {result.status for result in results} == {"accepted"}
        looks.append(clock.call_count)
    assert looks[0] == looks[1] > 0


async def test_a_full_group_does_not_wait_for_the_one_before(harness: Harness) -> None:
    """The verifying thread has the next one when it needs it; what trickles in is gathered."""
    harness.set_limits(GROUP_TRANSACTIONS=3)
    sizes = harness.verifier.group_sizes

    async def post(count: int) -> None:
        wires = [harness.wire() for _ in range(count)]
        posts.extend(asyncio.create_task(harness.submit_one(wire)) for wire in wires)
        for _ in range(5):
            await asyncio.sleep(0)

    harness.verifier.gate.clear()
    posts: list[asyncio.Task[SubmitResult]] = []
    await post(1)
    await post(2)
    assert sizes == [1]
    await post(1)
    assert sizes == [1, 3]
    await post(7)
    assert sizes == [1, 3]
    harness.verifier.gate.set()
    assert {result.status for result in await asyncio.gather(*posts)} == {"accepted"}
    assert sizes == [1, 3, 3, 3, 1]


async def test_transactions_of_peers_go_first_but_not_for_ever(harness: Harness) -> None:
    """Peers propose theirs soon, so own ones fill the groups; a flood of gossip lets some in."""
    harness.set_limits(GROUP_TRANSACTIONS=4, LOCAL_SHARE_DIVISOR=4)
    own, heard = [harness.wire() for _ in range(6)], [harness.wire() for _ in range(7)]
    harness.admission.on_gossip(PEER, heard)
    await harness.admission.submit(own)
    order = [entry.transaction.wire for entry in harness.mempool.oldest(100)]
    assert "".join("o" if wire in own else "p" for wire in order) == "pppopppopoooo"


async def test_arrival_waits_on_while_some_are_being_checked(harness: Harness) -> None:
    """Others that come meanwhile are not what is waited for."""
    harness.verifier.gate.clear()
    wire = harness.wire()
    harness.admission.on_gossip(PEER, [wire])
    waiting = asyncio.create_task(harness.admission.wait_until_pending([wire_hash(wire)], 0.001))
    in_vain = asyncio.create_task(harness.admission.wait_until_pending([Digest(bytes(32))], 0.001))
    await asyncio.sleep(0)
    harness.monotonic_s += 1
    async with asyncio.timeout(DEADLINE_S):
        await in_vain
        assert not waiting.done()
        harness.verifier.gate.set()
        await waiting
    assert harness.is_pending(wire)


async def test_a_caller_that_leaves_takes_nothing_back(harness: Harness) -> None:
    wire = harness.wire()
    leaving = asyncio.create_task(harness.submit_one(wire))
    await asyncio.sleep(0)
    leaving.cancel()
    await until(lambda: harness.is_pending(wire))


async def test_a_flood_of_refused_transactions_is_dropped_unseen_and_charged_to_nobody(
    harness: Harness,
) -> None:
    """Who passed them on could not know that they would come too late."""
    harness.set_limits(PEER_REJECTIONS_PER_S=10)
    expired = [harness.chain.wire("alice", PAY, until_ms=GENESIS_TIME_MS - 1) for _ in range(25)]
    harness.admission.on_gossip(PEER, expired)
    await until(lambda: harness.admission.rejected["expired"] == 25)
    harness.admission.on_gossip(PEER, [harness.wire()])
    assert harness.admission.rejected["gossip_rate_limited"] == 1
    harness.admission.on_gossip(PeerId(b"q" * 32), [harness.wire()])
    await until(lambda: len(harness.mempool) == 1)
    assert harness.penalties == []


async def test_the_gossip_queue_is_bounded(harness: Harness) -> None:
    harness.set_limits(GOSSIP_QUEUE_MAX=2)
    harness.admission.on_gossip(PEER, [harness.wire() for _ in range(5)])
    assert harness.admission.rejected["gossip_queue_full"] == 3


async def test_arrival_ends_when_the_last_transaction_is_pending(harness: Harness) -> None:
    wire = harness.wire()
    digest = wire_hash(wire)
    waiting = asyncio.create_task(harness.admission.wait_until_pending([digest], NEVER_S))
    await asyncio.sleep(0)
    await harness.submit_one(wire)
    async with asyncio.timeout(DEADLINE_S):
        await waiting
    assert harness.is_pending(wire)


async def test_what_comes_while_a_proposal_waits_does_not_wait_for_its_turn(
    harness: Harness,
) -> None:
    """A proposal may overtake the gossip of its transactions, and the line may be long."""
    harness.set_limits(GROUP_TRANSACTIONS=2)
    late = harness.wire()
    waiting = asyncio.create_task(harness.admission.wait_until_pending([wire_hash(late)], NEVER_S))
    await asyncio.sleep(0)
    harness.admission.on_gossip(PEER, [*(harness.wire() for _ in range(200)), late])
    async with asyncio.timeout(DEADLINE_S):
        await waiting
    assert harness.is_pending(late)
    assert len(harness.mempool) < 200


async def test_transactions_of_a_block_are_verified_only_if_they_are_not_pending(
    harness: Harness,
) -> None:
    pending, fresh = harness.wire(), harness.wire()
    await harness.submit_one(pending)
    before = sum(harness.verifier.group_sizes)
    decoded = await harness.admission.decode_and_verify([pending, fresh])
    assert [transaction.wire for transaction in decoded] == [pending, fresh]
    assert sum(harness.verifier.group_sizes) == before + 1


async def test_a_block_with_a_bad_signature_is_refused(harness: Harness) -> None:
    with pytest.raises(LedgerError, match="signature is not valid"):
        await harness.admission.decode_and_verify([damaged(harness.wire())])


async def seen_between_turns(work: Awaitable[object], count: Callable[[], int]) -> set[int]:
    """Return the counts that another task sees while this work is done."""
    working, seen = asyncio.ensure_future(work), set()
    while not working.done():
        seen.add(count())
        await asyncio.sleep(0)
    await working
    return seen


async def test_large_transactions_are_examined_in_turns_of_their_own(harness: Harness) -> None:
    """A stranger's batch full of keys held the loop for 1.5 s."""
    posting = harness.admission.submit([bytes([n]) * 60_000 for n in range(3)])
    assert {1, 2} <= await seen_between_turns(posting, harness.admission.rejected.total)


async def test_a_fetched_block_of_few_large_transactions_is_decoded_in_turns(
    harness: Harness,
) -> None:
    large = [pay("bob", 1, "€" * 110)] * 100
    fetching = harness.admission.decode_and_verify(
        [harness.chain.wire("alice", *large) for _ in range(3)]
    )
    with patch("node.admission.pipeline.decode_transaction", wraps=decode_transaction) as decode:
        assert 2 in await seen_between_turns(fetching, lambda: decode.call_count)


async def test_no_key_is_checked_for_a_stranger(harness: Harness) -> None:
    """Whether it has no account, names that of another, or repeats what another has signed."""
    own, forged, copied = (harness.chain.wire(x, register("dave")) for x in ("eve", "bank", "bank"))
    assert (await harness.submit_one(copied)).status == "accepted"
    with patch("ledger.instruments.accounts.validate_public_key") as check:
        results = await harness.admission.submit([own, damaged(forged), copied])
    assert [one.code for one in results] == ["account_unknown", "invalid_signature", None]
    check.assert_not_called()


async def test_weak_keys_are_refused_though_signed_and_in_turns(harness: Harness) -> None:
    harness.set_limits(SLICE_BYTES=1)
    weak = SetKeys(None, (KeyWeight(PublicKey(bytes(32)), 1),), 1, 1)
    with patch("ledger.instruments.accounts.validate_public_key"):
        wires = [harness.chain.wire("alice", weak, PAY) for _ in range(3)]
    assert {1, 2} <= await seen_between_turns(
        harness.admission.submit(wires), harness.admission.rejected.total
    )
    harness.admission.on_gossip(PEER, wires)
    await until(lambda: harness.penalties == ["weak_public_key"] * 3)
    with pytest.raises(LedgerError, match="prime order"):
        await harness.admission.decode_and_verify(wires)
