"""Responses while the latest block is executed, but not stored yet."""

from collections.abc import Iterator
from typing import Any, Final
from unittest.mock import patch

import pytest

from ledger.instruments.settlements import settlement_id
from ledger.values import Height
from storage.schema import Location
from tests.support.chain import Chain
from tests.support.genesis import address, make_economy
from tests.support.operations import affirm, hold
from tests.unit.node.http.routes.test_statements import ALICE, Ledger, serving

ORDER_HEIGHT: Final = Height(1)


@pytest.fixture
def seizing() -> Iterator[tuple[Ledger, str]]:
    """Serve a chain with an order, and its id. A request's wait stores the order's seizure."""
    chain = Chain(make_economy())
    order = hold("alice", 10, chain.until())
    order_id = settlement_id(address("police"), order)
    chain.expect_ok("police", order)
    with serving(chain) as ledger:
        chain.expect_ok("court", affirm(order_id))
        progress = ledger.node.progress
        assert progress.height == ORDER_HEIGHT
        locations = ledger.node.queries.locations

        def stored_locations(*arguments: Any, **options: Any) -> Iterator[Location]:
            found = locations(*arguments, **options)
            return (location for location in found if location.height <= progress.height)

        async def finish_writing(_height: Height) -> None:
            progress.height = chain.state.height

        with (
            patch.object(ledger.node.queries, "locations", stored_locations),
            patch.object(progress, "wait_above", finish_writing),
            patch.object(ledger.node.chain, "head", lambda: chain.chain.executed(progress.height)),
        ):
            yield ledger, order_id.hex()


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("settlements", '"ended_by":["court"]'),
        ("settlements/{id}", '"ended_by":["court"]'),
        ("orders", '"ended_by":["court"]'),
        (f"accounts/{ALICE}/statement", '"ended_by":["court"]'),
        (f"accounts/{ALICE}/statement.csv", "police,court"),
    ],
)
def test_an_archive_knows_who_ended_an_order(
    seizing: tuple[Ledger, str], path: str, expected: str
) -> None:
    ledger, order_id = seizing
    assert expected in ledger.api.request("GET", f"/v1/{path.format(id=order_id)}").body.decode()


@pytest.mark.parametrize(
    ("path", "height"),
    [
        ("settlements", 2),
        ("accounts", 2),
        ("assets", 2),
        (f"attestations/{32 * '00'}", 2),
        (f"accounts/{ALICE}/locked", 2),
        ("transactions", ORDER_HEIGHT),
        ("orders", ORDER_HEIGHT),
    ],
)
def test_latest_height_is_the_last_block_that_a_list_covers(
    seizing: tuple[Ledger, str], path: str, height: int
) -> None:
    ledger, _ = seizing
    assert ledger.api.get(f"/v1/{path}")["latest_height"] == height
