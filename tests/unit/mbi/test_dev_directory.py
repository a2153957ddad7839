"""What ``mbi dev --dir`` accepts, refuses and removes before it starts a node."""

import os
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from mbi.cli.dev import _latest_height, _with_balances_at
from mbi.errors import UsageError
from mbi.localnet.builder import add_node, build_network
from mbi.localnet.dev_directory import UNFINISHED, create_network, reserve_network
from mbi.localnet.members import plan_named_nodes
from mbi.localnet.network import load_network, plan_nodes, require_homes
from tests.unit.mbi.commands import mbi_error
from tests.unit.mbi.fake_node import FakeNode, serving

pytestmark = pytest.mark.usefixtures("user")
NET = Path("net")


def files_of(directory: Path) -> dict[Path, bytes | bool]:
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


@pytest.fixture(scope="module")
def pilot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A network with an added node, which counts as running so that no command starts it."""
    nodes = plan_named_nodes(["mof", "jpn"], ["bank-a"], observers=0, port=26300)
    network = build_network(tmp_path_factory.mktemp("pilot"), nodes, seed="pilot")
    network, _ = add_node(network, "obs-1")
    with reserve_network(network):
        yield network.directory


@pytest.mark.parametrize(
    ("option", "existing"),
    [
        ("--validators 4", "--validators 3"),
        ("--government 1", "--government 2"),
        ("--government mof", "--government mof,jpn"),
        ("--commercial bank-b", "--commercial bank-a"),
        ("--observers 1", "--observers 0"),
        ("--port 26100", "--port 26300"),
        ("--seed other", "another --seed"),
    ],
)
def test_option_that_contradicts_the_network_is_refused(
    pilot: Path, option: str, existing: str
) -> None:
    error = mbi_error(f"dev --dir {pilot} {option}")
    assert f"was created with {existing}" in error
    assert "leave that option out" in error


@pytest.mark.parametrize(
    "options",
    [
        "",
        "--port 0 --empty",
        "--validators 3 --government 2",
        "--government mof,jpn --commercial bank-a --observers 0 --port 26300 --seed pilot",
    ],
)
def test_defaults_and_matching_options_contradict_nothing(pilot: Path, options: str) -> None:
    assert "another `mbi dev` is running" in mbi_error(f"dev --dir {pilot} {options}")


@pytest.mark.parametrize("name", ["notes.txt", "accounts/mine.pem", "nodes/gov-1/data/CURRENT"])
def test_other_files_are_kept_even_beside_an_unfinished_network(name: str) -> None:
    (NET / UNFINISHED).mkdir(parents=True)
    (NET / name).parent.mkdir(parents=True, exist_ok=True)
    (NET / name).write_text("mine")
    before = files_of(NET)
    assert "a new or empty directory" in mbi_error("dev --dir net --port 0")
    assert "is a file" in mbi_error(f"dev --dir {NET / name} --port 0")
    assert files_of(NET) == before


def test_network_for_containers_is_refused() -> None:
    build_network(NET, plan_nodes(1, 0, in_containers=True), seed=None)
    assert "is for containers" in mbi_error("dev --dir net")


def test_interrupted_build_starts_again() -> None:
    (NET / UNFINISHED).mkdir(parents=True)
    (NET / UNFINISHED / "genesis.json").write_text("{")
    create_network(NET, plan_nodes(1, 0), seed=None)
    require_homes(load_network(NET).nodes)


def test_interrupted_move_is_completed_and_overwrites_nothing() -> None:
    rename = Path.rename

    def rename_all_but_the_clock(path: Path, target: Path) -> None:
        if path.name == "clock":
            raise KeyboardInterrupt
        rename(path, target)

    NET.mkdir()
    with patch.object(Path, "rename", rename_all_but_the_clock), pytest.raises(KeyboardInterrupt):
        create_network(NET, plan_nodes(1, 0), seed=None)
    chain_id = load_network(NET / UNFINISHED).chain_id

    (NET / "clock").write_text("mine")
    with pytest.raises(UsageError, match="such as 'clock'"):
        create_network(NET, plan_nodes(1, 0), seed=None)
    (NET / "clock").unlink()

    create_network(NET, plan_nodes(1, 0), seed=None)
    assert load_network(NET).chain_id == chain_id
    assert os.listdir(NET / UNFINISHED) == []


def test_balances_wait_for_the_highest_block_of_any_node(pilot: Path) -> None:
    class LaggingNode(FakeNode):
        def respond(self, target: str, body: bytes) -> bytes:
            amount = "5" if "min_height=9" in target else "stale"
            self.documents.setdefault(target.partition("?")[0], {"items": [{"amount": amount}]})
            return super().respond(target, body)

    network = load_network(pilot)
    with serving(LaggingNode(height=2)) as first, serving(FakeNode(height=9)) as second:
        nodes = tuple(replace(network.nodes[0], http=node.url) for node in (first, second))
        network = replace(network, nodes=nodes)
        height = _latest_height(network, timeout_s=30)
        accounts = _with_balances_at(network, height, timeout_s=30).accounts
    assert {account.balance for account in accounts} == {"5"}
