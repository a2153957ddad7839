"""The chart renders valid and confined objects, and explains wrong values. No cluster is needed."""

import json
from typing import Any, Final

import kubernetes_validate
import msgspec
import pytest
import yaml

from mbi.localnet.network import NODES_PER_GROUP_MAX, plan_nodes
from mbi.pods.home import Plan
from tests.deploy.kubernetes.release import CHART, run

pytestmark = pytest.mark.helm

VERSIONS: Final = ("1.30.0", "1.37.0")
"""The oldest supported Kubernetes release, and the newest with bundled schemas."""
BANK_1: Final = {"name": "bank-1", "secret": "bank-1"}
BANK: Final = {"networkConfigMap": "network", "validators": [BANK_1]}
TRIAL: Final[dict[str, Any]] = {}
MEMBER: Final = {"mode": "member", "member": BANK}
FOUNDER: Final = {
    "mode": "member",
    "seedSecret": "seed",
    "member": {
        "networkConfigMap": "network",
        "validators": [BANK_1, {"name": "2", "secret": "2", "nodePort": 30100}],
        "foundingUntil": "2027-01-01T18:00:00Z",
    },
    "restore": {"url": "http://10.0.0.7:26101", "checkpoint": f"3:{'a' * 64}", "minHeight": 10**9},
    "networkPolicy": {"validatorClients": [{"namespaceSelector": {}}]},
    "validator": {"podAnnotations": {"a": "b"}, "storage": {"className": "ssd"}},
}
each_mode = pytest.mark.parametrize(
    "values", [TRIAL, MEMBER, FOUNDER], ids=["trial", "member", "founder"]
)


def helm(*arguments: str, values: dict[str, Any]) -> str:
    document = json.dumps({"image": "mbi-node:test", **values})
    return run("helm", *arguments, str(CHART), "-f", "-", stdin=document)


def render(values: dict[str, Any]) -> dict[str, Any]:
    """Return the objects of a release by ``kind/name``."""
    documents = yaml.safe_load_all(helm("template", "mbi", values=values))
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in documents if item}


def plan_of(objects: dict[str, Any], role: str) -> Plan:
    return msgspec.json.decode(objects["ConfigMap/mbi-plan"]["data"][f"{role}.json"], type=Plan)


@each_mode
def test_objects_are_valid(values: dict[str, Any]) -> None:
    helm("lint", "--strict", values=values)
    objects = render(values)
    for item in objects.values():
        for version in VERSIONS:
            kubernetes_validate.validate(item, version, strict=True)
    assert plan_of(objects, "validator").validators == plan_of(objects, "observer").validators


@each_mode
def test_pods_are_confined(values: dict[str, Any]) -> None:
    specs = [item.get("spec", {}) for item in render(values).values()]
    pods = [spec["template"]["spec"] for spec in specs if "template" in spec]
    assert pods
    for pod in pods:
        assert pod["securityContext"]["runAsNonRoot"] is True
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert pod["automountServiceAccountToken"] is False
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }
            assert container["resources"]["limits"]["memory"]


def test_running_validator_sees_only_its_own_keys_and_cannot_change_them() -> None:
    pod = render(FOUNDER)["StatefulSet/mbi-validator"]["spec"]["template"]["spec"]
    mounts = {mount["name"]: mount for mount in pod["containers"][0]["volumeMounts"]}
    assert set(mounts) == {"home", "keys", "network", "tmp"}
    assert mounts["keys"]["readOnly"] is True


def test_member_that_does_not_found_has_no_access_to_the_kubernetes_api() -> None:
    objects = render(MEMBER)
    assert plan_of(objects, "validator").founding is None
    assert not [name for name in objects if name.startswith(("Role", "Job"))]


@pytest.mark.parametrize("count", [1, 7, 2 * NODES_PER_GROUP_MAX])
def test_trial_names_the_validators_like_the_genesis(count: int) -> None:
    plan = plan_of(render({"trial": {"validators": count}}), "validator")
    nodes = plan_nodes(count, observers=0, in_containers=True)
    assert [validator.name for validator in plan.validators] == [node.name for node in nodes]


def test_only_settings_of_the_validators_restart_them() -> None:
    def template(changes: dict[str, Any]) -> Any:
        return render(MEMBER | changes)["StatefulSet/mbi-validator"]["spec"]["template"]

    debug = {"config": {"log": {"level": "debug"}}}
    unchanged = template({})
    assert template({"replicas": 9, "observer": debug, "restore": {"minHeight": 1}}) == unchanged
    assert template({"validator": debug}) != unchanged
    assert template({"maxReplicas": 20}) != unchanged


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"image": ""}, "image is not set"),
        ({"mode": "production"}, "mode.*trial.*member"),
        ({"replica": 3}, "replica"),
        ({"replicas": 11}, "raise maxReplicas"),
        ({"trial": {"validators": 101}}, "validators.*100"),
        ({"member": BANK}, "set mode to member"),
        ({"mode": "member"}, "networkConfigMap is not set"),
        ({"mode": "member", "member": BANK | {"validators": []}}, "validators is empty"),
        ({"mode": "member", "member": BANK | {"validators": [BANK_1, BANK_1]}}, "bank-1 twice"),
        ({"mode": "member", "member": BANK | {"foundingUntil": "true"}}, "foundingUntil"),
        ({"restore": {"checkpoint": "3"}}, "checkpoint"),
        ({"validator": {"config": {"htp": {}}}}, "htp"),
    ],
)
def test_wrong_value_is_named(values: dict[str, Any], message: str) -> None:
    with pytest.raises(AssertionError, match=f"(?s)Error: .*{message}"):
        render(values)
