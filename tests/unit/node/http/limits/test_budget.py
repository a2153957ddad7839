"""The scheduler, driven by a clock that advances only when a test says so."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from typing import Any

import pytest

from node.http.limits import budget
from node.http.limits.budget import ClientBudget, Job, Scheduler
from tests.unit.waiting import until

TICK_S = 0.01


class Loop:
    """Runs jobs whose turns take simulated time, and records the order of the turns."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.scheduler = Scheduler(share=0.5)
        self.turns: list[str] = []
        self.tasks: dict[Job, asyncio.Task[None]] = {}

    def start(self, job: Job, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine in the way in which the server runs a request."""

        async def run() -> None:
            if not self.scheduler.try_turn(job):
                await self.scheduler.wait_turn(job)
            await self.scheduler.run(job, work)

        task = asyncio.create_task(run())
        task.add_done_callback(lambda _: work.close())
        self.tasks[job] = task
        return task

    async def work(self, name: str, turn_s: float, turns: int = 10**9) -> None:
        """Take turns of a given length."""
        for _ in range(turns):
            self.turns.append(name)
            self.now_s += turn_s
            await asyncio.sleep(0)

    async def idle(self, seconds: float) -> None:
        """Let time pass in which the event loop is free."""
        for _ in range(round(seconds / TICK_S)):
            self.now_s += TICK_S
            for _ in range(10):
                await asyncio.sleep(0)


@pytest.fixture
async def loop(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Loop]:
    loop = Loop()
    monkeypatch.setattr(budget, "perf_counter", lambda: loop.now_s)
    monkeypatch.setattr(budget, "_timer_delay_s", lambda _: 0)
    monkeypatch.setattr(budget, "CLIENT_BURST_S", 0.05)
    yield loop
    for job, task in loop.tasks.items():
        job.is_abandoned = True
        task.cancel()
    await asyncio.wait(loop.tasks.values())


def new_client() -> ClientBudget:
    return ClientBudget(share=0.2)


@pytest.mark.parametrize(("clients", "share"), [(1, 0.2), (2, 0.4), (40, 0.5)])
async def test_flood_gets_its_share_of_the_time_and_no_more(
    loop: Loop, clients: int, share: float
) -> None:
    budgets = [new_client() for _ in range(clients)]
    for number in range(40):
        loop.start(Job(budgets[number % clients]), loop.work(str(number), TICK_S))
    started_s = loop.now_s
    await loop.idle(3)
    assert len(loop.turns) * TICK_S / (loop.now_s - started_s) == pytest.approx(share, abs=0.03)
    counts = [loop.turns.count(str(number)) for number in range(40)]
    assert max(counts) - min(counts) <= 1


async def test_concurrent_requests_do_not_start_before_the_first_is_charged(loop: Loop) -> None:
    for _ in range(50):
        loop.start(Job(new_client()), loop.work("request", turn_s=1.0, turns=1))
    await loop.idle(0.1)
    assert loop.turns == ["request"]


@pytest.mark.parametrize("shares_an_address", [False, True])
async def test_cheap_request_overtakes_a_flood(loop: Loop, shares_an_address: bool) -> None:
    shared = new_client()
    for number in range(20):
        client = shared if shares_an_address else new_client()
        loop.start(Job(client), loop.work("flood", TICK_S * (1 + number / 20)))
    await loop.idle(3)
    loop.turns.clear()
    loop.start(Job(shared), loop.work("honest", turn_s=0.0001, turns=1))
    await loop.idle(0.5)
    assert loop.turns.index("honest") <= 2 < loop.turns.count("flood")


async def test_time_used_without_competition_does_not_count_later(loop: Loop) -> None:
    early = new_client()
    loop.start(Job(early), loop.work("early", TICK_S))
    await loop.idle(2)
    for _ in range(4):
        loop.start(Job(new_client()), loop.work("late", TICK_S))
    loop.turns.clear()
    await loop.idle(0.5)
    assert loop.turns.count("early") == pytest.approx(len(loop.turns) / 5, abs=2)


async def test_work_done_elsewhere_delays_only_the_client_that_caused_it(loop: Loop) -> None:
    forger = Job(new_client())
    forger.charge_later(0.25)
    loop.start(forger, loop.work("forger", TICK_S, turns=1))
    await loop.idle(0.1)
    loop.start(Job(new_client()), loop.work("honest", TICK_S, turns=1))
    await loop.idle(0.5)
    assert loop.turns == ["honest"]
    await loop.idle(1)
    assert loop.turns == ["honest", "forger"]


async def test_work_after_a_timeout_waits_for_a_turn(loop: Loop) -> None:
    """Otherwise, many long polls with the same deadline would all continue at once."""

    async def long_poll() -> None:
        try:
            async with asyncio.timeout(0):
                await loop.work("first", turn_s=0.3)
        except TimeoutError:
            loop.turns.append("after the timeout")

    task = loop.start(Job(new_client()), long_poll())
    await loop.idle(0.5)
    assert loop.turns == ["first"]
    await loop.idle(1)
    assert loop.turns == ["first", "after the timeout"]
    await until(task.done)
    task.result()


async def test_abandoned_job_ends_without_waiting_for_a_turn(loop: Loop) -> None:
    client = new_client()
    job = Job(client)
    task = loop.start(job, loop.work("request", turn_s=1.0))
    await until(lambda: job in client.jobs.waiting)
    job.is_abandoned = True
    task.cancel()
    await until(task.cancelled)
    assert loop.turns == ["request"]
    assert not client.jobs.waiting
