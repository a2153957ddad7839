"""A peer's requests are served within its CPU budget, on real connections."""

import asyncio
from types import SimpleNamespace

import pytest

from ledger.values import ZERO_DIGEST
from node.core.clock import CpuTimers
from node.sync.requests import QUEUED_REQUESTS_MAX, RequestQueue
from p2p.messages import BlockResponse, GetBlock, Request, Response
from tests.unit.p2p.conftest import Lab
from tests.unit.p2p.conftest import lab as lab
from tests.unit.waiting import NEVER_S, until


async def test_a_flood_of_requests_uses_only_its_senders_budget(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each response takes 30 ms, and an observer may use 100 ms per second."""
    now_s = 1000.0
    work_s = 0.0
    served: list[int] = []

    def respond(request: Request) -> Response:
        nonlocal work_s
        work_s += 0.03
        served.append(request.request_id)
        return BlockResponse(request.request_id, None)

    monkeypatch.setattr("node.sync.requests.time", SimpleNamespace(monotonic=lambda: work_s))
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    monkeypatch.setattr("time.thread_time", lambda: 0.0)
    lab.set_limits(heartbeat_s=NEVER_S)
    node, quiet = await lab.start_pair()
    _, busy = await lab.attach_raw_peer(node)
    queue = RequestQueue(node.network, respond, CpuTimers())
    lab.cleanup.callback(asyncio.create_task(queue.run()).cancel)

    for number in range(QUEUED_REQUESTS_MAX + 2):
        queue.on_request(busy.id, GetBlock(number, ZERO_DIGEST))
    await until(lambda: node.network.budget_wait_s(busy.id) > 0)
    queue.on_request(quiet.id, GetBlock(100, ZERO_DIGEST))
    await until(lambda: 100 in served)
    assert served == [2, 3, 4, 5, 100], "the two oldest requests were dropped"

    queue.on_disconnected(busy.id)
    queue.on_request(busy.id, GetBlock(50, ZERO_DIGEST))
    queue.on_request(quiet.id, GetBlock(101, ZERO_DIGEST))
    await until(lambda: 101 in served)
    assert 50 not in served, "reconnecting does not reset the budget"
    now_s += 1.0
    await until(lambda: served[-1] == 50)
