"""``mbi audit``: proofs are fetched, checked offline, and refused when anything differs."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from ledger.accounts import Account
from ledger.genesis import genesis_json
from ledger.organisations import Organisation
from ledger.values import Height
from mbi.client import Client
from node.config import HttpConfig, NodeConfig
from node.http.server import serve
from node.metrics import Metrics
from node.node import Node
from node.proofs import Prover
from tests.cluster.cluster import free_port
from tests.unit.mbi.commands import complaint, mbi, mbi_json
from tests.unit.waiting import wait_until
from tests.world.chain import Chain
from tests.world.genesis import address, make_network, validator

GENESIS = Path("genesis.json")
CHECK = f"audit check the.proof --genesis {GENESIS}"


class Served(Chain):
    """A chain with a transaction and two set changes, and what its routes ask of a node."""

    def __init__(self) -> None:
        super().__init__(make_network(), lag=0)
        port = free_port(1)
        self.url = f"http://127.0.0.1:{port}"
        config = NodeConfig(http=HttpConfig(port=port))
        self.home = cast("Any", SimpleNamespace(config=config, path=GENESIS.parent))
        self.prover = Prover(self.chain, self.state)
        self.metrics = Metrics(cast("Any", self))
        self.progress = self
        self.record()
        self.id = self.ids[0].hex()
        for name in ("gov-8", "com-8"):
            self.change(validator(name))
        self.block()

    @property
    def height(self) -> Height:
        return self.chain.head().height

    async def wait_above(self, _: Height) -> Height:
        """A block follows whenever somebody waits for one."""
        return self.block().height


@pytest.fixture
def served(user: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Served]:
    """The real routes in another thread, since commands block."""
    node = Served()
    GENESIS.write_bytes(genesis_json(node.genesis))
    monkeypatch.setenv("MBI_NODE", node.url)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        loop = runner.get_loop()
        task = loop.create_task(serve(cast("Node", node)))
        thread = threading.Thread(target=loop.run_until_complete, args=(asyncio.wait([task]),))
        thread.start()
        try:
            wait_until(lambda: mbi("audit checkpoints", None).code == 0)
            yield node
        finally:
            loop.call_soon_threadsafe(task.cancel)
            thread.join()


def fetch_proof(words: str) -> Path:
    written = mbi_json(f"audit proof {words} --out the.proof")
    path = Path(written["file"])
    assert path.stat().st_size == written["bytes"]
    return path


def test_a_final_transaction_has_a_proof_that_is_checked_offline(served: Served) -> None:
    fetch_proof(served.id)
    facts = mbi_json(CHECK)
    assert (facts["proven"], facts["set_changes"]) == (True, 0)
    assert (facts["id"], facts["code"], facts["height"]) == (served.id, "ok", 1)
    assert facts["receipt"]["events"][0]["type"] == "anchored"
    assert mbi_json(f"audit proof {'00' * 32}", 1)["error"]["code"] == "api_problem"


def test_only_the_latest_header_passes_every_checkpoint(served: Served) -> None:
    listed = mbi_json("audit checkpoints")["items"]
    assert [item["epoch"] for item in listed] == [0, 1, 2]
    check = f"{CHECK} --checkpoint {listed[2]['checkpoint']}"
    fetch_proof(served.id)
    assert "light_checkpoint_mismatch" in complaint(check, 5)
    fetch_proof(f"{served.id} --latest")
    assert mbi_json(check)["set_changes"] == 2


@pytest.mark.parametrize("command", [CHECK, f"audit checkpoints --genesis {GENESIS}"])
def test_a_genesis_above_16_mib_is_read_whole(served: Served, command: str) -> None:
    fetch_proof(served.id)
    GENESIS.write_bytes(b" " * 2**24 + GENESIS.read_bytes())
    mbi(command)


def test_a_damaged_proof_proves_nothing(served: Served) -> None:
    path = fetch_proof(served.id)
    path.write_bytes(path.read_bytes()[:-1])
    assert "proves nothing: light_damaged_proof" in complaint(CHECK, 5)


def test_proofs_and_nodes_of_another_network_are_noticed(served: Served) -> None:
    fetch_proof(served.id)
    GENESIS.write_bytes(genesis_json(make_network(3, 1)))
    assert "expected a proof for network" in complaint(CHECK, 5)
    complaint(f"audit verify {served.url} --genesis {GENESIS}", 5)
    complaint(f"audit checkpoints --genesis {GENESIS}", 5)


def test_what_a_key_holds_and_that_it_holds_nothing(served: Served) -> None:
    fetch_proof(f"--key {Account.key(address('gov-1')).hex()}")
    facts = mbi_json(CHECK)
    assert (facts["present"], facts["record"]["organisation"]) == (True, "gov-1")
    key = Organisation.key("nobody").hex()
    fetch_proof(f"--key {key}")
    facts = mbi_json(CHECK)
    assert (facts["present"], facts["record"], facts["key"]) == (False, None, key)


def test_a_running_node_is_replayed(served: Served) -> None:
    facts = mbi_json(f"audit verify {served.url} --genesis {GENESIS}")
    assert (facts["intact"], facts["epoch"], facts["transactions"]) == (True, 2, 3)
    assert facts["height"] == served.height
    complaint(f"audit verify {served.url} --checkpoint 0:{'00' * 32}", 5)


def test_a_block_that_a_later_one_makes_final_is_no_flaw(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The latest block may have no finalization of its own; then the next one is on its way."""
    height = served.height + 1
    served.certified_every = height + 1
    served.block()
    get = Client.get

    def growing(client: Client, path: str) -> Any:
        answer = get(client, path)
        if answer.get("height") == height:
            served.block()
        return answer

    monkeypatch.setattr(Client, "get", growing)
    assert mbi_json(f"audit verify {served.url} --genesis {GENESIS}")["height"] == height + 1


@pytest.mark.parametrize("place", [1, 40, 70, 200])
def test_a_changed_byte_is_noticed(
    served: Served, monkeypatch: pytest.MonkeyPatch, place: int
) -> None:
    """What a hostile node shows ends the audit with a verdict, never with a broken auditor."""
    asked = Client.file

    def lying(client: Client, path: str) -> bytes:
        answer = bytearray(asked(client, path))
        answer[-place] ^= 1
        return bytes(answer)

    monkeypatch.setattr(Client, "file", lying)
    complaint(f"audit verify {served.url} --genesis {GENESIS}", 5)
