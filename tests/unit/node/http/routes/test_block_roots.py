"""The API shows the roots after a block, not those of the earlier block that its header names."""

import msgspec
import pytest

from storage.schema import ExecutedBlock
from tests.unit.node.http.conftest import Served


@pytest.fixture
def block(served: Served) -> ExecutedBlock:
    """Return a block that changed the state, so its roots differ from all earlier roots."""
    height = served.api.get(f"/v1/transactions/{served.payment}")["height"]
    block = served.node.chain.require_executed(height)
    assert block.state_root != block.header.state_root
    assert block.history_root != block.header.history_root
    return block


def test_a_block_shows_the_roots_after_its_own_execution(
    served: Served, block: ExecutedBlock
) -> None:
    shown = served.api.get(f"/v1/blocks/{block.height}")
    assert shown["hash"] == block.block_hash.hex()
    assert shown["state_root"] == block.state_root.hex()
    assert shown["history_root"] == block.history_root.hex()
    assert shown["receipts_root"] == block.receipts_root.hex()
    assert shown["header"]["state_root"] == block.header.state_root.hex()


def test_the_block_list_shows_the_state_root_after_each_block(
    served: Served, block: ExecutedBlock
) -> None:
    items = served.api.get("/v1/blocks?order=asc&limit=100")["items"]
    assert block.height in [item["height"] for item in items]
    for item in items:
        executed = served.node.chain.require_executed(item["height"])
        assert item["state_root"] == executed.state_root.hex()


def test_a_block_in_msgpack_has_the_roots_after_its_own_execution(
    served: Served, block: ExecutedBlock
) -> None:
    response = served.api.request("GET", f"/v1/blocks/{block.height}", Accept="application/msgpack")
    _, _, state_root, receipts_root = msgspec.msgpack.decode(response.body)
    assert (state_root, receipts_root) == (block.state_root, block.receipts_root)
