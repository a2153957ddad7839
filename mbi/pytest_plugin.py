"""The pytest plugin, which pytest loads automatically when this package is installed."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from mbi.testing import Devnet


@pytest.fixture
def devnet() -> "Iterator[Devnet]":  # noqa: UP037 - quoted for inspect.signature
    """Run a new network with one validator for the duration of a test."""
    # Test runs that do not use the fixture should not pay for this import.
    from mbi.testing import Devnet

    with Devnet() as network:
        yield network
