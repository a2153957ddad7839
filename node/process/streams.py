"""Keeps a failed write to standard output or standard error from changing the exit code."""

import os
import sys


def discard_unwritable_output() -> None:
    """Drop the buffered output that cannot be written. Call this just before the process exits.

    Python flushes both streams at exit, and replaces the exit code with 120 if that fails.
    """
    # A stream is None if the process was started without it.
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
