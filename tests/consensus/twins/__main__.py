"""Run Twins scenarios: `python -m tests.consensus.twins --scenarios 0..100000 --jobs 2`.

If the range contains a single scenario, it is also checked for liveness after the partitions heal.
The exit code is 1 if an invariant is violated.
"""

import argparse
import json
import sys
import time
from concurrent.futures import ProcessPoolExecutor

from tests.consensus.twins.campaign import Summary, play, split_range
from tests.consensus.twins.scenarios import Enumeration

PROGRESS_SECONDS = 10.0
"""Minimum interval between two progress lines."""


def main() -> int:
    """Run the command and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.consensus.twins", description=__doc__)
    parser.add_argument(
        "--scenarios", default="0..20000", help="scenario numbers a..b, excluding b"
    )
    parser.add_argument("--jobs", type=int, default=1, help="number of worker processes")
    arguments = parser.parse_args()
    first, _, last = arguments.scenarios.partition("..")
    numbers = range(int(first), int(last))
    started = reported = time.monotonic()
    summary = play(numbers, heal_every=1) if len(numbers) == 1 else Summary()
    with ProcessPoolExecutor(arguments.jobs) as pool:
        for part in pool.map(play, split_range(numbers) if len(numbers) > 1 else ()):
            summary.add(part)
            print(*part.violations, sep="\n", end="", file=sys.stderr, flush=True)
            if time.monotonic() - reported > PROGRESS_SECONDS:
                reported = time.monotonic()
                rate = summary.scenarios / (reported - started)
                print(f"{summary.scenarios}/{len(numbers)}, {rate:.0f}/s", file=sys.stderr)
    elapsed_s = round(time.monotonic() - started, 1)
    figures = {**vars(summary), "of": Enumeration().total, "elapsed_s": elapsed_s}
    print(json.dumps(figures, indent=2, sort_keys=True))
    return 1 if summary.violations else 0


if __name__ == "__main__":
    sys.exit(main())
