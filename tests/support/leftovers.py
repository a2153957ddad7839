"""Finds the nodes that tests have left running.

A node in the background outlives its parent, and its home may be anywhere or already deleted. It is
therefore recognized by a random value in the environment that it has inherited. The nodes of
``make dev``, of another test run and of another xdist worker do not have that value.
"""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import psutil
import pytest

OWNER_VARIABLE: Final = "TEST_NODE_OWNER"
"""The name has no prefix ``MBI_``, because tests remove such variables."""


@contextmanager
def forbid_leftover_nodes() -> Iterator[None]:
    """Fail if nodes that were started in the block still run at its end, and kill them."""
    owner = secrets.token_hex()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(OWNER_VARIABLE, owner)
        yield
    leftovers = []
    for process in psutil.process_iter():
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            command = process.cmdline()
            if "--home" not in command:
                continue
            environment = process.environ()
            if environment.get(OWNER_VARIABLE) == owner:
                process.kill()
                test = environment.get("PYTEST_CURRENT_TEST")
                leftovers.append(f"{test} left a node running, now killed: {' '.join(command)}")
    if leftovers:
        pytest.fail("\n".join(leftovers), pytrace=False)
