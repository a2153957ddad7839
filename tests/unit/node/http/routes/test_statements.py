"""Statements, past balances and holders over HTTP, on a prepared chain. No list may be cut off."""

import csv
import io
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from decimal import Decimal
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest
from msgspec.structs import replace

from ledger.genesis import successor_genesis
from ledger.instruments.settlements import settlement_id
from ledger.values import DAY_MS, Digest, Height, format_address, time_text
from mbi.cli import run
from node.home.config import HttpConfig, NodeConfig
from node.http import server, statement_csv
from node.http.routes import statements
from node.node import Node
from storage.schema import SPAN_HEIGHTS
from tests.cluster.api import Api, NoResponse
from tests.cluster.cluster import free_port
from tests.support.chain import Chain, write_batch
from tests.support.genesis import LAND, MYR, THB, address, make_economy
from tests.support.node import in_a_thread, make_observer
from tests.support.operations import affirm, cancel, hold, leg, mint, pay, propose_settlement, title
from tests.unit.node.http.conftest import Served
from tests.unit.waiting import wait_until

ALICE, BOB, CAROL, DAVE = (
    format_address(address(name)) for name in ("alice", "bob", "carol", "dave")
)
MANY: Final = 10_500


class Ledger(NamedTuple):
    """A chain that a test extends, and the API of a node that reads it."""

    chain: Chain
    node: Node
    api: Api
    url: str

    def request(self, path: str) -> Any:
        self.node.progress.height = self.chain.state.height
        return self.api.request("GET", f"/v1/{path}")

    def get(self, path: str) -> Any:
        return self.request(path).document

    def items(self, path: str) -> list[Any]:
        """Return the items of all pages. The path must have a query string."""
        page = self.get(path)
        items = list(page["items"])
        while page["next_cursor"] is not None:
            page = self.get(f"{path}&cursor={page['next_cursor']}")
            items += page["items"]
        return items

    def rows(self, account: str, query: str = "") -> list[dict[str, str]]:
        response = self.request(f"accounts/{account}/statement.csv?{query}")
        assert response.content_type == "text/csv", response.body
        return list(csv.DictReader(io.StringIO(response.body.decode("utf-8-sig"))))


@contextmanager
def serving(chain: Chain) -> Iterator[Ledger]:
    http = HttpConfig(port=free_port(1), trusted_clients=("127.0.0.1",), names={BOB: "=bob"})
    node = make_observer(chain, NodeConfig(http=http))
    url = f"http://127.0.0.1:{http.port}"
    api = Api(url)

    def is_listening() -> bool:
        with suppress(NoResponse):
            return api.request("GET", "/healthz").status == 200
        return False

    with in_a_thread(server.serve(node)), closing(api):
        wait_until(is_listening)
        yield Ledger(chain, node, api, url)


@pytest.fixture
def ledger() -> Iterator[Ledger]:
    with serving(Chain(make_economy())) as served:
        yield served


def test_each_line_has_its_own_counterparty_and_the_balance_of_its_own_asset(
    ledger: Ledger,
) -> None:
    payments = [pay("alice", 1), pay("dave", 20, THB), pay("carol", 300), pay("dave", 4)]
    ledger.chain.expect_ok("bob", *payments, memo="wages")
    ledger.chain.expect_failure("insufficient_balance", "bob", pay("alice", 10**9))
    lines = ledger.items(f"accounts/{BOB}/statement?order=asc&limit=1")
    fields = ("counterparty", "asset", "amount", "balance", "memo")
    assert [tuple(line[name] for name in fields) for line in lines] == [
        (ALICE, MYR, "-1", "999", "wages"),
        (DAVE, THB, "-20", "980", "wages"),
        (CAROL, MYR, "-300", "699", "wages"),
        (DAVE, MYR, "-4", "695", "wages"),
    ]
    *rows, _end = ledger.rows(BOB)
    assert [(row["counterparty"], row["amount"], row["balance"]) for row in rows] == [
        (ALICE, "-0.01", "9.99"),
        (DAVE, "-0.20", "9.80"),
        (CAROL, "-3.00", "6.99"),
        (DAVE, "-0.04", "6.95"),
    ]
    assert ledger.rows(BOB, "order=desc")[:-1] == rows[::-1]
    assert len(ledger.items(f"accounts/{BOB}/transactions?limit=1")) == 2
    assert len(ledger.items(f"accounts/{BOB}/transactions?asset={THB}")) == 1


def test_the_lines_of_a_settlement_name_it_and_the_other_party(ledger: Ledger) -> None:
    chain = ledger.chain
    legs = (leg("alice", "dave", MYR, 10), leg("dave", "alice", THB, 70))
    cancelled = chain.propose("alice", propose_settlement(chain.until(1), *legs))
    chain.expect_ok("alice", cancel(cancelled))
    delivered = chain.propose("alice", propose_settlement(chain.until(2), *legs))
    chain.expect_ok("dave", affirm(delivered))
    lines = ledger.items(f"accounts/{ALICE}/statement?order=asc")
    fields = ("kind", "amount", "counterparty", "settlement")
    assert [tuple(line[name] for name in fields) for line in lines] == [
        ("lock", "-10", DAVE, cancelled.hex()),
        ("release", "10", None, cancelled.hex()),
        ("lock", "-10", DAVE, delivered.hex()),
        ("delivery", "70", DAVE, delivered.hex()),
    ]

    chain.propose("alice", propose_settlement(chain.until(3), *legs))
    chain.expect_ok("alice", pay("bob", 1))
    lines = ledger.items(f"accounts/{ALICE}/statement?order=asc")
    assert not any(line["is_order"] for line in lines)
    assert [(line["outcome"], line["description"]) for line in lines] == [
        ("cancelled", "Locked in a settlement, then returned"),
        ("cancelled", "Returned from a cancelled settlement"),
        ("delivered", "Locked in a settlement, then delivered"),
        ("delivered", "Delivered by a settlement"),
        ("open", "Locked in a settlement, still locked"),
        (None, None),
    ]


def test_the_lines_of_a_court_order_say_what_became_of_the_money(
    ledger: Ledger, capsys: pytest.CaptureFixture[str]
) -> None:
    chain = ledger.chain

    def place_hold(owner: str, asset: str) -> Digest:
        order = hold(owner, 10, chain.until(), asset)
        chain.expect_ok("police", order)
        return settlement_id(address("police"), order)

    def described(account: str, query: str = "") -> list[tuple[str, str, str]]:
        """Return the order, outcome and description of each line, which JSON and CSV share."""
        lines = ledger.items(f"accounts/{account}/statement?order=asc&{query}")
        *rows, _end = ledger.rows(account, query)
        assert {line["is_order"] for line in lines} == {True}
        assert {row["is_order"] for row in rows} == {"true"}
        fields = itemgetter("settlement", "outcome", "description")
        assert list(map(fields, rows)) == list(map(fields, lines))
        return list(map(fields, lines))

    seized = place_hold("alice", MYR)
    period = f"to_height={chain.state.height}"
    assert described(ALICE) == [(seized.hex(), "open", "Held under a court order, still held")]
    lifted = place_hold("bob", MYR)
    expired = place_hold("bob", THB)
    chain.expect_ok("police", cancel(lifted))
    chain.blocks(SPAN_HEIGHTS)
    chain.expect_ok("court", affirm(seized))
    chain.expect_ok("bob", cancel(expired), time_ms=chain.until(2))

    seizure = (seized.hex(), "delivered", "Held under a court order, then seized")
    assert described(ALICE) == described(ALICE, period) == [seizure]
    assert described(BOB) == [
        (lifted.hex(), "cancelled", "Held under a court order, then returned"),
        (expired.hex(), "cancelled", "Held under a court order, then returned"),
        (lifted.hex(), "cancelled", "Returned: the court-ordered hold was lifted"),
        (expired.hex(), "cancelled", "Returned: the court-ordered hold ended after its expiry"),
    ]
    agencies = itemgetter("ordered_by", "ended_by")
    assert agencies(ledger.items(f"accounts/{ALICE}/statement")[0]) == (["police"], ["court"])
    assert list(map(agencies, ledger.rows(BOB)[:2])) == [("police", "police"), ("police", "")]
    assert run(["account", "statement", ALICE, "--node", ledger.url, "--allow-stale"]) == 0
    assert "Held under a court order, then seized" in capsys.readouterr().out

    # The beneficiary's line does not need the block that contained the order.
    with write_batch(chain.store) as batch:
        chain.chain.set_first_height(batch, Height(SPAN_HEIGHTS))
    assert described(DAVE) == [(seized.hex(), "delivered", "Payout under a court order")]
    assert agencies(ledger.rows(DAVE)[0]) == ("(pruned)", "court")


def test_a_payout_names_its_order_even_if_the_order_is_pruned(ledger: Ledger) -> None:
    chain = ledger.chain
    order = hold("alice", 10, chain.until(), MYR)
    order_id = settlement_id(address("police"), order)
    chain.expect_ok("police", order)
    chain.blocks(SPAN_HEIGHTS)
    chain.expect_ok("court", affirm(order_id))

    def ended_orders() -> Any:
        return ledger.items(f"history/settlement/{order_id.hex()}")[0]["ended_orders"]

    expected = {"agencies": ["police"], "basis": order.basis, "until_ms": order.until_ms}
    assert ended_orders() == {order_id.hex(): expected}
    with write_batch(chain.store) as batch:
        chain.chain.set_first_height(batch, Height(SPAN_HEIGHTS))
    assert ended_orders() == {order_id.hex(): expected | {"agencies": None, "basis": None}}


def test_a_delivery_or_release_has_the_memo_of_the_proposal(ledger: Ledger) -> None:
    chain = ledger.chain
    legs = (leg("alice", "dave", MYR, 10), leg("dave", "alice", THB, 70))
    for days in (1, 2):
        chain.expect_ok("alice", propose_settlement(chain.until(days), *legs), memo=f"deal {days}")
        lock = ledger.get(f"accounts/{ALICE}/statement")["items"][0]
        id_ = Digest(bytes.fromhex(lock["settlement"]))
        chain.expect_ok("dave", cancel(id_) if days == 1 else affirm(id_), memo="by dave")

    def memos(account: str) -> list[tuple[str, str | None]]:
        lines = ledger.items(f"accounts/{account}/statement?order=asc")
        return [(line["kind"], line["memo"]) for line in lines]

    assert memos(ALICE)[1::2] == [("release", "deal 1"), ("delivery", "deal 2")]
    assert memos(DAVE) == [("lock", "by dave"), ("delivery", "deal 2")]

    chain.expect_ok("alice", propose_settlement(chain.until(3), *legs), memo="pruned")
    lock = ledger.get(f"accounts/{ALICE}/statement")["items"][0]
    chain.blocks(SPAN_HEIGHTS)
    chain.expect_ok("dave", affirm(Digest(bytes.fromhex(lock["settlement"]))), memo="by dave")
    with write_batch(chain.store) as batch:
        chain.chain.set_first_height(batch, Height(SPAN_HEIGHTS))
    assert memos(ALICE) == [("delivery", None)]


def test_a_long_statement_is_complete_and_leaves_past_balances_available(ledger: Ledger) -> None:
    chain = ledger.chain
    chain.expect_ok("issuer", mint("carol", MANY), mint("alice", 7))
    chain.block(*(chain.wire("carol", *[pay("alice", 1)] * 100) for _ in range(MANY // 100)))
    *rows, end = ledger.rows(ALICE, f"asset={MYR}&from_height=2")
    assert [Decimal(row["balance"]) * 100 for row in rows] == list(range(1_008, 1_008 + MANY))
    assert (end["kind"], end["amount"]) == ("end", "")
    assert end["description"] == (
        f"End of statement. Lines: {MANY}. Period: blocks 2 to 2. "
        "Opening balance: 10.07. Closing balance: 115.07."
    )
    (balance,) = ledger.items(f"accounts/{ALICE}/balances?height=1")
    assert balance["amount"] == "1007"


def test_a_statement_from_before_an_export_says_when_the_chain_began(
    capsys: pytest.CaptureFixture[str],
) -> None:
    old = Chain(make_economy())
    payment = old.send("alice", pay("bob", 900)).transaction_id.hex()
    began_ms = old.block().time_ms
    records = [(key, record) for key in old.state.keys(b"") if (record := old.state.record(key))]
    genesis = successor_genesis(
        old.genesis, records, began_ms, old.genesis.validators, idempotency_entries=()
    )
    began = time_text(began_ms)
    with serving(Chain(genesis)) as ledger:
        ledger.chain.block()
        query = f"asset={MYR}&from={old.genesis.time_ms}"
        page = ledger.get(f"accounts/{ALICE}/statement?{query}")
        assert (page["chain_began_ms"], page["opening_balance"]) == (began_ms, "100")
        (end,) = ledger.rows(ALICE, query)
        assert f"This chain began at {began}" in end["description"]
        assert f"Opening balance at {began}: 1.00." in end["description"]
        later = ledger.get(f"accounts/{ALICE}/statement?from={began_ms + 1}")
        assert later["chain_began_ms"] is None
        for command in (f"account statement {ALICE} --allow-stale", f"account history {ALICE}"):
            assert run([*command.split(), "--node", ledger.url]) == 0
            assert f"chain began at {began}" in capsys.readouterr().err
        assert run(["tx", "status", payment, "--node", ledger.url]) == 4
        assert "only the old chain" in " ".join(capsys.readouterr().err.split())


def test_a_download_that_cannot_be_finished_fails(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Pruning overtakes the download after its first page."""
    chain = ledger.chain
    for _ in range(3):
        chain.expect_ok("alice", pay("bob", 1))
    chain.blocks(SPAN_HEIGHTS)
    format_lines = statement_csv.format_lines

    def format_and_prune(lines: Any) -> str:
        with write_batch(chain.store) as batch:
            chain.chain.set_first_height(batch, Height(SPAN_HEIGHTS))
        return format_lines(lines)

    monkeypatch.setattr(statements, "PAGE_ITEMS_MAX", 1)
    monkeypatch.setattr(statement_csv, "format_lines", format_and_prune)
    ledger.api.close()  # A new connection keeps the test client from retrying.
    with pytest.raises(NoResponse, match=r"IncompleteRead|ConnectionReset"):
        ledger.rows(ALICE)

    (end,) = ledger.rows(ALICE, f"asset={MYR}")
    assert "does not retain earlier blocks. Opening balance: 9.97." in end["description"]
    for query in ("statement?from_height=1", "statement.csv?from=2001-01-01", "balances?height=1"):
        assert ledger.get(f"accounts/{ALICE}/{query}")["code"] == "pruned"
    assert ledger.get(f"assets/{MYR}/holders?at={chain.base.time_ms}")["code"] == "pruned"


def test_text_that_a_spreadsheet_would_run_is_escaped(ledger: Ledger) -> None:
    memos = {
        "=1+1": "'=1+1",
        "-2+3": "'-2+3",
        "@SUM(A1)": "'@SUM(A1)",
        "\uff0bA1": "'\uff0bA1",
        'a;"=A1': "a;'\"=A1",
        'rent, "May"; 1+1': 'rent, "May"; 1+1',
    }
    for memo in memos:
        ledger.chain.expect_ok("alice", pay("bob", 1), memo=memo)
    *rows, _end = ledger.rows(ALICE)
    assert [row["memo"] for row in rows] == list(memos.values())
    assert {row["counterparty_name"] for row in rows} == {"'=bob"}


def test_a_date_means_a_whole_day_in_utc(ledger: Ledger, monkeypatch: pytest.MonkeyPatch) -> None:
    midnight_ms = (ledger.chain.next_time_ms // DAY_MS + 2) * DAY_MS
    times = [midnight_ms - 1, midnight_ms, midnight_ms + DAY_MS - 1, midnight_ms + DAY_MS]
    for time_ms in times:
        ledger.chain.expect_ok("alice", pay("bob", 1), time_ms=time_ms)
    day = time_text(midnight_ms)[:10]
    path = f"accounts/{ALICE}/statement?asset={MYR}&order=asc"
    for period in (f"from={day}&to={day}", f"from={day}T08:00%2B08:00&to={times[-1]}"):
        page = ledger.get(f"{path}&{period}")
        assert [line["time_ms"] for line in page["items"]] == times[1:3]
        assert (page["opening_balance"], page["closing_balance"]) == ("999", "997")
    assert ledger.get(f"accounts/{ALICE}/balances?at={day}")["items"][0]["amount"] == "997"
    assert ledger.get(f"assets/{MYR}/holders?at={midnight_ms}")["height"] == 2
    assert ledger.get(f"{path}&to=2001-01-01")["opening_balance"] is None

    # A node that lags may lack blocks from before a time that is after its latest block.
    monkeypatch.setattr("node.http.periods.now_ms", lambda: times[-1] + 9)
    ledger.node.readiness.reason = "catching up"
    assert "catching up" in ledger.get(f"accounts/{ALICE}/balances?at={times[-1] + 5}")["detail"]
    assert ledger.get(f"{path}&to={times[-1] + 5}")["code"] == "not_ready"


@pytest.mark.parametrize("fraction", ["616999", "6161", "616000001"])
def test_a_time_within_a_millisecond_is_after_a_block_of_that_millisecond(
    ledger: Ledger, fraction: str
) -> None:
    time_ms = (ledger.chain.next_time_ms // 1000 + 1) * 1000 + 616
    for block_ms in (time_ms, time_ms + 1):
        ledger.chain.expect_ok("alice", pay("bob", 1), time_ms=block_ms)
    moment = time_text(time_ms).replace(".616Z", f".{fraction}Z")
    exact = time_text(time_ms).replace("Z", "000Z")
    periods = {f"to={moment}": [time_ms], f"from={moment}": [time_ms + 1], f"to={exact}": []}
    for period, times in periods.items():
        lines = ledger.items(f"accounts/{ALICE}/statement?{period}")
        assert [line["time_ms"] for line in lines] == times, period
    assert ledger.get(f"accounts/{ALICE}/balances?at={moment}")["height"] == 1


def test_a_period_that_has_not_ended_is_marked_as_partial(ledger: Ledger) -> None:
    ledger.chain.expect_ok("alice", pay("bob", 1))
    for query, is_partial in (("to=2999-01-01", True), ("to_height=1", False), ("", False)):
        assert ledger.get(f"accounts/{ALICE}/statement?{query}")["is_partial"] is is_partial
        *_rows, end = ledger.rows(ALICE, query)
        assert ("more lines may follow" in end["description"]) is is_partial
    assert ledger.get(f"accounts/{ALICE}/statement?from_height=2")["items"] == []


@pytest.mark.parametrize("bound", ["from", "to"])
def test_a_statement_is_partial_until_a_block_has_reached_its_time(
    ledger: Ledger, capsys: pytest.CaptureFixture[str], bound: str
) -> None:
    """The time has passed on the clock, but a later block is still dated before it."""
    time_ms = ledger.chain.block().time_ms + 1000
    query = f"asset={MYR}&{bound}={time_ms}"

    def marks() -> set[bool]:
        page = ledger.get(f"accounts/{ALICE}/statement?{query}")
        *_rows, end = ledger.rows(ALICE, query)
        command = f"account statement {ALICE} --{bound} {time_ms} --allow-stale --node {ledger.url}"
        assert run(command.split()) == 0
        texts = (end["description"], " ".join(capsys.readouterr().err.split()))
        return {page["is_partial"], *("more lines may follow" in text for text in texts)}

    assert marks() == {True}
    ledger.chain.expect_ok("alice", pay("bob", 1), time_ms=time_ms - 1)
    assert marks() == {True}
    ledger.chain.execute(time_ms=time_ms)
    assert marks() == {False}


@pytest.mark.parametrize("path", [f"accounts/{ALICE}/balances", f"assets/{MYR}/holders"])
def test_amounts_at_a_time_are_refused_until_a_block_has_reached_it(
    ledger: Ledger, path: str
) -> None:
    time_ms = ledger.chain.block().time_ms + 1000
    refusal = ledger.request(f"{path}?at={time_ms}")
    assert (refusal.status, refusal.headers["Retry-After"]) == (503, "1")
    assert "retry after the next block, or omit `at`" in refusal.document["detail"]
    ledger.chain.execute(time_ms=time_ms)
    assert ledger.get(f"{path}?at={time_ms}")["height"] == 2


@pytest.mark.parametrize("route", ["statement", "statement.csv"])
def test_a_poll_never_moves_backwards(ledger: Ledger, route: str) -> None:
    booked_ms = ledger.chain.block().time_ms
    poll = f"accounts/{ALICE}/{route}?from_height=2"
    assert ledger.get(f"{poll}&to={booked_ms}")["code"] == "invalid_parameter"
    # These polls merely find no new block.
    assert ledger.request(f"{poll}&to={booked_ms + 1}").status == 200
    ledger.chain.block()
    assert ledger.request(f"{poll}&to={booked_ms + 1}").status == 200


def test_a_request_that_cannot_match_is_an_error_and_not_an_empty_list(ledger: Ledger) -> None:
    stranger = format_address(address("stranger"))
    for path in (
        *(f"{stranger}/{name}" for name in ("statement", "balances", "locked", "transactions")),
        f"{ALICE}/statement.csv?asset=MYR",
        f"{ALICE}/statement?to_height=9",
        f"{ALICE}/statement?from_height=9",
        f"{ALICE}/balances?height=9",
        f"{ALICE}/balances?at=2001-01-01",
    ):
        assert ledger.get(f"accounts/{path}")["code"] == "not_found", path
    assert ledger.get("assets/issuer/NONE/holders")["code"] == "not_found"
    for query in (
        "statement?from=1830268799",
        "statement?from=2027-01-31T17:00",
        "statement?to=2027-02-30",
        "statement?from=2027-02-01&to=2027-01-31",
        "statement?from_height=1&to_height=0",
        "statement?from=2027-02-01&from_height=0",
        "statement?from_height=1&to=0001-01-01T00:00%2B01:00",
        "statement?from=9999-12-31T23:59-01:00",
        "balances?height=0&at=2027-01-01",
        "balances?at=2999-01-01",
        "statement?from=2999-01-01",
    ):
        assert ledger.get(f"accounts/{ALICE}/{query}")["code"] == "invalid_parameter", query


def test_a_forged_cursor_never_causes_an_internal_error(ledger: Ledger) -> None:
    chain = ledger.chain
    legs = [leg("bob", "alice", MYR, 1), leg("bob", "alice", THB, 1), leg("alice", "bob", MYR, 1)]
    chain.propose("bob", propose_settlement(chain.until(), *legs))
    names = ("statement", "balances", "locked")
    for path in (*(f"accounts/{BOB}/{name}" for name in names), f"assets/{MYR}/holders"):
        cursor = urlsafe_b64decode(ledger.get(f"{path}?limit=1")["next_cursor"] + "==")
        for offset in range(8, len(cursor)):
            for forged in (cursor[:offset], cursor[:offset] + b"\xff" + cursor[offset + 1 :]):
                text = urlsafe_b64encode(forged).decode().rstrip("=")
                assert ledger.request(f"{path}?limit=1&cursor={text}").status < 500


def test_titles_do_not_hide_the_money_of_an_account(ledger: Ledger) -> None:
    """The titles of ``land`` sort before the asset ``thaibank/THB``."""
    for start in range(0, 300, 50):
        titles = [title(f"N{number}", dave=1) for number in range(start, start + 50)]
        ledger.chain.expect_ok("land", *titles)
    account = ledger.get(f"accounts/{DAVE}")
    assert (account["balances"][0]["asset"], account["has_more_balances"]) == (THB, True)
    assert not ledger.get(f"accounts/{ALICE}")["has_more_balances"]
    path = f"accounts/{DAVE}/balances?limit=100"
    for order in ("asc", "desc"):
        page = ledger.get(f"{path}&type=fungible&order={order}")
        assert ([item["asset"] for item in page["items"]], page["next_cursor"]) == ([THB], None)
    assert len(ledger.items(f"{path}&type=title")) == 300
    assert len(ledger.items(path)) == 301
    assert [item["amount"] for item in ledger.items(f"{path}&asset={THB}")] == ["1000"]
    assert ledger.get(f"search?q={LAND}:")["has_more"]
    assert not ledger.get("search?q=THB")["has_more"]


def test_all_locked_amounts_can_be_listed(ledger: Ledger) -> None:
    chain = ledger.chain
    legs = [*[leg("alice", "bob", MYR, 1)] * 15, leg("bob", "alice", MYR, 1)]
    for salt in range(7):
        chain.propose("alice", replace(propose_settlement(chain.until(), *legs), salt=salt))
    account = ledger.get(f"accounts/{ALICE}")
    assert (len(account["locked"]), account["has_more_locked"]) == (100, True)
    assert account["balances"][0]["locked"] == "105"
    locked = ledger.items(f"accounts/{ALICE}/locked?limit=4")
    assert len(locked) == 105
    assert ledger.items(f"accounts/{ALICE}/locked?limit=15&order=desc") == locked[::-1]


def test_the_pages_of_the_latest_block_come_from_one_block(ledger: Ledger) -> None:
    chain = ledger.chain
    chain.block(chain.wire("alice", pay("bob", 1)), chain.wire("alice", pay("bob", 2)))
    first = ledger.get("blocks/latest/transactions?limit=1")
    chain.block(chain.wire("alice", pay("bob", 3)), chain.wire("alice", pay("bob", 4)))
    second = ledger.get(f"blocks/latest/transactions?limit=1&cursor={first['next_cursor']}")
    assert [item["height"] for item in first["items"] + second["items"]] == [1, 1]


def test_the_list_of_pending_transactions_counts_those_that_it_omits(ledger: Ledger) -> None:
    chain = ledger.chain
    for _ in range(25):
        ledger.node.mempool.add(
            chain.transaction("alice", pay("bob", 1)), "bank", chain.next_time_ms
        )
    pending = ledger.get("mempool/transactions")
    assert (len(pending["items"]), pending["total"]) == (20, 25)


def test_the_command_does_not_overwrite_an_existing_csv_file(
    served: Served, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "statement.csv"
    file.write_text("last month")
    statement = ["account", "statement", served.bob, "--node", served.network.nodes[0].http]
    assert run([*statement, "--csv", str(file)]) == 2
    assert f"{file} already exists" in capsys.readouterr().err
    assert file.read_text() == "last month"


def test_the_commands_read_every_page(
    served: Served,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("mbi.cli.statements.PAGE_ITEMS", 1)

    def mbi(*arguments: str) -> str:
        assert run([*arguments, "--node", served.network.nodes[0].http]) == 0
        return capsys.readouterr().out

    height = served.pay(1234, memo="=rent")["height"]
    file = tmp_path / "statement.csv"
    statement = ("account", "statement", served.bob, "--asset", "issuer/MYR")
    mbi(*statement, "--to-height", str(height), "--csv", str(file))
    path = f"/v1/accounts/{served.bob}/statement.csv?asset=issuer/MYR&to_height={height}"
    assert file.read_bytes() == served.api.request("GET", path).body
    assert " 12.34 " in mbi(*statement).splitlines()[-1]

    last_line = file.read_text().splitlines()[-2].split(",")
    closing_balance = f"{Decimal(last_line[6]):,}"
    assert closing_balance in mbi("account", "balances", served.bob, "--height", str(height))
    assert closing_balance not in mbi("account", "balances", served.bob, "--height", "0")
    assert closing_balance in mbi("asset", "holders", "issuer/MYR", "--height", str(height))

    # An asset counts its authorisations, which is not the number of its holders.
    for shown in (mbi("asset", "list"), mbi("asset", "show", "issuer/MYR")):
        assert ("authorisations" in shown, "holders" in shown) == (True, False)

    # An argument never selects another route.
    for arguments in (
        ("account", "show", f"{served.bob}/statement"),
        ("asset", "show", "issuer/MYR/holders"),
        ("asset", "show", "issuer/MY%52"),
        ("organisation", "show", "issuer/accounts"),
        ("block", "show", "0/transactions"),
    ):
        assert run([*arguments, "--node", served.network.nodes[0].http]) == 1, arguments
    assert run([*statement, "--csv", "-"]) == 2

    # The account's own response now ends after one of alice's balances.
    alice = format_address(served.alice.sender)
    all_balances = served.api.get(f"/v1/accounts/{alice}")["balances"]
    monkeypatch.setattr("node.http.routes.accounts.PAGE_ITEMS_MAX", 1)
    shown = mbi("account", "show", alice)
    assert len(all_balances) > 1
    assert all(balance["asset"] in shown for balance in all_balances)
