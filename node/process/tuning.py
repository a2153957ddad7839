"""Process-wide performance settings for the scheduler, memory and file descriptors.

None of them affects correctness. A setting that the platform does not support is skipped.
"""

import ctypes
import gc
import os
import resource
import struct
import sys
from contextlib import suppress
from typing import Final

from ledger.crypto import IS_NATIVE
from storage.leveldb import lower_compaction_priority

TIME_SLICE_NS: Final = 10_000_000
"""Requested scheduler time slice. When nodes share cores, each context switch leaves the CPU cache
cold. Compared with the usual 1 to 3 ms, this longer slice raises the throughput of four nodes on
two cores by a tenth."""
SCHED_SETATTR_SYSCALL: Final = {"x86_64": 314, "aarch64": 274}
"""System call number of ``sched_setattr(2)`` by architecture. Python has no wrapper for it."""

M_TRIM_THRESHOLD: Final = -1
"""The ``mallopt(3)`` option for the amount of free heap above which glibc returns memory to the
system."""
M_MMAP_THRESHOLD: Final = -3
"""The ``mallopt(3)`` option for the smallest allocation that glibc serves with ``mmap``."""
MMAP_THRESHOLD_BYTES: Final = 2 * 1024 * 1024
"""Allocations of at least this size use ``mmap`` instead of the heap, so their memory returns to
the system when they are freed. A full block of payments is smaller and comes from the heap. The
table in which a busy node records one minute's used ids is larger and uses ``mmap``."""

THREAD_SWITCH_INTERVAL_S: Final = 0.0005
"""Python's thread switch interval when signatures are verified one by one. The default is 5 ms."""

GC_THRESHOLD: Final = 100_000
"""Net number of new container objects that triggers a garbage collection. A pending transaction
consists of three container objects and has no reference cycle, so collecting it would free nothing.
The threshold is high so that filling the mempool should not trigger a collection.
``node.process.garbage`` bounds the memory that cycles hold in the meantime."""

OPEN_FILES_WANTED: Final = 16_384
"""Requested limit on file descriptors. It covers the largest ``http.connections_max``, the HTTP
connections that wait to be started, the peers and the database. The default is 1,024 on Linux
and 256 on macOS."""


def tune_process() -> None:
    """Apply the settings that must be in place before any thread starts or the database opens."""
    lower_compaction_priority()
    _request_long_time_slices()
    _set_mmap_threshold()
    raise_open_files_limit()
    if not IS_NATIVE:
        # Without the native verifier, each verification holds the GIL. The shorter interval returns
        # the GIL to the event loop after about ten signatures instead of a hundred.
        sys.setswitchinterval(THREAD_SWITCH_INTERVAL_S)


def tune_garbage_collector() -> None:
    """Exempt all existing objects from collection, and collect less often. Call after start-up."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)


def raise_open_files_limit() -> None:
    """Allow ``OPEN_FILES_WANTED`` file descriptors, or as many as the hard limit permits."""
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES_WANTED
    if hard_limit != resource.RLIM_INFINITY:
        wanted = min(wanted, hard_limit)
    if soft_limit != resource.RLIM_INFINITY and soft_limit < wanted:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard_limit))


def open_files_limit() -> int:
    """Return the number of file descriptors that this process may have now."""
    soft_limit, _hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft_limit


def _request_long_time_slices() -> None:
    """Request longer time slices for this thread and its future threads, at the same CPU share.

    Linux honours the request since version 6.12. A failure is harmless and is ignored.
    """
    if sys.platform != "linux":
        return
    syscall_number = SCHED_SETATTR_SYSCALL.get(os.uname().machine)
    if syscall_number is None or os.sched_getscheduler(0) != os.SCHED_OTHER:
        return
    # The fields are size, policy, nice and runtime (the time slice). Each "x" is a zero byte.
    sched_attr = struct.Struct("II8xi4xQ16x")
    current_nice = os.nice(0)  # Adding 0 reads the value without changing it.
    attributes = sched_attr.pack(sched_attr.size, os.SCHED_OTHER, current_nice, TIME_SLICE_NS)
    # The arguments are the thread (0 means this one), the attributes and the flags (none).
    ctypes.CDLL(None).syscall(syscall_number, 0, attributes, 0)


def _set_mmap_threshold() -> None:
    """Make glibc return large allocations to the system when they are freed.

    By default, glibc raises its mmap threshold to the size of the largest allocation freed so far.
    The large tables of used ids then come from the heap. When such a table is freed, small
    allocations take parts of its space, so the next table does not fit there and the heap grows. A
    fixed threshold prevents this.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        mallopt(M_TRIM_THRESHOLD, 2 * MMAP_THRESHOLD_BYTES)  # glibc uses the same ratio itself.
