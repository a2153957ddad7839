"""Prints the progress and the summary of a benchmark run, and the comparison of several."""

import shutil
import sys
import textwrap
import time
from pathlib import Path
from typing import Any, Final

import click

from mbi.bench.comparison import MEASURES, Comparison
from mbi.bench.result import format_latency_target, format_number, format_verdict
from mbi.cli.common.output import ERASE_LINE, Output

BAR_CHARACTERS: Final = 24
DIFFERENCES_CHARACTERS: Final = 32
"""The width at which a row's differences are wrapped, so that they keep the table narrow."""
TERMINAL_INTERVAL_S: Final = 0.2
"""Shortest time between two redraws of the progress bar."""
LOG_INTERVAL_S: Final = 5.0
"""Shortest time between two progress lines when stderr is not a terminal."""


class ProgressDisplay:
    """Shows a progress bar on a terminal, and otherwise prints a line every few seconds."""

    def __init__(self, output: Output) -> None:
        self._output = output
        self._is_terminal = sys.stderr.isatty()
        self._printed_at_s = time.monotonic()

    def update(self, activity: str, fraction: float) -> None:
        """Show the current activity and its completed fraction."""
        interval_s = TERMINAL_INTERVAL_S if self._is_terminal else LOG_INTERVAL_S
        if time.monotonic() - self._printed_at_s < interval_s:
            return
        self._printed_at_s = time.monotonic()
        bar = ("#" * round(fraction * BAR_CHARACTERS)).ljust(BAR_CHARACTERS, "-")
        line = f"  [{bar}] {activity}"
        if self._is_terminal:
            # A line that wraps could not be erased.
            width = shutil.get_terminal_size().columns - 1
            click.echo(ERASE_LINE + line[:width], err=True, nl=False)
        else:
            self._output.row(line, "dim", err=True)

    def note(self, line: str) -> None:
        """Erase the progress bar, and print a line that later updates do not overwrite."""
        self.close()
        self._output.row(line, "dim", err=True)  # The figures of a search are aligned.
        self._printed_at_s = time.monotonic()

    def close(self) -> None:
        """Erase the progress bar. A later ``update`` draws it again."""
        if self._is_terminal:
            click.echo(ERASE_LINE, err=True, nl=False)


def print_summary(output: Output, result: dict[str, Any], report_path: Path | None) -> None:
    """Print the main figures of a run.

    Args:
        output: The command's output.
        result: The content of ``result.json``.
        report_path: The saved report, or None if it could not be written.
    """
    counts = result["transactions"]
    totals = {
        "sent": counts["sent"],
        "succeeded": counts["succeeded"],
        "failed": sum(counts["failed"].values()),
        "rejected": sum(counts["rejected"].values()),
        "unknown": counts["unknown"],
        "never sent": counts["unsent"],
    }
    throughput = f"{format_number(result['throughput_per_s'])} successful transactions per second"
    # If the run found the network's limit, its throughput is the network's capacity.
    throughput_label = "capacity" if result["capacity_per_s"] else "throughput"
    light_latency_ms = result["light_load_latency_ms"]
    latency = (
        "withheld; see the warning" if counts["unsent"] else _latency_text(result["latency_ms"])
    )
    warm_up_s, _ = result["measurement_window_s"]
    summary = {
        "verdict": format_verdict(result),
        "target": format_latency_target(result),
        throughput_label: throughput,
        "latency": latency,
        "latency at light load": light_latency_ms and _latency_text(light_latency_ms),
        "bottleneck": result["bottleneck"]["explanation"],
        "transactions": ", ".join(f"{total:,} {name}" for name, total in totals.items() if total),
        "warm-up": f"the first {warm_up_s:g} s, whose successes count only in the line above"
        if warm_up_s
        else None,
    }
    # A run can also measure read requests of several kinds.
    for kind, read in result["reads"].items():
        rate = format_number(read["throughput_per_s"])
        summary[f"{kind} reads"] = f"{rate} per second, {_latency_text(read['latency_ms'])}"
    summary |= {"integrity checks": _integrity_text(result["integrity"]), "report": report_path}
    output.fields(summary, f"Benchmark results (workload: {result['parameters']['workload']})")
    rows = [
        (
            node["name"],
            format_number(node["cpu_us_per_transaction"]),
            format_number(node["rss_bytes"] / 2**20),
            "in use" if node["native_verifier"] else "not in use",
        )
        for node in result["nodes"]
    ]
    if rows:
        output.table(("node", "CPU time per tx (µs)", "memory (MiB)", "Rust extension"), rows)
    for warning in result["warnings"]:
        output.warn(warning)
    # In JSON mode the summary above is not printed, so the path goes to stderr instead.
    if output.is_json and report_path is not None:
        output.note(f"report: {report_path}")


def print_comparison(output: Output, comparison: Comparison) -> None:
    """Print the rows as a table, and then their marks, their runs and what was left out."""
    lines: list[tuple[object, ...]] = []
    empty_cells = [""] * (1 + len(MEASURES))
    for row in comparison.rows:
        name = f"{row.name} *" if row.marks else row.name
        lines.append((name, len(row.runs), *map(row.describe_figure, MEASURES)))
        if row.differences:
            parts = textwrap.wrap(f"({', '.join(row.differences)})", DIFFERENCES_CHARACTERS)
            lines += [(part, *empty_cells) for part in parts]
    output.table(("Folder", "Runs", *MEASURES.values()), lines)
    output.text("")
    for line in comparison.describe_targets():
        output.text(line)
    for row in comparison.rows:
        if row.marks:
            output.text(f"* {row.name}: {'; '.join(row.marks)}")
    output.text("A difference may be chance if a row is marked, or if two ranges overlap.")
    output.text("A run with a fixed --rate shows latency, but not capacity.")
    output.text(comparison.describe_machines())
    output.text(comparison.describe_shared())
    output.text("")
    for line in comparison.describe_runs():
        output.text(line)
    for path, reason in comparison.left_out.items():
        output.warn(f"left out {path}: {reason}")


def _integrity_text(integrity: dict[str, Any]) -> str:
    noun = "node" if integrity["nodes"] == 1 else "nodes"
    return f"{integrity['verdict']} ({integrity['nodes']} {noun} checked)"


def _latency_text(latency_ms: dict[str, float | None]) -> str:
    return ", ".join(
        f"{'median' if name == 'p50' else name} {format_number(value)} ms"
        for name, value in latency_ms.items()
        if value is not None
    )
