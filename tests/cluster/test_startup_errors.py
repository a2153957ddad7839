"""A node that must not start says why in one line that names what to change."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Final

import pytest

from tests.cluster.cluster import Cluster, Node
from tests.cluster.programs import NODE, run
from tests.unit.mbi.commands import mbi, mbi_json

WEAK: Final = "01" + 31 * "00"
CASES: Final = {
    r"sed -i '/^\[http\]/a prot = 1' config.toml": "config_invalid: .*field `prot` - at `http`",
    "sed -i 's/^port = /&-/' config.toml": "config_invalid: .*>= 0.*http.port",
    'p=$(tail -4 config.toml); echo "$p" >> config.toml': "config_invalid: .*same node_id",
    "export MBI_HTTP__PROT=1": "config_invalid: .*MBI_HTTP__PROT.*`prot` - at `http`",
    "rm keys/ca.crt": "identity_unusable: .*ca.crt",
    'cp "$STRANGER"/keys/ca.crt keys': "identity_unusable: .*ca.crt",
    "rm keys/node.pem": "identity_unusable: .*node.pem",
    'cp "$SIBLING"/keys/node.* keys': "home_invalid: .*node.pem",
    'cp -r "$STRANGER"/genesis.json "$STRANGER"/keys .': "wrong_chain: ",
    "rm genesis.json": "home_invalid: .*genesis.json",
    rf"sed -Ei '/consensus_key/s/\w{{64}}/{WEAK}/' genesis.json": "home_invalid: .*consensus_key",
    'cp "$STRANGER"/keys/validator.pem keys': "home_invalid: .*validator.pem",
    "chmod 644 keys/validator.pem": "key_file_permissions: .*validator.pem",
    "truncate -s 60 keys/validator.pem": "key_file_damaged: .*validator.pem",
    "rm -r data": "store_missing: .*mbi node rejoin",
    "rm data/CURRENT": "store_missing: .*CURRENT",
}
"""What an operator does in a home, and the last line of the node that is started then."""


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Homes of two validators of one network, and of one of another; no process runs on them."""
    (own, sibling), (stranger, _) = (
        Cluster.build(tmp_path_factory.mktemp(name) / "net", validators=2, observers=0).nodes
        for name in ("first", "second")
    )
    return {"OWN": str(own.home), "SIBLING": str(sibling.home), "STRANGER": str(stranger.home)}


@pytest.mark.parametrize("mistake", CASES)
def test_unusable_home_is_refused(mistake: str, homes: dict[str, str], tmp_path: Path) -> None:
    """Exit code 2, a stable code first, and the name of what is wrong."""
    script = f'cp -a "$OWN"/. .; {mistake}; exec "$@" --home .'
    done = run("sh", "-ec", script, "sh", *NODE, directory=tmp_path, settings=homes)
    assert done.returncode == 2, done.stderr
    assert "Traceback" not in done.stderr
    assert re.match(CASES[mistake], done.stderr.splitlines()[-1])


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Node:
    """Return a stopped node with some blocks."""
    directory = tmp_path_factory.mktemp("audited") / "net"
    with Cluster.build(directory, validators=1, observers=0) as cluster:
        cluster.start()
        for _ in range(5):
            cluster.finalize_one(cluster.nodes[0])
    return cluster.nodes[0]


@pytest.mark.parametrize("suffix", [".log", ".ldb", "MANIFEST"])
def test_flipped_bit_is_noticed(stopped: Node, tmp_path: Path, suffix: str) -> None:
    """One bit in any file of the database: no start, no clean audit, and what to do is said."""
    home = Path(shutil.copytree(stopped.home, tmp_path / "home"))
    if suffix == ".ldb":
        # A start moves what is in the log into a table.
        assert mbi_json(f"audit verify {home}")["transactions"] == 5
    files = [path for path in (home / "data").iterdir() if suffix in path.name]
    path = max(files, key=lambda file: file.stat().st_size)
    data = bytearray(path.read_bytes())
    assert data
    data[len(data) // 2] ^= 1
    path.write_bytes(data)

    started = run(*NODE, "--home", str(home))
    assert started.returncode not in (0, None)
    last = started.stderr.splitlines()[-1]
    assert "store_corrupt" in last
    assert "mbi node rejoin" in last
    assert "Traceback" not in started.stderr
    audit = mbi(f"audit verify {home} --json", None)
    assert audit.code != 0
    assert '"intact": true' not in audit.out
