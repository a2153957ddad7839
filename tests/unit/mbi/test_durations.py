"""Options that take seconds also take a unit."""

import pytest

from mbi.cli.common.base import Session
from mbi.cli.common.durations import Seconds
from tests.unit.mbi.commands import mbi_error

pytestmark = pytest.mark.usefixtures("user")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        *(("30", 30), ("0.25", 0.25), (".5", 0.5), ("1e3", 1000), ("1e-12", 1e-12), ("+5", 5)),
        *(("500ms", 0.5), ("30s", 30), ("1.5 m", 90), ("1.1h", 3960), ("1d", 86_400)),
    ],
)
def test_plain_number_counts_seconds_and_a_unit_converts_it(text: str, seconds: float) -> None:
    assert Seconds(maximum_s=86_400).parse(text) == seconds


@pytest.mark.parametrize(
    "text",
    ["", "s", "0", "0ms", "-1s", "nan", "inf", "61", "2m", "1M", "1m30s", "1,5s", "9" * 400 + "s"],
)
def test_refusal_names_the_range_and_the_units(text: str) -> None:
    with pytest.raises(ValueError, match=r"to 60 seconds; a plain number counts seconds.* 500ms"):
        Seconds(maximum_s=60).parse(text)


def test_benchmark_takes_units() -> None:
    assert "--rate 1 for 60 s" in mbi_error("bench run --rate 1 --p99 500ms --duration 1m")
    assert "from 0.001 to 60 seconds" in mbi_error("bench run --p99 500")
    assert "whole seconds" in mbi_error("bench run --duration 1500ms")


def test_timeout_takes_a_unit_from_the_option_and_from_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("MBI_TIMEOUT", "500ms")
    assert Session().settings.timeout == 0.5
    session = Session()
    session.flags["timeout"] = "2m"
    assert session.wait_timeout_s(default_s=30) == 120
    assert "--timeout: '31d' is not a duration" in mbi_error("validators --timeout 31d")
