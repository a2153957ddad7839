"""Readiness: a ready node can finalize a new transaction, and an unready node explains why."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest
import tomli_w

from ledger.crypto import SigningKey
from mbi.errors import ExitCode
from mbi.localnet.processes import child_environment
from tests.cluster.api import Response
from tests.cluster.clock import WallClock
from tests.cluster.cluster import Cluster, Node
from tests.cluster.membership import Membership
from tests.cluster.programs import MBI
from tests.cluster.waiting import DEADLINE_S, wait_until
from tests.support.wallet import Wallet, operation
from tests.unit.mbi.commands import mbi, mbi_json

HOUR_S: Final = 3600
ADMIN_KEY: Final = SigningKey(bytes(32)).public_key.hex()


@pytest.fixture
def clock(tmp_path: Path) -> WallClock:
    """The wall clock that the nodes share."""
    return WallClock(tmp_path / "clock")


@pytest.fixture
def pair(tmp_path: Path, clock: WallClock) -> Iterator[Cluster]:
    """Two running validators that use the adjustable clock."""
    with Cluster.build(tmp_path / "net", validators=2, observers=0) as cluster:
        cluster.start(**clock.environment)
        yield cluster


def test_clock_set_back_is_reported_by_api_commands_and_log(
    pair: Cluster, clock: WallClock
) -> None:
    """Block time cannot decrease, so no block is finalized until the clock has caught up."""
    node = pair.nodes[0]
    pair.finalize_one(node)
    clock.shift(-HOUR_S)
    pair.nodes[1].api.submit(pair.transfer()[1])

    expected = "ahead of this machine's clock"
    detail = wait_until("the clock check fails", lambda: node.why_not_ready("clock"))
    assert expected in detail
    assert expected in mbi(f"status --node {node.entry.http}").out
    wait_until("a warning is logged", lambda: expected in node.log())


def test_waiting_command_explains_why_the_network_is_halted(pair: Cluster, tmp_path: Path) -> None:
    """The command prints the reason while it is still waiting."""
    remaining, stopped = pair.nodes
    stopped.terminate()
    wait_until(
        "the status names the stopped node",
        lambda: stopped.name in (remaining.api.status()["reason"] or ""),
    )
    payment = tmp_path / "payment.json"
    payment.write_text(json.dumps({"tx": pair.transfer()[1].hex()}))
    options = ("--wait", "--timeout", str(DEADLINE_S), "--node", remaining.entry.http)
    with subprocess.Popen(
        [*MBI, "tx", "submit", str(payment), *options],
        stderr=subprocess.PIPE,
        text=True,
        env=child_environment(exit_with_parent=True),
    ) as command:
        assert command.stderr is not None
        notice = next(line for line in command.stderr if "not final yet" in line)
        assert command.poll() is None
        assert f"missing: {stopped.name}" in notice
        stopped.start()
        assert command.wait(DEADLINE_S) == 0


def test_quarantined_validator_does_not_count_toward_readiness(pair: Cluster) -> None:
    """The quarantine ends when a quorum of other validators responds, which cannot happen here."""
    remaining, quarantined = pair.nodes
    quarantined.terminate()
    quarantined.rejoin()
    wait_until("the nodes are connected", lambda: remaining.connected() == {quarantined.name})
    expected = f"connected, but not voting: {quarantined.name}"
    wait_until(
        "the quorum check names the node", lambda: expected in remaining.why_not_ready("quorum")
    )


def write_member_file(node: Node) -> Path:
    """Write a member file with a validator of a local network, and return its path."""
    member = node.validator_status(node.name)
    path = node.home / "member.toml"
    organisation = {"id": "bank", "name": "Bank", "kind": "commercial", "admin_key": ADMIN_KEY}
    validator = {name: member[name] for name in ("name", "node_key", "consensus_key")}
    document = {"organisation": organisation, "validators": [validator | {"address": "a:1"}]}
    path.write_text(tomli_w.dumps(document))
    return path


def test_a_bank_layout_and_a_validator_with_its_previous_key(tmp_path: Path) -> None:
    """One observer is behind a validator, and a second observer is behind the first."""
    with Cluster.build(tmp_path / "net", validators=4, observers=2) as cluster:
        own, restored, stopped, other, near, far = cluster.nodes
        for node in (restored, stopped, other):
            node.keep_peers({validator.name for validator in cluster.validators})
        own.keep_peers({node.name for node in cluster.others(far)})
        near.keep_peers({own.name, far.name})
        far.keep_peers({near.name})
        cluster.start()
        assert far.connected() == {near.name}
        cluster.finalize_one(far)
        can_stop = f"wait --can-stop {stopped.name} --node {own.entry.http}"
        mbi(can_stop)

        Membership(cluster).rotate(restored)
        far.wait_for("/v1/consensus", epoch=1)
        restored.kill()
        next_key = restored.home / "keys" / "validator-next.pem"
        saved_key = next_key.rename(tmp_path / "saved.pem")
        restored.rejoin()
        restored.wait_for("/v1/status", state="key_missing", ready=False, role="validator")

        # The running node has not loaded a key that arrives now, so its rotation must not finish.
        saved_key.rename(next_key)
        finish = f"member rotate {write_member_file(restored)} --home {restored.home} --finish"
        assert "does not vote, so the old key was kept" in mbi(finish, 1).err
        assert next_key.exists()

        for node in (own, far):
            node.wait_for("/v1/consensus", not_voting=[restored.name], missing=[], reason=None)
        reason = ""
        for _ in range(5):  # The timeout also applies to each request, which may be slow.
            reason = mbi(f"{can_stop} --timeout 1", ExitCode.UNREACHABLE).err
            if "did not respond" not in reason:
                break
        assert f"not voting: {restored.name}" in reason

        stopped.terminate()
        far.wait_for("/v1/consensus", state="no_quorum", missing=[stopped.name])
        assert far.api.request("GET", "/readyz/reads").status == 200
        assert "stale" not in mbi_json(f"asset list --node {far.entry.http}")
        own.terminate()
        far.wait_for("/v1/status", state="cut_off")


@pytest.mark.usefixtures("user")
def test_commands_do_not_present_a_stale_node_as_current(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster.build(tmp_path / "net", validators=1) as cluster:
        observer = cluster.nodes[-1]
        observer.start()  # Without its validator.
        observer.wait_for("/v1/status", state="starting")
        monkeypatch.setenv("MBI_NODE", observer.entry.http)
        monkeypatch.setenv("MBI_KEYS", str(cluster.network.accounts_directory))
        exit_codes_if_allowed = {
            "title show gov-2/LAND:GRN-1024": 0,
            "title show gov-2/LAND:NEW": 1,
            "anchor show invoice-17": 1,
            "order list": 0,
            "licence show issuer": 0,
            "attestation list": 0,
            f"attestation show {'00' * 32}": 1,
            "account balances alice": 0,
            "account statement alice": 0,
            "account statement alice --to 2199-01-01 --csv statement.csv": 0,
            "asset holders issuer/MYR": 0,
            "tx send --from alice --to bob --asset issuer/MYR --amount 1 --dry-run": 0,
        }
        for line, code in exit_codes_if_allowed.items():
            assert "--allow-stale" in mbi_json(line, ExitCode.UNREACHABLE)["error"]["detail"]
            assert "out of date" in mbi_json(f"{line} --allow-stale", code)["stale"]
        assert "--allow-stale" in mbi("audit proof --key 01", ExitCode.UNREACHABLE).err
        for line in (
            "block show 0",
            "validators",
            "account history alice",
            "account balances alice --height 0",
            "account statement alice --to-height 0",
        ):
            assert "out of date" in mbi(line).err
        mbi("status")


@pytest.mark.usefixtures("user")
def test_a_stale_node_gives_no_rejection_that_catching_up_could_reverse(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster.build(tmp_path / "net", validators=1) as cluster:
        validator, observer = cluster.nodes
        observer.start()  # Without its validator.
        observer.wait_for("/v1/status", state="starting")
        alice = cluster.wallet()
        stranger = SigningKey(b"s" * 32)
        payment = [cluster.payment()]
        unregistered = Wallet(alice.chain_id, [stranger]).sign(payment)
        new_key = Wallet(alice.chain_id, [stranger], alice.sender).sign(payment)
        too_far = alice.sign(payment, valid_for_s=3600)

        def post(path: str, document: object) -> Response:
            body = json.dumps(document).encode()
            return observer.api.request("POST", path, body, Content_Type="application/json")

        single = post("/v1/transactions", {"tx": unregistered.wire.hex()})
        assert (single.status, single.document["code"]) == (503, "not_ready")
        assert single.headers["Retry-After"] == "1"
        assert "cannot tell whether another has" in single.document["detail"]
        assert "the same bytes" in single.document["detail"]
        wires = [item.wire.hex() for item in (unregistered, new_key, too_far, alice.sign(payment))]
        batch = post("/v1/transactions/batch", wires)
        assert batch.status == 200
        assert [(item["code"], item["retry_after_s"]) for item in batch.document["items"]] == [
            ("not_ready", 1),
            ("not_ready", 1),
            ("valid_until_too_far", None),
            (None, None),
        ]

        monkeypatch.setenv("MBI_NODE", observer.entry.http)
        monkeypatch.setenv("MBI_KEYS", str(cluster.network.accounts_directory))
        mbi("keys new mary --unencrypted")
        mbi("member new bank --name Bank --kind commercial --home bank --address a:1 --unencrypted")
        for line in (
            "tx send --to bob --amount 1 --asset issuer/MYR --from mary",
            "tx send --to bob --amount 1 --asset issuer/NEW --from alice",
            "tx op set_asset --asset issuer/MYR --issuer issuer --is-paused no --from issuer",
            f"tx op affirm_settlement --settlement {'11' * 32} --from alice --yes",
            "member admit bank.toml --from mary --yes",
        ):
            mbi(line, ExitCode.UNREACHABLE)
        claim = operation("affirm_settlement", {"settlement": "11" * 32, "secret": "22" * 32})
        Path("claim.json").write_text(json.dumps({"tx": alice.sign([claim]).wire.hex()}))
        assert "secret was not sent" in mbi("tx submit claim.json", ExitCode.UNREACHABLE).err

        validator.start()
        observer.wait_ready()
        single = post("/v1/transactions", {"tx": unregistered.wire.hex()})
        assert (single.status, single.document["code"]) == (422, "account_unknown")
