"""The contents of admission results, and the consequences of each result for a peer."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any
from unittest.mock import ANY, Mock, patch

import msgspec
import pytest

from consensus.ports import PeerId
from ledger.crypto import SignatureItem
from ledger.errors import InvalidSignature
from ledger.instruments import accounts
from ledger.instruments.accounts import SetKeys, SetStatus
from ledger.records import AccountStatus, KeyWeight
from ledger.transaction import TRANSACTION_TAG, DecodedTransaction, decode_transaction
from ledger.values import PublicKey, encode
from ledger.weight import IDEMPOTENCY_KEY_WEIGHT, size_weight
from node.admission import control
from node.admission.control import RETRY_AFTER_S
from node.admission.keys import KeyValidator
from node.admission.pipeline import Admission
from node.admission.queue import SubmitResult
from node.core import mempool
from node.core.clock import CpuTimers
from tests.support.chain import Chain
from tests.support.genesis import GENESIS_TIME_MS, address, key_weight, make_key
from tests.support.node import InlineVerifier, make_core, running, until
from tests.support.operations import pay, register

PEER = PeerId(b"p" * 32)


class RecordingVerifier(InlineVerifier):
    """Also records whether each group of signatures was urgent."""

    def __init__(self) -> None:
        super().__init__()
        self.urgencies: list[bool] = []

    async def verify(self, items: Sequence[SignatureItem], *, urgent: bool = False) -> list[bool]:
        self.urgencies.append(urgent)
        return await super().verify(items)


class Pipeline:
    """An admission pipeline whose callbacks are mocks."""

    def __init__(self) -> None:
        self.chain = Chain()
        self.core = make_core(self.chain)
        self.verifier = RecordingVerifier()
        self.penalize = Mock()
        self.on_admitted = Mock()
        self.admission = Admission(
            self.core,
            self.verifier,
            publish=Mock(),
            penalize=self.penalize,
            on_admitted=self.on_admitted,
        )

    def payment(self, amount: int = 1, nonce: int | None = None) -> DecodedTransaction:
        return self.chain.transaction("alice", pay("bob", amount), nonce=nonce)

    async def submit(self, wire: bytes) -> SubmitResult:
        (result,) = await self.admission.submit([wire])
        return result

    async def gossip(self, *wires: bytes) -> None:
        """Deliver transactions from a peer, and wait until all of them are processed."""
        self.admission.on_gossip(PEER, wires)
        await until(lambda: self.admission.idle_s > 0)

    async def start_verifying(self, wire: bytes) -> asyncio.Task[SubmitResult]:
        """Submit a transaction, and pause the pipeline while it verifies the signature."""
        self.verifier.gate.clear()
        task = asyncio.create_task(self.submit(wire))
        await until(lambda: bool(self.verifier.group_sizes))
        return task

    async def start_verifying_gossip(self, *wires: bytes) -> None:
        """Deliver transactions from a peer, and pause the pipeline while it verifies them."""
        self.verifier.gate.clear()
        self.admission.on_gossip(PEER, wires)
        await until(lambda: bool(self.verifier.group_sizes))

    async def finish_verifying(self) -> None:
        self.verifier.gate.set()
        await until(lambda: self.admission.idle_s > 0)

    def make_pending(self, transaction: DecodedTransaction) -> None:
        self.core.mempool.add(transaction, "bank", self.chain.next_time_ms)

    def finalize(self, transaction: DecodedTransaction) -> None:
        self.core.used_ids.add_block(self.chain.next_time_ms, [transaction])
        self.chain.execute(transaction)


@pytest.fixture
async def pipeline() -> AsyncIterator[Pipeline]:
    pipeline = Pipeline()
    with running(pipeline.admission.run()):
        yield pipeline


def with_bad_signature(transaction: DecodedTransaction) -> bytes:
    return transaction.wire[:-64] + make_key("mallory").sign(b"forged")


async def test_a_transaction_with_another_signature_has_the_status_of_its_id(
    pipeline: Pipeline,
) -> None:
    pending, final = pipeline.payment(), pipeline.payment()
    pipeline.make_pending(pending)
    pipeline.finalize(final)
    for wire in (pending.wire, pipeline.chain.variant(pending.wire).wire):
        assert await pipeline.submit(wire) == SubmitResult(pending.id, "known")
    for wire in (final.wire, pipeline.chain.variant(final.wire).wire):
        assert await pipeline.submit(wire) == SubmitResult(final.id, "finalized")


async def test_a_signature_rejection_names_the_chain_id(pipeline: Pipeline) -> None:
    result = await pipeline.submit(with_bad_signature(pipeline.payment()))
    assert pipeline.chain.chain_id.hex() in str(result.detail)


async def test_a_decoding_rejection_explains_the_defect(pipeline: Pipeline) -> None:
    fields = msgspec.msgpack.decode(pipeline.payment().wire)
    fields[0] = 77
    assert "77" in str((await pipeline.submit(encode(fields))).detail)


async def test_a_key_rejection_names_the_key(pipeline: Pipeline) -> None:
    small_order_key = PublicKey(b"\x01" + bytes(31))
    *body, _ = msgspec.msgpack.decode(pipeline.payment().wire)
    body[4] = [SetKeys(None, (KeyWeight(small_order_key, 1),), 1, 1)]
    signature = make_key("alice").sign(TRANSACTION_TAG + pipeline.chain.chain_id + encode(body))
    result = await pipeline.submit(encode([*body, [signature]]))
    assert result.code == "weak_public_key"
    assert small_order_key.hex() in str(result.detail)


async def test_a_sender_over_its_quota_is_rejected_before_the_signature_is_verified(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mempool, "SENDER_WEIGHT_MAX", 1)
    monkeypatch.setattr(control, "WAIT_S", 0)
    pipeline.make_pending(pipeline.payment())
    result = await pipeline.submit(pipeline.payment().wire)
    assert (result.status, result.retry_after_s) == ("rejected", RETRY_AFTER_S)
    assert pipeline.verifier.group_sizes == []


async def test_a_duplicate_is_reported_as_known_even_if_its_sender_is_at_its_quota(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The copy becomes pending during verification, so both passes of checks must recognize it."""
    monkeypatch.setattr(mempool, "SENDER_WEIGHT_MAX", 1)
    monkeypatch.setattr(control, "WAIT_S", 0)
    payment = pipeline.payment()
    submission = await pipeline.start_verifying(payment.wire)
    pipeline.make_pending(payment)
    pipeline.verifier.gate.set()
    assert (await submission).status == "known"
    assert (await pipeline.submit(payment.wire)).status == "known"
    pipeline.on_admitted.assert_not_called()


async def test_the_pipeline_continues_after_a_client_disconnects(pipeline: Pipeline) -> None:
    submission = await pipeline.start_verifying(pipeline.payment().wire)
    submission.cancel()
    pipeline.verifier.gate.set()
    await until(lambda: len(pipeline.core.mempool) == 1)
    assert (await pipeline.submit(pipeline.payment().wire)).status == "accepted"


async def test_the_peer_that_sent_a_bad_signature_is_penalized(pipeline: Pipeline) -> None:
    await pipeline.gossip(with_bad_signature(pipeline.payment()))
    pipeline.penalize.assert_called_once_with(PEER, "invalid_signature")


async def test_only_gossip_that_is_not_admitted_counts_towards_the_rate_limit_of_a_peer(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    charge = Mock()
    monkeypatch.setattr(control.WasteBudget, "charge", charge)
    await pipeline.gossip(pipeline.payment().wire, expired_payment(pipeline).wire)
    charge.assert_called_once_with(PEER, ANY)
    pipeline.penalize.assert_not_called()


async def test_only_transactions_that_a_block_needs_are_verified_urgently(
    pipeline: Pipeline,
) -> None:
    await pipeline.submit(pipeline.payment().wire)
    await pipeline.admission.decode_and_verify([pipeline.payment().wire])
    proposed = pipeline.payment()
    pipeline.admission.on_gossip(PEER, [proposed.wire])
    await pipeline.admission.prioritize([proposed.wire_hash])
    assert pipeline.verifier.urgencies == [False, True, True]


async def test_a_pending_transaction_stays_known_after_its_sender_is_suspended(
    pipeline: Pipeline,
) -> None:
    """A client that was told "rejected" might pay again, although a block can still include it."""
    payment = pipeline.payment()
    pipeline.make_pending(payment)
    pipeline.chain.expect_ok("bank", SetStatus(None, address("alice"), AccountStatus.SUSPENDED))
    assert (await pipeline.submit(payment.wire)).status == "known"


@pytest.mark.parametrize(("spare_weight", "expected"), [(0, "kk.kk.kk.kk.k"), (1, "kkk.kkk.kkk")])
async def test_key_validation_yields_to_the_event_loop_after_each_slice(
    monkeypatch: pytest.MonkeyPatch, spare_weight: int, expected: str
) -> None:
    """In the recorded steps, "k" validates one key and "." yields. Payments do not count."""
    rotation = SetKeys(None, (key_weight("joint"),), 1, 1)
    chain = Chain()
    wire = chain.wire("alice", *[pay("bob", 1)] * 4, *[rotation] * 3)
    steps = []

    async def sleep(delay_s: float) -> None:
        assert delay_s == 0
        steps.append(".")

    monkeypatch.setattr("node.admission.keys.asyncio", Mock(sleep=sleep))
    monkeypatch.setattr(accounts, "validate_public_key", lambda _: steps.append("k"))
    keys = KeyValidator(CpuTimers(), slice_weight=2 * rotation.weight() + spare_weight)
    for _ in range(3):
        unvalidated = decode_transaction(chain.chain_id, wire, validate_keys=False)
        assert not (await keys.validate(unvalidated)).has_unvalidated_keys
    assert "".join(steps) == expected


def with_weak_key(pipeline: Pipeline) -> DecodedTransaction:
    """Return a correctly signed transaction that contains an invalid public key."""
    rotation = SetKeys(None, (KeyWeight(PublicKey(bytes(32)), 1),), 1, 1)
    with patch.object(accounts, "validate_public_key"):
        return pipeline.chain.transaction("alice", rotation)


def expired_payment(pipeline: Pipeline) -> DecodedTransaction:
    return pipeline.chain.transaction("alice", pay("bob", 1), until_ms=GENESIS_TIME_MS - 1)


@pytest.fixture
def charges(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The wasted weights that are charged to clients and peers."""
    weights: list[int] = []
    monkeypatch.setattr(control.WasteBudget, "charge", lambda _, __, weight: weights.append(weight))
    return weights


async def test_a_rejection_before_signature_verification_is_charged_by_size(
    pipeline: Pipeline, charges: list[int]
) -> None:
    wires = [bytes(800), expired_payment(pipeline).wire]
    await pipeline.admission.submit(wires)
    await pipeline.gossip(*wires)
    assert charges == [size_weight(len(wire)) for wire in wires] * 2


async def test_a_bad_signature_or_key_is_charged_the_full_weight(
    pipeline: Pipeline, charges: list[int]
) -> None:
    payment = pipeline.payment()
    weak = with_weak_key(pipeline)
    wires = [with_bad_signature(payment), weak.wire]
    await pipeline.admission.submit(wires)
    await pipeline.gossip(*wires)
    assert charges == [payment.weight, weak.weight] * 2


async def test_gossip_that_loses_a_race_for_its_id_is_charged_only_by_size(
    pipeline: Pipeline, charges: list[int]
) -> None:
    late = pipeline.payment()
    rival = pipeline.payment(2)
    await pipeline.start_verifying_gossip(late.wire, rival.wire)
    pipeline.make_pending(late)
    pipeline.make_pending(pipeline.chain.variant(rival.wire))
    await pipeline.finish_verifying()
    assert charges == [size_weight(len(late.wire)), size_weight(len(rival.wire))]
    pipeline.penalize.assert_not_called()


@pytest.mark.parametrize(
    "rejection",
    [control.QUEUE_FULL, control.SOURCE_PAUSED, mempool.MEMPOOL_FULL, mempool.SENDER_QUOTA],
    ids=["queue", "client", "organisation", "sender"],
)
def test_a_temporary_rejection_suggests_only_the_same_bytes(
    rejection: mempool.CapacityRejection,
) -> None:
    """The SDKs quote it in their error for an unknown outcome, where a new attempt pays twice."""
    assert "send the same bytes again later" in rejection.detail
    assert "retry" not in rejection.detail


FULL_LIMITS = pytest.mark.parametrize(
    ("limits", "rejection"),
    [
        (["SENDER_WEIGHT_MAX"], mempool.SENDER_QUOTA),
        (["SHARED_WEIGHT", "WEIGHT_MAX"], mempool.MEMPOOL_FULL),
        (["SHARED_WEIGHT"], mempool.MEMPOOL_FULL),
    ],
    ids=["sender", "mempool", "organisation"],
)


@FULL_LIMITS
async def test_a_limit_that_is_reached_during_verification_causes_a_temporary_rejection(
    pipeline: Pipeline,
    monkeypatch: pytest.MonkeyPatch,
    limits: list[str],
    rejection: mempool.CapacityRejection,
) -> None:
    payment = pipeline.payment()
    submission = await pipeline.start_verifying(payment.wire)
    pipeline.make_pending(pipeline.payment())
    for limit in limits:
        monkeypatch.setattr(mempool, limit, 1)
    pipeline.verifier.gate.set()
    assert await submission == SubmitResult(
        id=payment.id,
        status="rejected",
        code=rejection.code,
        detail=rejection.detail,
        retry_after_s=RETRY_AFTER_S,
        sender=payment.transaction.sender,
    )
    assert len(pipeline.core.mempool) == 1


@FULL_LIMITS
async def test_a_peer_is_not_charged_if_a_limit_is_reached_during_verification(
    pipeline: Pipeline,
    monkeypatch: pytest.MonkeyPatch,
    charges: list[int],
    limits: list[str],
    rejection: mempool.CapacityRejection,
) -> None:
    await pipeline.start_verifying_gossip(pipeline.payment().wire)
    pipeline.make_pending(pipeline.payment())
    for limit in limits:
        monkeypatch.setattr(mempool, limit, 1)
    await pipeline.finish_verifying()
    assert pipeline.admission.rejected == {rejection.code: 1}
    assert charges == []


async def test_an_organisation_keeps_its_share_if_another_fills_the_mempool_during_verification(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    submission = await pipeline.start_verifying(pipeline.payment().wire)
    other = pipeline.chain.transaction("regulator", pay("bob", 1))
    pipeline.core.mempool.add(other, "regulator", pipeline.chain.next_time_ms)
    monkeypatch.setattr(mempool, "SHARED_WEIGHT", other.weight)
    pipeline.verifier.gate.set()
    assert (await submission).status == "accepted"


@pytest.mark.parametrize("turn_weight", [1, control.TURN_WEIGHT])
async def test_a_request_is_verified_only_up_to_the_quota_of_its_sender(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch, turn_weight: int
) -> None:
    payments = [pipeline.payment() for _ in range(5)]
    monkeypatch.setattr(mempool, "SENDER_WEIGHT_MAX", 3 * payments[0].weight)
    monkeypatch.setattr(control, "WAIT_S", 0)
    monkeypatch.setattr(control, "TURN_WEIGHT", turn_weight)
    results = await pipeline.admission.submit([payment.wire for payment in payments])
    assert [result.code for result in results] == [None] * 3 + [mempool.SENDER_QUOTA.code] * 2
    assert pipeline.verifier.group_sizes == [3]


async def test_the_rejected_transactions_of_a_request_neither_use_nor_extend_the_quota(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each group has two transactions, so each rejection is known before the quota is reached."""
    payments = [pipeline.payment() for _ in range(5)]
    weight = payments[0].weight
    monkeypatch.setattr(mempool, "SENDER_WEIGHT_MAX", 3 * weight)
    monkeypatch.setattr(control, "WAIT_S", 0)
    monkeypatch.setattr(control, "TURN_WEIGHT", 2 * weight)
    monkeypatch.setattr("node.admission.pipeline.SLICE_WEIGHT", 1)
    monkeypatch.setattr("node.admission.pipeline.GROUP_WEIGHT", 1)
    expired = [expired_payment(pipeline).wire for _ in range(2)]
    forged = [with_bad_signature(pipeline.payment()) for _ in range(2)]
    valid = [payment.wire for payment in payments]
    results = await pipeline.admission.submit([*expired, *forged, *valid])
    assert [result.code for result in results[4:]] == [None] * 3 + [mempool.SENDER_QUOTA.code] * 2


async def test_keys_are_not_validated_if_the_id_became_known_while_they_were_queued(
    pipeline: Pipeline,
) -> None:
    queued = pipeline.chain.transaction("alice", SetKeys(None, (key_weight("joint"),), 1, 1))
    wires = [queued.wire, pipeline.chain.variant(queued.wire).wire]
    with patch.object(accounts, "validate_public_key") as validate_public_key:
        results = await pipeline.admission.submit(wires)
    assert [result.status for result in results] == ["accepted", "known"]
    assert pipeline.core.mempool.weight == queued.weight
    validate_public_key.assert_called_once()


async def test_gossiped_keys_overtake_as_many_keys_of_a_client(pipeline: Pipeline) -> None:
    local = pipeline.chain.transaction("bank", *[register("dave")] * 100)
    gossiped = pipeline.chain.transaction("bank", *[register("erin")] * 100)
    submission = asyncio.create_task(pipeline.submit(local.wire))
    await until(lambda: pipeline.core.mempool.weight == local.weight)
    pipeline.admission.on_gossip(PEER, [gossiped.wire])
    await submission
    oldest = [entry.transaction.id for entry in pipeline.core.mempool.oldest(2)]
    assert oldest == [gossiped.id, local.id]


async def test_the_keys_of_a_block_are_not_validated_if_a_signature_is_bad(
    pipeline: Pipeline,
) -> None:
    with pytest.raises(InvalidSignature):
        await pipeline.admission.decode_and_verify([with_bad_signature(with_weak_key(pipeline))])


async def test_a_key_is_validated_even_if_an_operation_without_keys_precedes_it(
    pipeline: Pipeline,
) -> None:
    (rotation,) = with_weak_key(pipeline).transaction.operations
    with patch.object(accounts, "validate_public_key"):
        wire = pipeline.chain.wire("alice", pay("bob", 1), rotation)
    assert (await pipeline.submit(wire)).code == "weak_public_key"


async def test_the_keys_of_a_pending_transaction_are_not_validated_again_for_a_block(
    pipeline: Pipeline,
) -> None:
    wire = pipeline.chain.wire("bank", register("dave"))
    await pipeline.submit(wire)
    with patch.object(accounts, "validate_public_key") as validate_public_key:
        (transaction,) = await pipeline.admission.decode_and_verify([wire])
    assert transaction.has_unvalidated_keys is False
    validate_public_key.assert_not_called()


@pytest.mark.parametrize(("spare_weight", "expected"), [(0, "ddd.ddd.d"), (-1, "dd.dd.dd.d")])
async def test_decoding_a_block_yields_to_the_event_loop_after_each_slice(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch, spare_weight: int, expected: str
) -> None:
    """In the recorded steps, "d" decodes one transaction and "." yields."""
    payments = [pipeline.payment() for _ in range(7)]
    steps = []

    async def sleep(delay_s: float) -> None:
        assert delay_s == 0
        steps.append(".")

    def decode(*arguments: Any, **options: Any) -> DecodedTransaction:
        steps.append("d")
        return decode_transaction(*arguments, **options)

    slice_weight = 2 * payments[0].weight + spare_weight
    with monkeypatch.context() as patches:
        patches.setattr("node.admission.pipeline.SLICE_WEIGHT", slice_weight)
        patches.setattr("node.admission.pipeline.decode_transaction", decode)
        patches.setattr("node.admission.pipeline.asyncio", Mock(wraps=asyncio, sleep=sleep))
        await pipeline.admission.decode_and_verify([payment.wire for payment in payments])
    assert "".join(steps) == expected


async def test_gossip_of_a_transaction_that_is_being_verified_is_ignored(
    pipeline: Pipeline, charges: list[int]
) -> None:
    wire = pipeline.payment().wire
    submission = await pipeline.start_verifying(wire)
    pipeline.admission.on_gossip(PEER, [wire])
    await pipeline.finish_verifying()
    assert (await submission).status == "accepted"
    await pipeline.gossip(pipeline.payment().wire)
    assert charges == []


async def test_a_bad_key_neither_uses_nor_extends_the_share_of_an_organisation(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pipeline.submit(with_weak_key(pipeline).wire)
    other = pipeline.chain.transaction("regulator", pay("bob", 1))
    pipeline.core.mempool.add(other, "regulator", pipeline.chain.next_time_ms)
    monkeypatch.setattr(mempool, "SHARED_WEIGHT", other.weight)
    monkeypatch.setattr(control, "WAIT_S", 0)
    assert (await pipeline.submit(pipeline.payment().wire)).status == "accepted"
    assert (await pipeline.submit(pipeline.payment().wire)).code == mempool.MEMPOOL_FULL.code


def keyed_payment(pipeline: Pipeline, amount: int = 1) -> DecodedTransaction:
    return pipeline.chain.transaction("alice", pay("bob", amount), idempotency_key="invoice-1")


async def test_duplicates_cost_a_client_cpu_time_but_never_pause_it(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(control, "WASTE_ALLOWANCE", 1)
    monkeypatch.setattr(control, "WASTE_PER_S", 0)
    monkeypatch.setattr(control, "WAIT_S", 0)
    original = keyed_payment(pipeline)
    pipeline.finalize(original)
    charged_s: list[float] = []
    for _ in range(3):
        wires = [keyed_payment(pipeline).wire]
        (result,) = await pipeline.admission.submit(wires, on_wasted=charged_s.append)
        assert (result.status, result.original_id) == ("duplicate", original.id)
    weight = size_weight(len(original.wire)) + IDEMPOTENCY_KEY_WEIGHT
    assert charged_s == [weight / 1_000_000] * 3
    assert not pipeline.admission.rejected


@pytest.mark.parametrize("status", ["known", "finalized"])
async def test_known_transactions_cost_a_client_cpu_time_but_never_pause_it(
    pipeline: Pipeline, monkeypatch: pytest.MonkeyPatch, status: str
) -> None:
    monkeypatch.setattr(control, "WASTE_ALLOWANCE", 1)
    monkeypatch.setattr(control, "WASTE_PER_S", 0)
    monkeypatch.setattr(control, "WAIT_S", 0)
    payment = pipeline.payment()
    (pipeline.make_pending if status == "known" else pipeline.finalize)(payment)
    charged_s: list[float] = []
    for _ in range(3):
        (result,) = await pipeline.admission.submit([payment.wire], on_wasted=charged_s.append)
        assert result.status == status
    assert len(charged_s) == 3
    assert not pipeline.admission.rejected


async def test_a_client_pays_for_verifying_a_transaction_that_becomes_known_meanwhile(
    pipeline: Pipeline,
) -> None:
    payment = pipeline.payment()
    charged_s: list[float] = []
    pipeline.verifier.gate.clear()
    submission = asyncio.create_task(
        pipeline.admission.submit([payment.wire], on_wasted=charged_s.append)
    )
    await until(lambda: bool(pipeline.verifier.group_sizes))
    pipeline.make_pending(payment)
    pipeline.verifier.gate.set()
    assert [result.status for result in await submission] == ["known"]
    assert charged_s == [payment.weight / 1_000_000]


async def test_another_request_with_a_used_key_is_rejected_and_names_the_original(
    pipeline: Pipeline,
) -> None:
    original = keyed_payment(pipeline)
    pipeline.finalize(original)
    for amount in (2, 3):
        conflict = keyed_payment(pipeline, amount)
        result = await pipeline.submit(conflict.wire)
        assert (result.status, result.code) == ("rejected", "idempotency_conflict")
        assert (result.id, result.original_id) == (conflict.id, original.id)
        assert original.id.hex() in str(result.detail)
    assert pipeline.admission.rejected == {"idempotency_conflict": 2}


async def test_a_duplicate_is_recognized_in_a_batch_with_a_pending_transaction(
    pipeline: Pipeline,
) -> None:
    pipeline.finalize(keyed_payment(pipeline))
    pending = pipeline.payment()
    pipeline.make_pending(pending)
    results = await pipeline.admission.submit([pending.wire, keyed_payment(pipeline).wire])
    assert [result.status for result in results] == ["known", "duplicate"]


async def test_a_repeat_that_has_its_own_receipt_is_reported_as_finalized(
    pipeline: Pipeline,
) -> None:
    pipeline.finalize(keyed_payment(pipeline))
    repeat = keyed_payment(pipeline)
    pipeline.finalize(repeat)
    assert await pipeline.submit(repeat.wire) == SubmitResult(repeat.id, "finalized")


async def test_a_second_attempt_is_admitted_while_the_first_can_still_fail(
    pipeline: Pipeline,
) -> None:
    for amount in (1, 1, 2):
        assert (await pipeline.submit(keyed_payment(pipeline, amount).wire)).status == "accepted"


async def test_a_repeat_that_a_peer_admitted_in_a_race_can_reach_a_block(
    pipeline: Pipeline, charges: list[int]
) -> None:
    pipeline.finalize(keyed_payment(pipeline))
    repeat = keyed_payment(pipeline)
    await pipeline.gossip(repeat.wire)
    assert pipeline.core.mempool.get_by_id(repeat.id) is not None
    assert charges == []
    pipeline.penalize.assert_not_called()
