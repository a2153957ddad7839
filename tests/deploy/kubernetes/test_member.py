"""A bank in the cluster shares a production network with three validators that run outside it.

The outside validators are processes on this machine. The pods must be able to reach it at the
address from which it reaches the cluster's first machine, or else at ``MBI_HOST_ADDRESS``.
"""

import os
import socket
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import pytest

from mbi.localnet.processes import child_environment
from tests.cluster.cluster import free_port
from tests.cluster.programs import NODE
from tests.deploy.kubernetes.release import DEADLINE_S, Release, is_ready, wait_until
from tests.unit.mbi.commands import mbi, mbi_json

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(3 * DEADLINE_S)]

OUTSIDE_KINDS: Final = {"ministry": "government", "registry": "government", "trust": "commercial"}
VALIDATOR: Final = "mbi-validator-0"
OBSERVER: Final = "mbi-observer-0"
BANK_1: Final = {"name": "bank-1", "secret": "bank-1"}
BANK_2: Final = {"name": "bank-2", "secret": "bank-2"}


class Consortium:
    """The files of all four organisations, and the processes of the outside validators."""

    def __init__(self, folder: Path, host: str) -> None:
        self.folder = folder
        self.shared = folder / "shared"
        self.shared.mkdir()
        self.host = host
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        port = free_port(len(OUTSIDE_KINDS))
        self.url = f"http://127.0.0.1:{port + 1}"
        """The API of the ministry's validator, which is never stopped."""
        for index, (name, kind) in enumerate(OUTSIDE_KINDS.items()):
            self._new_member(name, kind, f"{host}:{port + 10 * index}")
        # The bank's validator dials out, so the test needs no load balancer.
        self._new_member("bank", "commercial", "bank-1.invalid:26100")
        files = " ".join(map(str, self.shared.iterdir()))
        genesis = self.shared / "genesis.json"
        mbi(f"genesis new --network Test --start 2026-01-01T00:00Z --out {genesis} --yes {files}")
        for name in OUTSIDE_KINDS:
            mbi(f"node init --home {folder / name} --genesis {genesis} {files}")

    def _new_member(self, name: str, kind: str, address: str) -> None:
        mbi(
            f"member new {name} --kind {kind} --home {self.folder / name} --address {address} "
            f"--out {self.shared / name}.toml --key-dir {self.folder} --unencrypted"
        )

    def start(self, *names: str) -> None:
        for name in names:
            with (self.folder / f"{name}.log").open("ab") as log:
                self._processes[name] = subprocess.Popen(
                    [*NODE, "--home", str(self.folder / name)],
                    env=child_environment(exit_with_parent=True),
                    stderr=log,
                )

    def stop(self, *names: str) -> None:
        for name in names:
            if process := self._processes.pop(name, None):
                process.terminate()
                process.wait()

    def voting(self) -> set[str]:
        """Return the validators that vote, as the ministry sees them."""
        validators = mbi_json(f"validators --node {self.url}")["validators"]
        return {item["name"] for item in validators if item["voting"]}


def host_address(release: Release) -> str:
    """Return the address at which the pods reach this machine."""
    if "MBI_HOST_ADDRESS" in os.environ:
        return os.environ["MBI_HOST_ADDRESS"]
    addresses = release.get("nodes")["items"][0]["status"]["addresses"]
    machine = next(item["address"] for item in addresses if item["type"] == "InternalIP")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((machine, 1))  # This only selects a route, and sends nothing.
        return str(probe.getsockname()[0])


@pytest.fixture(scope="module")
def release() -> Iterator[Release]:
    with Release() as member:
        yield member


@pytest.fixture(scope="module")
def consortium(release: Release, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    members = Consortium(tmp_path_factory.mktemp("consortium"), host_address(release))
    release.store("configmap", "network", members.shared)
    release.store("secret generic", "bank-1", members.folder / "bank" / "keys")
    deadline = datetime.now(UTC) + timedelta(hours=12)
    member = {
        "networkConfigMap": "network",
        "validators": [BANK_1],
        "foundingUntil": f"{deadline:%Y-%m-%dT%H:%M:%SZ}",
        "p2pService": {"type": "NodePort"},
    }
    release.install({"mode": "member", "replicas": 1, "member": member})
    members.start("ministry", "registry")
    yield members
    members.stop(*OUTSIDE_KINDS)


def test_founder_completes_the_quorum(release: Release, consortium: Consortium) -> None:
    """Only two other validators run, so a quarantine could not end."""
    release.wait_rolled_out()
    consortium.start("trust")
    wait_until("all four vote", lambda: len(consortium.voting()) == 4)
    assert release.read(VALIDATOR, "/v1/status", host="mbi")["dev"] is False


def test_founding_setting_that_was_left_on_is_harmless(
    release: Release, consortium: Consortium
) -> None:
    """With no observer to ask, only the founding record shows that the validator has voted."""
    release.upgrade({"replicas": 0})
    release.wait_rolled_out()
    release.lose_volume(VALIDATOR)
    release.wait_rolled_out()
    assert "no node is available" in release.prepare_log(VALIDATOR)
    assert "quarantined" in release.kubectl(f"logs {VALIDATOR} -c node")
    wait_until("it votes again", lambda: "bank-1" in consortium.voting())


def test_service_serves_reads_without_a_quorum(release: Release, consortium: Consortium) -> None:
    """An observer can even be added while the other members are away."""
    consortium.stop("registry", "trust")
    wait_until("the quorum is lost", lambda: not is_ready(release.get(f"pod {VALIDATOR}")))
    release.upgrade({"replicas": 1})
    wait_until("the observer is ready", lambda: is_ready(release.get(f"pod {OBSERVER}")))
    wait_until("the Service responds", lambda: release.read(VALIDATOR, "/v1/status", host="mbi"))
    assert release.read(VALIDATOR, "/v1/organisations/bank", host="mbi")["id"] == "bank"
    consortium.start("registry")
    release.wait_rolled_out()


def test_validator_stays_until_the_network_can_spare_it(
    release: Release, consortium: Consortium
) -> None:
    assert "trust-1" not in consortium.voting()
    old_id = release.get(f"pod {VALIDATOR}")["metadata"]["uid"]
    release.kubectl(f"delete pod {VALIDATOR} --wait=false")
    # An idle network finalizes a block every 30 s, and needs this validator for it.
    height = mbi_json(f"status --node {consortium.url}")["height"]
    mbi(f"wait --height {height + 2} --node {consortium.url} --timeout 300")
    assert release.get(f"pod {VALIDATOR}")["metadata"]["uid"] == old_id
    consortium.start("trust")
    release.wait_rolled_out()
    assert release.get(f"pod {VALIDATOR}")["metadata"]["uid"] != old_id


def test_second_validator_joins_the_running_network(
    release: Release, consortium: Consortium
) -> None:
    folder = consortium.folder
    member_file = consortium.shared / "bank.toml"
    mbi(f"member add {member_file} bank-2 --home {folder}/bank-2 --address bank-2.invalid:26100")
    for name in OUTSIDE_KINDS:
        mbi(f"node peers --home {folder / name} --yes {member_file}")
    release.store("configmap", "network", consortium.shared)
    release.store("secret generic", "bank-2", folder / "bank-2" / "keys")
    with pytest.raises(AssertionError, match="bank-1 must stay at index 0"):
        release.upgrade({"member": {"validators": [BANK_2, BANK_1]}})
    member = {"validators": [BANK_1, BANK_2], "foundingUntil": ""}
    release.upgrade({"member": member, "restore": {"minHeight": 1}})
    release.wait_rolled_out()
    assert "restored" in release.prepare_log("mbi-validator-1")

    change = folder / "change.json"
    node = f"--node {consortium.url} --timeout 120"
    mbi(f"network propose {change} --member {member_file} {node}")
    for name in OUTSIDE_KINDS:
        mbi(f"network approve {change} --home {folder / name} --yes --timeout 120")
    release.approve("mbi-validator-1", change)
    mbi(f"network submit {change} --from {folder}/bank-admin.pem --yes --wait {node}")
    wait_until("all five vote", lambda: len(consortium.voting()) == 5)


def test_uninstall_keeps_the_volumes_and_the_founding_record(release: Release) -> None:
    release.helm("uninstall mbi")
    wait_until("the pods are gone", lambda: not release.get("pods")["items"])
    assert release.get(f"pvc home-{VALIDATOR}")["status"]["phase"] == "Bound"
    assert len(release.get("configmap mbi-founding")["data"]) == 1
