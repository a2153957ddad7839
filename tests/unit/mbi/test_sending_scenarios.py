"""Both Python clients run the scenarios that ``tests/web/scenarios.test.js`` runs in JavaScript."""

import asyncio
import json
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import mbi
from tests.unit.mbi.fake_node import CHAIN_ID, NO_RESPONSE, SUBMIT, FakeNode, problem, serving
from tests.unit.mbi.faulty_network import page
from tests.unit.mbi.test_merging import ALICE, BOB, MYR, WatchedSigner
from tests.unit.waiting import DEADLINE_S

TABLE = json.loads((Path(__file__).parents[2] / "support/sending_scenarios.json").read_text())
CASES = [(row, kind) for row in TABLE["scenarios"] for kind in ("blocking", "asyncio")]
Run = tuple[mbi.Receipt | mbi.MbiError, int]


class ScriptedNode(FakeNode):
    def __init__(self, row: dict[str, Any]) -> None:
        super().__init__()
        self.has_ended = threading.Event()
        self._scripts = {SUBMIT: [*row["posts"]], "/v1/status": [*row.get("statuses", ["ready"])]}

    def respond(self, target: str, body: bytes) -> bytes:
        path = target.partition("?")[0]
        if script := self._scripts.get(path):
            name = script.pop(0) if len(script) > 1 else script[0]
            self.documents[path] = self._document(TABLE["answers"][name])
        return super().respond(target, body)

    def _document(self, answer: dict[str, Any]) -> object:
        retry_after_s = answer.get("retry_after_s", 0)
        match answer:
            case {"item": item}:
                return item
            case {"status": changes}:
                return {k: v for k, v in (self.status | changes).items() if v is not None}
            case {"page": status}:
                return page(status, retry_after_s)
            case {"problem": fields}:
                header = f"\r\nRetry-After: {retry_after_s}\r\n".encode()
                return problem(**fields).replace(b"\r\n", header, 1)
            case {"connection": "silent"}:
                self.has_ended.wait(DEADLINE_S)
        return NO_RESPONSE


def run(row: dict[str, Any], kind: str) -> Run:
    """Return the result of a scenario's payment, and the number of its signatures."""
    signatures: list[None] = []
    signer = WatchedSigner(ALICE, lambda: signatures.append(None))
    payment = BOB.address, mbi.MinorUnits(1), MYR
    key = "invoice-1" if row.get("key") else None
    timeout_s = row.get("timeout_s", DEADLINE_S)
    node = ScriptedNode(row)

    async def pay_in_task() -> mbi.Receipt:
        async with mbi.AsyncClient(node.url, chain_id=CHAIN_ID, timeout=timeout_s) as client:
            return await client.account(signer).pay(*payment, idempotency_key=key)

    with serving(node), mbi.Client(node.url, chain_id=CHAIN_ID, timeout=timeout_s) as client:
        try:
            if kind == "asyncio":
                return asyncio.run(pay_in_task()), len(signatures)
            return client.account(signer).pay(*payment, idempotency_key=key), len(signatures)
        except mbi.MbiError as error:
            return error, len(signatures)
        finally:
            node.has_ended.set()


def verdict(result: mbi.Receipt | mbi.MbiError) -> str:
    if isinstance(result, mbi.Receipt):
        return "replayed" if result.replayed else "paid"
    verdicts = {mbi.OutcomeUnknown: "unknown", mbi.IdempotencyConflict: "conflict"}
    return verdicts.get(type(result), "no effect")


@pytest.fixture(scope="module")
def runs() -> Iterator[list[Future[Run]]]:
    """The scenarios mostly wait, so many run at a time."""
    with ThreadPoolExecutor(16) as threads:
        yield [threads.submit(run, *case) for case in CASES]


@pytest.mark.slow
@pytest.mark.parametrize("number", range(len(CASES)))
def test_answers_lead_to_the_verdict(runs: list[Future[Run]], number: int) -> None:
    row, kind = CASES[number]
    result, signatures = runs[number].result()
    expected = row["verdict"], row["signatures"]
    assert (verdict(result), signatures) == expected, f"{kind}, {row}: {result}"
    assert row.get("message", "") in str(result)
