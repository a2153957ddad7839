"""``mbi localnet compose``. The tests in ``tests/deploy/docker`` run its output."""

import json
import shlex
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from mbi.localnet.compose import COMPOSE_FILE, OWN_NAMES, SOURCE_FILES, TARGETS_FILE
from tests.unit.deploy.monitoring import ROOT
from tests.unit.mbi.commands import mbi, mbi_error, mbi_json

pytestmark = pytest.mark.usefixtures("user")

SIZES: Final = (
    "--validators 1 --observers 0",
    "--validators 7 --observers 2",
    "--validators 5 --government 1",
    "--government null,no,gov-3 --commercial true,bank-a --observers 0",
)


def write(options: str) -> Any:
    """Write a compose file to the folder ``net``, and return its content."""
    mbi(f"localnet compose --dir net {options}")
    return yaml.safe_load(Path("net", COMPOSE_FILE).read_text())


def make_clone(directory: Path) -> None:
    """Create the files by which a clone of the project is recognized."""
    for name in SOURCE_FILES:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).touch()


def test_files_in_the_repository_are_the_output_for_the_default() -> None:
    """If this fails, edit the template instead, and run ``mbi localnet compose``."""
    make_clone(Path())
    mbi("localnet compose")
    for name in (COMPOSE_FILE, TARGETS_FILE):
        assert Path(name).read_text() == (ROOT / name).read_text()


@pytest.mark.parametrize("options", SIZES)
def test_services_and_targets_match_the_network_that_init_creates(options: str) -> None:
    services = write(options)["services"]
    init = shlex.join(services["init"]["command"]).replace("/network", "made")
    nodes = mbi_json(init)["nodes"]
    assert services.keys() - OWN_NAMES == {node["name"] for node in nodes}
    for name in (node["name"] for node in nodes):
        assert f"{name}:/network/nodes/{name}" in services["init"]["volumes"]
        assert services[name]["volumes"] == [f"{name}:/var/lib/mbi"]

    groups = json.loads(Path("net", TARGETS_FILE).read_text())
    scraped = [(f"http://{group['targets'][0]}", group["labels"]["role"]) for group in groups]
    assert scraped == [(node["http"], node["role"]) for node in nodes]
    loaded = [word for word in services["bench"]["entrypoint"] if word.startswith("--url")]
    assert loaded == [f"--url={node['http']}" for node in nodes if node["role"] == "validator"]

    entry = services["mbi"]["environment"]["MBI_NODE"].removeprefix("http://").partition(":")[0]
    assert services[entry]["ports"] == ["127.0.0.1:${MBI_HTTP_PORT:-26101}:26101"]
    assert Path("made/nodes", entry, "keys/faucet.seed").exists()


def test_down_removes_the_volumes_of_the_tools_without_their_profile() -> None:
    """Compose removes only the volumes that the services of the active profiles use."""
    compose = write("--validators 2")
    used = {volume.partition(":")[0] for volume in compose["services"]["init"]["volumes"]}
    assert compose["volumes"].keys() - used == {"prometheus", "grafana"}


def test_no_member_can_take_the_name_of_a_service_or_volume() -> None:
    compose = write("--government null,mof --commercial off,bank-a --observers 0")
    assert compose["volumes"].keys() >= {"null", "off"}
    names = compose["services"].keys() | compose["volumes"].keys()
    assert names - {"null", "mof", "off", "bank-a"} == OWN_NAMES


def test_each_observer_has_its_own_port() -> None:
    services = write("--observers 2 --port 26300")["services"]
    assert services["obs-1"]["ports"] == ["127.0.0.1:${MBI_HTTP_PORT:-26301}:26101"]
    assert services["obs-2"]["ports"] == ["127.0.0.1:26311:26101"]


def test_paths_lead_to_the_clone() -> None:
    services = write("")["services"]
    assert Path("net", services["init"]["build"]["context"]).resolve() == ROOT.resolve()
    for volume in (*services["prometheus"]["volumes"], *services["grafana"]["volumes"]):
        assert not volume.startswith(".") or Path("net", volume.partition(":")[0]).exists()


def test_special_characters_are_neither_yaml_nor_variables() -> None:
    make_clone(Path("net/my #clone"))
    init = write("""--source 'net/my #clone' --seed '$HOME, "x"'""")["services"]["init"]
    assert init["build"]["context"] == "./my #clone"
    assert init["command"][-1] == '--seed=$$HOME, "x"'


def test_different_file_is_replaced_only_after_confirmation() -> None:
    before = write("")
    assert write("") == before
    refusal = mbi("localnet compose --dir net --validators 7", 2).err
    assert "--yes" in refusal
    assert "cd net && docker compose down -v" in refusal
    assert yaml.safe_load(Path("net", COMPOSE_FILE).read_text()) == before
    assert "gov-4" in write("--validators 7 --yes")["services"]


def test_writing_the_file_of_an_earlier_release_again_does_not_advise_removal() -> None:
    write("")
    file = Path("net", COMPOSE_FILE)
    file.write_text(file.read_text().replace("args: [BASE, RUST_BASE]", "args: {BASE: old}"))
    refusal = mbi("localnet compose --dir net", 2).err
    assert "--yes" in refusal
    assert "down" not in refusal


def test_source_that_is_not_a_clone_is_rejected() -> None:
    assert "does not contain Dockerfile" in mbi_error("localnet compose --dir net --source .")
    assert not Path("net").exists()
