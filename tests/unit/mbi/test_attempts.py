"""When a lone call signs, tries again and gives up. The tests run in virtual time."""

import asyncio
from collections.abc import Awaitable
from datetime import UTC, datetime
from itertools import cycle, pairwise, product
from typing import Any
from unittest.mock import Mock

import pytest

import mbi
from ledger.idempotency import request_hash
from mbi.errors import RefusedByProxy
from mbi.sdk.sending.delivery import deliver
from mbi.sdk.sending.parcels import Parcel
from mbi.sdk.sending.submissions import Submission
from tests.unit.mbi.fake_node import CHAIN_ID, ID, NOT_READY, SIMULATE, SUBMIT, FakeNode, problem
from tests.unit.mbi.faulty_network import page
from tests.unit.mbi.scripted_nodes import RESET, SILENT, Network, Seen, Slow, in_virtual_time
from tests.unit.mbi.test_merging import ALICE, BOB, MYR, WatchedSigner

STATUS, BY_ID, BY_KEY = "/v1/status", "/v1/transactions/", "/v1/idempotency-keys/"
ASSET = f"/v1/assets/{MYR}"
TRANSFER = mbi.ops.Transfer(to=BOB.address, asset=MYR, amount=mbi.MinorUnits(1))
CLAIM = mbi.ops.AffirmSettlement(settlement=ID, secret=b"s" * 32)
PAID: dict[str, Any] = {}
FINAL = {"status": "finalized", "height": 4, "events": []}
PENDING = {"status": "pending"}
UNKNOWN = {"status": "unknown"}
REJECTED = {"status": "rejected", "code": "account_unknown"}
BAD_SIGNATURE = {"status": "rejected", "code": "invalid_signature"}
FULL = {"status": "rejected", "code": "mempool_full", "retry_after_s": 1}
EXPIRED = {"status": "expired", "code": "expired"}
TOO_OLD = {"status": "rejected", "code": "expired"}
CONFLICT = {"status": "rejected", "code": "idempotency_conflict", "original_id": ID}
PRUNED = {"status": "unknown", "code": "pruned", "detail": "too old"}
UNREADY = {"ready": False, "reason": "no peers"}
NOT_READY_FOR_LONG = NOT_READY.replace(b"\r\n", b"\r\nRetry-After: 60\r\n", 1)
WOULD_FAIL = {"would_succeed": False, "code": "settlement_unknown"}


async def outcome(call: Awaitable[Any]) -> Any:
    try:
        return await call
    except mbi.MbiError as error:
        return error


def pay(
    client: mbi.AsyncClient, memo: object = "", signer: mbi.Signer = ALICE, key: str | None = None
) -> asyncio.Task[Any]:
    sending = client.account(signer).send(TRANSFER, memo=str(memo), idempotency_key=key)
    return asyncio.create_task(outcome(sending))


def requests(*memos: object) -> list[mbi.Request]:
    return [mbi.Request(TRANSFER, memo=str(memo)) for memo in memos]


def signed(operation: mbi.ops.Operation = TRANSFER, key: str | None = None) -> mbi.Transaction:
    return mbi.Transaction.build(
        mbi.Request(operation, idempotency_key=key),
        chain_id=CHAIN_ID,
        sender=ALICE.address,
        signers=[ALICE.public_key],
        until=datetime(2100, 1, 1, tzinfo=UTC),
    ).sign(ALICE)


def gaps_s(seen: list[Seen]) -> list[float]:
    return [round(second.time_s - first.time_s, 2) for first, second in pairwise(seen)]


# --- Signing and verdicts -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("answers", "key", "result", "posts", "signatures"),
    [
        ([PENDING, RESET, PAID], None, mbi.Receipt, 3, 1),
        ([REJECTED], None, mbi.TransactionRejected, 1, 1),
        ([FULL, NOT_READY, REJECTED], None, mbi.TransactionRejected, 3, 1),
        ([RESET, REJECTED, REJECTED, PAID], None, mbi.Receipt, 4, 1),
        ([PENDING, NOT_READY, REJECTED, PAID], None, mbi.Receipt, 4, 1),
        ([UNKNOWN, REJECTED, PAID], None, mbi.Receipt, 3, 1),
        ([RESET, CONFLICT], "k", mbi.IdempotencyConflict, 2, 1),
        ([PENDING, EXPIRED], None, mbi.TransactionRejected, 2, 1),
        ([PENDING, EXPIRED, EXPIRED, PAID], "k", mbi.Receipt, 4, 3),
        ([TOO_OLD, PAID], "k", mbi.Receipt, 2, 2),
        ([TOO_OLD], "k", mbi.TransactionRejected, 2, 2),
        ([EXPIRED, RESET, TOO_OLD, PAID], "k", mbi.Receipt, 4, 3),
        ([EXPIRED, page(401)], "k", mbi.OutcomeUnknown, 2, 2),
        ([EXPIRED, BAD_SIGNATURE], "k", mbi.OutcomeUnknown, 2, 2),
        ([EXPIRED, REJECTED], "k", mbi.TransactionRejected, 2, 2),
        ([BAD_SIGNATURE], "k", mbi.TransactionRejected, 1, 1),
        ([page(401)], None, mbi.Unreachable, 1, 1),
        ([page(413)], None, RefusedByProxy, 1, 1),
        ([page(404), page(401), PAID], None, mbi.Receipt, 3, 1),
        ([RESET, page(413)], None, mbi.OutcomeUnknown, 2, 1),
        ([problem(400, "invalid_body")], None, mbi.ApiProblem, 1, 1),
        ([RESET, problem(400, "invalid_body"), PAID], None, mbi.Receipt, 3, 1),
        ([{"id": ID}, REJECTED, PAID], None, mbi.Receipt, 3, 1),
        ([FINAL | {"events": None}], None, mbi.OutcomeUnknown, 1, 1),
        ([PRUNED], None, mbi.OutcomeUnknown, 1, 1),
    ],
)
@in_virtual_time
async def test_answers_decide_the_attempts_and_signatures(
    net: Network, answers: list[Any], key: str | None, result: type, posts: int, signatures: int
) -> None:
    net.node.scripts[SUBMIT] = [*answers]
    assert type(await pay(net.client(), key=key)) is result
    assert len(net.node.posts) == posts
    assert len({seen.transactions[0].id for seen in net.node.posts}) == signatures


@in_virtual_time
async def test_signed_transaction_is_never_signed_again(net: Network) -> None:
    net.node.scripts[SUBMIT] = [EXPIRED]
    error = await outcome(net.client().submit(signed(key="k")))
    assert (error.reason, len(net.node.posts), len(net.node.requests(STATUS))) == ("expired", 1, 2)


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("is_found_by_lookup", [False, True])
@pytest.mark.parametrize("status", [{"chain_id": "ab" * 32}, page(401)])
@in_virtual_time
async def test_expiry_is_believed_only_if_the_node_then_confirms_its_chain(
    net: Network, key: str | None, is_found_by_lookup: bool, status: Any
) -> None:
    def expire(_: Seen) -> Any:
        net.node.scripts[STATUS] = [status]
        return EXPIRED

    net.node.scripts[SUBMIT] = [PENDING, FULL] if is_found_by_lookup else [expire]
    net.node.scripts[BY_ID] = [expire]
    error = await pay(net.client(), key=key)
    assert type(error) is mbi.OutcomeUnknown
    assert [*error.transaction_ids] == [net.node.posts[0].transactions[0].id]


@in_virtual_time
async def test_rejection_of_a_replacement_needs_no_confirmation(net: Network) -> None:
    def reject(_: Seen) -> Any:
        net.node.scripts[STATUS] = [RESET]
        return REJECTED

    net.node.scripts[SUBMIT] = [EXPIRED, reject]
    assert type(await pay(net.client(), key="k")) is mbi.TransactionRejected


@in_virtual_time
async def test_one_rejected_signature_discredits_every_expiry_of_a_list(net: Network) -> None:
    net.node.scripts[SUBMIT] = [EXPIRED, TOO_OLD | {"memos": {"a": BAD_SIGNATURE}}]
    keyed = [mbi.Request(TRANSFER, memo=key, idempotency_key=key) for key in "ab"]
    error = await outcome(net.client().account(ALICE).send_many(keyed))
    assert type(error) is mbi.OutcomeUnknown
    assert error.results == (None, None)


@in_virtual_time
async def test_only_true_itself_turns_off_the_check_of_a_claim(net: Network) -> None:
    net.node.scripts[SIMULATE] = [WOULD_FAIL]
    setting: Any = "false"
    client = net.client()
    await outcome(client.account(ALICE).send(CLAIM, secret_is_public=setting))
    await outcome(client.submit(signed(CLAIM), secret_is_public=setting))
    assert not net.node.posts


@in_virtual_time
async def test_unknown_outcome_says_whether_a_repeat_is_safe(net: Network) -> None:
    net.node.scripts[SUBMIT] = [RESET]
    client = net.client(timeout=1)
    assert "it is safe to repeat" in str(await pay(client, key="k"))
    assert "it is safe to repeat" in str(await outcome(client.submit(signed())))
    error = await pay(client)
    assert "can make it take effect twice" in str(error)
    assert str(error).startswith(f"the outcome of transaction {error.transaction_ids[0]} is")
    assert [*error.transaction_ids] == [net.node.posts[-1].transactions[0].id]
    mixed = [*requests("a"), mbi.Request(TRANSFER, idempotency_key="k")]
    assert "take effect twice" in str(await outcome(client.account(ALICE).send_many(mixed)))


@pytest.mark.parametrize(
    ("answers", "message"),
    [
        ([PENDING], "its status is pending after 2 s;"),
        ([UNKNOWN | {"detail": "why"}], "its status is unknown after 2 s (why);"),
        ([FULL | {"detail": "why"}], "no progress for 2 s (mempool_full: why)"),
        ([PENDING, FULL], "is unknown: no progress for 2 s (mempool_full);"),
        ([page(502), RESET, PENDING], "after 2 s; earlier, http://127.0.0.1:1 responded to POST"),
        ([{"id": ID}], "is unknown: the response is not about the submitted"),
        ([{"id": ID}, PENDING], "; earlier, the response is not about the submitted"),
        ([FINAL | {"events": None}], "has succeeded, but its events could not be read"),
    ],
)
@in_virtual_time
async def test_error_names_the_last_answer(net: Network, answers: list[Any], message: str) -> None:
    net.node.scripts = {SUBMIT: [*answers], BY_ID: [UNKNOWN if FULL in answers else RESET]}
    assert message in str(await pay(net.client(timeout=2)))


@in_virtual_time
async def test_list_that_ends_early_keeps_its_results(net: Network) -> None:
    stuck = {"memos": {"b": PENDING, "c": PENDING | {"detail": "why"}, "d": REJECTED}}
    net.node.scripts[SUBMIT] = [stuck]
    error = await outcome(net.client(timeout=2).account(ALICE).send_many(requests(*"abcd")))
    kinds = [mbi.Receipt, type(None), type(None), mbi.TransactionRejected]
    assert [type(result) for result in error.results] == kinds
    assert str(error).startswith("2 of 4 requests have no result yet: no progress for 2 s (why); r")
    assert net.node.posts[-1].memos == ["b", "c"]
    net.node.scripts[SUBMIT] = [{"memos": {"b": FULL}}]
    error = await outcome(net.client(timeout=2).account(ALICE).send_many(requests(*"ab")))
    assert str(error).endswith("(mempool_full); those were not sent, so repeat only them")
    net.node.scripts[SUBMIT] = [{"memos": {"a": {"events": None}}}]
    error = await outcome(net.client().account(ALICE).send_many(requests(*"ab")))
    assert str(error).startswith("1 of 2 requests have no result yet")
    assert isinstance(error.results[1], mbi.Receipt)


@pytest.mark.parametrize(
    ("refusal", "first", "result"),
    [
        (page(413), FULL, mbi.TransactionRejected),
        (page(413), EXPIRED, type(None)),
        (page(403), FULL, type(None)),
    ],
)
@in_virtual_time
async def test_list_goes_on_after_a_request_that_is_refused_alone(
    net: Network, refusal: bytes, first: Any, result: type
) -> None:
    """Another transaction of the list is paid at once, and a third is left pending."""
    net.node.scripts[SUBMIT] = [
        {"memos": {"x": first, "b": PENDING}},
        lambda seen: refusal if "x" in seen.memos else PAID,
    ]
    wishes = [mbi.Request(TRANSFER, memo=memo, idempotency_key=memo) for memo in "axb"]
    found = await outcome(net.client().account(ALICE).send_many(wishes))
    results = found if isinstance(found, list) else found.results
    assert [type(item) for item in results] == [mbi.Receipt, result, mbi.Receipt]
    assert isinstance(found, list) == (result is mbi.TransactionRejected)
    assert isinstance(found, list) or "earlier" not in str(found)
    assert "is not a node's response" in str(results[1] or found.__cause__)


@in_virtual_time
async def test_without_retries_only_a_list_waits_for_room(net: Network) -> None:
    client = net.client(retry=False)
    net.node.scripts[SUBMIT] = [FULL, FULL, PAID]
    assert isinstance(await pay(client), mbi.NotReady)
    assert isinstance((await client.account(ALICE).send_many(requests("a")))[0], mbi.Receipt)


@in_virtual_time
async def test_missing_events_are_read_unless_the_call_has_failed(net: Network) -> None:
    account = net.client(timeout=1).account(ALICE)
    replay = {"status": "duplicate", "original_id": ID}
    net.node.scripts = {SUBMIT: [{"memos": {"a": {"events": None}, "b": replay}}], BY_ID: [FINAL]}
    results: Any = await account.send_many(requests(*"ab"))
    assert [receipt.height for receipt in results] == [4, None]
    assert (await account.send(TRANSFER, memo="b")).height == 4
    net.node.scripts[SUBMIT] = [{"memos": {"a": {"events": None}, "b": FULL, "c": PAID}}]
    error = await outcome(account.send_many(requests(*"abc")))
    assert [result and result.height for result in error.results] == [None, None, 4]


@in_virtual_time
async def test_error_of_the_attempts_is_not_hidden_by_that_of_a_result(net: Network) -> None:
    net.node.scripts[SUBMIT] = [{"memos": {"a": {"events": [{}]}, "b": PENDING}}]
    error = await outcome(net.client(timeout=1).account(ALICE).send_many(requests(*"ab")))
    assert "no progress for 1 s" in str(error)
    net.node.scripts[SUBMIT] = [{"events": [{}]}]
    assert "KeyError: 'type'" in str(await pay(net.client()))


@in_virtual_time
async def test_one_request_that_a_node_may_have_keeps_its_list_trying(net: Network) -> None:
    first = {"memos": {"a": PENDING, "b": FULL | {"retry_after_s": 0}}}
    net.node.scripts[SUBMIT] = [first, page(401), PAID]
    results = await net.client().account(ALICE).send_many(requests(*"ab"))
    assert [type(result) for result in results] == [mbi.Receipt] * 2


@in_virtual_time
async def test_command_can_ask_for_no_wait_and_for_reports(net: Network) -> None:
    async def submit(**options: Any) -> Submission:
        submission = Submission(signed(), secret_is_public=False)
        parcel = Parcel([submission], timeout_s=3, **options)
        await client._run(deliver(client._pool, parcel))  # noqa: SLF001 - as `run_steps` does
        return submission

    client = net.client()
    notes: list[str] = []
    net.node.scripts[SUBMIT] = [PENDING, *[PENDING | {"detail": "paused"}] * 2, PAID]
    await submit(on_delay=notes.append, before_post=lambda: notes.append("post"))
    assert notes == ["post", "post", "paused", "post", "post"]
    assert net.node.posts[-1].target == f"{SUBMIT}?wait=finalized&timeout=1.00"
    net.node.scripts[SUBMIT] = [UNKNOWN, PENDING]
    assert (await submit(waits=False)).answer["status"] == "pending"
    assert net.node.posts[-1].target == SUBMIT
    net.node.scripts[SUBMIT] = [FULL, RESET, FULL, PAID]
    assert not (await submit(waits_for_room=False)).may_be_accepted
    assert (await submit(waits_for_room=False)).may_be_accepted
    net.node.scripts[SUBMIT] = [FULL, EXPIRED]
    assert (await submit()).answer["code"] == "expired"
    assert not (await submit()).may_be_accepted
    stop = Mock(side_effect=KeyError("the command's own"))
    with pytest.raises(KeyError) as raised:
        await submit(before_post=stop)
    assert raised.value is stop.side_effect


# --- Pauses ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("answers", "pauses_s"),
    [
        ([RESET] * 8, [0.05, 0.1, 0.2, 0.4, 0.8, 1.6, 2, 2]),
        ([RESET] * 5 + [PENDING, RESET], [0.05, 0.1, 0.2, 0.4, 0.8, 0.5, 0.05]),
        ([PENDING] * 4, [0.5] * 4),
        ([RESET] + [REJECTED] * 5, [0.05, 0.5, 1, 2, 2, 2]),
    ],
)
@in_virtual_time
async def test_pauses_grow_only_after_failures_and_rejections(
    net: Network, answers: list[Any], pauses_s: list[float]
) -> None:
    """Each pause ends up to half of its length early."""
    net.node.scripts[SUBMIT] = [*answers, PAID]
    await pay(net.client())
    for gap_s, pause_s in zip(gaps_s(net.node.posts), pauses_s, strict=True):
        assert pause_s / 2 - 0.01 <= gap_s <= pause_s + 0.01


@pytest.mark.parametrize(
    ("answer", "gap_s"),
    [
        (FULL | {"retry_after_s": 7}, 7),
        (page(429, 7), 7),
        (page(502, 60), 2),
        (Slow(2, PENDING), 2),
    ],
)
@in_virtual_time
async def test_pause_is_as_long_as_the_node_asks(net: Network, answer: Any, gap_s: float) -> None:
    net.node.scripts[SUBMIT] = [answer, PAID]
    await pay(net.client())
    assert gaps_s(net.node.posts) == [gap_s]


@in_virtual_time
async def test_rejected_request_does_not_slow_down_a_pending_one(net: Network) -> None:
    net.node.scripts[SUBMIT] = [RESET, *[PENDING | {"memos": {"a": REJECTED}}] * 5, PAID]
    await net.client().account(ALICE).send_many(requests(*"ab"))
    assert max(gaps_s(net.node.posts)) <= 0.5


@in_virtual_time
async def test_calls_that_fail_at_different_times_retry_together(net: Network) -> None:
    net.node.scripts[SUBMIT] = [RESET]
    client = net.client(timeout=20)
    first = pay(client, 1)
    await asyncio.sleep(1.37)
    await asyncio.gather(first, pay(client, 2))
    late = [seen.time_s for seen in net.node.posts if 10 < seen.time_s < 19]
    assert {round((time_s - late[0]) % 1, 1) for time_s in late} <= {0, 1}


# --- Deadlines ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "answer", [RESET, PENDING, FULL | {"retry_after_s": 60}, NOT_READY_FOR_LONG]
)
@in_virtual_time
async def test_last_attempt_is_made_at_the_deadline(net: Network, answer: Any) -> None:
    net.node.scripts[SUBMIT] = [answer]
    await pay(net.client(timeout=9.3))
    assert net.node.posts[-1].time_s == net.now_s() == 9.3


@in_virtual_time
async def test_rate_limit_beyond_the_deadline_ends_the_call_at_once(net: Network) -> None:
    net.node.scripts[SUBMIT] = [page(429, 31)]
    await pay(net.client())
    assert (len(net.node.posts), net.now_s()) == (1, 0)


@in_virtual_time
async def test_answer_after_the_deadline_still_counts(net: Network) -> None:
    net.node.scripts[SUBMIT] = [FULL | {"retry_after_s": 9}, Slow(2, PAID)]
    assert isinstance(await pay(net.client(timeout=9)), mbi.Receipt)


@in_virtual_time
async def test_first_signature_and_each_outcome_restart_the_timeout(net: Network) -> None:
    def answer(seen: Seen) -> Any:
        return {"memos": {"a": PAID if seen.time_s > 8 else PENDING, "b": PENDING}}

    net.node.scripts = {STATUS: [{}, Slow(3, {}), {}], SUBMIT: [answer]}
    await outcome(net.client(timeout=10).account(ALICE).send_many(requests(*"ab")))
    paid_s = max(seen.time_s for seen in net.node.posts if "a" in seen.memos)
    assert net.now_s() == pytest.approx(paid_s + 10)
    net.node.scripts = {STATUS: [{}, Slow(3, {}), {}], SUBMIT: [PENDING, EXPIRED]}
    start_s = net.now_s()
    client = net.client(timeout=10)
    neighbour = pay(client)
    asyncio.get_running_loop().call_later(1, neighbour.cancel)
    await pay(client, key="k")
    assert net.now_s() - start_s == pytest.approx(13)


@in_virtual_time
async def test_signed_transaction_gets_no_second_timeout(net: Network) -> None:
    """It shares its first attempts with a call that cannot be signed."""
    net.node.scripts[STATUS] = [RESET]
    client = net.client(timeout=10)
    unsigned = pay(client)
    submitting = asyncio.create_task(outcome(client.submit(signed())))
    await asyncio.sleep(8)
    unsigned.cancel()
    await submitting
    assert net.now_s() == 10


@pytest.mark.parametrize(
    ("options", "nodes", "times_s"),
    [
        ({"timeout": 9}, 1, [0, 5, 16]),
        ({"timeout": 60}, 1, [0, 12, 24, 36, 48, 60]),
        ({"timeout": 60, "retry": False}, 1, [0, 62]),
        ({"timeout": 60, "retry": False}, 2, [0, 64]),
    ],
)
@in_virtual_time
async def test_silent_node_gets_a_share_of_the_timeout(
    net: Network, options: dict[str, Any], nodes: int, times_s: list[float]
) -> None:
    for node in net.nodes:
        node.scripts[SUBMIT] = [SILENT]
    await pay(net.client(nodes, **options))
    found_s = [*(seen.time_s for seen in net.node.posts), net.now_s()]
    assert found_s == pytest.approx(times_s, abs=1.6)


@in_virtual_time
async def test_call_waits_longer_only_from_its_first_timeout_on(net: Network) -> None:
    net.node.scripts[SUBMIT] = [NOT_READY, SILENT, RESET, Slow(8, PAID)]
    assert isinstance(await pay(net.client(timeout=9)), mbi.Receipt)
    assert gaps_s(net.node.posts)[1] == pytest.approx(5, abs=0.2)


# --- Claims ---------------------------------------------------------------------------------------


@in_virtual_time
async def test_withheld_claim_leaves_its_list_and_costs_it_no_time(net: Network) -> None:
    net.node.scripts = {SIMULATE: [Slow(3, WOULD_FAIL)], SUBMIT: [PENDING], BY_ID: [UNKNOWN]}
    sending = net.client(timeout=10).account(ALICE).send_many([*requests("a"), mbi.Request(CLAIM)])
    error = await outcome(sending)
    assert [getattr(result, "reason", None) for result in error.results] == [
        None,
        "settlement_unknown",
    ]
    assert {tuple(seen.memos) for seen in net.node.posts} == {("a",)}
    assert net.now_s() == 13


@in_virtual_time
async def test_claim_is_checked_before_each_signature_leaves(net: Network) -> None:
    net.node.scripts = {SIMULATE: [WOULD_FAIL], SUBMIT: [EXPIRED], BY_ID: [PENDING, UNKNOWN]}
    account = net.client().account(ALICE)
    assert (await outcome(account.send(CLAIM, idempotency_key="k"))).reason == "settlement_unknown"
    assert [seen.time_s for seen in net.node.posts] == [0]
    error = await outcome(net.client().submit(signed(CLAIM)))
    assert (error.reason, len(net.node.posts)) == ("settlement_unknown", 1)
    assert (await outcome(account.send(CLAIM, secret_is_public=True))).reason == "expired"


@in_virtual_time
async def test_claim_that_is_withheld_after_the_deadline_keeps_its_reason(net: Network) -> None:
    net.node.scripts = {
        STATUS: [lambda seen: Slow(3, {}) if seen.time_s > 8 else {}],
        SUBMIT: [RESET, EXPIRED | {"retry_after_s": 9}],
        SIMULATE: [WOULD_FAIL],
        BY_ID: [PENDING, UNKNOWN],
    }
    sending = net.client(timeout=10).account(ALICE).send(CLAIM, idempotency_key="k")
    assert (await outcome(sending)).reason == "settlement_unknown"


@in_virtual_time
async def test_claim_that_may_be_in_a_pruned_block_is_not_sent(net: Network) -> None:
    net.node.scripts = {SIMULATE: [problem(410, "pruned")], BY_ID: [UNKNOWN]}
    claim = signed(CLAIM, key="k")
    error = await outcome(net.client().submit(claim))
    assert (type(error), error.__cause__.problem_code) == (mbi.OutcomeUnknown, "pruned")
    net.node.scripts[BY_KEY] = [used_key(claim, claim.id)]
    assert await net.client().submit(claim) == mbi.Receipt(id=claim.id, height=None)
    assert not net.node.posts


# --- Lookups --------------------------------------------------------------------------------------


def used_key(transaction: mbi.Transaction, original_id: str) -> dict[str, str]:
    return {
        "sender": ALICE.address,
        "idempotency_key": "k",
        "transaction_id": original_id,
        "request_hash": request_hash(transaction.decoded.transaction.operations, "").hex(),
    }


@in_virtual_time
async def test_key_or_an_archive_shows_what_a_node_has_pruned(net: Network) -> None:
    payment = signed(key="k")
    net.node.scripts = {SUBMIT: [PRUNED], BY_ID: [UNKNOWN], BY_KEY: [used_key(payment, payment.id)]}
    assert await net.client().submit(payment) == mbi.Receipt(id=payment.id, height=None)
    net.node.scripts[BY_KEY] = [used_key(payment, ID)]
    assert (await outcome(net.client().submit(payment))).original_id == ID
    net.node.scripts[BY_KEY] = [problem(400, "invalid_parameter")]
    error = await outcome(net.client().submit(payment))
    assert (error.__cause__.status, error.__cause__.detail) == (410, "too old")
    assert (await net.client(2).submit(payment)).height == 4
    assert net.now_s() == 0


@pytest.mark.parametrize(
    ("found", "result"),
    [
        (FINAL, mbi.Receipt),
        ({"status": "duplicate", "original_id": ID, "original_events": None}, mbi.Receipt),
        (CONFLICT | {"status": "failed", "detail": ""}, mbi.IdempotencyConflict),
        (EXPIRED | {"detail": ""}, mbi.TransactionRejected),
        (REJECTED, mbi.OutcomeUnknown),
        (RESET, mbi.OutcomeUnknown),
        (problem(400, "invalid_parameter"), mbi.OutcomeUnknown),
    ],
)
@in_virtual_time
async def test_full_node_is_asked_for_a_transaction_that_it_may_have(
    net: Network, found: Any, result: type
) -> None:
    net.node.scripts = {SUBMIT: [FULL, PENDING, FULL], BY_ID: [found]}
    assert type(await pay(net.client(timeout=5))) is result
    lookups = [seen for seen in net.node.requests(BY_ID) if not seen.transactions]
    assert lookups[0].time_s == net.node.posts[2].time_s
    assert (net.now_s() == 5) == (result is mbi.OutcomeUnknown)


@in_virtual_time
async def test_lookups_follow_every_other_attempt_up_to_the_last(net: Network) -> None:
    net.node.scripts = {SUBMIT: [RESET, FULL], BY_ID: [UNKNOWN, Slow(3, FINAL)]}
    assert isinstance(await pay(net.client(timeout=10)), mbi.Receipt)
    assert gaps_s(net.node.posts)[1:] == [1, 1]
    net.node.scripts = {
        SUBMIT: [RESET, FULL | {"retry_after_s": 4}],
        BY_ID: [UNKNOWN, Slow(3, FINAL)],
    }
    assert isinstance(await pay(net.client(timeout=10)), mbi.Receipt)


@in_virtual_time
async def test_transaction_that_an_earlier_parcel_has_posted_is_looked_up_at_once(
    net: Network,
) -> None:
    net.node.scripts = {SUBMIT: [FULL], BY_ID: [FINAL]}
    submission = Submission(signed(), secret_is_public=False)
    submission.on_post()
    client = net.client()
    await client._run(deliver(client._pool, Parcel([submission], timeout_s=3)))  # noqa: SLF001
    assert net.now_s() == 0


@in_virtual_time
async def test_each_request_of_a_list_gets_the_lookup_that_it_needs(net: Network) -> None:
    answers = [RESET, FULL | {"memos": {"": PRUNED | {"retry_after_s": None}}}]
    net.node.scripts = {SUBMIT: answers, BY_ID: [FINAL], BY_KEY: [used_key(signed(), ID)]}
    wishes = [mbi.Request(TRANSFER, idempotency_key="k"), *requests("b")]
    results: Any = await net.client().account(ALICE).send_many(wishes)
    assert [receipt.replayed for receipt in results] == [True, False]


@pytest.mark.parametrize("answer", [FULL, PRUNED])
@in_virtual_time
async def test_no_lookup_starts_after_the_deadline(net: Network, answer: Any) -> None:
    script = [PENDING | {"retry_after_s": None}, page(429, 8), Slow(1, answer)]
    net.node.scripts = {SUBMIT: script, BY_ID: [SILENT], BY_KEY: [SILENT]}
    await pay(net.client(timeout=9), key="k")
    assert net.now_s() < 10


# --- Several nodes --------------------------------------------------------------------------------


@pytest.mark.parametrize("answer", [RESET, NOT_READY, {"id": ID}, problem(400, "invalid_body")])
@in_virtual_time
async def test_next_node_is_tried_at_once_and_then_preferred(net: Network, answer: Any) -> None:
    net.node.scripts[SUBMIT] = [answer]
    client = net.client(3)
    assert isinstance(await pay(client), mbi.Receipt)
    assert (client.url, net.now_s()) == (net.nodes[1].url, 0)


@in_virtual_time
async def test_without_retries_each_node_gets_one_attempt(net: Network) -> None:
    for node in net.nodes:
        node.scripts[SUBMIT] = [page(502)]
    error = await outcome(net.client(3, retry=False).account(ALICE).send_many(requests(*"ab")))
    assert [len(node.posts) for node in net.nodes] == [1, 1, 1]
    assert all(node.url in str(error) for node in net.nodes)


@pytest.mark.parametrize(
    ("answers", "error", "lines"),
    [
        ([page(404)], mbi.Unreachable, 1),
        ([page(404), page(404)], mbi.Unreachable, 3),
        ([{"chain_id": ID}, {"chain_id": ID}], mbi.UsageError, 1),
        ([{"chain_id": ID}, page(404)], mbi.Unreachable, 3),
    ],
)
@in_virtual_time
async def test_error_lists_the_nodes_unless_they_have_one_cause(
    net: Network, answers: list[Any], error: type, lines: int
) -> None:
    for node, answer in zip(net.nodes, answers, strict=False):
        node.scripts[STATUS] = [answer]
    found = await pay(net.client(len(answers)))
    assert (type(found), len(str(found).splitlines()), net.now_s()) == (error, lines, 0)


@in_virtual_time
async def test_transaction_waits_for_a_ready_node_but_a_read_does_not(net: Network) -> None:
    net.node.scripts[STATUS] = [UNREADY]
    client = net.client(timeout=1)
    assert isinstance(await outcome(client.submit(signed())), mbi.NotReady)
    assert (await client.get(ASSET))["asset"]
    assert [seen.target for seen in net.node.seen[-3:]] == [STATUS, "/readyz/reads", ASSET]
    assert isinstance(await pay(net.client(retry=False)), mbi.Receipt)
    await net.client(2).get(ASSET)
    assert net.nodes[1].requests(ASSET)
    net.nodes[1].scripts[STATUS] = [UNREADY]
    assert (await net.client(2).get(ASSET))["asset"]
    net.node.scripts["/readyz/reads"] = [NOT_READY]
    assert isinstance(await outcome(client.get(ASSET)), mbi.NotReady)


@in_virtual_time
async def test_status_is_checked_every_five_seconds_if_it_can_matter(net: Network) -> None:
    client = net.client()
    for _ in range(7):
        await client.get(ASSET)
        await asyncio.sleep(2)
    assert [seen.time_s for seen in net.node.requests(STATUS)] == [0, 6, 12]
    for nodes, chain_id, checks in [(1, None, 0), (2, None, 1), (1, CHAIN_ID, 1)]:
        net.node.seen.clear()
        await net.client(nodes, retry=False, chain_id=chain_id).get(ASSET)
        assert len(net.node.requests(STATUS)) == checks


@in_virtual_time
async def test_slow_status_is_awaited_only_after_the_other_nodes(net: Network) -> None:
    net.node.scripts[STATUS] = [Slow(3, {})]
    net.nodes[1].scripts[STATUS] = [page(404)]
    await net.client(2).get(ASSET)
    assert [seen.time_s for seen in net.node.requests(STATUS)] == pytest.approx([0, 2], abs=0.1)
    await net.client().get(ASSET)
    assert len(net.node.requests(STATUS)) == 3


@in_virtual_time
async def test_post_that_is_not_repeatable_is_repeated_only_after_a_refusal(net: Network) -> None:
    net.node.scripts["/dev/faucet"] = [NOT_READY, SILENT]
    assert isinstance(await outcome(net.client().post("/dev/faucet", {})), mbi.OutcomeUnknown)
    assert len(net.node.requests("/dev/faucet")) == 2


@in_virtual_time
async def test_node_is_checked_again_after_a_failure(net: Network) -> None:
    net.node.scripts = {STATUS: [{}, {"chain_id": ID}], SUBMIT: [RESET]}
    error = await outcome(net.client().submit(signed()))
    assert "serves the chain" in str(error)
    assert len(net.node.posts) == 1


@pytest.mark.parametrize(
    ("turns", "broken"),
    [
        *product(["+-", "+--", "++-"], [RESET, page(502), NOT_READY, FULL]),
        ("+-", SILENT),
        ("+-", Slow(5, NOT_READY)),  # A node that is behind waits this long for the height.
    ],
)
@in_virtual_time
async def test_balancer_may_take_turns_with_a_broken_node(
    net: Network, turns: str, broken: Any
) -> None:
    def answer(seen: Seen) -> Any:
        is_post = seen.target.startswith(SUBMIT)
        is_good = next(order) == "+"
        if is_post and len(net.node.posts) == 1:
            return RESET  # From now on, a full node may have the transactions.
        if is_good:
            return {}
        return UNREADY if broken is FULL and not is_post else broken

    order = cycle(turns)
    net.node.scripts[""] = [answer]
    client = net.client(timeout=60)
    assert (await client.get(ASSET))["asset"]
    results = await client.account(ALICE).send_many(requests(*range(8)))
    assert [type(result) for result in results] == [mbi.Receipt] * 8
    assert len(net.node.posts[-1].memos) >= 4


@in_virtual_time
async def test_claim_is_checked_although_a_balancer_has_an_unready_node(net: Network) -> None:
    net.node.scripts = {STATUS: [{}, {}, UNREADY, {}], SIMULATE: [WOULD_FAIL], BY_ID: [UNKNOWN]}
    assert (await outcome(net.client().submit(signed(CLAIM)))).reason == "settlement_unknown"


# --- Cancellation ---------------------------------------------------------------------------------


@in_virtual_time
async def test_cancellation_between_two_calls_ends_the_second(net: Network) -> None:
    async def work() -> None:
        await client.get(ASSET)
        task.cancel()  # Ctrl-C does this while the application's own code runs.
        try:
            await client.post("/dev/faucet", {})
        finally:
            await client.get(ASSET)  # Cleaning up still works.

    client = net.client()
    task = asyncio.create_task(work())
    await asyncio.wait([task])
    assert task.cancelled()
    assert [seen.target for seen in net.node.seen] == [STATUS, ASSET, ASSET]


@in_virtual_time
async def test_signer_is_not_asked_for_a_call_that_has_ended(net: Network) -> None:
    def refuse() -> None:
        asked.append("refusing")
        raise PermissionError

    asked: list[str] = []
    client = net.client()
    listing = client.account(WatchedSigner(ALICE, refuse)).send_many(requests(*"ab"))
    refused = asyncio.create_task(listing)
    first = pay(client, "first", WatchedSigner(BOB, lambda: cancelled.cancel()))
    cancelled = pay(client, "cancelled", WatchedSigner(BOB, lambda: asked.append("cancelled")))
    await asyncio.wait([refused, first, cancelled])
    assert isinstance(refused.exception(), PermissionError)
    assert asked == ["refusing"]
    assert [seen.memos for seen in net.node.posts] == [["first"]]


@in_virtual_time
async def test_nothing_is_checked_or_sent_after_a_signer_has_failed(net: Network) -> None:
    verdicts = iter([True, True])
    signer = WatchedSigner(ALICE, lambda: next(verdicts, None) or 1 / 0)
    with pytest.raises(ZeroDivisionError):
        await net.client().account(signer).send_many([mbi.Request(CLAIM), *requests(*"ab")])
    assert not net.node.requests(BY_ID)


def test_blocking_client_makes_its_attempts_alone(node: FakeNode) -> None:
    with mbi.Client(node.url) as client:
        assert client.account(ALICE).send(TRANSFER).height == 4
