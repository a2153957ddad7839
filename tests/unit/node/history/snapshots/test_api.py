"""A pruned or restored node gives the same response as an archive, or says that it cannot."""

import copy
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import repeat
from typing import Any, Final
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from ledger.genesis import genesis_json
from ledger.values import format_address
from node.history.snapshots.export import Export
from node.home.config import HttpConfig, NodeConfig
from node.home.directory import Database
from node.http import server
from node.http.routes import snapshot
from node.node import Node
from tests.cluster.api import Api, Response
from tests.cluster.cluster import free_port
from tests.support.chain import Chain
from tests.support.genesis import MYR, address
from tests.support.node import in_a_thread, make_observer
from tests.support.operations import pay
from tests.unit.mbi.commands import mbi, mbi_json
from tests.unit.node.history.snapshots.conftest import OLD_KEY
from tests.unit.node.http.limits.limited import read_until_closed
from tests.unit.waiting import DEADLINE_S, NEVER_S, wait_until

FIRST_HEIGHT: Final = 64
ALICE: Final = format_address(address("alice"))


@contextmanager
def serving(archive: Chain, database: Database, **http: Any) -> Iterator[tuple[Node, Api]]:
    """Serve the API of an observer on a database."""
    chain = copy.copy(archive)
    chain.records = database
    port = free_port(1)
    config = NodeConfig(http=HttpConfig(port=port, trusted_clients=("127.0.0.1",), **http))
    node = make_observer(chain, config)
    api = Api(f"http://127.0.0.1:{port}")

    def is_listening() -> bool:
        with suppress(OSError):
            return api.request("GET", "/healthz").status == 200
        return False

    with in_a_thread(server.serve(node), node.admission.run()), closing(api):
        wait_until(is_listening)
        yield node, api


@pytest.fixture(scope="module")
def complete(archive: Chain) -> Iterator[Api]:
    with serving(archive, archive.records) as (_, api):
        yield api


@pytest.fixture(scope="module", params=["pruned", "restored"])
def partial(request: pytest.FixtureRequest, archive: Chain) -> Iterator[Api]:
    with serving(archive, request.getfixturevalue(request.param)) as (_, api):
        yield api


def url_of(api: Api) -> str:
    return f"http://{api.host}:{api.port}"


def assert_pruned(response: Response, archive: Chain) -> None:
    problem = response.document
    assert (response.status, problem["code"]) == (410, "pruned"), problem
    first_time_ms = archive.steps[FIRST_HEIGHT].block.header.time_ms
    assert (problem["first_height"], problem["first_time_ms"]) == (FIRST_HEIGHT, first_time_ms)


def all_items(api: Api, path: str) -> list[Any]:
    """Return all items of a list. The path must have a query."""
    items: list[Any] = []
    cursor = ""
    while True:
        page = api.get(f"{path}&limit=30{cursor}")
        items += page["items"]
        if page["next_cursor"] is None:
            return items
        cursor = f"&cursor={page['next_cursor']}"


@pytest.mark.parametrize(
    "path",
    [
        "/v1/blocks/{height}",
        "/v1/blocks/{height}/ids",
        "/v1/blocks/{height}/transactions",
        "/v1/accounts/{alice}/balances?height={height}",
        "/v1/accounts/{alice}/balances?at={time_ms}",
        "/v1/accounts/{alice}/statement?asset={asset}&from_height={height}&limit=5&order=asc",
        "/v1/accounts/{alice}/statement?asset={asset}&from={time_ms}&limit=5",
        "/v1/assets/{asset}/holders?height={height}",
    ],
)
def test_a_height_is_exact_if_it_is_retained_and_gone_if_not(
    archive: Chain, complete: Api, partial: Api, path: str
) -> None:
    def url_at(height: int) -> str:
        time_ms = archive.steps[height].block.header.time_ms
        return path.format(height=height, time_ms=time_ms, alice=ALICE, asset=MYR)

    for height in (1, FIRST_HEIGHT - 1):
        assert_pruned(partial.request("GET", url_at(height)), archive)
    for height in range(FIRST_HEIGHT, archive.state.height + 1, 5):
        url = url_at(height)
        assert partial.get(url) | {"first_height": 0} == complete.get(url) | {"first_height": 0}


@pytest.mark.parametrize("order", ["asc", "desc"])
@pytest.mark.parametrize(
    "path",
    [
        "/v1/blocks",
        "/v1/transactions",
        f"/v1/accounts/{ALICE}/transactions",
        f"/v1/accounts/{ALICE}/statement",
        f"/v1/history/asset/{MYR}",
        "/v1/history/event/locked",
    ],
)
def test_a_list_has_exactly_the_retained_items(
    archive: Chain, complete: Api, partial: Api, path: str, order: str
) -> None:
    url = f"{path}?order={order}"
    retained = [item for item in all_items(complete, url) if item["height"] >= FIRST_HEIGHT]
    assert all_items(partial, url) == retained != []
    assert partial.get(url)["first_height"] == FIRST_HEIGHT
    if order == "asc":
        # A client that was reading forward must not silently skip the pruned items.
        old_cursor = complete.get(f"{url}&limit=1")["next_cursor"]
        assert_pruned(partial.request("GET", f"{url}&cursor={old_cursor}"), archive)


@pytest.mark.parametrize("route", ["statement", "statement.csv"])
def test_a_statement_without_a_start_opens_with_the_balance_before_the_first_height(
    complete: Api, partial: Api, route: str
) -> None:
    path = f"/v1/accounts/{ALICE}/{route}?asset={MYR}"
    found = partial.request("GET", path)
    expected = complete.request("GET", f"{path}&from_height={FIRST_HEIGHT}")
    assert found.status == 200
    if route == "statement":
        assert found.document["omits_pruned_blocks"]
        assert not complete.get(path)["omits_pruned_blocks"]
        differing = {"first_height": 0, "next_cursor": None, "omits_pruned_blocks": False}
        assert found.document | differing == expected.document | differing
    else:
        # The last line describes the node's history too.
        assert found.body.splitlines()[:-1] == expected.body.splitlines()[:-1]


def test_boundary_blocks_and_proofs_are_the_same_as_on_an_archive(
    archive: Chain, complete: Api, partial: Api
) -> None:
    epochs = partial.get("/v1/epochs")["items"]
    assert epochs == complete.get("/v1/epochs")["items"]
    retained_id = partial.get("/v1/transactions?order=asc")["items"][0]["id"]
    paths = [f"/v1/blocks/{epoch['height']}" for epoch in epochs]
    for path in (*paths, f"/v1/transactions/{retained_id}/proof", "/v1/state/06/proof"):
        assert partial.request("GET", path).body == complete.request("GET", path).body


def test_a_lookup_of_an_unknown_id_reports_the_first_retained_height(
    archive: Chain, complete: Api, partial: Api
) -> None:
    identifier = archive.ids[0].hex()
    for path in (f"/v1/transactions/{identifier}/proof", f"/v1/blocks/{identifier}"):
        problem = partial.request("GET", path).document
        assert (problem["status"], problem["first_height"]) == (404, FIRST_HEIGHT)
        assert problem["first_time_ms"] == partial.status()["first_time_ms"]
        assert "ask an archive" in problem["detail"]
    assert "archive" not in complete.request("GET", f"/v1/blocks/{identifier}").document["detail"]
    results = partial.get(f"/v1/search?q={identifier}")
    assert (results["items"], results["first_height"]) == ([], FIRST_HEIGHT)


def test_an_event_stream_cannot_start_in_the_pruned_history(archive: Chain, partial: Api) -> None:
    path = "/v1/events?topics=events&after_height="
    assert_pruned(partial.request("GET", f"{path}{FIRST_HEIGHT - 2}"), archive)
    assert partial.request("HEAD", f"{path}{FIRST_HEIGHT - 1}").status == 200


def test_a_pruned_payment_is_never_reported_as_expired_or_rejected(
    archive: Chain, complete: Api, partial: Api
) -> None:
    (wire,) = archive.steps[1].block.transactions
    identifier = archive.ids[0].hex()
    assert complete.submit(wire).document["status"] == "finalized"

    assert_pruned(partial.submit(wire, "?wait=finalized"), archive)
    response = partial.request(
        "POST", "/v1/transactions/simulate", wire, Content_Type="application/msgpack"
    )
    assert_pruned(response, archive)
    (item,) = partial.submit_batch([wire])
    assert (item["id"], item["status"], item["code"]) == (identifier, "unknown", "pruned")
    found = partial.get(f"/v1/transactions/{identifier}")
    assert (found["status"], found["first_height"]) == ("unknown", FIRST_HEIGHT)
    assert [name for name, value in found.items() if value in ([], {})] == []
    assert found["first_time_ms"] == partial.status()["first_time_ms"] == item["first_time_ms"]


def test_expired_is_reported_only_if_all_blocks_that_could_have_the_payment_are_retained(
    archive: Chain, partial: Api
) -> None:
    doubtful_until_ms = partial.status()["first_time_ms"] + 600_000
    doubtful = archive.wire("alice", pay("bob", 1), until_ms=doubtful_until_ms)
    assert_pruned(partial.submit(doubtful), archive)
    certain = archive.wire("alice", pay("bob", 1), until_ms=doubtful_until_ms + 1)
    assert partial.submit(certain).document["code"] == "expired"


def test_an_anchor_outlives_its_block(complete: Api, partial: Api) -> None:
    path = f"/v1/anchors/{ALICE}?reference={OLD_KEY}"
    original = complete.get(path)
    assert original["height"] == 1
    assert partial.get(path) == original | {"transaction": None, "height": None}


def test_the_audit_of_a_running_node_starts_at_its_first_height(
    archive: Chain, partial: Api, tmp_path_factory: pytest.TempPathFactory
) -> None:
    genesis = tmp_path_factory.mktemp("audit") / "genesis.json"
    genesis.write_bytes(genesis_json(archive.genesis))
    command = f"audit verify {url_of(partial)} --genesis {genesis}"
    report = mbi_json(command)
    assert (report["first_height"], report["replayed"], report["epoch"]) == (FIRST_HEIGHT, False, 2)
    assert report["head"] == archive.steps[-1].digest.hex()
    assert "checkpoint 1" in mbi(f"{command} --checkpoint 1:{'0' * 64}", 5).err


def test_a_production_node_sends_snapshots_only_to_listed_clients(
    archive: Chain, parts: list[bytes]
) -> None:
    def download(listed: str) -> Response:
        with serving(archive, archive.records, snapshot_clients=(listed,)) as (node, api):
            node.genesis = replace(archive.genesis, dev=False)
            return api.request("GET", "/v1/snapshot", X_Forwarded_For="10.0.0.1")

    assert download("10.0.0.0/8").document["code"] == "snapshot_forbidden"
    assert download("127.0.0.0/8").body == b"".join(parts)


def test_a_slow_reader_cannot_keep_the_export_open(
    archive: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The timeout of a single write is disabled, because a slow reader can always avoid it."""
    monkeypatch.setattr("node.http.limits.connection.WRITE_STALL_S", NEVER_S)
    monkeypatch.setattr(snapshot, "READ_GRACE_S", 0.1)
    monkeypatch.setattr(snapshot, "READ_BYTES_PER_S_MIN", 10**12)
    # The test chain's snapshot would fit into the buffers of the sockets.
    monkeypatch.setattr(Export, "_record_frames", lambda _: repeat(bytes(2**20), 1000))
    with (
        serving(archive, archive.records) as (_, api),
        socket.create_connection((api.host, api.port), DEADLINE_S) as reader,
    ):
        reader.sendall(b"GET /v1/snapshot HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert reader.recv(100).startswith(b"HTTP/1.1 200")
        wait_until(lambda: api.request("HEAD", "/v1/snapshot").status == 200)
        assert not read_until_closed(reader).endswith(b"0\r\n\r\n")  # The last chunk is missing.


async def test_the_export_pauses_longer_while_transactions_are_pending(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The clock is simulated, and each part of the file takes one second of work."""
    now_s = 0.0
    pauses_s = []
    node = Mock()

    def parts() -> Iterator[bytes]:
        nonlocal now_s
        for pending in ([], ["payment"], []):
            node.mempool = pending
            now_s += 1
            yield b"part"

    async def sleep(pause_s: float) -> None:
        nonlocal now_s
        now_s += pause_s
        pauses_s.append(pause_s)

    monkeypatch.setattr(snapshot, "perf_counter", lambda: now_s)
    monkeypatch.setattr("asyncio.sleep", sleep)
    await snapshot._send(node, AsyncMock(), AsyncMock(), parts())  # noqa: SLF001
    assert pauses_s == [1, 3, 1]
