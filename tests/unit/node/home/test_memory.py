"""The default size of the state cache follows the memory limits of the process."""

from pathlib import Path

import psutil
import pytest

from node.home.config import load_config
from node.home.memory import default_state_cache_mib

MIB = 2**20
UNLIMITED_V1 = 2**63 - 4096
WITHOUT_LIMIT_MIB = min(900, psutil.virtual_memory().total // 4 // MIB)

# The content of /proc/self/cgroup, the files in /sys/fs/cgroup, and the size of the cache in MiB.
LAYOUTS: dict[str, tuple[str, dict[str, int | str], int]] = {
    "container, version 2": ("0::/\n", {"memory.max": 1024 * MIB, "memory.high": "max"}, 256),
    "container, version 1": (
        "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n1:name=systemd:/docker/1f\n0::/\n",
        {"memory/memory.limit_in_bytes": 512 * MIB},
        128,
    ),
    "enclosing group, version 2": (
        "0::/pods/pod1/cri:1f\n",
        {"pods/pod1/cri:1f/memory.max": 1024 * MIB, "pods/pod1/memory.max": 800 * MIB},
        200,
    ),
    "enclosing group, version 1": (
        "4:memory:/system.slice/mbi.service\n",
        {
            "memory/system.slice/mbi.service/memory.limit_in_bytes": UNLIMITED_V1,
            "memory/system.slice/memory.limit_in_bytes": 600 * MIB,
        },
        150,
    ),
    "throttled service": (
        "0::/mbi.service\n",
        {"mbi.service/memory.max": "max", "mbi.service/memory.high": 400 * MIB},
        100,
    ),
    "limit of another group": ("0::/mbi\n", {"other/memory.max": 400 * MIB}, WITHOUT_LIMIT_MIB),
    "large limit": ("0::/\n", {"memory.max": 2**40}, WITHOUT_LIMIT_MIB),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_cache_gets_a_quarter_of_the_lowest_limit(tmp_path: Path, layout: str) -> None:
    groups, limits, expected_mib = LAYOUTS[layout]
    files = {f"sys/fs/cgroup/{name}": f"{limit}\n" for name, limit in limits.items()}
    for name, text in (files | {"proc/self/cgroup": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert default_state_cache_mib(tmp_path) == expected_mib


def test_without_control_groups_the_memory_of_the_machine_counts(tmp_path: Path) -> None:
    assert default_state_cache_mib(tmp_path) == WITHOUT_LIMIT_MIB


@pytest.mark.parametrize("text", ["", "[storage]\nretention_s = 86400\n"])
def test_a_setting_overrides_the_default(tmp_path: Path, text: str) -> None:
    (tmp_path / "config.toml").write_text(text)
    assert load_config(tmp_path, {}).storage.state_cache_mib == default_state_cache_mib()
    environment = {"MBI_STORAGE__STATE_CACHE_MIB": "5000"}
    assert load_config(tmp_path, environment).storage.state_cache_mib == 5000
