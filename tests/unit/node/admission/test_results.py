"""The contents of admission results, and the consequences of each result for a peer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from unittest.mock import ANY, Mock

import msgspec
import pytest

from consensus.ports import PeerId
from ledger.crypto import SignatureItem
from ledger.instruments import accounts
from ledger.instruments.accounts import SetKeys, SetStatus
from ledger.records import AccountStatus, KeyWeight
from ledger.transaction import TRANSACTION_TAG, DecodedTransaction, decode_transaction
from ledger.values import Height, PublicKey, encode
from node.admission import control
from node.admission.control import RETRY_AFTER_S
from node.admission.keys import KeyValidator
from node.admission.pipeline import Admission
from node.admission.queue import SubmitResult
from node.core import mempool
from node.core.clock import CpuTimers
from tests.world.chain import Chain
from tests.world.genesis import address, key_weight, make_key
from tests.world.node import InlineVerifier, make_core, until
from tests.world.operations import pay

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

    def make_pending(self, transaction: DecodedTransaction) -> None:
        self.core.mempool.add(transaction, "bank", self.chain.next_time_ms)

    def finalize(self, transaction: DecodedTransaction) -> None:
        self.core.used_nonces.add_block(self.chain.next_time_ms, [transaction])
        self.chain.execute(transaction)


@pytest.fixture
async def pipeline() -> AsyncIterator[Pipeline]:
    pipeline = Pipeline()
    task = asyncio.create_task(pipeline.admission.run())
    yield pipeline
    if task.done():
        task.result()  # The pipeline crashed, so raise its error.
    task.cancel()


def with_bad_signature(transaction: DecodedTransaction) -> bytes:
    return transaction.wire[:-64] + make_key("mallory").sign(b"forged")


async def test_a_pending_nonce_is_a_temporary_rejection_that_names_both_transactions(
    pipeline: Pipeline,
) -> None:
    pending = pipeline.payment(1, nonce=5)
    pipeline.make_pending(pending)
    rival = pipeline.payment(2, nonce=5)
    result = await pipeline.submit(rival.wire)
    assert (result.id, result.code) == (rival.id, "nonce_reserved")
    assert result.retry_after_s == RETRY_AFTER_S
    assert pending.id.hex() in str(result.detail)


async def test_a_finalized_nonce_is_a_permanent_rejection_for_other_transactions(
    pipeline: Pipeline,
) -> None:
    final = pipeline.payment(1, nonce=5)
    pipeline.finalize(final)
    assert await pipeline.submit(final.wire) == SubmitResult(
        final.id, "finalized", height=Height(1)
    )
    rival = pipeline.payment(2, nonce=5)
    result = await pipeline.submit(rival.wire)
    assert (result.id, result.code, result.retry_after_s) == (rival.id, "nonce_used", None)
    assert "nonce" in str(result.detail)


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
    final = pipeline.payment(1, nonce=5)
    pipeline.finalize(final)
    await pipeline.gossip(final.wire, pipeline.payment().wire, pipeline.payment(2, nonce=5).wire)
    assert [call.args for call in charge.call_args_list] == [(PEER, ANY), (PEER, ANY)]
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


async def test_key_validation_yields_to_the_event_loop_after_each_slice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """In the recorded steps, "k" validates one key and "." yields."""
    rotation = SetKeys(None, (key_weight("joint"),), 1, 1)
    chain = Chain()
    wire = chain.wire("alice", *[rotation] * 3)
    steps = []

    async def sleep(delay_s: float) -> None:
        assert delay_s == 0
        steps.append(".")

    monkeypatch.setattr("node.admission.keys.asyncio", Mock(sleep=sleep))
    monkeypatch.setattr(accounts, "validate_public_key", lambda _: steps.append("k"))
    keys = KeyValidator(CpuTimers(), slice_weight=2 * rotation.weight())
    for _ in range(2):
        unvalidated = decode_transaction(chain.chain_id, wire, validate_keys=False)
        assert not (await keys.validate(unvalidated)).has_unvalidated_keys
    assert "".join(steps) == "kk.kk.kk"
