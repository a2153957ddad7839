"""How calls share batches and wait for their turn, and what that costs their timeouts."""

import asyncio
import gc
import weakref
from typing import Any
from unittest.mock import Mock

import pytest

import mbi
from mbi.sdk.sending import batch, merging
from mbi.sdk.sending.parcels import Parcel
from mbi.sdk.sending.submissions import Submission
from mbi.sdk.transport import request_size
from mbi.sdk.transport.async_connections import REQUESTS_MAX
from mbi.sdk.transport.retries import NodeFailure
from tests.unit.mbi.fake_node import NOT_READY, SUBMIT, problem
from tests.unit.mbi.faulty_network import page
from tests.unit.mbi.scripted_nodes import RESET, SILENT, Network, Slow, in_virtual_time
from tests.unit.mbi.test_attempts import (
    ASSET,
    BY_ID,
    EXPIRED,
    FINAL,
    FULL,
    PAID,
    PENDING,
    REJECTED,
    STATUS,
    outcome,
    pay,
    requests,
    signed,
)
from tests.unit.mbi.test_merging import ALICE, BOB, MYR, WatchedSigner

CAROL = mbi.Key(b"c" * 32)


async def kinds(*calls: asyncio.Task[Any]) -> list[type]:
    return [type(result) for result in await asyncio.gather(*calls)]


def batches(net: Network) -> list[str]:
    return ["".join(seen.memos) for seen in net.node.posts]


# --- Packing --------------------------------------------------------------------------------------


@pytest.mark.parametrize("limit", ["count", "bytes", "weight"])
@in_virtual_time
async def test_batch_is_filled_exactly_to_each_limit(
    net: Network, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    await pay(net.client(), "a")
    decoded = net.node.seen.pop().transactions[0].decoded
    if limit == "count":
        monkeypatch.setattr(batch, "BATCH_TRANSACTIONS_MAX", 2)
    elif limit == "bytes":
        monkeypatch.setattr(request_size, "REQUEST_BYTES_MAX", 2 * len(decoded.wire))
    else:
        monkeypatch.setattr(batch, "ACCOUNT_WEIGHT_MAX", 2 * decoded.weight)
    client = net.client()
    await kinds(*(pay(client, *call) for call in zip("abc", (ALICE, BOB, CAROL), strict=True)))
    assert batches(net) == ["ab", "c"]


@in_virtual_time
async def test_request_larger_than_the_limit_goes_alone(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_size, "REQUEST_BYTES_MAX", 1)
    await net.client().account(ALICE).send_many(requests(*"ab"))
    assert batches(net) == ["a", "b"]


@pytest.mark.parametrize(("failures", "is_timeout"), [(1, False), (2, True)])
def test_call_joins_only_an_attempt_that_it_would_make_alone(
    failures: int, is_timeout: bool
) -> None:
    """After one failure it prefers the other node, and after a timeout it waits longer."""
    pool = mbi.Client("http://first", "http://second")._pool  # noqa: SLF001 - no call is made
    first, second, failed = (
        Parcel([Submission(signed(), secret_is_public=False)], timeout_s=30) for _ in range(3)
    )
    failure = NodeFailure(mbi.Unreachable("down"), is_timeout=is_timeout)
    for node in pool.nodes[:failures]:
        failed.retries.on_failure(node, failure, may_repeat=False)
    shared = batch.Batch(pool, first)
    assert [shared.add(parcel) for parcel in (first, failed, second)] == [True, False, True]


@in_virtual_time
async def test_accounts_take_turns_and_keep_their_order(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pay(net.client(), "a")
    weight = net.node.seen.pop().transactions[0].decoded.weight
    monkeypatch.setattr(batch, "ACCOUNT_WEIGHT_MAX", 3 * weight)
    monkeypatch.setattr(merging, "PENDING_WEIGHT_MAX", 3 * weight)
    net.node.scripts[SUBMIT] = [Slow(1, PAID)]
    client = net.client()
    calls = [pay(client, memo) for memo in "abcd"] + [pay(client, memo, BOB) for memo in "wxyz"]
    await kinds(*calls)
    assert batches(net) == ["awb", "xcy", "dz"]
    assert [seen.time_s for seen in net.node.posts] == [0, 1, 2]


@in_virtual_time
async def test_list_is_signed_only_as_far_as_its_account_has_room(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pay(net.client(), "a")
    weight = net.node.seen.pop().transactions[0].decoded.weight
    monkeypatch.setattr(batch, "ACCOUNT_WEIGHT_MAX", 3 * weight)
    monkeypatch.setattr(merging, "PENDING_WEIGHT_MAX", 3 * weight + 1)
    net.node.scripts[SUBMIT] = [Slow(2, PAID), Slow(0.5, PAID)]
    client = net.client()
    first = pay(client, "a")
    await asyncio.sleep(0.1)
    many = asyncio.create_task(client.account(ALICE).send_many(requests(*"bcdef")))
    await asyncio.sleep(0.1)
    await kinds(first, many, pay(client, "z", BOB))
    assert batches(net) == ["a", "bc", "z", "de", "f"]
    assert net.node.posts[2].time_s == 0.2


@in_virtual_time
async def test_lookups_of_many_calls_keep_to_the_limit_on_requests(net: Network) -> None:
    net.node.scripts = {SUBMIT: [RESET, FULL], BY_ID: [Slow(1, FINAL)]}
    client = net.client()
    await kinds(*(pay(client, number) for number in range(REQUESTS_MAX + 1)))
    assert 2 <= net.now_s() < 3


@in_virtual_time
async def test_calls_that_arrive_one_by_one_share_a_batch_once_enough_are_in_flight(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merging, "BATCHES_MAX", 2)
    net.node.scripts[SUBMIT] = [*[Slow(1, PENDING)] * 2, Slow(0.5, PENDING), Slow(2, PAID)]
    client = net.client()
    calls = []
    for memo in "abcd":
        calls.append(pay(client, memo))
        await asyncio.sleep(0.1)
    await kinds(*calls)
    found = [(seen.time_s, "".join(seen.memos)) for seen in net.node.posts]
    assert found[:2] == [(0, "a"), (0.1, "b")]
    assert sorted(found[2:]) == [(1, "a"), (1, "cd"), (1.1, "b"), (1.5, "a")]


# --- Time in a queue ------------------------------------------------------------------------------


@pytest.fixture
def one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch, "BATCH_TRANSACTIONS_MAX", 1)
    monkeypatch.setattr(merging, "PENDING_WEIGHT_MAX", 1)


@pytest.mark.usefixtures("one_at_a_time")
@in_virtual_time
async def test_queue_costs_no_time_while_others_make_progress(net: Network) -> None:
    net.node.scripts[SUBMIT] = [*[Slow(2, PAID)] * 6, PENDING]
    client = net.client(timeout=5)
    calls = [pay(client, number) for number in range(6)]
    calls.append(asyncio.create_task(outcome(client.submit(signed()))))
    assert await kinds(*calls) == [mbi.Receipt] * 6 + [mbi.OutcomeUnknown]
    assert net.now_s() == 12 + 5


@pytest.mark.usefixtures("one_at_a_time")
@in_virtual_time
async def test_queue_counts_from_the_last_progress(net: Network) -> None:
    net.node.scripts[SUBMIT] = [RESET, Slow(2, PAID), PENDING]
    client = net.client(timeout=5)
    calls = [pay(client, "paid"), pay(client, "stuck")]
    await asyncio.sleep(1)
    error = await pay(client, "queued")
    assert net.now_s() == pytest.approx(2 + 5, abs=0.06)
    assert str(error) == "the request was not sent, because no call has made progress for 5 s"
    await kinds(*calls)


@pytest.mark.usefixtures("one_at_a_time")
@in_virtual_time
async def test_time_without_progress_is_not_given_back_at_the_signature(net: Network) -> None:
    """Its first attempt fails before it is signed."""
    net.node.scripts = {
        SUBMIT: [PENDING],
        STATUS: [lambda seen: page(502) if seen.time_s == 5 else {}],
    }
    client = net.client(timeout=5)
    first = pay(client)
    await asyncio.sleep(2)
    assert await kinds(first, pay(client)) == [mbi.OutcomeUnknown] * 2
    assert net.now_s() == pytest.approx(2 + 5, abs=0.06)


@pytest.mark.usefixtures("one_at_a_time")
@in_virtual_time
async def test_queued_call_names_the_failure_that_holds_it_up(net: Network) -> None:
    net.node.scripts[SUBMIT] = [page(502), Slow(3, PENDING)]
    client = net.client(timeout=5)
    _, error = await asyncio.gather(pay(client), pay(client))
    assert "; another call has failed with: http://127.0.0.1:1 responded" in str(error)


@in_virtual_time
async def test_call_whose_retry_is_queued_reports_its_own_failure(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merging, "BATCHES_MAX", 1)
    monkeypatch.setattr(batch, "BATCH_TRANSACTIONS_MAX", 1)
    net.node.scripts[SUBMIT] = [SILENT, page(502), PENDING, SILENT]
    client = net.client(timeout=9)
    blocking = pay(client, "silent")
    await asyncio.sleep(4.9)
    failed, pending = pay(client, "failed"), pay(client, "pending")
    net.node.scripts[SUBMIT] = [
        lambda seen: {"failed": page(502), "pending": PENDING}.get(seen.memos[0], SILENT)
    ]
    assert "is unknown: http://127.0.0.1:1 responded" in str(await failed)
    assert "is unknown: no call has made progress for 9 s" in str(await pending)
    await blocking


@in_virtual_time
async def test_time_to_start_many_calls_is_not_counted(net: Network) -> None:
    async def start_more() -> None:
        net.block(20)

    net.node.scripts = {STATUS: [RESET]}
    await asyncio.gather(pay(net.client(timeout=5)), start_more())
    assert net.now_s() == 20 + 5


@in_virtual_time
async def test_slow_signer_costs_waiting_calls_no_time(net: Network) -> None:
    """One call is in flight during the signature, and another is queued behind it."""
    net.node.scripts[SUBMIT] = [Slow(1.5, PENDING), Slow(0.1, PAID), PENDING]
    client = net.client(timeout=50)
    in_flight = pay(client)
    await asyncio.sleep(1)
    slow = pay(client, "slow", WatchedSigner(BOB, lambda: net.block(100)))
    queued = pay(client, "queued", BOB)
    assert await kinds(slow, in_flight) == [mbi.Receipt, mbi.OutcomeUnknown]
    assert net.now_s() == 100 + 50
    assert await kinds(queued) == [mbi.OutcomeUnknown]


@in_virtual_time
async def test_slow_signer_closes_its_batch_after_a_second(net: Network) -> None:
    client = net.client()
    slow = WatchedSigner(ALICE, lambda: net.block(0.6))
    await client.account(slow).send_many(requests(*"abc"))
    await kinds(*(pay(client, memo, slow) for memo in "defgh"))
    assert batches(net) == ["ab", "c", "de", "fg", "h"]


@in_virtual_time
async def test_queued_reads_wait_as_long_as_others_are_served(net: Network) -> None:
    net.node.scripts[ASSET] = [Slow(1, {})]
    client = net.client(timeout=4, retry=False)
    await client.get(ASSET)
    await asyncio.gather(*(client.get(ASSET) for _ in range(6 * REQUESTS_MAX)))
    assert net.now_s() > 4 + 1


@pytest.mark.parametrize("answer", [SILENT, Slow(1, page(500))])
@in_virtual_time
async def test_queued_reads_give_up_if_none_is_served(net: Network, answer: Any) -> None:
    net.node.scripts[ASSET] = [{}, answer]
    client = net.client(timeout=4)
    await client.get(ASSET)
    reads = [asyncio.create_task(outcome(client.get(ASSET))) for _ in range(6 * REQUESTS_MAX)]
    assert set(await kinds(*reads)) == {mbi.Unreachable}
    assert "earlier requests to it have had no response" in str(reads[-1].result())
    assert 4 <= net.now_s() <= 2 * 4


@pytest.mark.parametrize("cancel_after_s", [None, 1, 4])
@in_virtual_time
async def test_queued_read_of_a_task_that_cleans_up_ends_only_by_its_own_cause(
    net: Network, cancel_after_s: float | None
) -> None:
    """The last cancellation arrives in the same round of the event loop as the read's timeout."""

    async def clean_up() -> Any:
        try:
            await asyncio.sleep(100)
        except asyncio.CancelledError:
            return await client.get(ASSET)

    net.node.scripts[ASSET] = [{}, SILENT]
    client = net.client(timeout=4)
    await client.get(ASSET)
    task = asyncio.create_task(clean_up())
    reads = [asyncio.create_task(outcome(client.get(ASSET))) for _ in range(6 * REQUESTS_MAX)]
    await asyncio.sleep(0.1)
    task.cancel()
    await asyncio.sleep(0.1)
    if cancel_after_s is not None:
        asyncio.get_running_loop().call_later(cancel_after_s, task.cancel)
        net.block(cancel_after_s + 0.1)
    await asyncio.wait([task, *reads])
    assert task.cancelled() if cancel_after_s else isinstance(task.exception(), mbi.Unreachable)


# --- Halving --------------------------------------------------------------------------------------


def refuse_above(count: int, refusal: Any) -> Any:
    return lambda seen: refusal if len(seen.memos) > count else PAID


@pytest.mark.parametrize(
    ("refusal", "expected"),
    [
        (page(400), ["abcd", "", "ab", "cd", "ab", "cd"]),
        (page(413), ["abcd", "", "ab", "cd", "ab", "cd"]),
        (RESET, ["abcd", "abcd", "", "ab", "cd"] * 2),
    ],
)
@in_virtual_time
async def test_batch_is_halved_if_an_empty_one_passes(
    net: Network, refusal: Any, expected: list[str]
) -> None:
    """Only a refusal shrinks the batches of later calls."""
    net.node.scripts[SUBMIT] = [refuse_above(2, refusal)]
    account = net.client().account(ALICE)
    for _ in range(2):
        await account.send_many(requests(*"abcd"))
    assert batches(net) == expected


@pytest.mark.parametrize(
    "answer", [page(401), page(407), page(429), page(503), SILENT, FULL, NOT_READY]
)
@in_virtual_time
async def test_batch_is_not_halved_where_that_cannot_help(net: Network, answer: Any) -> None:
    net.node.scripts[SUBMIT] = [refuse_above(1, answer)]
    await outcome(net.client().account(ALICE).send_many(requests(*"ab")))
    assert set(batches(net)) == {"ab"}


@pytest.mark.parametrize(
    ("refusal", "probe", "is_halved"),
    [(403, 403, False), (413, 502, True), (502, 500, False), (302, 400, False)],
)
@in_virtual_time
async def test_failed_probe_leads_to_halving_only_after_another_refusal(
    net: Network, refusal: int, probe: int, is_halved: bool
) -> None:
    net.node.scripts[SUBMIT] = [lambda seen: [page(probe), PAID, page(refusal)][len(seen.memos)]]
    await outcome(net.client(timeout=1).account(ALICE).send_many(requests(*"ab")))
    assert ("a" in batches(net)) == is_halved


@in_virtual_time
async def test_slow_refusals_of_a_shared_batch_cost_its_calls_no_time(net: Network) -> None:
    net.node.scripts[SUBMIT] = [refuse_above(1, Slow(2, page(413)))]
    client = net.client(timeout=3.5)
    assert await kinds(*(pay(client, memo) for memo in "abcdefgh")) == [mbi.Receipt] * 8
    net.node.scripts[SUBMIT] = [Slow(2, page(413)), PAID, PENDING]
    start_s = net.now_s()
    await outcome(net.client(timeout=6).account(ALICE).send_many(requests(*"ab")))
    assert net.now_s() - start_s == pytest.approx(2 + 6)


@in_virtual_time
async def test_no_probe_delays_a_call_whose_time_is_up(net: Network) -> None:
    net.node.scripts[SUBMIT] = [Slow(4.5, RESET), Slow(2.5, RESET), Slow(4.8, RESET), PAID]
    client = net.client(timeout=9)
    older = pay(client, "a")
    await asyncio.sleep(2)
    assert await kinds(older, pay(client, "b")) == [mbi.OutcomeUnknown, mbi.Receipt]
    assert [sorted(memos) for memos in batches(net)] == [["a"], ["b"], ["a", "b"], ["b"]]


@in_virtual_time
async def test_without_retries_a_lost_batch_is_not_halved(net: Network) -> None:
    net.node.scripts[SUBMIT] = [problem(429, "rate_limited"), RESET]
    await outcome(net.client(retry=False).account(ALICE).send_many(requests(*"ab")))
    assert batches(net) == ["ab", "ab"]


@in_virtual_time
async def test_failure_that_is_not_about_one_request_ends_its_list(net: Network) -> None:
    account = net.client(timeout=1).account(ALICE)
    net.node.scripts[SUBMIT] = [page(403)]
    await outcome(account.send_many(requests(*"ab")))
    assert batches(net) == ["ab", ""]
    net.node.scripts[SUBMIT] = [NOT_READY]
    assert isinstance(await outcome(account.send_many(requests("a"))), mbi.NotReady)


@in_virtual_time
async def test_batches_never_shrink_below_a_size_that_has_passed(net: Network) -> None:
    net.node.scripts[SUBMIT] = [lambda seen: page(413) if {*"xy"} <= {*seen.memos} else PAID]
    account = net.client().account(ALICE)
    await account.send_many(requests(*"abcdefxy"))
    await account.send_many(requests(*"abcd"))
    assert batches(net)[-1] == "abcd"


@in_virtual_time
async def test_request_refused_alone_shrinks_no_later_batch(net: Network) -> None:
    net.node.scripts[SUBMIT] = [lambda seen: page(413) if "x" in seen.memos else PAID]
    account = net.client().account(ALICE)
    results = await account.send_many(requests(*"axb"))
    assert [type(result) for result in results] == [
        mbi.Receipt,
        mbi.TransactionRejected,
        mbi.Receipt,
    ]
    await account.send_many(requests(*"abcd"))
    assert batches(net)[-1] == "abcd"


# --- Errors of an attempt -------------------------------------------------------------------------


@in_virtual_time
async def test_error_while_signing_ends_only_the_calls_that_need_a_signature(net: Network) -> None:
    net.node.scripts[STATUS] = [{"validity_window_ms": -1}]
    client = net.client()
    submitting = asyncio.create_task(client.submit(signed()))
    first, second, receipt = await asyncio.gather(pay(client), pay(client), submitting)
    assert [type(first), type(second)] == [mbi.IntegrityViolation] * 2
    assert first is not second
    assert isinstance(receipt, mbi.Receipt)


@in_virtual_time
async def test_only_the_expired_request_of_a_list_is_signed_again(net: Network) -> None:
    net.node.scripts[SUBMIT] = [PENDING | {"memos": {"b": EXPIRED}}, PAID]
    wishes = [mbi.Request(*requests("")[0].operations, memo=m, idempotency_key=m) for m in "abc"]
    await net.client().account(ALICE).send_many(wishes)
    first, second = ([sent.id for sent in seen.transactions] for seen in net.node.posts)
    assert [old == new for old, new in zip(first, second, strict=True)] == [True, False, True]


@in_virtual_time
async def test_answer_about_another_transaction_repeats_only_its_own_call(net: Network) -> None:
    net.node.scripts[SUBMIT] = [{"memos": {"a": {"id": "ab" * 32}}}, PAID]
    client = net.client()
    await kinds(pay(client, "a"), pay(client, "b"))
    assert batches(net) == ["ab", "a"]


@in_virtual_time
async def test_failed_status_ends_the_attempt_of_every_call(net: Network) -> None:
    net.node.scripts[STATUS] = [{}, page(502), {}]
    client = net.client()
    await kinds(pay(client), asyncio.create_task(client.submit(signed())))
    assert [seen.target for seen in net.node.seen if seen.time_s == 0] == [STATUS] * 2


@in_virtual_time
async def test_error_of_the_dispatcher_reaches_the_waiting_calls(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = net.client()
    calls = [pay(client), pay(client)]
    monkeypatch.setattr(batch.Batch, "add", lambda *_: calls[0].cancel() / 0)
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert [type(error) for error in errors] == [asyncio.CancelledError, ZeroDivisionError]


class Abort(BaseException):
    """An exception of the application that is no ``Exception``."""


@pytest.mark.parametrize(
    ("raised", "error"), [(asyncio.CancelledError, mbi.UsageError), (Abort, Abort)]
)
@in_virtual_time
async def test_signers_exception_ends_only_its_own_call(
    net: Network, raised: type[BaseException], error: type
) -> None:
    def refuse() -> None:
        raise raised

    client = net.client()
    refused, paid = pay(client, "a", WatchedSigner(ALICE, refuse)), pay(client, "b")
    await asyncio.wait([refused, paid])
    found, receipt = refused.exception() or refused.result(), paid.result()
    assert (type(found), type(receipt)) == (error, mbi.Receipt)
    assert isinstance(found, BaseException)
    assert isinstance(found.__cause__ or found, raised)


@pytest.mark.parametrize(("raised", "error"), [(KeyError, KeyError), (Abort, mbi.Unreachable)])
@in_virtual_time
async def test_exception_in_a_batchs_task_ends_its_calls(
    net: Network, monkeypatch: pytest.MonkeyPatch, raised: type[BaseException], error: type
) -> None:
    monkeypatch.setattr(merging, "post", Mock(side_effect=raised))
    await asyncio.wait([call := pay(net.client())])
    found = call.exception() or call.result()
    assert (type(found), net.now_s()) == (error, 0)
    assert raised.__name__ in repr(found)


# --- Shared reads and cancellation ----------------------------------------------------------------


def pay_decimal(client: mbi.AsyncClient) -> asyncio.Task[Any]:
    return asyncio.create_task(outcome(client.account(ALICE).pay(BOB.address, "1.00", MYR)))


def shared_tasks() -> list[asyncio.Task[Any]]:
    return [task for task in asyncio.all_tasks() if "mbi/sdk/" in repr(task)]


@in_virtual_time
async def test_calls_share_a_read_that_outlives_any_one_of_them(net: Network) -> None:
    net.node.scripts[ASSET] = [page(404), Slow(1, {})]
    client = net.client()
    first, second = await asyncio.gather(pay_decimal(client), pay_decimal(client))
    assert first is not second
    assert "HTTP 404" in str(second)
    calls = [pay_decimal(client) for _ in range(3)]
    await asyncio.sleep(0)
    calls[0].cancel()
    assert await kinds(*calls[1:]) == [mbi.Receipt] * 2
    assert len(net.node.requests(ASSET)) == 2
    assert {sent.operations[0]["amount"] for sent in net.node.posts[0].transactions} == {"100"}


@pytest.mark.parametrize("start", [pay, pay_decimal])
@pytest.mark.parametrize("delay_s", [0, 1])
@in_virtual_time
async def test_no_task_outlives_the_last_call(net: Network, start: Any, delay_s: int) -> None:
    net.node.scripts[STATUS] = [SILENT]
    call = start(net.client())
    await asyncio.sleep(delay_s)
    call.cancel()
    await asyncio.sleep(0.1)
    assert not shared_tasks()


@pytest.mark.parametrize("retry", [True, False])
@in_virtual_time
async def test_other_code_may_cancel_the_shared_tasks(net: Network, retry: bool) -> None:
    net.node.scripts = {SUBMIT: [SILENT, PAID], ASSET: [SILENT]}
    client = net.client(retry=retry)
    posting, reading = pay(client), pay_decimal(client)
    await asyncio.sleep(1)
    for task in shared_tasks():
        task.cancel()
    assert "other code has cancelled" in str(await reading)
    assert ("Receipt" if retry else "other code has cancelled") in str(await posting)


@in_virtual_time
async def test_call_that_is_cancelled_during_a_check_is_not_sent(net: Network) -> None:
    net.node.scripts[STATUS] = [Slow(1, {})]
    client = net.client()
    calls = [asyncio.create_task(client.submit(signed())) for _ in range(2)]
    unsigned = pay(client)
    await asyncio.sleep(0.5)
    calls[0].cancel()
    unsigned.cancel()
    receipt = await calls[1]
    assert not client._current_merger()._queued_s  # noqa: SLF001 - a leak has no other sign
    assert [[sent.id for sent in seen.transactions] for seen in net.node.posts] == [[receipt.id]]


@pytest.mark.usefixtures("one_at_a_time")
@in_virtual_time
async def test_calls_that_have_ended_leave_nothing_behind(net: Network) -> None:
    """One is cancelled in the queue, in the same round of the event loop as its deadline."""
    net.node.scripts[SUBMIT] = [SILENT, PAID]
    client = net.client(timeout=9)
    signer = WatchedSigner(ALICE, lambda: None)
    calls = [pay(client, memo, signer) for memo in "ab"]
    asyncio.get_running_loop().call_later(2, calls[1].cancel)
    await asyncio.sleep(1)
    net.block(10)
    await asyncio.wait(calls)
    await pay(client, "c", signer)
    reference = weakref.ref(signer)
    del signer, calls
    await asyncio.sleep(0.1)
    gc.collect()
    assert reference() is None
    merger = vars(client._current_merger())  # noqa: SLF001 - these leaks have no other sign
    assert (len(merger["_tasks"]), dict(merger["_room"].accounts), merger["_room"].total) == (
        0,
        {},
        0,
    )


@pytest.mark.usefixtures("one_at_a_time")
@in_virtual_time
async def test_call_behind_a_silent_batch_gives_up_at_its_deadline(net: Network) -> None:
    net.node.scripts = {STATUS: [Slow(2, {})], SUBMIT: [SILENT]}
    client = net.client(timeout=7)
    _, error = await asyncio.gather(pay(client), pay(client))
    assert str(error) == "the request was not sent, because no call has made progress for 7 s"


# --- Room -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("answer", "waiting"),
    [
        (PENDING, "ab"),
        (FULL, "ab"),
        (FULL | {"code": "sender_quota"}, "a"),
        (REJECTED, ""),
    ],
)
@in_virtual_time
async def test_unsettled_transactions_hold_the_room_that_a_node_needs_for_them(
    net: Network, monkeypatch: pytest.MonkeyPatch, answer: Any, waiting: str
) -> None:
    """Alice's list has a rejected request, and two that fill all room. Then she and Bob pay."""
    await pay(net.client(), "a")
    weight = net.node.seen.pop().transactions[0].decoded.weight
    net.node.scripts[SUBMIT] = [RESET, {"memos": {"x": REJECTED, "y": answer, "z": answer}}]
    client = net.client(timeout=5)
    stuck = asyncio.create_task(outcome(client.account(ALICE).send_many(requests(*"xyz"))))
    await asyncio.sleep(0.01)
    monkeypatch.setattr(merging, "PENDING_WEIGHT_MAX", 2 * weight)
    monkeypatch.setattr(batch, "ACCOUNT_WEIGHT_MAX", 3 * weight - 1)
    await asyncio.sleep(1.99)
    await kinds(stuck, pay(client, "a"), pay(client, "b", BOB))
    early = {memo for seen in net.node.posts if seen.time_s < 5 for memo in seen.memos}
    assert {*"ab"} - early == {*waiting}


@in_virtual_time
async def test_retries_have_their_own_limit_on_batches(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(merging, "BATCHES_MAX", 1)
    monkeypatch.setattr(batch, "BATCH_TRANSACTIONS_MAX", 1)
    net.node.scripts[SUBMIT] = [RESET, RESET, RESET, Slow(1, PAID)]
    client = net.client()
    calls = [pay(client, memo) for memo in "abc"]
    await asyncio.sleep(0.5)
    next(
        call for call, memo in zip(calls, "abc", strict=True) if memo not in batches(net)[3:]
    ).cancel()
    await asyncio.wait(calls)
    assert (len(net.node.posts), round(net.now_s())) == (5, 2)


@in_virtual_time
async def test_account_without_room_keeps_its_turn(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pay(net.client(), "a")
    weight = net.node.seen.pop().transactions[0].decoded.weight
    monkeypatch.setattr(batch, "ACCOUNT_WEIGHT_MAX", 2 * weight)
    monkeypatch.setattr(merging, "BATCHES_MAX", 1)
    net.node.scripts[SUBMIT] = [PENDING, Slow(1, PAID)]
    client = net.client()
    calls = [pay(client, memo) for memo in "abc"]
    await asyncio.sleep(0.1)
    calls += [pay(client, memo, BOB) for memo in "wx"]
    await asyncio.sleep(0.1)
    await kinds(*calls, *(pay(client, memo, CAROL) for memo in "pqrs"))
    assert [memos for memos in batches(net) if set(memos) != {*"ab"}] == ["wx", "pq", "cr", "s"]


@in_virtual_time
async def test_calls_that_a_slow_signer_has_postponed_go_first(
    net: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch, "BATCH_TRANSACTIONS_MAX", 3)
    monkeypatch.setattr(merging, "PENDING_WEIGHT_MAX", 1)
    client = net.client()
    first = pay(client, "a", WatchedSigner(ALICE, lambda: net.block(2)))
    others = [
        pay(client, "b", BOB),
        pay(client, "c", CAROL),
        pay(client, "d"),
        pay(client, "e", BOB),
    ]
    await kinds(first, *others)
    assert batches(net) == ["a", "bcd", "e"]


@in_virtual_time
async def test_nothing_is_signed_while_a_slow_signers_batch_is_in_flight(net: Network) -> None:
    net.node.scripts[SUBMIT] = [Slow(1, PAID)]
    client = net.client()
    first = pay(client, "a", WatchedSigner(ALICE, lambda: net.block(2)))
    await asyncio.sleep(2.5)
    await kinds(first, pay(client, "b", BOB))
    assert [seen.time_s for seen in net.node.posts] == [2, 3]


@in_virtual_time
async def test_quick_signer_extends_no_other_timeout(net: Network) -> None:
    net.node.scripts[SUBMIT] = [Slow(1, PENDING), PAID, PENDING]
    client = net.client(timeout=5)
    stuck = pay(client)
    await asyncio.sleep(0.1)
    await kinds(stuck, pay(client, "b", WatchedSigner(BOB, lambda: net.block(0.5))))
    assert net.now_s() == 5


@pytest.mark.usefixtures("one_at_a_time")
@in_virtual_time
async def test_progress_clears_the_failure_that_a_queued_call_names(net: Network) -> None:
    net.node.scripts[SUBMIT] = [RESET, PAID, Slow(3, PENDING)]
    client = net.client(timeout=5)
    *_, error = await asyncio.gather(pay(client), pay(client), pay(client))
    assert str(error).endswith("no call has made progress for 5 s")
