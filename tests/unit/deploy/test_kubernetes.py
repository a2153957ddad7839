"""The Kubernetes manifests match the schemas and are as confined as the Compose services."""

from __future__ import annotations

import copy
import re
from typing import Any, Final

import kubernetes_validate
import pytest
import yaml

from tests.unit.deploy.monitoring import COMPOSE, ROOT

FOLDER: Final = ROOT / "deploy" / "kubernetes"
DOCUMENTS: Final = [
    document
    for file in sorted(FOLDER.glob("*.yaml"))
    for document in yaml.safe_load_all(file.read_text())
]
VERSIONS: Final = ("1.30.0", "1.37.0")
"""The oldest supported Kubernetes release, and the newest with bundled schemas."""


def qualified_name(document: Any) -> str:
    """Return ``kind/name`` of a manifest."""
    return f"{document['kind']}/{document['metadata']['name']}"


def find(kind: str, name: str) -> Any:
    """Return the manifest with this kind and name."""
    (found,) = (document for document in DOCUMENTS if qualified_name(document) == f"{kind}/{name}")
    return found


STATEFUL_SET: Final = find("StatefulSet", "mbi-node")
TEMPLATE: Final = STATEFUL_SET["spec"]["template"]
POD: Final = TEMPLATE["spec"]
JOB_POD: Final = find("Job", "init-mbi-node-0")["spec"]["template"]["spec"]


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("document", DOCUMENTS, ids=qualified_name)
def test_manifest_fits_the_schema_of_kubernetes(document: Any, version: str) -> None:
    kubernetes_validate.validate(document, version, strict=True)


def test_schema_validation_rejects_an_unknown_field() -> None:
    broken = copy.deepcopy(STATEFUL_SET)
    broken["spec"]["template"]["spec"]["containers"][0]["readinesProbe"] = {}
    with pytest.raises(kubernetes_validate.ValidationError, match="readinesProbe"):
        kubernetes_validate.validate(broken, VERSIONS[-1], strict=True)


@pytest.mark.parametrize("pod", [POD, JOB_POD], ids=["node", "init"])
def test_pod_is_confined_like_the_containers_of_compose(pod: Any) -> None:
    """The user, read-only root file system and capabilities match the compose file."""
    assert COMPOSE["x-hardened"]["cap_drop"] == ["ALL"]
    context = pod["securityContext"]
    user = re.search(r"^USER (\d+):(\d+)$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    assert user is not None
    assert (context["runAsUser"], context["runAsGroup"]) == (int(user[1]), int(user[2]))
    assert context["runAsNonRoot"] is True
    assert context["seccompProfile"] == {"type": "RuntimeDefault"}
    assert pod["automountServiceAccountToken"] is False
    assert pod["enableServiceLinks"] is False
    for container in (*pod.get("initContainers", ()), *pod["containers"]):
        assert container["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }
        assert container["resources"]["limits"]["memory"]
        assert not container["image"].endswith(":latest")
    assert not any("hostPath" in volume for volume in pod["volumes"])


def test_memory_limit_and_grace_period_match_the_compose_file() -> None:
    (node,) = POD["containers"]
    assert node["resources"]["limits"]["memory"] == "2Gi"
    assert COMPOSE["x-hardened"]["mem_limit"] == "2g"
    assert f"{POD['terminationGracePeriodSeconds']}s" == COMPOSE["x-node"]["stop_grace_period"]


def test_only_client_traffic_depends_on_readiness() -> None:
    """A node without a quorum gets no requests, but it stays up and reachable by its peers."""
    (node,) = POD["containers"]
    assert node["readinessProbe"]["httpGet"]["path"] == "/readyz"
    assert node["livenessProbe"]["httpGet"]["path"] == "/healthz"
    assert node["startupProbe"]["httpGet"]["path"] == "/healthz"
    assert STATEFUL_SET["spec"]["podManagementPolicy"] == "Parallel"
    for name in ("mbi-node", "mbi-node-0-p2p", "mbi-node-1-p2p"):
        assert find("Service", name)["spec"]["publishNotReadyAddresses"] is True
    assert "publishNotReadyAddresses" not in find("Service", "mbi-http")["spec"]


def test_selectors_find_the_pods() -> None:
    labels = TEMPLATE["metadata"]["labels"]
    headless = find("Service", "mbi-node")["spec"]
    assert headless["clusterIP"] == "None"
    assert STATEFUL_SET["spec"]["serviceName"] == "mbi-node"
    for selector in (
        headless["selector"],
        find("Service", "mbi-http")["spec"]["selector"],
        find("PodDisruptionBudget", "mbi-node")["spec"]["selector"]["matchLabels"],
        find("NetworkPolicy", "mbi-node")["spec"]["podSelector"]["matchLabels"],
        STATEFUL_SET["spec"]["selector"]["matchLabels"],
    ):
        assert selector == labels
    assert find("PodDisruptionBudget", "mbi-node")["spec"]["maxUnavailable"] == 1


def test_http_is_open_to_labeled_clients_only() -> None:
    """Pods without the label can reach neither the API nor the metrics."""
    policy = find("NetworkPolicy", "mbi-node")["spec"]
    assert policy["policyTypes"] == ["Ingress", "Egress"]
    (to_http,) = (rule for rule in policy["ingress"] if rule["ports"][0]["port"] == "http")
    assert [set(peer) for peer in to_http["from"]] == [{"namespaceSelector", "podSelector"}]
    assert to_http["from"][0]["podSelector"]["matchLabels"]
    assert all(rule.get("from") for rule in policy["ingress"])
    assert all(rule.get("to") for rule in policy["egress"])


def test_manifests_reference_secrets_without_containing_them() -> None:
    """No manifest contains a key, and each node can read only its own secret."""
    assert {document["kind"] for document in DOCUMENTS}.isdisjoint({"Secret", "ConfigMap"})
    own = next(volume for volume in POD["volumes"] if volume["name"] == "own")
    for source in own["projected"]["sources"]:
        (reference,) = source.values()
        paths = {item["path"].split("/")[0] for item in reference["items"]}
        assert paths == {reference["name"]}
    replicas = {f"mbi-node-{number}" for number in range(STATEFUL_SET["spec"]["replicas"])}
    assert {next(iter(s.values()))["name"] for s in own["projected"]["sources"]} == replicas
    mounts = POD["initContainers"][0]["volumeMounts"]
    assert next(mount for mount in mounts if mount["name"] == "own")["subPathExpr"] == "$(POD_NAME)"
    assert "own" not in {mount["name"] for mount in POD["containers"][0]["volumeMounts"]}


def test_only_the_init_job_creates_the_database() -> None:
    """A node that lost its disk must not restart as a new node that has forgotten its votes."""
    assert "mbi node init" in JOB_POD["containers"][0]["args"][0]
    assert not any("init --home" in str(c) for c in (*POD["initContainers"], *POD["containers"]))
    (template,) = STATEFUL_SET["spec"]["volumeClaimTemplates"]
    claim = find("PersistentVolumeClaim", f"{template['metadata']['name']}-mbi-node-0")
    assert claim["spec"] == template["spec"]
