"""``mbi audit``: proofs are fetched, checked offline, and refused when anything differs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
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
from node.proofs import Prover, sealed
from tests.cluster.cluster import free_port
from tests.unit.ledger.builders import address
from tests.unit.ledger.electorate import make_network, validator
from tests.unit.mbi.commands import Runner
from tests.unit.mbi.fake_node import in_thread
from tests.unit.node.stored_chain import StoredChain
from tests.unit.waiting import wait_until

GENESIS = Path("genesis.json")

Mbi = Callable[..., tuple[int, Any]]


class Served(StoredChain):
    """A chain with a transaction and two set changes, and what its routes ask of a node."""

    def __init__(self) -> None:
        super().__init__(lag=0)
        port = free_port(1)
        self.url = f"http://127.0.0.1:{port}"
        self.home = cast("Any", SimpleNamespace(config=NodeConfig(http=HttpConfig(port=port))))
        self.prover = Prover(self.chain, self.chain_id)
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
def served(mbi: Mbi) -> Iterator[Served]:
    node = Served()
    GENESIS.write_bytes(genesis_json(node.genesis))
    with in_thread(serve(cast("Node", node))):
        wait_until(lambda: mbi("audit", "checkpoints", "--node", node.url)[0] == 0)
        yield node


@pytest.fixture
def mbi(mbi: Runner) -> Mbi:
    """The command with `--json`: exit code and document."""

    def run(*words: str) -> tuple[int, Any]:
        found = mbi(*words, "--json")
        return found.code, found.document

    return run


def proof_of(mbi: Mbi, served: Served, *words: str) -> Path:
    """Fetch a proof and return its file."""
    code, document = mbi("audit", "proof", *words, "--node", served.url, "--out", "the.proof")
    assert code == 0, document
    path = Path(document["file"])
    assert path.stat().st_size == document["bytes"]
    return path


def check(mbi: Mbi, path: Path, *words: str) -> tuple[int, Any]:
    return mbi("audit", "check", str(path), "--genesis", str(GENESIS), *words)


class TestTransactions:
    def test_a_proof_is_checked_offline(self, mbi: Mbi, served: Served) -> None:
        path = proof_of(mbi, served, served.id)
        code, document = check(mbi, path)
        assert code == 0, document
        assert document["proven"] is True
        assert (document["id"], document["code"], document["height"]) == (served.id, "ok", 1)
        assert document["receipt"]["events"][0]["type"] == "anchored"
        assert document["set_changes"] == 0

    def test_the_latest_header_passes_every_checkpoint(self, mbi: Mbi, served: Served) -> None:
        code, listed = mbi("audit", "checkpoints", "--node", served.url)
        assert code == 0, listed
        assert [item["epoch"] for item in listed["items"]] == [0, 1, 2]
        trusted = listed["items"][2]["checkpoint"]
        early = proof_of(mbi, served, served.id)
        code, refused = check(mbi, early, "--checkpoint", trusted)
        assert code == 5
        assert "light_checkpoint_mismatch" in refused["error"]["detail"]
        late = proof_of(mbi, served, served.id, "--latest")
        code, document = check(mbi, late, "--checkpoint", trusted)
        assert (code, document["set_changes"]) == (0, 2)

    def test_a_damaged_proof_ends_with_exit_code_5(self, mbi: Mbi, served: Served) -> None:
        path = proof_of(mbi, served, served.id)
        data = bytearray(path.read_bytes())
        data[len(data) // 2] ^= 1
        path.write_bytes(data)
        code, document = check(mbi, path)
        assert code == 5
        assert "light_damaged_proof" in document["error"]["detail"]
        path.write_bytes(sealed(bytes(data)))
        assert check(mbi, path)[0] == 5

    def test_another_genesis_ends_with_exit_code_5(self, mbi: Mbi, served: Served) -> None:
        path = proof_of(mbi, served, served.id)
        GENESIS.write_bytes(genesis_json(make_network(3, 1)))
        code, document = check(mbi, path)
        assert code == 5
        assert "expected a proof for network" in document["error"]["detail"]

    def test_an_unknown_transaction_has_no_proof(self, mbi: Mbi, served: Served) -> None:
        code, document = mbi("audit", "proof", "00" * 32, "--node", served.url)
        assert (code, document["error"]["code"]) == (1, "api_problem")


class TestState:
    def test_what_a_key_holds(self, mbi: Mbi, served: Served) -> None:
        path = proof_of(mbi, served, "--key", Account.key(address("gov-1")).hex())
        code, document = check(mbi, path)
        assert code == 0, document
        assert document["present"] is True
        assert document["record"]["organisation"] == "gov-1"

    def test_that_a_key_holds_nothing(self, mbi: Mbi, served: Served) -> None:
        key = Organisation.key("nobody").hex()
        code, document = check(mbi, proof_of(mbi, served, "--key", key))
        assert code == 0, document
        assert (document["present"], document["record"], document["key"]) == (False, None, key)


class TestFollowing:
    def test_a_running_node_is_replayed(self, mbi: Mbi, served: Served) -> None:
        words = ("audit", "verify", served.url, "--genesis", str(GENESIS))
        code, document = mbi(*words)
        assert code == 0, document
        assert (document["intact"], document["epoch"], document["transactions"]) == (True, 2, 3)
        assert document["height"] == served.height
        assert mbi(*words, "--checkpoint", f"0:{'00' * 32}")[0] == 5

    def test_a_block_that_a_later_one_makes_final_is_no_flaw(
        self, mbi: Mbi, served: Served, monkeypatch: pytest.MonkeyPatch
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
        code, document = mbi("audit", "verify", served.url, "--genesis", str(GENESIS))
        assert (code, document["height"]) == (0, height + 1), document

    def test_a_node_of_another_network_is_noticed(self, mbi: Mbi, served: Served) -> None:
        GENESIS.write_bytes(genesis_json(make_network(3, 1)))
        code, _ = mbi("audit", "verify", served.url, "--genesis", str(GENESIS))
        assert code == 5
        words = ("audit", "checkpoints", "--node", served.url, "--genesis", str(GENESIS))
        assert mbi(*words)[0] == 5

    @pytest.mark.parametrize("place", [1, 40, 70, 200])
    def test_a_changed_byte_is_noticed(
        self, mbi: Mbi, served: Served, monkeypatch: pytest.MonkeyPatch, place: int
    ) -> None:
        """What a hostile node shows ends the audit with a verdict, never with a broken auditor."""
        asked = Client.file

        def lying(client: Client, path: str) -> bytes:
            answer = bytearray(asked(client, path))
            answer[-place] ^= 1
            return bytes(answer)

        monkeypatch.setattr(Client, "file", lying)
        code, document = mbi("audit", "verify", served.url, "--genesis", str(GENESIS))
        assert (code, document["error"]["code"]) == (5, "integrity_violation")


@pytest.mark.parametrize(
    "words",
    [
        ("audit", "proof"),
        ("audit", "proof", "00" * 32, "--key", "01"),
        ("audit", "proof", "--key", "01", "--latest"),
        ("audit", "check", "nofile", "--genesis", "nofile"),
        ("audit", "check", "nofile"),
        ("audit", "verify", "nodir", "--checkpoint", f"1:{'00' * 32}"),
        ("audit", "verify", "http://127.0.0.1:1", "--checkpoint", "1"),
        ("audit", "verify", "http://127.0.0.1:1", "--checkpoint", f"01:{'00' * 32}"),
    ],
)
def test_wrong_calls_end_with_exit_code_2(mbi: Mbi, words: tuple[str, ...]) -> None:
    assert mbi(*words)[0] == 2
