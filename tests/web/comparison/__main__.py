"""Compares the clients on a range of seeds, and prints the seeds on which they differ."""

import argparse
import sys

from tests.web.comparison.clients import Result, call_in_python, start_javascript
from tests.web.comparison.script import Script, draw


def agree(script: Script, python: Result, javascript: Result) -> bool:
    # If every transaction expires, the number of further signatures depends on a client's pauses.
    signatures_max = len(script.posts) + 1
    counts = {min(result.signatures, signatures_max) for result in (python, javascript)}
    return python.verdict == javascript.verdict and len(counts) == 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", default="0..200", help="a range, without its end")
    parser.add_argument("--log", action="store_true", help="print every seed, with its requests")
    arguments = parser.parse_args()
    seeds = range(*map(int, arguments.seeds.split("..")))
    failed = 0
    with start_javascript() as javascript:
        for seed in seeds:
            script = draw(seed)
            python = call_in_python(script, seed)
            results = {"Python": python, "JavaScript": javascript.call(script)}
            is_agreed = agree(script, *results.values())
            failed += not is_agreed
            if is_agreed and not arguments.log:
                continue
            print(f"seed {seed}: {script}")
            for name, result in results.items():
                print(f"  {name}: {result.verdict}, {result.signatures} signatures")
                if not is_agreed:
                    print(f"    {result.message}")
                if arguments.log:
                    print(*(f"    {line}" for line in result.log), sep="\n")
    print(f"the clients differ on {failed} of {len(seeds)} seeds")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
