"""``mbi dev`` says what happens to each transaction, and the recipes for tests work."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent
from typing import Any, Final

import pytest

from ledger.crypto import SigningKey
from ledger.values import Digest
from mbi.localnet.processes import child_environment
from tests.cluster.api import Api
from tests.cluster.cluster import free_port
from tests.cluster.programs import MBI
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.support.wallet import SignedTransaction, Wallet
from tests.unit.mbi.commands import mbi, mbi_json

API_GUIDE: Final = (Path(__file__).parents[2] / "docs/api.md").read_text()
NETWORK_GUIDE: Final = (Path(__file__).parents[2] / "docs/local-network.md").read_text()


@dataclass
class Dev:
    """A running ``mbi dev``."""

    process: subprocess.Popen[bytes]
    document: Any
    errors: Path

    def post(self, path: str, body: object, node: int = -1) -> Any:
        with closing(Api(self.document["nodes"][node]["http"])) as api:
            encoded = json.dumps(body).encode()
            return api.request("POST", path, encoded, Content_Type="application/json").document

    def submit(self, wire: bytes) -> Any:
        return self.post("/v1/transactions?wait=finalized&timeout=30", {"tx": wire.hex()})

    @property
    def alice(self) -> Wallet:
        key = SigningKey(bytes.fromhex(self.document["accounts"][0]["private_key"]))
        return Wallet(Digest(bytes.fromhex(self.document["chain_id"])), [key])

    def payment(self, amount: int, **options: str) -> SignedTransaction:
        """Sign a payment from alice to bob."""
        bob = self.document["accounts"][1]["address"]
        return self.alice.transfer("issuer/MYR", bob, amount, **options)

    def line(self, text: str) -> str:
        """Wait for the only line with a text, and return it without its time."""

        def find() -> list[str]:
            return [line for line in self.errors.read_text().splitlines() if text in line]

        (line,) = wait_until(f"a line has {text}", find)
        assert re.match(r"\d\d:\d\d:\d\d  ", line)
        return line[10:]


@contextmanager
def running(folder: Path, options: str, stderr: int | None = None) -> Iterator[Dev]:
    ready, errors = folder / "ready.json", folder / "errors"
    command = [*MBI, "dev", "--port", "0", "--ready-file", str(ready), *options.split()]
    environment = child_environment(exit_with_parent=False) | {"TMPDIR": str(folder)}
    with (
        errors.open("w") as file,
        subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=stderr or file, env=environment
        ) as process,
    ):
        try:
            wait_until("mbi dev is ready", lambda: ready.exists() or process.poll() is not None)
            yield Dev(process, json.loads(ready.read_text()), errors)
        finally:
            process.terminate()
            process.wait(DEADLINE_S)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    with running(tmp_path_factory.mktemp("dev"), "--validators 1") as dev:
        yield dev


@pytest.fixture
def dev(shared: Dev, user: None, monkeypatch: pytest.MonkeyPatch) -> Dev:
    """A validator and an observer, with the sample economy."""
    monkeypatch.setenv("MBI_KEYS", shared.document["key_directory"])
    monkeypatch.setenv("MBI_NODE", shared.document["nodes"][0]["http"])
    return shared


def test_payments_and_failures_get_one_line_each(dev: Dev) -> None:
    paid = dev.submit(dev.payment(1250, memo="rent", idempotency_key="once").wire)
    assert dev.line(paid["id"]).split(maxsplit=3) == [
        *("block", str(paid["height"]), "finalized"),
        f'alice paid 12.50 issuer/MYR to bob  {paid["id"]}  key "once"  memo "rent"',
    ]
    mbi("account new mary")
    assert "; faucet paid 100.00 issuer/MYR to " in dev.line("faucet: register_account ")
    error = mbi_json("tx send --from mary --to bob --asset issuer/MYR --amount 500", 1)["error"]
    reason = "the account needs 500.00 issuer/MYR, but holds 100.00 issuer/MYR"
    assert reason in error["detail"]
    assert f"failed     mary: insufficient_balance: {reason}  " in dev.line(error["transaction_id"])
    repeat = dev.submit(dev.payment(1250, memo="rent", idempotency_key="once").wire)
    duplicate = dev.line("obs-1     duplicate  in the name of alice: idempotency_duplicate: ")
    assert re.findall("[0-9a-f]{64}", duplicate) == [repeat["original_id"]]
    assert "do not sign" not in duplicate
    printed = dev.errors.read_text()
    assert "sample" not in printed
    assert error["transaction_id"] in mbi(f"localnet logs --dir {os.environ['MBI_KEYS']}/..").out


def test_rejections_are_shown_whichever_node_made_them(dev: Dev) -> None:
    payment = dev.payment(1, memo="not public")
    forged = dev.submit(payment.wire[:-64] + bytes(64))
    assert dev.line(payment.id) == (
        "obs-1     rejected   in the name of alice: invalid_signature: a signature is not valid  "
        f"request_id {forged['request_id']}  {payment.id}"
    )
    for path in ("/v1/transactions", "/v1/transactions/prepare", "/dev/faucet"):
        request_id = dev.post(path, {"amount": "1.50"}, node=0)["request_id"]
        assert dev.line(request_id).startswith(f"gov-1     rejected   {path}: invalid_body: ")


@pytest.mark.parametrize("address", ["bob; eve", "bob's; eve", 'bob\'s; "eve"'])
def test_a_cause_keeps_the_input_that_it_quotes(dev: Dev, address: str) -> None:
    refusal = dev.post("/dev/faucet", {"amount": "1", "address": address})
    assert f"{address!r}  request_id" in dev.line(refusal["request_id"])


def test_a_memo_is_quoted_and_shortened_and_gets_no_names(dev: Dev) -> None:
    bob = dev.document["accounts"][1]["address"]
    paid = dev.submit(dev.payment(1, memo=f'"a"  {bob}').wire)
    assert dev.line(paid["id"]).endswith(rf'  memo "\"a\" \u0020{bob[:15]}...{bob[-20:]}"')


def test_a_file_name_stays_text(dev: Dev) -> None:
    address = mbi_json("account new eve")["address"]
    keys = Path(os.environ["MBI_KEYS"])
    (keys / "eve.pem").rename(keys / "eve\x1b[2J\n.pem")
    (keys / "not-a-key.pem").write_text("notes")
    paid = dev.submit(dev.alice.transfer("issuer/MYR", address, 1).wire)
    assert r"to eve\u001b[2J\u000a  " in dev.line(paid["id"])


def test_the_guides_body_registers_an_account(dev: Dev) -> None:
    (text,) = re.findall(r'\{"public_key": "ISSUER_PUBLIC_KEY".*?\}\]\}\n', API_GUIDE, re.DOTALL)
    issuer = next(item for item in dev.document["accounts"] if item["name"] == "issuer")
    text = text.replace("ISSUER_PUBLIC_KEY", issuer["public_key"])
    text = text.replace("PUBLIC_KEY", SigningKey(os.urandom(32)).public_key.hex())
    prepared = dev.post("/v1/transactions/prepare", json.loads(text))
    key = SigningKey(bytes.fromhex(issuer["private_key"]))
    signature = key.sign(bytes.fromhex(prepared["message"]))
    outcome = dev.submit(bytes.fromhex(prepared["prefix"]) + signature)
    assert f"  issuer: register_account {outcome['events'][0]['account']}  " in dev.line(
        outcome["id"]
    )


def test_an_expiry_is_shown_once_although_every_node_logs_it(dev: Dev) -> None:
    validator = dev.document["nodes"][0]["pid"]
    transaction = dev.alice.sign((), idempotency_key="late", valid_for_s=30)
    os.kill(validator, signal.SIGSTOP)
    try:
        assert dev.post("/v1/transactions", {"tx": transaction.wire.hex()})["status"] == "pending"
        clock = Path(os.environ["MBI_KEYS"]).parent / "clock"
        with clock.open("r+b") as file:
            file.write((60_000).to_bytes(8, sys.byteorder))
    finally:
        os.kill(validator, signal.SIGCONT)
    assert "  expired    in the name of alice: expired: the transaction" in dev.line(transaction.id)


def test_a_failure_keeps_its_line_among_many_successes(dev: Dev) -> None:
    payments = [dev.payment(amount) for amount in [*24 * [1], 10**12]]
    dev.post("/v1/transactions/batch?wait=finalized", [item.wire.hex() for item in payments])
    assert "failed     alice: insufficient_balance: " in dev.line(payments[-1].id)


def test_a_flood_is_counted_exactly(dev: Dev) -> None:
    """This comes late, because single lines return only a second after a flood."""
    start = len(dev.errors.read_text())
    wires = [dev.payment(amount).wire.hex() for amount in 200 * [1] + 100 * [10**12]]
    dev.post("/v1/transactions/batch?wait=finalized", [*wires, *50 * ["00"]], node=0)

    def totals() -> list[int]:
        printed = dev.errors.read_text()[start:]
        return [
            printed.count(f"  {status}  ") + sum(map(int, re.findall(rf"(\d+) {status}", printed)))
            for status in ("finalized", "failed", "rejected")
        ]

    wait_until("all are counted", lambda: totals() == [200, 100, 50])
    assert " failed (insufficient_balance)" in dev.errors.read_text()[start:]


def test_a_move_of_the_clock_is_one_line_and_its_fillers_are_in_no_log(dev: Dev) -> None:
    """This comes last, because the wallets sign by the system's clock."""
    mbi("localnet advance 2040-01-01T00:00Z")
    assert dev.line("  moved  ").startswith("clock     moved      the time is now 2040-01-01T00:00")
    logs = mbi(f"localnet logs --dir {os.environ['MBI_KEYS']}/..").out
    assert not re.search(r"transaction_expired.*a block dated 2040", logs)


@pytest.mark.usefixtures("user")
def test_nodes_that_stop_or_return_and_a_reset_get_their_lines(tmp_path: Path) -> None:
    with running(tmp_path, "--validators 1 --observers 0 --empty") as dev:
        directory = Path(dev.document["key_directory"]).parent
        home = directory / "nodes/gov-1"

        def count(text: str) -> int:
            return dev.errors.read_text().count(text)

        first = dev.submit(dev.payment(1).wire)
        dev.line(first["id"])
        (home / "node.log").rename(home / "old.log")
        dev.line(dev.post("/v1/transactions", {})["request_id"])

        os.kill(dev.document["nodes"][0]["pid"], signal.SIGKILL)
        assert dev.line("chain     paused").endswith("no node is running")
        mbi(f"localnet reset --yes --dir {directory}")
        mbi(f"localnet start --dir {directory}")
        dev.line("gov-1     started")
        dev.line("chain     resumed")
        dev.line(dev.submit(dev.payment(2).wire)["id"])
        dev.line("chain     reset")

        os.kill(int((home / "node.pid").read_text()), signal.SIGKILL)
        wait_until("the second crash has its line", lambda: count("gov-1     stopped") == 2)
        (home / "data").rename(home / "moved")

        def is_failed_start_shown() -> bool:
            mbi(f"localnet start --dir {directory}", 1)
            return bool(re.search("gov-1     error .*store_missing: ", dev.errors.read_text()))

        # A start can fail between two checks of the nodes. Only its own command then reports it.
        wait_until("a failed start has its line", is_failed_start_shown)
        assert count(first["id"]) == 1


@pytest.mark.parametrize("options", ["", "--quiet"])
def test_the_last_payment_is_printed_unless_quiet(tmp_path: Path, options: str) -> None:
    with running(tmp_path, f"--validators 1 --observers 0 --empty {options}") as dev:
        outcome = dev.submit(dev.payment(1).wire)
    assert (outcome["id"] in dev.errors.read_text()) == (not options)


def test_a_full_pipe_neither_delays_payments_nor_prevents_the_stop(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    with (
        open(reader, "rb"),
        open(writer, "wb", buffering=0) as pipe,
        running(tmp_path, "--validators 1 --observers 0 --empty", stderr=writer) as dev,
    ):
        os.set_blocking(writer, False)
        for size in (4096, 1):
            while pipe.write(size * b"x"):
                pass
        os.set_blocking(writer, True)
        assert dev.submit(dev.payment(1).wire)["status"] == "finalized"
        dev.process.terminate()
        assert dev.process.wait(DEADLINE_S) == 0
    assert [path.name for path in tmp_path.iterdir()] == ["errors"]


@pytest.mark.usefixtures("user")
def test_each_copy_of_a_prepared_network_starts_with_its_state() -> None:
    port = free_port(1)
    section = NETWORK_GUIDE.partition("### Starting each test")[2]
    section = section.replace("26900", str(port)).replace("26901", str(port + 1))
    prepare, test = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    copy, *commands = test.replace(' && rm -r "$copy"', "").splitlines()
    folder = "localnet-prepared"
    try:
        for line in prepare.splitlines():
            mbi(line.removeprefix("mbi ").removesuffix(" &&"))
        for _ in range(2):  # Each test spends all of mary's money.
            script = f'{copy} && printf %s "$copy"'
            environment = os.environ | {"TMPDIR": str(Path.cwd())}
            folder = subprocess.check_output(["sh", "-c", script], text=True, env=environment)
            for line in commands:
                mbi(line.removeprefix("mbi ").replace("$copy", folder).replace('"', ""))
    finally:
        mbi(f"localnet stop --dir {folder}")


@pytest.mark.usefixtures("user")
def test_the_report_of_a_failed_test_says_why_a_payment_failed() -> None:
    source = """
        import mbi

        def test_payment(devnet):
            bob = devnet.key("bob").address
            unknown = mbi.ops.Transfer(to=bob, asset="issuer/NO", amount=mbi.MinorUnits(1))
            devnet.account("dave").send_many([mbi.Request(unknown)] * 30)
            try:
                devnet.account("alice").pay(devnet.key("bob").address, "2000000.00", "issuer/MYR")
            except mbi.TransactionFailed:
                pass
            assert False
    """
    Path("test_app.py").write_text(dedent(source))
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "mbi.pytest_plugin"]
    run = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    section = run.stdout.partition("devnet: the last transactions")[2]
    assert "alice: insufficient_balance: the account needs 2,000,000.00" in section, run.stdout
