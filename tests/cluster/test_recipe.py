"""The example operation of ``docs/changing-the-ledger.md`` works, in a copy of the source."""

import re
import shlex
import shutil
from pathlib import Path
from typing import Final

import pytest

from mbi.testing import Devnet
from tests.cluster.programs import MBI, run

ROOT: Final = Path(__file__).parents[2]
PACKAGES: Final = ("ledger", "consensus", "storage", "p2p", "node", "mbi")


def add_example(recipe: str, copy: Path) -> None:
    """Copy the packages, and make the two changes that the recipe describes."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, copy / package)
    ((path, module),) = re.findall(r"Save this as `(\S+)`:\s+```python\n(.*?)```", recipe, re.S)
    (copy / path).write_text(module)
    ((path, name),) = re.findall(r"In `(\S+)`, add `(\S+)` to the import", recipe)
    registry = copy / path
    start_of_import = r"from ledger\.instruments import \(.*\n"
    registry.write_text(re.sub(start_of_import, rf"\g<0>    {name}\n", registry.read_text()))


@pytest.mark.usefixtures("user")
def test_the_example_operation_runs_on_a_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    guide = (ROOT / "docs/changing-the-ledger.md").read_text()
    recipe = guide.partition("### Try it")[2].partition("### Merge it")[0]
    add_example(recipe, tmp_path / "copy")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "copy"))  # For the node and the commands.
    lines = re.findall(r"^\.venv/bin/mbi (.*)", recipe, re.MULTILINE)

    with Devnet() as devnet:
        keys = Path(devnet.network.nodes[0].home).parents[1] / "accounts"
        settings = {"MBI_NODE": devnet.urls[0], "MBI_KEYS": str(keys)}
        first, second = (
            run(*MBI, *shlex.split(line, comments=True), settings=settings) for line in lines
        )
        alice = devnet.key("alice").address
        failed, finalized = devnet.client.get(f"/v1/accounts/{alice}/transactions")["items"]

    assert first.returncode == 0, first.stderr
    assert finalized["events"] == [{"type": "label_set", "account": alice, "text": "Corner shop"}]
    assert second.returncode == 1, second.stderr
    assert failed["code"] == "label_unchanged"
    assert "--text" in run(*MBI, "tx", "op", "set_label", "--help").stdout
