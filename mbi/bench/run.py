"""Runs a benchmark: funds the accounts, and then signs and sends one stage after another.

A *stage* is a period of uninterrupted load. A fixed rate is a single stage. A closed loop follows a
short stage, a *probe*, which estimates how many transactions to sign. If the user has chosen no
load, the run searches for the capacity with probes, and ends with a long stage at the knee.
"""

import asyncio
import gc
import secrets
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

import uvloop

from mbi.bench.funds import fund_accounts, require_funds
from mbi.bench.generator import Generator
from mbi.bench.latency_target import count_late
from mbi.bench.load import LATENCY_LIMIT_S, Load, Plan, Stage
from mbi.bench.recording import Recording
from mbi.bench.search import Search, run_closed_loop
from mbi.bench.target import Target, wait_for_block
from mbi.errors import MbiError
from mbi.sdk.keys import Key, Signer
from node.process.tuning import raise_open_files_limit


class Progress(Protocol):
    """Shows the user what the benchmark is doing."""

    def update(self, activity: str, fraction: float) -> None:
        """Show the current activity and its completed fraction. It is called very often."""

    def note(self, line: str) -> None:
        """Print a line that stays visible."""


class Benchmark:
    """One benchmark run and its raw measurements.

    Args:
        target: The network under test.
        plan: The parameters of the run.
        funder: The key of an organisation's admin, which registers and funds the accounts.
        progress: The progress display.
    """

    def __init__(self, target: Target, plan: Plan, funder: Signer, progress: Progress) -> None:
        self.target = target
        self.plan = plan
        self._funder = target.client.account(funder)
        self.progress = progress
        self._keys = [Key.generate() for _ in range(plan.accounts)]
        # Accounts that were registered together are adjacent in the state tree. Using them in that
        # order would make the tree unrealistically cheap to update.
        shuffled_keys = secrets.SystemRandom().sample(self._keys, plan.accounts)
        self.load = Load(target, plan, shuffled_keys)
        self.recordings: list[Recording] = []
        """The measurements of each stage that has started."""
        self.first_height = 0
        """Height of the first block that can contain transactions of the load."""
        self.absent_validators: list[str] = []
        """The names of an existing network's validators that did not vote before the load."""
        self.is_interrupted = False
        """Whether the user stopped the run."""
        self.error: MbiError | None = None
        """The error that ended the run early."""

    def run(self) -> None:
        """Run the benchmark. If it ends early, the measurements up to that time are kept.

        Raises:
            MbiError: The run failed before any load was sent.
            KeyboardInterrupt: The user stopped the run before any load was sent.
        """
        raise_open_files_limit()  # The load generator opens many connections to each node.
        try:
            with self._interrupt_at_safe_points():
                self._run_stages()
        except KeyboardInterrupt:
            self.is_interrupted = True
            if not self.recordings:
                raise
        except MbiError as error:
            self.error = error
            if not self.recordings:
                raise

    def _run_stages(self) -> None:
        minor_units = self.plan.accounts * self.plan.initial_balance
        total = require_funds(self.target, self._funder, minor_units)
        line = f"funding {self.plan.accounts:,} accounts"
        if not self.target.is_temporary:
            line += f" with a total of {total:,f} {self.target.asset} from the funder"
            line += ", which is not returned"
        self.progress.note(line)
        funding = fund_accounts(self.target, self._funder, self._keys, self.plan.initial_balance)
        self._run_with_progress("funding", funding)
        self.first_height = self._next_height()
        # Even a ready node may be some blocks behind, and would reject the new accounts' payments.
        waiting = wait_for_block(self.target.urls, self.first_height - 1)
        self._run_with_progress("waiting until every node has the funded accounts", waiting)
        if not self.target.is_temporary:  # The exit of a temporary node is reported with its cause.
            validators = self.target.client.get("/v1/consensus")["validators"]
            self.absent_validators = [item["name"] for item in validators if not item["voting"]]
        if self.plan.stage is None:
            duration = "about a minute" if self.plan.p99_s is None else "one to three minutes"
            self.progress.note(f"searching for the capacity, which takes {duration}")
            Search(self.plan, self._run_and_show_stage).run()
        elif self.plan.stage.concurrency is not None:
            run_closed_loop(self.plan.stage, self._run_and_show_stage)
        else:
            self._run_stage(self.plan.stage)

    def _run_and_show_stage(self, stage: Stage) -> Recording:
        recording = self._run_stage(stage)
        statistics = recording.statistics(*recording.window_s)
        line = f"{_describe(stage):>20}: {statistics['throughput_per_s']:>7,.0f} tx/s"
        if median_ms := statistics["latency_ms"]["p50"]:
            line += f", median latency {median_ms:,.0f} ms"
        if self.plan.p99_s is not None:
            lateness = count_late(recording, self.plan.p99_s)
            line += f", {lateness.late / max(1, lateness.total):.1%} late"
        if recording.has_run_out and not stage.is_probe:
            line += f", but ran out of signed transactions after {recording.load_s:.1f} s"
        self.progress.note(line)
        return recording

    def _run_stage(self, stage: Stage) -> Recording:
        if not stage.is_probe:
            self.progress.note(f"measuring for {stage.duration_s} s with {_describe(stage)}")
        self._run_with_progress("signing transactions", self.load.sign(stage))
        silent_nodes = self.recordings[-1].silent_nodes if self.recordings else set()
        generator = Generator(
            self.target, self.plan, self.load, stage, self._next_height(), silent_nodes=silent_nodes
        )
        recording = generator.recording
        self.recordings.append(recording)
        shown_events = 0

        def on_tick() -> bool:
            """Update the display, and return whether the stage should continue."""
            nonlocal shown_events
            for _, event in recording.events[shown_events:]:
                self.progress.note(event)
                shown_events += 1
            elapsed_s = generator.elapsed_s
            activity = f"{elapsed_s:.0f} s: {len(recording.succeeded_s):,} succeeded"
            if errors := len(recording.failed) + len(recording.rejected):
                activity += f", {errors:,} failed or rejected"
            if elapsed_s > recording.load_s + LATENCY_LIMIT_S:
                awaited = len(recording.due_s) - len(recording.succeeded_s) - errors
                activity += f", waiting for {awaited:,} more"
            self.progress.update(activity, min(1.0, elapsed_s / stage.duration_s))
            return not self.is_interrupted

        gc.freeze()  # Keep the garbage collector from scanning the load during the measurement.
        try:
            # uvloop reduces the CPU time that the load generator takes away from the nodes.
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                runner.run(generator.run(on_tick))
        finally:
            gc.unfreeze()
            recording.is_interrupted = self.is_interrupted
        self._raise_if_interrupted()
        return recording

    def _next_height(self) -> int:
        return int(self.target.client.get("/v1/status")["height"]) + 1

    def _run_with_progress(self, activity: str, work: Iterator[float]) -> None:
        """Run a generator that yields its completed fraction, checking for Ctrl-C at each step."""
        for fraction in work:
            self._raise_if_interrupted()
            self.progress.update(activity, fraction)
        self._raise_if_interrupted()

    def _raise_if_interrupted(self) -> None:
        if self.is_interrupted:
            raise KeyboardInterrupt

    @contextmanager
    def _interrupt_at_safe_points(self) -> Iterator[None]:
        """Delay the first Ctrl-C until no funding is pending and the recording is consistent.

        The first Ctrl-C or SIGTERM only sets ``is_interrupted``, which the run checks at such
        points. A second one interrupts the run at once. After Ctrl-C, SIGINT is raised again when
        the block ends, so that the command can still end by that signal and stop a shell's loop.
        """
        received: set[int] = set()

        def on_signal(number: int, _frame: object) -> None:
            received.add(number)
            self._raise_if_interrupted()
            self.is_interrupted = True

        signals = (signal.SIGINT, signal.SIGTERM)
        previous_handlers = {number: signal.signal(number, on_signal) for number in signals}
        try:
            yield
        finally:
            for number, handler in previous_handlers.items():
                signal.signal(number, handler)
            if signal.SIGINT in received:
                signal.raise_signal(signal.SIGINT)


def _describe(stage: Stage) -> str:
    if stage.concurrency is not None:
        return f"{stage.concurrency:,} in flight"
    return f"{stage.rate:,g} per second"
