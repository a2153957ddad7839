"""The pytest plugin, which pytest loads automatically when this package is installed.

A test may mock anything, such as ``Path.open`` or ``time.sleep``. The plugin therefore reads the
logs and stops the nodes only after the test's own fixtures have ended, and have undone its mocks.
"""

import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from mbi.localnet.network import LocalNetwork
    from mbi.testing import Devnet

REPORT_LINES: Final = 20
REPORT_TITLE: Final = "devnet: the last transactions that had no effect"
_FAILURE: Final = pytest.StashKey[pytest.TestReport | None]()
"""The report of a test's failure, or None. Only a test that uses ``devnet`` has this entry."""


@pytest.fixture(autouse=True)
def _devnet_cleanup() -> Iterator[ExitStack]:
    """End after the test's own fixtures, because a plugin's automatic fixtures begin first."""
    with ExitStack() as cleanup:
        yield cleanup


@pytest.fixture
def devnet(request: pytest.FixtureRequest, _devnet_cleanup: ExitStack) -> "Devnet":  # noqa: UP037 - quoted for inspect.signature
    """Run a new network with one validator for the duration of a test."""
    # Test runs that do not use the fixture should not pay for this import.
    from mbi.testing import Devnet

    running = _devnet_cleanup.enter_context(Devnet())
    request.node.stash[_FAILURE] = None
    _devnet_cleanup.callback(_report_transactions, request.node, running.network)
    return running


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Remember that a test with a network has failed. An error here would end the whole run."""
    report = yield
    if report.failed and _FAILURE in item.stash:
        item.stash[_FAILURE] = report
    return report


def _report_transactions(item: pytest.Item, network: "LocalNetwork") -> None:  # noqa: UP037 - as above
    if (failure := item.stash[_FAILURE]) is None:
        return
    text = _describe_transactions(network)
    if failure.when == "setup":  # pytest shows no output of the teardown after such an error.
        failure.sections.append((REPORT_TITLE, text))
    else:
        item.add_report_section("teardown", f"{REPORT_TITLE} before", text)


def _describe_transactions(network: "LocalNetwork") -> str:  # noqa: UP037 - as above
    from mbi.cli.common.output import escape_text
    from mbi.localnet.activity_lines import AccountNames, event_line
    from mbi.localnet.logs import recent_transaction_events
    from node.core.transaction_log import LINES_PER_WINDOW, WINDOW_S

    if len(recent_transaction_events(network.nodes, LINES_PER_WINDOW)) == LINES_PER_WINDOW:
        time.sleep(2 * WINDOW_S)  # The node may have omitted some, and has yet to log their count.
    names = AccountNames(network)
    events = recent_transaction_events(network.nodes, REPORT_LINES)
    lines = [event_line(event, names).format(escape_text) for event in events]
    return "\n".join(lines) or "No transaction failed or was rejected."
