"""Search for the strategy with which faulty validators delay a payment the longest.

Each new worst strategy is printed to stderr. At the end, stdout gets the worst one without its
needless choices, as JSON for --replay. The exit code is 1 if a delay exceeds the limit. In a
run that begins after an outage, times are divided by the backoff factor that remains of it.
"""

import argparse
import gc
import json
import logging
import sys
from functools import partial
from itertools import islice
from pathlib import Path
from random import Random
from typing import Final

from tests.testbed.delays.adversary import Outcome, play
from tests.testbed.delays.search import Run, search, simplified
from tests.testbed.delays.strategy import CHOICES, Strategy

LIMITS_S: Final = {4: 5.0, 7: 10.0}
"""The longest delay that SECURITY.md allows, by the number of validators."""
PROGRESS_RUNS: Final = 50
"""Number of runs between two progress reports."""


def load_strategy(path: str) -> Strategy:
    """Read a strategy. A misspelled choice is refused, because it would have no effect."""
    try:
        strategy = json.loads(Path(path).read_bytes())
    except (OSError, ValueError) as error:
        raise argparse.ArgumentTypeError(f"cannot read {path}: {error}") from error
    if not isinstance(strategy, dict):
        raise argparse.ArgumentTypeError(f"{path} must contain a JSON object")
    for choice, value in strategy.items():
        if choice not in CHOICES:
            raise argparse.ArgumentTypeError(f"{choice} is not in tests/testbed/delays/strategy.py")
        options = [json.dumps(option) for option in CHOICES[choice]]
        if json.dumps(value) not in options:
            raise argparse.ArgumentTypeError(f"{choice} must be one of {', '.join(options)}")
    return strategy


def parse_arguments() -> argparse.Namespace:
    """Return the options of the command line."""
    parser = argparse.ArgumentParser("python -m tests.testbed.delays", description=__doc__)
    add = parser.add_argument
    add("--validators", type=int, choices=LIMITS_S, default=4, help="one or two of them are faulty")
    add("--seed", type=int, default=0, help="decides the course of the search (default: 0)")
    add("--runs", type=int, default=200, help="number of strategies to try (default: 200)")
    add("--limit", type=float, help="the longest delay in seconds (default: 5, or 10 for seven)")
    files = parser.add_mutually_exclusive_group()
    files.add_argument("--start", type=load_strategy, help="climb from the strategy in this file")
    files.add_argument("--replay", type=load_strategy, help="play only the strategy in this file")
    arguments = parser.parse_args()
    if arguments.runs < 1:
        parser.error("--runs must be at least 1")
    if arguments.limit is None:
        arguments.limit = LIMITS_S[arguments.validators]
    if not arguments.limit > 0:
        parser.error("--limit must be a positive number")
    return arguments


def main() -> int:
    """Run the command and return its exit code."""
    arguments = parse_arguments()
    logging.disable()
    gc.freeze()  # This keeps the garbage collector from scanning the imported modules in each run.
    report = partial(print, file=sys.stderr, flush=True)

    def play_reporting_errors(strategy: Strategy) -> Outcome:
        try:
            return play(strategy, arguments.validators)
        except Exception as error:
            error.add_note(f"strategy: {json.dumps(strategy)}")
            raise

    if arguments.replay is not None:
        outcome = play_reporting_errors(arguments.replay)
        print(f"the longest delay was {outcome.delay_s:.2f} s; the limit is {arguments.limit:g} s")
        print(f"the longest timeout of a view was {outcome.timeout_s:g} s")
        print(f"honest leaders lost {outcome.lost_share:.0%} of their views")
        return int(outcome.delay_s > arguments.limit)

    runs = search(play_reporting_errors, Random(arguments.seed), arguments.start)
    worst: Run | None = None
    for number, run in enumerate(islice(runs, arguments.runs), start=1):
        if worst is None or run.outcome.delay_s > worst.outcome.delay_s:
            worst = run
            report(f"run {number}: {run.outcome.delay_s:.2f} s with {json.dumps(run.strategy)}")
        if worst.outcome.delay_s > arguments.limit:
            break
        if number % PROGRESS_RUNS == 0:
            report(f"{number}/{arguments.runs} runs")
    assert worst is not None
    report(f"the worst delay in {number} runs was {worst.outcome.delay_s:.2f} s; simplifying")
    simplest = simplified(play_reporting_errors, worst)
    report(f"this strategy delays a payment by {simplest.outcome.delay_s:.2f} s:")
    print(json.dumps(simplest.strategy))
    return int(worst.outcome.delay_s > arguments.limit)


if __name__ == "__main__":
    sys.exit(main())
