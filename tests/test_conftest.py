"""How `make test` deals tests out to its two workers."""

from __future__ import annotations

from pathlib import Path

from xdist.scheduler import LoadScopeScheduling

from tests.conftest import LOADED, UNDER_LOAD, LoadTogether, scope_of


def test_tests_under_load_share_one_worker() -> None:
    first = scope_of("tests/cluster/test_crash.py::test_a[uvloop]")
    assert first == scope_of("tests/cluster/test_admission.py::TestB::test_c") == UNDER_LOAD
    for name in LOADED:
        assert Path(UNDER_LOAD.format(name)).exists()


def test_other_tests_share_a_worker_with_their_module_only() -> None:
    first = scope_of("tests/unit/node/test_costs.py::test_a")
    assert first == scope_of("tests/unit/node/test_costs.py::test_b[x::y]")
    assert first != scope_of("tests/unit/node/test_config.py::test_a")


def test_the_plugin_asks_for_scopes_by_this_name() -> None:
    """A release that renames it would deal tests under load out to both workers."""
    assert LoadTogether._split_scope is not LoadScopeScheduling._split_scope
