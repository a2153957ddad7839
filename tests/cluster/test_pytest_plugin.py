"""The pytest plugin, in a run of an application's tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.cluster

APPLICATION_TESTS = """
import psutil, pytest, mbi

def overdraw_and_mock(monkeypatch, devnet):
    with pytest.raises(mbi.TransactionFailed):
        devnet.account("alice").pay(devnet.key("bob").address, "2000000.00", "issuer/MYR")
    for name in ("pathlib.Path.open", "time.sleep", "psutil.Process"):
        monkeypatch.setattr(name, lambda *_, **__: pytest.fail("a mock was called"))

@pytest.fixture
def broken(monkeypatch, devnet):  # In this order, the mocks outlast the fixture of the network.
    overdraw_and_mock(monkeypatch, devnet)
    assert False

def test_error(broken):
    pass

def test_failure(monkeypatch, devnet):
    overdraw_and_mock(monkeypatch, devnet)
    assert False

def test_the_nodes_have_stopped():
    assert not psutil.Process().children()
"""


def test_mocks_disturb_neither_the_report_nor_the_end_of_a_network(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(APPLICATION_TESTS)
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "mbi.pytest_plugin", "--tb=short"],
        cwd=tmp_path,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 failed, 1 passed, 1 error in" in run.stdout, run.stdout + run.stderr
    assert run.stdout.count("insufficient_balance: the account needs 2,000,000.00") == 2
