"""``docs/guide`` as its reader goes through it: every command, page after page, on one network.

Each line of an ``sh`` block must succeed, unless it ends with ``# fails with: CODE``. A
word in capitals stands for the id that was printed last. The lines of the block ``text`` below it
must be in what the commands print, in this order; spaces do not count. The guide ends in
``docs/api.md``.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from tests.cluster.cluster import Cluster
from tests.unit.mbi.commands import mbi, mbi_json

DOCS: Final = Path("docs").resolve()
PAGES: Final = [*sorted(DOCS.glob("guide/[1-9]-*.md")), DOCS / "api.md"]
PRINTED: Final = {
    "ADDRESS": re.compile(r"mbi1\w{38}"),
    "SETTLEMENT": re.compile(r"settlement ([0-9a-f]{64})"),
    "TRANSACTION": re.compile(r"transaction ([0-9a-f]{64})"),
}
_BLOCK: Final = re.compile(r"^```(sh|text)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@pytest.fixture(scope="module")
def economy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One validator is enough to read the guide, and starts soonest."""
    directory = tmp_path_factory.mktemp("guide") / "net"
    with Cluster.build(directory, validators=1, observers=0) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(autouse=True)
def terminal(economy: Cluster, user: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """The reader's."""
    monkeypatch.setenv("MBI_KEYS", str(economy.network.accounts_directory))
    monkeypatch.setenv("MBI_NODE", economy.nodes[0].entry.http)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_the_page_is_true(page: Path) -> None:
    if "curl " in page.read_text() and shutil.which("curl") is None:
        pytest.skip("needs curl")
    printed = shown = ""
    for kind, content in _BLOCK.findall(page.read_text()):
        if kind == "text":
            lines = [re.escape(" ".join(line.split())) for line in content.splitlines()]
            assert re.search(".*".join(lines), " ".join(shown.split())), f"{content}\n{shown}"
            continue
        shown = ""
        for line in content.replace("\\\n", "").splitlines():
            command, _, refused = line.partition("  # fails with: ")
            for word, pattern in PRINTED.items():
                if word in command:
                    command = command.replace(word, pattern.findall(printed)[-1])
            if command.startswith("mbi "):
                code, out, err = mbi(command.removeprefix("mbi "), None)
            else:
                done = subprocess.run(command, shell=True, capture_output=True, text=True)
                code, out, err = done.returncode, done.stdout, done.stderr
            assert bool(code) == bool(refused), f"{line}\n{out}{err}"
            assert refused in err, f"{line}\n{err}"
            shown += out
            printed += out + err


def test_what_the_reader_has_made_outlives_the_network(economy: Cluster) -> None:
    """Section 7 of ``docs/operating.md``: the validators are gone, and others take over."""
    (node,) = economy.nodes
    words = ("account show alice", "account show bob", "title list", "licence list", "anchor list")
    before = [mbi_json(word) for word in words]
    seat = node.api.get("/v1/genesis")["validators"][0]
    economy.stop()
    Path("member.toml").write_text(
        f'[organisation]\nid = "gov-1"\nname = "x"\nkind = "government"\n'
        f'admin_key = "{seat["node_key"]}"\n'
        f'[[validators]]\nname = "new"\nconsensus_key = "{seat["consensus_key"]}"\n'
        f'node_key = "{seat["node_key"]}"\n'
    )
    mbi(f"genesis export {node.home} member.toml --out genesis.json")
    for name in ("data", "signer.json"):
        (node.home / name).rename(name)
    Path("genesis.json").replace(node.home / "genesis.json")
    mbi(f"node init --home {node.home}")
    economy.start()
    assert mbi_json("validators")["validators"][0]["name"] == "new"
    after = [mbi_json(word) for word in words]
    for former, now in zip(before, after, strict=True):
        assert now.get("items") == former.get("items")
        assert now.get("balances") == former.get("balances")
    mbi("tx send --from alice --to bob --asset issuer/MYR --amount 1 --wait")
