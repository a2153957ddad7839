"""Run the mutation campaign and print a table of its results: ``make mutation``.

The exit code is 1 if a mutant survives that ``equivalent.toml`` does not list.
"""

import argparse
import json
import multiprocessing
import sys
import tomllib
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final
from unittest.mock import patch

import pytest

from tests import conftest
from tools.mutation.mutants import Mutant, generate
from tools.mutation.runner import Outcome, Runner

HERE: Final = Path(__file__).parent
OUTCOMES: Final = Path("build/mutation-outcomes.jsonl")
"""One line for each tested mutant: its fingerprint and its outcome. Later lines take precedence."""

PYTEST_OPTIONS: Final = (
    "-qq",
    "--capture=no",
    "--tb=no",
    *("-p", "no:cacheprovider"),
    "--assert=plain",
    "--timeout=0",  # The runner has its own timeouts.
    "--hypothesis-seed=0",
    # The runner freezes the heap, so Hypothesis cannot find the owner of its random generator.
    *("-W", "ignore:It looks like `register_random`"),
)
COLUMNS: Final = ("Generated", "Killed", "Killed by timeout", "Equivalent", "Unexplained")


def load_outcomes() -> dict[str, str]:
    """Return the latest outcome of each mutant, by fingerprint."""
    return dict(map(json.loads, OUTCOMES.read_text().splitlines()))


def save_outcome(mutant: Mutant, outcome: Outcome) -> None:
    with OUTCOMES.open("a") as file:
        print(json.dumps([mutant.fingerprint, outcome]), file=file)


def run_pytest(mutants: list[Mutant], pytest_arguments: list[str]) -> None:
    """Run pytest with the mutation runner, and exit with its exit code."""
    # A test that times out cannot clean up, so all temporary files go into one scratch directory.
    parent = conftest.RAM_DISK if conftest.RAM_DISK.exists() else None
    with (
        TemporaryDirectory(dir=parent) as scratch,
        patch.object(conftest, "RAM_DISK", Path(scratch)),
    ):
        arguments = [*PYTEST_OPTIONS, f"--basetemp={scratch}/pytest", *pytest_arguments]
        sys.exit(pytest.main(arguments, plugins=[Runner(mutants, save_outcome)]))


def run_group(mutants: list[Mutant], pytest_arguments: list[str]) -> None:
    """Test the mutants that are not killed yet, in a new process because pytest runs only once."""
    outcomes = load_outcomes()
    remaining = [
        mutant
        for mutant in mutants
        if outcomes.get(mutant.fingerprint, Outcome.SURVIVED) == Outcome.SURVIVED
    ]
    if not remaining:
        return
    print(f"Testing {len(remaining)} mutants with {' '.join(pytest_arguments)}", flush=True)
    context = multiprocessing.get_context("fork")
    process = context.Process(target=run_pytest, args=(remaining, pytest_arguments))
    process.start()
    process.join()
    if process.exitcode:
        sys.exit(f"pytest ended with exit code {process.exitcode}.")


def summarize(path: str, mutants: list[Mutant], equivalent: set[str]) -> Counter[str]:
    """Count the outcomes of a module's mutants, and print the mutants that need attention."""
    outcomes = load_outcomes()
    survivors = [mutant for mutant in mutants if outcomes[mutant.fingerprint] == Outcome.SURVIVED]
    unexplained = [mutant for mutant in survivors if mutant.name not in equivalent]
    for mutant in unexplained:
        print(f"{path}:{mutant.lines.start}: survived: {mutant.name}")
    obsolete = equivalent - {mutant.name for mutant in survivors}
    for name in sorted(obsolete):
        print(f"{path}: not a survivor, so remove it from equivalent.toml: {name}")
    hung = [mutant for mutant in mutants if outcomes[mutant.fingerprint] == Outcome.HUNG]
    return Counter(
        {
            "Generated": len(mutants),
            "Killed": len(mutants) - len(survivors),
            "Killed by timeout": len(hung),
            "Equivalent": len(survivors) - len(unexplained),
            "Unexplained": len(unexplained),
        }
    )


def print_row(*cells: Any) -> None:
    print(f"| {' | '.join(map(str, cells))} |")


def expand_modules(modules: dict[str, list[str]]) -> dict[str, list[str]]:
    """Replace each glob pattern for modules by the paths that it matches."""
    expanded: dict[str, list[str]] = {}
    for module_pattern, function_patterns in modules.items():
        paths = sorted(Path().glob(module_pattern))
        if not paths:
            raise ValueError(f"No module matches {module_pattern!r}. Update targets.toml.")
        expanded |= {str(path): function_patterns for path in paths}
    return expanded


def main() -> int:
    parser = argparse.ArgumentParser(prog="make mutation", description=__doc__)
    parser.add_argument("modules", nargs="*", help="parts of module paths; by default all modules")
    parser.add_argument(
        "--resume", action="store_true", help="skip the mutants that the previous run killed"
    )
    parser.add_argument(
        "--tests", nargs="+", metavar="PATH", help="run these tests instead of the usual ones"
    )
    options = parser.parse_args()
    OUTCOMES.parent.mkdir(exist_ok=True)
    if not options.resume or not OUTCOMES.exists():
        OUTCOMES.write_text("")

    mutants: dict[str, list[Mutant]] = {}
    for group in tomllib.loads((HERE / "targets.toml").read_text())["group"]:
        group_mutants = []
        for path, patterns in expand_modules(group["modules"]).items():
            if any(part in path for part in options.modules or [""]):
                mutants[path] = list(generate(path, patterns))
                group_mutants += mutants[path]
        run_group(group_mutants, options.tests or group["pytest"])
    if not mutants:
        parser.error(f"no module in {HERE / 'targets.toml'} matches {options.modules}")

    kinds = tomllib.loads((HERE / "equivalent.toml").read_text()).values()
    counts = {}
    for path, module_mutants in mutants.items():
        equivalent = {name for kind in kinds for name in kind.get(path, ())}
        counts[f"`{path}`"] = summarize(path, module_mutants, equivalent)
    total = counts["Total"] = sum(counts.values(), Counter[str]())
    print_row("Module", *COLUMNS)
    print_row("---", *["---:"] * len(COLUMNS))
    for label, count in counts.items():
        print_row(label, *[count[column] for column in COLUMNS])
    return 1 if total["Unexplained"] else 0


if __name__ == "__main__":
    sys.exit(main())
