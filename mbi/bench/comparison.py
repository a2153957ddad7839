"""Puts the saved results of several runs side by side.

Runs with equal parameters form one *row*. A row's *marks* are the reasons why its difference from
another row may not come from the parameters.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median, mode
from typing import Final

from msgspec import Struct

from mbi.bench.result import format_number
from mbi.bench.saved import SavedRun, load_run
from mbi.errors import UsageError

MEASURES: Final = {
    "throughput_per_s": "Throughput (tx/s)",
    "latency_p50_ms": "Median latency (ms)",
    "latency_p99_ms": "p99 latency (ms)",
    "cpu_us_per_transaction": "A node's CPU time per tx (µs)",
}


class Figure(Struct):
    """The median and the range of one measure, over those runs of a row that have measured it."""

    median: float
    low: float
    high: float
    runs: int


class Row(Struct):
    """The runs with one set of parameters. Its label gives those in which the rows differ."""

    label: str
    directories: list[str]
    figures: dict[str, Figure | None]
    marks: list[str]


class Comparison(Struct):
    """The document that ``mbi bench compare --json`` prints."""

    rows: list[Row]
    shared_parameters: list[str]
    environment: dict[str, str]
    """The most common processor, number of cores and release. A row with others is marked."""
    left_out: dict[str, str]
    """Why each unused result was left out, by its path."""

    def describe_conditions(self) -> str:
        """Describe the parameters and the machine that the labels leave out."""
        shared = ", ".join(self.shared_parameters) or "nothing"
        environment = "; ".join(f"{name}: {value}" for name, value in self.environment.items())
        return f"All rows share: {shared}. Unless a row is marked otherwise, {environment}."


def compare_runs(directories: Sequence[Path]) -> Comparison:
    """Compare the results in these directories, or raise :class:`UsageError` if none is usable."""
    runs, left_out = _load_runs(directories)
    if not runs:
        reasons = "; ".join(f"{path}: {reason}" for path, reason in left_out.items())
        raise UsageError(f"nothing to compare ({reasons}); name the --report directories of runs")
    first, *others = runs.values()
    shared = {
        name: phrase
        for name, phrase in first.parameters.items()
        if all(run.parameters[name] == phrase for run in others)
    }
    if shared == first.parameters:
        del shared["validators"]  # A single row needs a label too.
    groups: dict[str, dict[Path, SavedRun]] = {}
    for directory, run in runs.items():
        label = ", ".join(phrase for name, phrase in run.parameters.items() if name not in shared)
        groups.setdefault(label, {})[directory] = run
    usual = {key: mode(run.environment[key] for run in runs.values()) for key in first.environment}
    rows = [_make_row(label, group, usual) for label, group in groups.items()]
    return Comparison(rows, list(shared.values()), environment=usual, left_out=left_out)


def _load_runs(directories: Sequence[Path]) -> tuple[dict[Path, SavedRun], dict[str, str]]:
    runs: dict[Path, SavedRun] = {}
    left_out = {}
    for directory in dict.fromkeys(directories):
        for path in (directory / "result.json", *sorted(directory.glob("result-partial-*.json"))):
            try:
                run = load_run(path)
            except UsageError as error:
                left_out[str(path)] = str(error)
                continue
            if run in runs.values():  # Counted twice, it would pass for two runs that agree.
                left_out[str(path)] = "it is a copy of another result"
            else:
                runs[directory] = run
    return runs, left_out


def _make_row(label: str, runs: Mapping[Path, SavedRun], usual: Mapping[str, str]) -> Row:
    valid = [run for run in runs.values() if run.figures]
    marks = []
    if len(valid) == 1:
        marks.append("only one run" if len(runs) == 1 else "only one run with figures")
    oddities = Counter(text for run in runs.values() for text in _find_oddities(run, usual))
    for text, count in oddities.items():
        marks.append(text if count == len(runs) else f"{text} in {count} of {len(runs)} runs")
    figures: dict[str, Figure | None] = dict.fromkeys(MEASURES)
    for name, title in MEASURES.items():
        values = [value for run in valid if (value := run.figures[name]) is not None]
        if values:
            figures[name] = Figure(median(values), min(values), max(values), runs=len(values))
        if 0 < len(values) < len(valid):
            marks.append(f"{title} from only {len(values)} of {len(valid)} runs")
    return Row(label=label, directories=list(map(str, runs)), figures=figures, marks=marks)


def _find_oddities(run: SavedRun, usual: Mapping[str, str]) -> Iterator[str]:
    if run.verdict != "passed":
        yield f"verdict {run.verdict}" + ("" if run.figures else " (its figures are withheld)")
    for warning in run.warnings:  # One of them may say that a validator was down.
        yield f'warning "{warning}"'
    for name, value in run.environment.items():
        if value != usual[name]:
            yield f"another {name} ({value})"


def describe_figure(figure: Figure | None) -> str:
    """Return, for example, "3,500 (3,400 to 3,600)". A single run has no range."""
    if figure is None:
        return "not measured"
    spread = f" ({format_number(figure.low)} to {format_number(figure.high)})"
    return format_number(figure.median) + (spread if figure.runs > 1 else "")
