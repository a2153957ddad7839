"""A network in which every node prunes: nobody pays twice, and a lost disk needs a snapshot."""

import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, Final
from unittest import mock

import pytest

from mbi import Client, IdempotencyConflict, Key, MinorUnits, OutcomeUnknown, Transaction
from mbi.localnet.genesis import DEV_ASSET
from storage.schema import SPAN_HEIGHTS
from tests.cluster.api import Api
from tests.cluster.cluster import Cluster, Node
from tests.cluster.membership import Membership
from tests.cluster.sdk.proxy import BATCH, proxy_for
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.unit.mbi.commands import mbi, mbi_json

SETTINGS: Final = {"MBI_STORAGE__RETENTION_S": "900", "MBI_CONSENSUS__MIN_BLOCK_INTERVAL_MS": "0"}


def prune_the_history_so_far(
    cluster: Cluster, before_advancing: Callable[[], object] = lambda: None
) -> None:
    """Move the clock and add blocks, until every node has pruned all that happened before.

    The transactions of ``before_advancing`` get into the oldest blocks that are kept.
    """
    first = cluster.nodes[0]
    cluster.wait_converged()
    assert first.api.height() < SPAN_HEIGHTS
    carol = Client(first.entry.http, timeout=DEADLINE_S).account(key_of(cluster, "carol"))

    def add_blocks_until(condition: Callable[[], bool]) -> None:
        while not condition():
            carol.pay(cluster.address("dave"), MinorUnits(1), DEV_ASSET)

    # Whole spans are pruned, and only if a later block is older than the retention too.
    add_blocks_until(lambda: first.api.height() > SPAN_HEIGHTS)
    before_advancing()
    mbi(f"localnet advance --dir {cluster.network.directory} 1h")
    add_blocks_until(lambda: all(node.api.status()["first_height"] for node in cluster.running))


def key_of(cluster: Cluster, name: str) -> Key:
    return Key.load(cluster.network.accounts_directory / f"{name}.pem")


def write_giving_up(cluster: Cluster, file: Path) -> None:
    """Write a signed transaction in which alice gives up an idempotency key."""
    alice = key_of(cluster, "alice")
    status = cluster.nodes[0].api.status()
    transaction = Transaction.from_operations(
        (),
        memo="",
        idempotency_key="invoice-2",
        chain_id=status["chain_id"],
        sender=alice.address,
        signers=[alice.public_key],
        until_ms=status["now_ms"] + 300_000,
    )
    file.write_text(transaction.sign(alice).to_json())


@contextmanager
def losing_proxy(node: Node, on_lost: Callable[[], None]) -> Iterator[str]:
    """Yield the URL of a proxy that loses the response to the first POST, after a callback."""
    api = Api(node.entry.http)
    callbacks = [on_lost]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
            headers = {"Content_Type": self.headers["Content-Type"]} if body else {}
            response = api.request(self.command, self.path, body, **headers)
            if body and callbacks:
                callbacks.pop()()
                return
            self.send_response(response.status)
            self.send_header("Content-Type", response.content_type)
            self.send_header("Content-Length", str(len(response.body)))
            self.end_headers()
            self.wfile.write(response.body)

        do_POST = do_GET  # noqa: N815 - the base class chooses the name

        def log_message(self, *_: Any) -> None:
            pass

    with closing(api), HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.mark.slow
def test_nobody_pays_twice_and_a_wiped_validator_returns_from_a_snapshot(tmp_path: Path) -> None:
    with Cluster.build(tmp_path / "net", observers=0) as cluster:
        cluster.start(**SETTINGS)
        source, wiped, *_ = cluster.nodes
        bob = cluster.address("bob")
        opening_balance = cluster.balance(source, "bob")

        def pay(url: str, amount: int, key: str | None = None) -> Any:
            alice = Client(url, timeout=DEADLINE_S).account(key_of(cluster, "alice"))
            return alice.pay(bob, MinorUnits(amount), DEV_ASSET, idempotency_key=key)

        def assert_no_second_payment(node: Node) -> None:
            replay = pay(node.entry.http, 1_000_000, key="invoice-1")
            assert (replay.replayed, replay.id, replay.height) == (True, original.id, None)
            with pytest.raises(IdempotencyConflict, match=original.id):
                pay(node.entry.http, 2_000_000, key="invoice-1")
            with pytest.raises(OutcomeUnknown):
                Client(node.entry.http).receipt(original.id)
            received = cluster.balance(node, "bob") - opening_balance
            assert received == 1_000_000 + 100_000
            assert_given_up(node)

        def assert_given_up(node: Node) -> None:
            options = f"--wait --node {node.entry.http}"
            assert "given up" in mbi(f"tx submit {giving_up} {options}").out
            assert "given up" in mbi(f"tx submit {giving_up_again} {options}", 1).err

        giving_up = tmp_path / "giving-up.json"
        giving_up_again = tmp_path / "giving-up-again.json"
        write_giving_up(cluster, giving_up)
        write_giving_up(cluster, giving_up_again)
        assert_given_up(source)

        draft = tmp_path / "draft.json"
        signed = tmp_path / "signed.json"
        node_option = f"--node {source.entry.http}"
        payment = f"--to {cluster.address('dave')} --asset {DEV_ASSET} --amount 1"
        mbi(f"tx build transfer {payment} --out {draft} {node_option}")
        signer = cluster.network.accounts_directory / "alice.pem"
        mbi(f"tx sign {draft} --from {signer} --yes --out {signed} {node_option}")
        mbi(f"tx submit {signed} --wait {node_option}")

        # A payment is executed, but its response is lost. The SDK retries after it was pruned.
        original = pay(source.entry.http, 1_000_000, key="invoice-1")
        with (
            losing_proxy(source, lambda: prune_the_history_so_far(cluster)) as url,
            pytest.raises(OutcomeUnknown, match="pruned"),
        ):
            pay(url, 100_000)
        assert_no_second_payment(source)

        # Without a key, the command line reports an unknown outcome (exit code 4), not a failure.
        assert "may have been executed" in mbi(f"tx submit {signed} {node_option}", 4).err
        invoice = f"--to {bob} --asset {DEV_ASSET} --amount 10000 --idempotency-key invoice-1"
        replay = mbi_json(f"tx send {invoice} --from {signer} {node_option}")
        assert (replay["id"], replay["replayed"], replay["is_given_up"]) == (
            original.id,
            True,
            False,
        )
        assert "ask an archive" in mbi(f"tx status {original.id} {node_option}", 4).err
        with mock.patch("mbi.cli.tx.outcomes.WAIT_TIMEOUT_S", 0):
            assert "ask an archive" in mbi(f"tx wait {original.id} {node_option}", 4).err

        # No peer can provide the chain from the genesis any more.
        wiped.kill()
        wiped.rejoin()
        # The node briefly tries again on each new connection, so its state can change back.
        wiped.wait_for("/v1/status", state="needs_snapshot")
        wait_until(
            "the node asks for a snapshot",
            lambda: "needs a snapshot" in wiped.why_not_ready("history"),
        )
        wiped.kill()

        shutil.rmtree(wiped.home / "data")
        result = mbi_json(f"node restore --home {wiped.home} {source.entry.http}")
        wiped.start(**SETTINGS)
        wiped.wait_ready()
        assert "quarantined" in wiped.log()
        assert wiped.api.status()["first_height"] >= result["first_height"] > original.height
        cluster.wait_converged()
        assert_no_second_payment(wiped)
        assert mbi_json(f"audit verify {wiped.entry.http}")["replayed"] is False

        # Without another validator, a block needs the vote of the restored one.
        cluster.nodes[-1].terminate()
        assert pay(wiped.entry.http, 1).height > result["height"]


@pytest.mark.slow
@pytest.mark.usefixtures("user")
def test_paid_claim_in_a_pruned_block_is_no_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster.build(Path("net").resolve(), validators=1, observers=0) as cluster:
        cluster.start(**SETTINGS)
        url = cluster.nodes[0].entry.http
        monkeypatch.setenv("MBI_NODE", url)
        monkeypatch.setenv("MBI_KEYS", str(cluster.network.accounts_directory))

        def claim(file: str, options: str = "") -> Transaction:
            Path("secret").write_bytes(secrets.token_bytes(32))
            terms = f"--legs 'alice bob {DEV_ASSET} 1' --lock secret --until 1d"
            (created,) = mbi_json(f"tx op propose_settlement {terms} --from alice --wait")[
                "created"
            ]
            operation = f"affirm_settlement --settlement {created['id']} --secret secret"
            mbi(f"tx build {operation} {options} --out draft-{file}")
            mbi(f"tx sign draft-{file} --from bob --yes --out {file}")
            mbi(f"tx submit {file} --wait")
            return Transaction.from_json(Path(file).read_text(), chain_id=cluster.network.chain_id)

        plain = claim("plain.json")
        keyed = claim("keyed.json", "--idempotency-key swap-1")
        mbi("tx sign draft-keyed.json --from bob --yes --out repeat.json")
        prune_the_history_so_far(cluster, before_advancing=lambda: claim("retained.json"))

        assert mbi_json("tx submit retained.json")["status"] == "finalized"
        with proxy_for(url) as proxy, Client(proxy.url, timeout=DEADLINE_S) as client:
            monkeypatch.setenv("MBI_NODE", proxy.url)
            assert mbi_json("tx submit plain.json", 4)["error"]["transaction_id"] == plain.id
            assert plain.id in mbi("tx submit plain.json", 4).err
            assert mbi_json("tx submit keyed.json")["status"] == "finalized"
            assert "is a duplicate" in mbi("tx submit repeat.json", 1).err
            with pytest.raises(OutcomeUnknown, match="pruned") as raised:
                client.submit(plain)
            assert raised.value.transaction_ids == (plain.id,)
            assert client.submit(keyed).id == keyed.id
            assert proxy.bodies("/v1/transactions") == proxy.bodies(BATCH) == []


@pytest.mark.slow
def test_a_validator_that_left_just_before_an_epoch_change_asks_for_a_snapshot(
    tmp_path: Path,
) -> None:
    """The end of its epoch is so close that it requests single blocks, and never the chain."""
    with Cluster.build(tmp_path / "net", observers=0) as cluster:
        cluster.start(**SETTINGS)
        first, *_, absent = cluster.nodes
        cluster.finalize_one(absent)
        absent.terminate()
        Membership(cluster).rotate(first)
        prune_the_history_so_far(cluster)
        absent.start(**SETTINGS)
        absent.wait_for("/v1/status", state="needs_snapshot")
