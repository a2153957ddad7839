"""Puts the nodes' log lines into the trace, each with the virtual time and the node's index."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from unittest.mock import patch

from node.process.logs import EventFormatter
from tests.testbed.loop import current_process

if TYPE_CHECKING:
    from tests.simulation.world import World


class _TraceHandler(logging.Handler):
    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        process = current_process()
        for machine in self._world.machines:
            if process is not None and process is getattr(machine, "process", None):
                line = EventFormatter(machine.name, is_json=False).format(record)
                _timestamp, _, event = line.partition(" ")
                self._world.record(f"{machine.index} logs {event}")


@contextmanager
def trace_logs(world: World) -> Iterator[None]:
    """Send the warnings and errors of all nodes to the world's trace."""
    with patch.object(logging.root, "handlers", [_TraceHandler(world)]):
        yield
