"""Puts the saved results of several runs side by side.

Each folder that the user names is one *row*. No list of parameters could tell which runs are
repeats, because a result does not record everything, such as the nodes' own settings. A row's
*marks* are the reasons why its figures may differ from another row's by chance or by mistake.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Final

from msgspec import Struct

from mbi.bench.latency_target import describe_target
from mbi.bench.result import format_number
from mbi.bench.saved import Outcome, SavedRun, SavedTarget, load_runs
from mbi.bench.verdict import verdict_words
from mbi.errors import UsageError
from mbi.plurals import counted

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
    """The runs in one folder."""

    name: str
    """The folder, as the user wrote it."""
    differences: list[str]
    """The row's settings and environment, where they are not the same in all rows."""
    runs: dict[str, Outcome]
    """How each run ended, by its folder."""
    figures: dict[str, Figure | None]
    """The figure for each key of ``MEASURES``, or None if no run gives one."""
    withheld: list[str]
    """The measures that have no figure because it would mislead."""
    is_one_machine: bool
    """Whether the validators of all runs are known to have shared the load generator's machine."""
    marks: list[str]

    @property
    def targets(self) -> list[SavedTarget]:
        """The latency target of each run that had one."""
        return [run.latency_target for run in self.runs.values() if run.latency_target]

    def describe_figure(self, measure: str) -> str:
        """Return, for example, "3,500 (3,400 to 3,600)". A single run has no range."""
        figure = self.figures[measure]
        if figure is None:
            return "withheld" if measure in self.withheld else "not measured"
        spread = f" ({format_number(figure.low)} to {format_number(figure.high)})"
        return format_number(figure.median) + (spread if figure.runs > 1 else "")


class Comparison(Struct):
    """The document that ``mbi bench compare --json`` prints."""

    rows: list[Row]
    shared: list[str]
    """The settings and the environment that all runs have in common."""
    left_out: dict[str, str]
    """Why each unused result was left out, by its path."""

    def describe_shared(self) -> str:
        """Return a sentence about what the rows' differences leave out."""
        return f"All runs share: {', '.join(self.shared) or 'nothing'}."

    def describe_machines(self) -> str:
        """Say whether the validators shared one machine, and what follows from that."""
        local = [row.name for row in self.rows if row.is_one_machine]
        unknown = [row.name for row in self.rows if not row.is_one_machine]
        effect = "On one machine, more validators are slower for that reason alone."
        if not unknown:
            return f"The validators shared one machine. {effect}"
        known = f"The validators of {', '.join(local)} shared one machine. " if local else ""
        return (
            f"{known}It is not recorded whether the validators of {', '.join(unknown)} shared a "
            f"machine. {effect}"
        )

    def describe_targets(self) -> Iterator[str]:
        """Yield a line for each latency target of each row, with how many runs met it."""
        for row in self.rows:
            for p99_s in sorted({target.p99_s for target in row.targets}):
                counts = Counter(each.outcome for each in row.targets if each.p99_s == p99_s)
                line = f"{row.name}: p99 within {p99_s:g} s was met in {counts['met']} of "
                line += counted(counts.total(), "run")
                if counts["unknown"]:
                    line += f", and could not be verified in {counts['unknown']}"
                yield line

    def describe_runs(self) -> Iterator[str]:
        """Yield a line with each run's folder, date, verdict, integrity checks and target."""
        for row in self.rows:
            for folder, outcome in row.runs.items():
                reason = f" ({outcome.reason})" if outcome.reason else ""
                line = (
                    f"{folder}: finished {outcome.finished}, "
                    f"verdict {verdict_words(outcome.verdict)}{reason}, "
                    f"integrity checks {outcome.integrity}"
                )
                if target := outcome.latency_target:
                    line += f", {describe_target(target.p99_s, target.outcome, target.reason)}"
                yield line


def compare_runs(directories: Sequence[Path]) -> Comparison:
    """Compare the results in these directories, or raise :class:`UsageError` if none is usable."""
    groups: dict[Path, dict[Path, SavedRun]] = {}
    left_out: dict[str, str] = {}
    for directory in dict.fromkeys(directories):
        runs, reasons = load_runs(directory)
        left_out |= reasons
        if runs:
            groups[directory] = runs
    if not groups:
        listed = "; ".join(f"{path}: {reason}" for path, reason in left_out.items())
        raise UsageError(f"nothing to compare ({listed}); name the --report directories of runs")
    all_runs = [run for runs in groups.values() for run in runs.values()]
    differing = _differing_names(all_runs)
    settings = all_runs[0].settings
    return Comparison(
        rows=[_make_row(str(directory), runs, differing) for directory, runs in groups.items()],
        shared=[phrase for name, phrase in settings.items() if phrase and name not in differing],
        left_out=left_out,
    )


def _differing_names(runs: Sequence[SavedRun]) -> list[str]:
    """Return the names of the conditions that are not the same in all runs."""
    names = dict.fromkeys(name for run in runs for name in run.conditions)
    return [name for name in names if len(_phrases(runs, name)) > 1]


def _phrases(runs: Sequence[SavedRun], name: str) -> list[str | None]:
    return list(dict.fromkeys(run.conditions.get(name) for run in runs))


def _make_row(name: str, by_folder: Mapping[Path, SavedRun], differing: Sequence[str]) -> Row:
    runs = list(by_folder.values())
    figures = {measure: _summarize(runs, measure) for measure in MEASURES}
    differences = (" or ".join(filter(None, _phrases(runs, each))) for each in differing)
    return Row(
        name=name,
        differences=list(filter(None, differences)),
        runs={str(folder): run.outcome for folder, run in by_folder.items()},
        figures=figures,
        withheld=[
            measure
            for measure, figure in figures.items()
            if figure is None and any(measure in run.withheld for run in runs)
        ],
        is_one_machine=all(run.is_one_machine for run in runs),
        marks=[*_mark_few_runs(runs, figures), *_mark_unlike_runs(runs), *_mark_oddities(runs)],
    )


def _summarize(runs: Sequence[SavedRun], measure: str) -> Figure | None:
    values = [value for run in runs if (value := run.figures.get(measure)) is not None]
    if not values:
        return None
    return Figure(median=median(values), low=min(values), high=max(values), runs=len(values))


def _mark_few_runs(runs: Sequence[SavedRun], figures: Mapping[str, Figure | None]) -> Iterator[str]:
    valid = sum(bool(run.figures) for run in runs)
    if valid == 1:
        yield "only one run" if len(runs) == 1 else "only one run with figures"
    for measure, figure in figures.items():
        if figure is not None and figure.runs < valid:
            yield f"{MEASURES[measure]} from only {figure.runs} of {valid} runs"


def _mark_unlike_runs(runs: Sequence[SavedRun]) -> Iterator[str]:
    names = _differing_names(runs)
    for name in names:
        phrases = (phrase or f"no {name}" for phrase in _phrases(runs, name))
        yield f"its runs differ: {' or '.join(phrases)}"
    # This shows a different --batch in results that do not record the option.
    if not names and len({run.request_size for run in runs}) > 1:
        yield "its runs differ in the transactions per request"


def _mark_oddities(runs: Sequence[SavedRun]) -> Iterator[str]:
    oddities: Counter[str] = Counter()
    for run in runs:
        if run.outcome.verdict != "passed":
            note = "" if run.figures else " (its figures are withheld)"
            oddities[f"verdict {verdict_words(run.outcome.verdict)}{note}"] += 1
        # One of the warnings may say that a validator was down.
        oddities.update(f'warning "{warning}"' for warning in run.warnings)
    for text, count in oddities.items():
        yield text if count == len(runs) else f"{text} in {count} of {len(runs)} runs"
