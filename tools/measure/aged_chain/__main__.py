"""The command line of the aged chain. The package's docstring lists the commands."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

import click

from node.home.config import DEV_RETENTION_S_MIN
from node.process.tuning import tune_garbage_collector
from tools.measure.aged_chain import measurements
from tools.measure.aged_chain.builder import AgedChain, open_network
from tools.measure.aged_chain.synthetic_state import measure_state_memory
from tools.measure.aged_chain.throughput import measure_throughput

PROGRESS_INTERVAL_S: Final = 10.0

_directory_argument = click.argument("directory", type=click.Path(path_type=Path))


@click.group(context_settings={"show_default": True})
def main() -> None:
    """Build a large, old chain, and measure nodes on it."""


@main.command()
@_directory_argument
@click.option("--accounts", default=1_000_000, help="Total number of accounts.")
@click.option("--payments", default=100_000, help="Number of payments to add.")
@click.option("--rate", default=1000.0, help="Payments per second of block time.")
@click.option("--validators", default=4, help="Number of validators of a new network.")
@click.option("--port", default=26100, help="First port of a new network.")
def build(
    directory: Path, accounts: int, payments: int, rate: float, validators: int, port: int
) -> None:
    """Create a network with an old chain, or extend one that has never been started."""
    with closing(AgedChain(open_network(directory, validators, port))) as chain:
        tune_garbage_collector()
        reported_s = time.monotonic()

        def report() -> None:
            click.echo(json.dumps({"height": chain.head.height, "accounts": chain.accounts}))

        def on_block() -> None:
            nonlocal reported_s
            if time.monotonic() >= reported_s + PROGRESS_INTERVAL_S:
                reported_s = time.monotonic()
                report()

        chain.register_accounts(accounts, on_block)
        chain.add_payments(payments, rate, on_block=on_block)
        report()


@main.command()
@_directory_argument
def start(directory: Path) -> None:
    """Measure one node's disk space, start time and memory."""
    _print_rows(measurements.measure_start(directory))


@main.command()
@_directory_argument
def restore(directory: Path) -> None:
    """Compare a validator's recovery from a snapshot with a normal restart."""
    with measurements.running_copy_of(directory) as copy:
        _print_rows(measurements.measure_restore(copy))


@main.command()
@_directory_argument
@click.option("--rate", default=1000, help="Payments per second.")
@click.option("--duration", default=15, help="Seconds of each run.")
@click.option("--pairs", default=3, help="Number of runs without and with a download.")
def serve(directory: Path, rate: int, duration: int, pairs: int) -> None:
    """Compare the p99 latency of payments without and with a snapshot download."""
    with measurements.running_copy_of(directory) as copy:
        _print_rows(measurements.measure_serving(copy, rate, duration, pairs))


@main.command()
@click.option("--accounts", default=500, help="Number of accounts that pay each other.")
@click.option("--rate", default=100.0, help="Payments per second of block time.")
@click.option("--retention", default=DEV_RETENTION_S_MIN, help="Retention in seconds.")
@click.option("--periods", default=6, help="Number of retention periods.")
def prune(accounts: int, rate: float, retention: int, periods: int) -> None:
    """Measure the disk use of a pruning node after each retention period."""
    _print_rows(measurements.measure_pruning(accounts, rate, retention, periods))


@main.command()
@_directory_argument
@click.option("--duration", default=20, help="Seconds of each run.")
@click.option("--rounds", default=3, help="Number of runs of each kind.")
def throughput(directory: Path, duration: int, rounds: int) -> None:
    """Compare the throughput of payments with that on a new chain."""
    _print_rows(measure_throughput(directory, duration, rounds))


@main.command()
@click.option("--records", default=10_000_000, help="Number of synthetic account records.")
def memory(records: int) -> None:
    """Compare the peak memory while a large state is loaded with the memory afterwards."""
    _print_rows(measure_state_memory(records))


def _print_rows(rows: Iterable[measurements.Row]) -> None:
    for row in rows:
        click.echo(json.dumps(row))


if __name__ == "__main__":
    main()
