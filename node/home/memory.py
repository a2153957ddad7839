"""Finds how much memory this process may use, and derives the default size of the state cache.

On Linux, Docker, Kubernetes and systemd limit the memory of a process through its *control group*
(``cgroups(7)``). Control groups are nested, and the limits of all enclosing groups apply too.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

STATE_CACHE_MIB_MAX: Final = 900
"""Limit on the default size of the state cache. It holds 1.5 million accounts with one asset each.
A larger cache pauses the event loop for longer when its table is resized (ADR 0008)."""

LIMIT_FILES: Final = ("memory.limit_in_bytes", "memory.max", "memory.high")
"""The files with the memory limits of a control group: one in version 1, and two in version 2."""


def default_state_cache_mib(root: Path = Path("/")) -> int:
    """Return a quarter of the memory that this process may use, up to ``STATE_CACHE_MIB_MAX``.

    Args:
        root: The directory that contains ``proc`` and ``sys``.
    """
    available_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    for group in _control_groups(root):
        for name in LIMIT_FILES:
            # If the group has no such limit, the file is missing or contains "max".
            with suppress(OSError, ValueError):
                available_bytes = min(available_bytes, int((group / name).read_bytes()))
    return min(available_bytes // 4 // 2**20, STATE_CACHE_MIB_MAX)


def _control_groups(root: Path) -> Iterator[Path]:
    """Yield the directories of this process's control groups and of all groups that enclose them.

    Some may not exist, because a container sees its own group at the top of the hierarchy.
    """
    with suppress(OSError):  # Only Linux has control groups.
        for line in (root / "proc/self/cgroup").read_text(errors="replace").splitlines():
            # A line is "4:memory:/a/b" in version 1, and "0::/a/b" in version 2.
            _, controller, path = line.split(":", maxsplit=2)
            group = Path(path.lstrip("/"))
            for directory in (group, *group.parents):
                yield root / "sys/fs/cgroup" / controller / directory
