"""Security properties that must hold for every service of the compose file."""

import re
from typing import Final

import pytest

from tests.unit.deploy.monitoring import COMPOSE

SERVICES: Final = COMPOSE["services"]
NODES: Final = ("gov-1", "com-1", "gov-2", "com-2", "obs-1")
TOOLS: Final = ("mbi", "shell", "bench")
CONFINEMENT: Final = {
    "read_only": True,
    "cap_drop": ["ALL"],
    "security_opt": ["no-new-privileges:true"],
}
IMAGE: Final = re.compile(r"\$\{[A-Z_]+:-[a-z/-]+:v?\d+\.\d+\.\d+\}")


@pytest.mark.parametrize("name", [name for name in SERVICES if name not in TOOLS])
def test_every_service_is_hardened(name: str) -> None:
    """This includes the services of optional profiles."""
    service = SERVICES[name]
    assert {key: service[key] for key in CONFINEMENT} == CONFINEMENT
    assert IMAGE.fullmatch(service["image"]), service["image"]
    assert service.get("user", "10001:10001").split(":")[0] not in {"0", "root"}
    assert service["pids_limit"] == (512 if name == "grafana" else 64)
    assert (service["mem_limit"], service["init"]) == ("2g", True)
    assert service["logging"]["options"]["max-size"]
    for forbidden in ("privileged", "cap_add", "devices", "pid", "ipc"):
        assert forbidden not in service


@pytest.mark.parametrize("name", TOOLS)
def test_tools_start_through_the_script_that_gives_up_root(name: str) -> None:
    service = SERVICES[name]
    assert service["entrypoint"][0] == "run-as-owner"
    assert {key: service[key] for key in CONFINEMENT} == CONFINEMENT
    assert service["networks"] == ["nodes"]
    assert [volume for volume in service["volumes"] if volume[0] in "./"] == [".:/work"]


@pytest.mark.parametrize("name", SERVICES)
def test_every_port_is_published_on_loopback(name: str) -> None:
    """Validators publish no ports at all."""
    ports = SERVICES[name].get("ports", [])
    assert all(port.startswith("127.0.0.1:") for port in ports)
    assert bool(ports) == (name in {"obs-1", "prometheus", "grafana"})


@pytest.mark.parametrize("name", [name for name in SERVICES if name not in TOOLS])
def test_host_files_are_mounted_read_only(name: str) -> None:
    """Only the monitoring configuration is mounted, and in particular not the Docker socket."""
    for volume in SERVICES[name].get("volumes", ()):
        if volume.startswith((".", "/")):
            assert volume.startswith("./deploy/monitoring"), volume
            assert volume.endswith(":ro"), volume


@pytest.mark.parametrize("name", SERVICES)
def test_no_service_is_given_a_secret_by_environment(name: str) -> None:
    """``docker inspect`` shows the environment to every user with access to Docker."""
    for key in SERVICES[name].get("environment", {}):
        assert not re.search("PASS|SECRET|TOKEN|SEED|PRIVATE", key), key


def test_validators_are_on_the_internal_network_only() -> None:
    assert COMPOSE["networks"] == {"nodes": {"internal": True}, "edge": {}}
    for name in NODES[:-1]:
        assert SERVICES[name]["networks"] == ["nodes"]
