"""The hardening that the compose file declares is in effect in the running containers."""

import base64
import contextlib
import errno
import json
import os
import tarfile
from pathlib import Path
from typing import Any, Final

import pytest

from tests.deploy.docker.compose import (
    IMAGE,
    NODES,
    OBSERVER,
    ROOT,
    VALIDATORS,
    ComposeNetwork,
    run,
    succeeds,
)

pytestmark = [pytest.mark.docker, pytest.mark.timeout(1200)]

UID: Final = 10001
CANARY_IMAGE: Final = "mbi-node:canary"
SERVICES: Final = (*NODES, "init", "sample")

PROCESSES: Final = """
import json, pathlib
wanted = ("Name", "Uid", "CapEff", "CapPrm", "CapBnd", "NoNewPrivs")
found = []
for file in pathlib.Path("/proc").glob("[0-9]*/status"):
    try:
        fields = dict(line.split(":", 1) for line in file.read_text().splitlines() if ":" in line)
    except (FileNotFoundError, ProcessLookupError):
        continue  # A health check process has just exited.
    if "runc:[" not in fields["Name"]:  # Skip runc while it starts a health check.
        found.append({name: fields[name].split() for name in wanted})
print(json.dumps(found))
"""

WRITE: Final = """
import sys
try:
    open(sys.argv[1], "w").close()
except OSError as error:
    print(error.errno)
else:
    print(0)
"""

KEYS: Final = """
import json, pathlib
print(json.dumps({p.name: p.read_text() for p in pathlib.Path("/var/lib/mbi/keys").iterdir()}))
"""

FILES: Final = """
import json, pathlib
homes = (pathlib.Path("/var/lib/mbi"), pathlib.Path("/network"))
print(json.dumps([str(p) for home in homes for p in home.rglob("*") if not p.is_dir()]))
"""


def processes(network: ComposeNetwork, service: str) -> list[dict[str, Any]]:
    """Return the user ids and capabilities of every process in a container."""
    found: list[dict[str, Any]] = json.loads(network.python(service, PROCESSES))
    return found


def keys(network: ComposeNetwork, service: str) -> dict[str, str]:
    """Return the key files in a node's home."""
    found: dict[str, str] = json.loads(network.python(service, KEYS))
    return found


def secret_texts(network: ComposeNetwork) -> list[str]:
    """Return every private key of the network in each encoding in which it could leak."""
    found = [account["private_key"] for account in network.network_file()["accounts"]]
    for service in NODES:
        for name, content in keys(network, service).items():
            if name.endswith(".pem"):
                body = "".join(content.splitlines()[1:-1])
                # The seed is the last 32 bytes of the PKCS#8 structure.
                found += [body, base64.b64decode(body)[-32:].hex()]
    return found


def search_layers(archive: Path, needle: bytes) -> tuple[list[str], list[str]]:
    """Return the names of all files in a saved image, and of those that contain ``needle``."""
    names: list[str] = []
    found: list[str] = []
    with tarfile.open(archive) as saved:
        for part in saved:
            content = saved.extractfile(part)
            if content is None:
                continue
            if needle in content.read():
                found.append(part.name)
            content.seek(0)
            with contextlib.suppress(tarfile.ReadError), tarfile.open(fileobj=content) as layer:
                for file in layer:
                    names.append(file.name)
                    data = layer.extractfile(file) if file.isfile() else None
                    if data is not None and needle in data.read():
                        found.append(file.name)
    return names, found


@pytest.mark.parametrize("service", NODES)
def test_no_process_is_root_or_has_a_capability(network: ComposeNetwork, service: str) -> None:
    """The capability bounding set is empty too, and no process can gain privileges."""
    found = processes(network, service)
    assert len(found) >= 2
    for process in found:
        assert set(process["Uid"]) == {str(UID)}, process
        assert process["NoNewPrivs"] == ["1"], process
        for name in ("CapEff", "CapPrm", "CapBnd"):
            assert int(process[name][0], 16) == 0, process


def test_tools_give_up_their_privileges_before_they_run_a_command(network: ComposeNetwork) -> None:
    status = network.compose("run", "--rm", "-T", "shell", "-c", "cat /proc/self/status")
    fields = {line.split()[0]: line.split()[1:] for line in status.splitlines()}
    assert set(fields["Uid:"]) == {str(ROOT.stat().st_uid)}
    for name in ("CapEff:", "CapPrm:", "CapBnd:"):
        assert int(fields[name][0], 16) == 0, name


@pytest.mark.parametrize("service", NODES)
def test_root_file_system_cannot_be_written(network: ComposeNetwork, service: str) -> None:
    """This also applies to root. Only the home and ``/tmp`` are writable."""
    for path in ("/probe", "/opt/mbi/probe", "/usr/probe"):
        assert int(network.python(service, WRITE, path, user="0")) == errno.EROFS, path
    assert int(network.python(service, WRITE, "/network/probe")) == errno.EROFS
    assert int(network.python(service, WRITE, "/tmp/probe")) == 0


def test_each_volume_holds_the_keys_of_its_own_node_only(network: ComposeNetwork) -> None:
    """A stolen volume compromises only one node."""
    found = {service: keys(network, service) for service in NODES}
    common = {"node.pem"}
    for service in VALIDATORS:
        assert found[service].keys() == common | {"validator.pem"}
    assert found[OBSERVER].keys() == common | {"faucet.seed"}
    private = [text for files in found.values() for name, text in files.items() if ".pem" in name]
    assert len(set(private)) == len(private) == 2 * len(VALIDATORS) + 1


def test_no_private_key_appears_in_docker_metadata_or_logs(network: ComposeNetwork) -> None:
    shown = [run("docker", "history", "--no-trunc", IMAGE), run("docker", "inspect", IMAGE)]
    shown += [json.dumps(network.inspect(service)) for service in SERVICES]
    shown.append(network.compose("logs", "--no-color"))
    secrets = secret_texts(network)
    assert len(secrets) > 2 * len(NODES)
    assert [secret for secret in secrets if any(secret in text for text in shown)] == []


def test_key_files_in_the_build_context_stay_out_of_the_image(image: None, tmp_path: Path) -> None:
    clone = tmp_path / "clone"
    run("git", "clone", "--quiet", "--no-hardlinks", str(ROOT), str(clone))
    canary = os.urandom(16).hex()
    for path in ("demo/nodes/gov-1/keys/validator.pem", ".env", "mbi/node.pem", "node/.env"):
        (clone / path).parent.mkdir(parents=True, exist_ok=True)
        (clone / path).write_text(canary)
    network = ComposeNetwork("mbi-canary", directory=clone)
    network.variables["MBI_IMAGE"] = CANARY_IMAGE
    network.build()
    try:
        archive = tmp_path / "image.tar"
        run("docker", "save", "--output", str(archive), CANARY_IMAGE)
        names, found = search_layers(archive, canary.encode())
    finally:
        run("docker", "image", "rm", CANARY_IMAGE)
    assert any(name.endswith("site-packages/mbi/__init__.py") for name in names)
    assert found == []


def test_image_contains_no_node_data_and_no_compiler(image: None) -> None:
    plain = ("docker", "run", "--rm", "--network", "none", "--entrypoint")
    assert json.loads(run(*plain, "python", IMAGE, "-c", FILES)) == []
    for tool in ("gcc", "g++", "cc", "make", "cargo"):
        assert run(*plain, "sh", IMAGE, "-c", f"command -v {tool} || true") == ""


def test_image_has_the_private_packages_only_inside_mbi(image: None) -> None:
    python = ("docker", "run", "--rm", "--network", "none", "--entrypoint", "python", IMAGE)
    run(*python, "-c", "import mbi.ledger")
    assert not succeeds(*python, "-c", "import ledger")


def test_image_has_oci_labels_with_the_package_version(image: None) -> None:
    labels = json.loads(run("docker", "inspect", IMAGE))[0]["Config"]["Labels"]
    prefix = "org.opencontainers.image."
    wanted = {"title", "description", "version", "revision", "licenses"}
    assert {name.removeprefix(prefix) for name in labels} >= wanted
    version = "from importlib.metadata import version; print(version('mbi-node'))"
    plain = ("docker", "run", "--rm", "--network", "none", "--entrypoint", "python", IMAGE)
    assert run(*plain, "-c", version).strip() == labels[f"{prefix}version"]
