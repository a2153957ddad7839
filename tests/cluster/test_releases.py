"""What release 0.1.0 has stored still opens (``docs/operating/upgrading.md``).

``tests/releases/write-0.1.0`` shows what is in the archive. If a test here fails, correct the code
or add a migration, and never write the archive again.
"""

import json
import re
import struct
import subprocess
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

import pytest

from ledger.errors import InsufficientBalance
from mbi.localnet.network import load_network
from tests.cluster.cluster import Cluster, Node, free_port
from tests.cluster.waiting import DEADLINE_S
from tests.unit.mbi.commands import mbi, mbi_json

ARCHIVE: Final = Path(__file__).parents[1] / "releases" / "0.1.0.tar.gz"
ARCHIVED_PORT: Final = 31000
HOME: Final = Path("net/nodes/gov-1")
CLOCK_OFFSET: Final = timedelta(days=20 * 365)
"""The nodes run after every deadline in the archive, so no test can come to depend on one."""


@pytest.fixture(autouse=True)
def unpacked(user: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Unpack the archive into the working directory."""
    subprocess.run(["tar", "-xzf", ARCHIVE], check=True)
    monkeypatch.setenv("MBI_KEYS", "net/accounts")


def recorded(name: str) -> Any:
    """Return what the release itself printed or served when the archive was written."""
    return json.loads(Path("recorded", f"{name}.json").read_text())


def move_to_free_ports_and_into_the_future() -> None:
    first_port = free_port(2)
    for file in (Path("net/network.json"), HOME / "config.toml"):
        text = file.read_text()
        for step in (0, 1):
            text = re.sub(rf"\b{ARCHIVED_PORT + step}\b", str(first_port + step), text)
        file.write_text(text)
    offset_ms = CLOCK_OFFSET // timedelta(milliseconds=1)
    Path("net/clock").write_bytes(struct.pack("QQ", offset_ms, 0))


def assert_recorded_balances(node: Node) -> None:
    def amounts(account: Any) -> dict[str, tuple[str, str]]:
        return {item["asset"]: (item["amount"], item["locked"]) for item in account["balances"]}

    lines = Path("recorded/accounts.jsonl").read_text().splitlines()
    assert len(lines) == recorded("export")["accounts"]
    for account in map(json.loads, lines):
        assert amounts(node.api.get(f"/v1/accounts/{account['address']}")) == amounts(account)


def test_the_chain_continues_and_a_new_observer_catches_up(monkeypatch: pytest.MonkeyPatch) -> None:
    move_to_free_ports_and_into_the_future()
    cluster = Cluster(load_network(Path("net")))
    (validator,) = cluster.nodes
    monkeypatch.setenv("MBI_NODE", validator.entry.http)
    wait = f"--wait --timeout {DEADLINE_S}"
    try:
        cluster.start()
        repeated = mbi_json(
            "tx send --from alice --to bob --asset issuer/MYR --amount 12.50 "
            f"--idempotency-key invoice-17 {wait}"
        )
        assert (repeated["id"], repeated["replayed"]) == (recorded("payment")["id"], True)
        assert_recorded_balances(validator)
        assert validator.outcome(recorded("failure")["id"])["code"] == "insufficient_balance"
        assert mbi_json("tx decode files/signed.json")["id"] == recorded("signed")["id"]

        before = cluster.balance(validator, "bob")
        payment = mbi_json(f"tx submit files/draft.json --from alice --yes {wait}")
        assert cluster.balance(validator, "bob") == before + 300

        mbi(f"localnet node add new --dir net --timeout {DEADLINE_S}")
        observer = Node(load_network(Path("net")).node("new"), cluster.key_leaks)
        cluster.nodes.append(observer)
        cluster.wait_final(payment["id"], [observer])
    finally:
        cluster.stop()
        mbi("localnet stop --dir net")
    assert mbi_json(f"audit verify {HOME}")["intact"]


def test_the_audit_is_intact_unless_a_rule_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    audit = mbi_json(f"audit verify {HOME}")
    assert (audit["intact"], audit["state_verified"]) == (True, True)
    monkeypatch.setattr(InsufficientBalance, "code", "balance_too_low")
    mbi(f"audit verify {HOME}", code=5)


def test_the_snapshot_restores() -> None:
    Path("restored").mkdir()
    trusted = f"--genesis net/genesis.json --checkpoint 1:{recorded('epochs')['items'][1]['hash']}"
    mbi(f"node restore files/chain.snapshot --home restored {trusted}")
    restored, original = (mbi_json(f"audit verify {home}") for home in ("restored", HOME))
    assert restored["state_root"] == original["state_root"]


def test_the_proofs_are_valid() -> None:
    genesis = "--genesis net/genesis.json"
    assert recorded("payment")["id"] in mbi(f"audit check files/payment.proof {genesis}").out
    assert "1,000,015.50 issuer/MYR" in mbi(f"audit check files/balance.proof {genesis}").out


def test_the_genesis_files_keep_their_chain_ids() -> None:
    for file, chain_id in (
        ("net/genesis.json", load_network(Path("net")).chain_id),
        ("files/exported-genesis.json", recorded("export")["chain_id"]),
    ):
        assert mbi_json(f"genesis verify {file}")["chain_id"] == chain_id


def test_the_approval_in_the_change_file_is_valid() -> None:
    """The change has expired, so it is merged, which verifies every approval."""
    mbi("network merge merged.json files/change.json")
    (approval,) = json.loads(Path("files/change.json").read_text())["signatures"]
    assert approval["signature"] in Path("merged.json").read_text()


def test_the_encrypted_key_signs() -> None:
    chain_id = load_network(Path("net")).chain_id
    offline = f"--chain-id {chain_id} --asset-decimals issuer/MYR=2"
    key = "--from files/encrypted.pem --passphrase-file files/passphrase"
    mbi(f"tx sign files/draft.json {key} {offline} --yes --out signed.json")
    assert recorded("key")["address"] in mbi(f"tx decode signed.json {offline}").out
