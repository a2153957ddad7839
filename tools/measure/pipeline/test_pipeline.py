"""The benchmark's blocks are really executed and stored."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from ledger.values import Height
from storage.chain import ChainStore
from storage.leveldb import LevelDBStore
from tools.measure.pipeline.__main__ import Pipeline
from tools.measure.pipeline.weights import CASES, Bench, sales_of_charged_titles


def test_every_transfer_is_executed_stored_and_accounted_for(tmp_path: Path) -> None:
    pipeline = Pipeline(tmp_path / "data", parties=3)
    for _ in range(3):
        pipeline.grow(5)
    assert set(pipeline.medians()) == {"decode", "execute", "tree", "write", "free"}
    assert all(len(costs) == 3 and min(costs) > 0 for costs in pipeline.stages.values())
    pipeline.chain.store.close()
    store = LevelDBStore.open(tmp_path / "data")
    receipts = [ChainStore(store, pipeline.chain.chain_id).receipts(Height(n)) for n in (1, 2, 3)]
    assert [[receipt.code for receipt in block] for block in receipts] == [["ok"] * 5] * 3
    store.close()


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_each_calibration_case_is_a_transaction_that_succeeds(
    case: Callable[[Bench], bytes],
) -> None:
    bench = Bench(store=None, operations=16 if case is sales_of_charged_titles else 1)
    assert bench.measure([case(bench)]).weight > 0
