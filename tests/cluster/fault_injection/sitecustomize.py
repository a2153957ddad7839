"""Python imports this in every node process whose ``PYTHONPATH`` names this directory.

``TEST_CLOCK`` puts a wall clock under the process that a test can set: :mod:`tests.cluster.clock`.
``TEST_NO_RESOLVER`` takes away the server that knows the names of other machines: looking one up
takes as long as it does then.
"""

import os
import socket
import time
from typing import Any

NO_ANSWER_S = 3600.0

if "TEST_CLOCK" in os.environ:
    offset_file = os.open(os.environ["TEST_CLOCK"], os.O_RDONLY)
    real_time_ns = time.time_ns

    def time_ns() -> int:
        """Return the real time plus what the test has written into the file."""
        return real_time_ns() + int.from_bytes(os.pread(offset_file, 8, 0), signed=True)

    time.time_ns = time_ns
    time.time = lambda: time_ns() / 1e9

if "TEST_NO_RESOLVER" in os.environ:
    real_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host: Any, *arguments: Any, **named: Any) -> Any:
        """Wait in vain for the address of another machine."""
        if host != "127.0.0.1":
            time.sleep(NO_ANSWER_S)
        return real_getaddrinfo(host, *arguments, **named)

    socket.getaddrinfo = getaddrinfo
