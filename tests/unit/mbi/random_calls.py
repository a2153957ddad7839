"""Makes many concurrent calls of one ``AsyncClient`` under seeded faults, in virtual time.

Each call must have these properties:

- It succeeds if the faults have passed before its timeout, whatever its neighbours do.
- It ends within its timeout and one attempt after the last progress, or its first signature.
- It gets ``CancelledError`` if and only if it was cancelled, and then sends nothing more.
- It pays at most once, and its result does not contradict the ledger.
- It publishes no secret of a claim that would fail.

No batch is empty, apart from the probe that follows a failed batch.

``make calls SEEDS=0..1000`` runs more seeds than the tests do. A seed replays exactly, and
``--trace`` prints its HTTP requests and results.
"""

import argparse
import asyncio
import random
import sys
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal
from unittest import mock

import mbi
from mbi.sdk.sending.batch import Batch
from mbi.sdk.sending.posting import post
from mbi.sdk.steps import Sleep, Steps
from tests.unit.mbi.fake_node import CHAIN_ID
from tests.unit.mbi.faulty_network import FaultyProxy, ModelNode
from tests.unit.mbi.test_merging import WatchedSigner
from tests.unit.mbi.virtual_time import run_in_virtual_time

FACTORIES: dict[str, Any] = {"lazy": None, "eager": asyncio.eager_task_factory}
ALICE, BOB, STRANGER = (mbi.Key(letter * 32) for letter in (b"a", b"b", b"s"))
TRANSFER = mbi.ops.Transfer(to=BOB.address, asset="issuer/MYR", amount="1.00")
OFFLINE_TRANSFER = mbi.ops.Transfer(to=BOB.address, asset="issuer/MYR", amount=mbi.MinorUnits(100))
CLAIM = mbi.ops.AffirmSettlement(settlement="ab" * 32, secret=b"s" * 32)
"""The node knows no such settlement, so the client must withhold this claim."""
HUNG_S = 3600.0
Kind = Literal["send", "read", "send_many", "submit", "give_up"]
KINDS: tuple[Kind, ...] = ("send", "read", "send_many", "submit", "give_up")


@dataclass(kw_only=True)
class Wish:
    """One request. Its name is its memo, and its idempotency key if it has one."""

    name: str
    has_key: bool
    is_claim: bool
    is_repeat: bool
    """Whether an earlier program has made this payment."""

    def request(self, transfer: mbi.ops.Transfer = TRANSFER) -> mbi.Request:
        key = self.name if self.has_key else None
        return mbi.Request(
            CLAIM if self.is_claim else transfer, memo=self.name, idempotency_key=key
        )


@dataclass(kw_only=True)
class Call:
    """One call, and what became of it."""

    kind: Kind
    payer: mbi.Key
    wishes: list[Wish]
    """The requests to send. For ``give_up``, the request whose key it gives up."""
    cancel_after_s: float | None
    """With 0, its task is cancelled just before the call, as by Ctrl-C in the application."""
    is_cancelled: bool = False
    result: object = None
    start_s: float | None = None
    signed_s: float = 0.0
    end_s: float = 0.0
    progress_s: float = 0.0


@dataclass(kw_only=True)
class Task:
    """Calls that follow each other."""

    delay_s: float
    calls: list[Call] = field(default_factory=list)


class Run:
    """The application, the network and the node that one seed chooses."""

    def __init__(self, seed: int, factory: str = "lazy") -> None:
        self._rng = rng = random.Random(seed)
        self._timeout_s = rng.choice([10.0, 30.0])
        self._node = ModelNode(rng, stranger=STRANGER.address)
        self._proxy = FaultyProxy(rng, self._node, self._timeout_s)
        self._tasks = self._plan()
        self._calls = [call for task in self._tasks for call in task.calls]
        self._closings = rng.choice([0, 0, 2])
        self._empty_batches = 0
        self._hung: list[Call] = []
        room = rng.choice([3_000, 300_000])  # With little room, a few calls already queue up.
        with (
            mock.patch("mbi.sdk.sending.batch.ACCOUNT_WEIGHT_MAX", room),
            mock.patch("mbi.sdk.sending.merging.PENDING_WEIGHT_MAX", room * rng.choice([1, 2])),
            mock.patch("mbi.sdk.sending.merging.post", self._post),
        ):
            run_in_virtual_time(
                self._make_calls(), self._proxy.serve, seed=seed, factory=FACTORIES[factory]
            )

    def _post(self, batch: Batch) -> Steps[None]:
        if not batch.entries:
            self._empty_batches += 1
            yield Sleep(1)  # A busy loop would keep the virtual time from passing.
        yield from post(batch)

    # --- The application --------------------------------------------------------------------------

    def _plan(self) -> list[Task]:
        rng = self._rng
        waves_s = [0.0, *(rng.uniform(0, self._timeout_s) for _ in range(rng.choice([0, 2, 8])))]
        kinds = rng.choice([KINDS[:1], KINDS, KINDS, rng.sample(KINDS, 2)])
        repeated_share, claim_share = rng.choice([0, 0.2, 1]), rng.choice([0, 0.1])
        count = rng.choice([1, 1, 10] if self._proxy.is_balanced else [1, 10, 30, 100])
        tasks = [Task(delay_s=rng.choice(waves_s)) for _ in range(count)]
        keyed: dict[mbi.Key, Wish] = {}
        for number, task in enumerate(tasks):
            for step in range(6 if count == 1 else rng.choice([1, 1, 2])):
                kind, payer = rng.choice(kinds), rng.choice([ALICE, ALICE, BOB, STRANGER])
                wishes = []
                for index in range(rng.choice([2, 12]) if kind == "send_many" else 1):
                    may_claim = kind in ("send", "send_many") and index < 1
                    is_claim = may_claim and rng.random() < claim_share * (1 + 4 * (count < 30))
                    is_repeat = payer is not STRANGER and not is_claim
                    is_repeat &= kind != "submit" and rng.random() < repeated_share
                    wish = Wish(
                        name=f"call-{number}-{step}-{index}",
                        has_key=is_repeat or rng.random() < 0.5,
                        is_claim=is_claim,
                        is_repeat=is_repeat,
                    )
                    if is_repeat:
                        self._node.pay_earlier(wish.name)
                    wishes.append(wish)
                rng.shuffle(wishes)
                if kind == "give_up":  # This may race with the payment.
                    wishes = [keyed.pop(payer, wishes[0])]
                elif kind != "read" and wishes[0].has_key and not wishes[0].is_claim:
                    keyed[payer] = wishes[0]
                after_s = rng.choice([0, rng.expovariate(1)]) if rng.random() < 0.1 else None
                task.calls.append(
                    Call(kind=kind, payer=payer, wishes=wishes, cancel_after_s=after_s)
                )
        return tasks

    async def _make_calls(self) -> None:
        async def close(delay_s: float) -> None:
            await asyncio.sleep(delay_s)
            await client.close()
            proxy.calm_s = max(proxy.calm_s, time.monotonic())

        rng, proxy = self._rng, self._proxy
        proxy.start_s = time.monotonic()
        client = mbi.AsyncClient(*proxy.urls, chain_id=CHAIN_ID, timeout=self._timeout_s)
        async with client:
            work = [self._perform(client, task) for task in self._tasks]
            work += [close(rng.uniform(0, 0.2)) for _ in range(self._closings)]
            await asyncio.wait(list(map(asyncio.create_task, work)), timeout=HUNG_S)
            self._hung = [call for call in self._calls if call.start_s and not call.end_s]
        await asyncio.sleep(10)  # Let the node execute what it still has.

    async def _perform(self, client: mbi.AsyncClient, task: Task) -> None:
        def cancel(call: Call) -> None:
            if not call.end_s and running is not None:
                call.is_cancelled = running.cancel()

        running = asyncio.current_task()
        await asyncio.sleep(task.delay_s)
        for call in task.calls:
            call.start_s = time.monotonic()
            if call.cancel_after_s == 0:
                cancel(call)
            elif call.cancel_after_s is not None:
                asyncio.get_running_loop().call_later(call.cancel_after_s, cancel, call)
            try:
                call.result = await _call(client, call)
            except (Exception, asyncio.CancelledError) as error:
                call.result = error  # The task goes on, as one does that cleans up.
            call.end_s = time.monotonic()
            call.progress_s = max(self._proxy.progress_s, self._proxy.calm_s)

    # --- The properties ---------------------------------------------------------------------------

    def violations(self) -> list[str]:
        """Describe each property that a call lacks."""
        found = []
        for call in self._calls:
            if call.start_s is not None and (problem := self._violation(call, call.start_s)):
                name = call.wishes[0].name
                found.append(f"{problem}: {call.kind} of {name} got {call.result!r:.400}")
        # Closing the client fails batches too, which the proxy cannot see.
        has_stray_probe = self._proxy.probes > self._proxy.failed_batches and not self._closings
        if self._empty_batches or has_stray_probe:
            found.append("empty batch")
        return found

    def trace(self) -> list[str]:
        """Describe every HTTP request and every result."""
        results = [f"{call.end_s:.6f} {call.kind} {call.result!r}" for call in self._calls]
        return self._proxy.log + results

    def _violation(self, call: Call, start_s: float) -> str | None:
        proxy = self._proxy
        attempt_s = min(self._timeout_s, 10) + 2.1
        latest_s = max(start_s, call.progress_s, call.signed_s)
        has_cancellation = isinstance(call.result, asyncio.CancelledError)
        has_failed = isinstance(call.result, mbi.Unreachable | mbi.OutcomeUnknown)
        had_time = start_s + self._timeout_s > proxy.calm_s + proxy.recovery_s
        # Beside other calls, a call can meet the broken node of a balancer every time.
        is_lucky = not proxy.is_balanced or len(self._tasks) == 1
        must_succeed = had_time and is_lucky and not proxy.has_failed_for_good
        is_sending = call.kind not in ("read", "give_up")
        has_sent = is_sending and any(wish.name in self._node.seen for wish in call.wishes)
        problems = {
            "never ended": any(call is other for other in self._hung),
            "cancelled by another": has_cancellation and not call.is_cancelled,
            "ignored its cancellation": call.is_cancelled and not has_cancellation,
            "sent although cancelled": call.cancel_after_s == 0 and has_sent,
            "ended late": call.end_s > latest_s + self._timeout_s + attempt_s,
            "unexpected error": isinstance(call.result, Exception)
            and not isinstance(call.result, mbi.MbiError),
            "failed in calm": has_failed and must_succeed and call.payer is not STRANGER,
        }
        if call.kind == "give_up":
            problems |= self._false_answers_to_giving_up(call)
        elif call.kind == "read":
            problems["false balance"] = not isinstance(call.result, BaseException) and (
                str(call.result) != "7.00"
            )
        else:
            results = _results(call)
            for wish, result in zip(call.wishes, results, strict=True):
                found = self._false_answers(call, wish, result)
                problems |= {name: True for name, is_found in found.items() if is_found}
        return next((name for name, is_found in problems.items() if is_found), None)

    def _false_answers(self, call: Call, wish: Wish, result: object) -> dict[str, bool]:
        payments = self._node.payments[wish.name]
        is_paid = isinstance(result, mbi.Receipt)
        is_denied = isinstance(result, mbi.TransactionError | mbi.Unreachable)
        has_reason = wish.is_claim or call.payer is STRANGER or wish.name in self._node.given_up
        is_expired = call.kind == "submit" and getattr(result, "reason", None) == "expired"
        return {
            "paid twice": payments > 1,
            "false receipt": is_paid and not payments,
            "false denial": is_denied and payments > 0 and not wish.is_repeat,
            "published a secret": wish.is_claim and wish.name in self._node.seen,
            "rejected for nothing": isinstance(result, mbi.TransactionError)
            and not (has_reason or is_expired),
        }

    def _false_answers_to_giving_up(self, call: Call) -> dict[str, bool]:
        key = call.wishes[0].name
        is_too_late = isinstance(call.result, mbi.IdempotencyConflict)
        return {
            "false receipt": isinstance(call.result, mbi.Receipt)
            and key not in self._node.given_up,
            "false conflict": is_too_late and not self._node.payments[key],
            "invited a refund": isinstance(call.result, mbi.Unreachable | mbi.TransactionRejected),
        }


async def _call(client: mbi.AsyncClient, call: Call) -> object:
    def on_sign() -> None:
        call.signed_s = call.signed_s or time.monotonic()

    account, wish = client.account(WatchedSigner(call.payer, on_sign)), call.wishes[0]
    match call.kind:
        case "read":
            return await client.balance(call.payer.address, "issuer/MYR")
        case "give_up":
            return await account.give_up(wish.name)
        case "send_many":
            return await account.send_many(wish.request() for wish in call.wishes)
        case "submit":
            transaction = mbi.Transaction.build(
                wish.request(OFFLINE_TRANSFER),
                chain_id=CHAIN_ID,
                sender=account.address,
                signers=[call.payer.public_key],
                until=datetime.fromtimestamp(time.time_ns() // 10**9, UTC) + timedelta(minutes=5),
            )
            return await client.submit(transaction.sign(call.payer))
    request = wish.request()
    return await account.send(
        *request.operations, memo=request.memo, idempotency_key=request.idempotency_key
    )


def _results(call: Call) -> list[object]:
    """Return what a call has said about each of its requests."""
    if isinstance(call.result, list):
        return call.result
    if isinstance(call.result, mbi.OutcomeUnknown):
        return list(call.result.results)
    return [call.result] * len(call.wishes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0..200", help="a range, without its end")
    parser.add_argument("--trace", action="store_true", help="print every request and result")
    options = parser.parse_args()
    first, end = map(int, options.seeds.split(".."))
    failed = 0
    for seed in range(first, end):
        for factory in FACTORIES:
            run = Run(seed, factory)
            if options.trace:
                sys.stdout.writelines(f"{line}\n" for line in run.trace())
            if found := run.violations():
                failed += 1
                sys.stdout.write(
                    f"seed {seed}, {factory} tasks, {len(found)} faults: {found[-1]}\n"
                )
    sys.stdout.write(f"{failed} of {(end - first) * len(FACTORIES)} runs failed\n")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
