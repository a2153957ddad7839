"""A running node stops if its leaf file or a state record is damaged, and says what will help."""

from contextlib import closing, suppress
from pathlib import Path

from ledger.records import Holding
from ledger.values import parse_address
from mbi.localnet.genesis import DEV_ASSET
from storage.leaf_file import LEAF_FILE
from storage.leveldb import LevelDBStore
from storage.schema import STATE
from tests.cluster.api import NoResponse
from tests.cluster.cluster import Cluster
from tests.support.chain import write_batch


def test_a_restart_repairs_the_leaf_file_but_not_a_missing_record(tmp_path: Path) -> None:
    cluster = Cluster.build(tmp_path / "net", validators=1, observers=0)
    node = cluster.nodes[0]
    try:
        cluster.start()
        cluster.finalize_one(node)
        (log,) = (node.home / "data").glob("*.log")
        (node.home / "data" / LEAF_FILE).write_bytes(b"")
        with suppress(NoResponse):
            node.api.submit(cluster.transfer()[1])
        assert node.wait_exit() == 1
        assert "Restart the node" in node.log().splitlines()[-1]
        assert log.exists(), "a node that has failed does not flush its database"

        cluster.start()
        assert "rebuilding_leaf_file" in node.log()
        cluster.finalize_one(node)
        cluster.wait_idle()
        assert node.terminate() == 0

        bob = cluster.address("bob")
        with closing(LevelDBStore.open(node.home / "data")) as store, write_batch(store) as batch:
            batch.delete(STATE.prefix + Holding.key(parse_address(bob), DEV_ASSET))
        cluster.start()
        assert "rebuilding_leaf_file" not in node.log()
        with suppress(NoResponse):
            assert node.api.request("GET", f"/v1/accounts/{bob}").status == 500
        assert node.wait_exit() == 2
        last = node.log().splitlines()[-1]
        assert last.startswith("node stopped: store_corrupt: ")
        assert "docs/operating/lost-data.md" in last
    finally:
        cluster.stop()
