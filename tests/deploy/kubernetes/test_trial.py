"""A trial with seven validators survives the routine operations. The tests share one release."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from tests.deploy.kubernetes.release import DEADLINE_S, Release, is_ready, wait_until
from tests.unit.mbi.commands import mbi

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(3 * DEADLINE_S)]

VALIDATORS: Final = [f"mbi-validator-{index}" for index in range(7)]
OBSERVER: Final = "mbi-observer-0"


@pytest.fixture(scope="module")
def release() -> Iterator[Release]:
    benchmark = {"args": ["--rate", 10, "--duration", 5, "--accounts", 10]}
    with Release() as trial:
        trial.install(
            {
                "replicas": 1,
                "trial": {"validators": len(VALIDATORS), "benchmark": benchmark},
                "restore": {"minHeight": 1},
                "validator": {"minReadySeconds": 1},
            }
        )
        yield trial


def pay(release: Release) -> None:
    payment = "--from alice --to bob --asset issuer/MYR --amount 1 --wait --timeout 120"
    release.exec(OBSERVER, f"mbi tx send {payment}")


def balance_of_bob(release: Release) -> int:
    account = json.loads(release.exec(OBSERVER, "mbi account show bob --json"))
    (holding,) = account["balances"]
    return int(holding["amount"])


def validator_entry(release: Release, name: str) -> Any:
    """Return what the first validator knows about another."""
    validators = release.read(VALIDATORS[0], "/v1/consensus")["validators"]
    return next(item for item in validators if item["name"] == name)


def pod_ids(release: Release, role: str) -> set[str]:
    return {pod["metadata"]["uid"] for pod in release.pods(role)}


def test_one_install_starts_the_network_and_the_benchmark(release: Release) -> None:
    release.wait_rolled_out()
    assert len(release.get("configmap mbi-founding")["data"]) == len(VALIDATORS)
    wait_until(
        "the benchmark has ended",
        lambda: release.pods("benchmark")[0]["status"]["phase"] in ("Succeeded", "Failed"),
    )
    assert release.pods("benchmark")[0]["status"]["phase"] == "Succeeded"


def test_payment_is_finalized(release: Release) -> None:
    before = balance_of_bob(release)
    pay(release)
    assert balance_of_bob(release) == before + 100


def test_scaling_the_observers_restarts_no_validator(release: Release) -> None:
    validators = pod_ids(release, "validator")
    release.upgrade({"replicas": 2})
    release.wait_rolled_out()
    assert "restored" in release.prepare_log("mbi-observer-1")
    assert release.read("mbi-observer-1", "/v1/status")["height"] > 0
    assert pod_ids(release, "validator") == validators


def test_number_of_validators_cannot_change(release: Release) -> None:
    with pytest.raises(AssertionError, match="validators must stay 7"):
        release.upgrade({"trial": {"validators": 8}})


def test_deleted_pod_keeps_its_database(release: Release) -> None:
    release.kubectl(f"delete pod {VALIDATORS[1]}")
    release.wait_rolled_out()
    assert "keeping the database" in release.prepare_log(VALIDATORS[1])


def test_lost_volume_is_restored_in_quarantine(release: Release) -> None:
    release.lose_volume(VALIDATORS[2])
    release.wait_rolled_out()
    assert "restored" in release.prepare_log(VALIDATORS[2])
    assert "quarantined" in release.kubectl(f"logs {VALIDATORS[2]} -c node")
    wait_until("it votes again", lambda: validator_entry(release, "gov-2")["voting"])


def test_key_rotation_survives_the_loss_of_the_pod(release: Release, tmp_path: Path) -> None:
    pod = VALIDATORS[3]
    old_key = validator_entry(release, "com-2")["consensus_key"]
    home = tmp_path / "node"
    release.kubectl(f"cp -c node {pod}:/var/lib/mbi/keys {home}/keys")
    for key_file in (home / "keys").iterdir():
        key_file.chmod(0o600)
    (home / "config.toml").touch()
    member_file = tmp_path / "com-2.toml"
    member_file.write_text(release.exec(pod, "cat members/com-2.toml"))
    # A key that was created in the pod would be lost with it.
    with pytest.raises(AssertionError, match="Read-only file system"):
        release.exec(pod, "mbi member rotate members/com-2.toml --home .")

    mbi(f"member rotate {member_file} --home {home}")
    release.store("secret generic", "mbi-com-2", home / "keys")
    release.kubectl(f"delete pod {pod}")
    release.wait_rolled_out()
    change = tmp_path / "change.json"
    with release.forward(OBSERVER) as url:
        mbi(f"network propose {change} --member {member_file} --node {url} --timeout 120")
    for approver in VALIDATORS[:5]:
        release.approve(approver, change)
    release.kubectl(f"cp -c node {change} {OBSERVER}:/tmp/change.json")
    submit = "mbi network submit /tmp/change.json --from alice --yes --wait --timeout 120"
    release.exec(OBSERVER, submit)

    release.lose_volume(pod)
    release.wait_rolled_out()
    wait_until("it votes again", lambda: validator_entry(release, "com-2")["voting"])
    new_key = validator_entry(release, "com-2")["consensus_key"]
    assert new_key != old_key
    assert new_key in member_file.read_text()

    # The rolling upgrade below restarts the pod with only the new key.
    with release.forward(pod) as url:
        mbi(f"member rotate {member_file} --home {home} --finish --node {url} --timeout 120")
    release.store("secret generic", "mbi-com-2", home / "keys")
    assert "validator-next.pem" not in release.get("secret mbi-com-2")["data"]


@contextmanager
def payments(release: Release) -> Iterator[list[str]]:
    """Pay continuously during a ``with`` block. Afterwards, the list has the payments' ids."""
    observer = release.get(f"pod {OBSERVER}")["spec"]
    container = {
        "name": "payer",
        "image": release.image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sleep", "infinity"],
        "securityContext": observer["containers"][0]["securityContext"],
        "volumeMounts": [{"name": "accounts", "mountPath": "/accounts"}],
    }
    spec = {
        "containers": [container],
        "securityContext": observer["securityContext"],
        "volumes": [item for item in observer["volumes"] if item["name"] == "accounts"],
        "terminationGracePeriodSeconds": 0,
    }
    manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "payer"}, "spec": spec}
    release.kubectl("create -f -", json.dumps(manifest))
    wait_until("the payer's pod runs", lambda: is_ready(release.get("pod payer")))
    program = Path(__file__).with_name("payer.py").read_text()
    command = ["kubectl", "-n", release.namespace, "exec", "-i", "payer", "--", "python", "-c"]
    pipe = subprocess.PIPE
    with subprocess.Popen([*command, program], stdin=pipe, stdout=pipe, text=True) as payer:
        ids: list[str] = []
        yield ids
        output, _ = payer.communicate(timeout=DEADLINE_S)
    assert payer.returncode == 0
    ids += output.split()


def test_rolling_upgrade_under_load_loses_no_payment(release: Release) -> None:
    old_pods = pod_ids(release, "validator") | pod_ids(release, "observer")
    before = balance_of_bob(release)
    ready_counts = []

    def is_upgraded() -> bool:
        ready_counts.append(sum(map(is_ready, release.pods("validator"))))
        return release.is_rolled_out()

    with payments(release) as ids:
        wait_until("payments arrive", lambda: balance_of_bob(release) > before)
        settings = {"config": {"storage": {"retention_s": 604800}}}
        release.upgrade({"validator": settings, "observer": settings})
        wait_until("the upgrade is complete", is_upgraded)

    assert old_pods.isdisjoint(pod_ids(release, "validator") | pod_ids(release, "observer"))
    assert min(ready_counts) >= 5
    assert len(set(ids)) == len(ids)
    pay(release)  # The observer has then executed all earlier payments too.
    assert balance_of_bob(release) == before + len(ids) + 100
    assert release.read(VALIDATORS[0], "/v1/evidence")["items"] == []


def test_uninstall_leaves_nothing(release: Release) -> None:
    release.kubectl("delete pod payer --ignore-not-found")
    release.helm("uninstall mbi")
    remains = "get pods,pvc,secrets,configmaps,jobs,services -o name"
    wait_until("nothing is left", lambda: "mbi" not in release.kubectl(remains))
