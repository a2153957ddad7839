"""The functions that the command's worker processes run.

A worker imports a function by the name of its module, and cannot import a package's ``__main__``.
"""

import gc
import logging
import signal
import traceback
from typing import Final

from tests.simulation.mutants import MUTANTS, Finding, find
from tests.simulation.options import expand
from tests.simulation.simulation import Result, run

GC_THRESHOLD: Final = 500_000
"""Number of allocations that triggers garbage collection. Most runs allocate fewer objects."""

SEED_SECONDS_MAX: Final = 300.0
"""CPU time after which a seed counts as hanging. Most seeds need a few seconds."""


class Hang(BaseException):
    """A seed exceeded its time limit.

    It is not an ``Exception``, because the ledger would turn that into a failed receipt.
    """


def _interrupt(*_: object) -> None:
    raise Hang


def prepare_worker() -> None:
    """Silence the nodes, and avoid garbage collection, since most objects last for a whole run."""
    logging.disable()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)


def run_with_time_limit(seed: int) -> Result:
    """Run one seed and free its memory. A hanging seed fails with a stack trace."""
    signal.signal(signal.SIGPROF, _interrupt)
    signal.setitimer(signal.ITIMER_PROF, SEED_SECONDS_MAX)
    try:
        result = run(expand(seed))
    except Hang:
        detail = f"exceeded {SEED_SECONDS_MAX:g} s of CPU time\n{traceback.format_exc()}"
        result = Result(seed, invariant="HANG", detail=detail)
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    gc.collect()
    return result


def find_mutant(number: int) -> Finding:
    """Test one mutant. It is passed by index, because its patches cannot be pickled."""
    return find(MUTANTS[number])
