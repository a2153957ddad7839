"""The pytest plugin, which pytest loads automatically when this package is installed.

A test may mock anything, such as ``Path.open`` or ``time.sleep``. The plugin therefore reads the
logs and stops the nodes only after all fixtures of the test have ended, and have undone its mocks.
"""

import time
from collections.abc import Generator
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:
    from mbi.localnet.network import LocalNetwork
    from mbi.testing import Devnet

REPORT_LINES: Final = 20
REPORT_TITLE: Final = "devnet: the last transactions that had no effect"
_DEVNET: Final = pytest.StashKey["Devnet"]()
"""The network of a test, while it is running."""
_FAILURE: Final = pytest.StashKey[pytest.TestReport]()
"""The report with which a test that has a network has failed."""


@pytest.fixture
def devnet(request: pytest.FixtureRequest) -> "Devnet":  # noqa: UP037 - quoted for inspect.signature
    """Run a new network with one validator for the duration of a test."""
    # Test runs that do not use the fixture should not pay for this import.
    from mbi.testing import Devnet

    running = Devnet()
    request.config.add_cleanup(running.__exit__)  # Ctrl-C skips the teardown hook.
    request.node.stash[_DEVNET] = running.__enter__()
    return running


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Remember that a test with a network has failed. An error here would end the whole run."""
    report = yield
    if report.failed and _DEVNET in item.stash:
        item.stash[_FAILURE] = report
    return report


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    """Stop the network of a test. If the test has failed, first add to its report."""
    try:
        return (yield)
    finally:
        if running := item.stash.get(_DEVNET, None):
            del item.stash[_DEVNET]
            try:
                _report_transactions(item, running.network)
            finally:
                running.__exit__()


def _report_transactions(item: pytest.Item, network: "LocalNetwork") -> None:  # noqa: UP037 - as above
    if (failure := item.stash.get(_FAILURE, None)) is None:
        return
    del item.stash[_FAILURE]  # Another plugin may run the test again.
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
