"""Growth of the memory causes a garbage collection, and nothing else does."""

import asyncio
import gc
import mmap
import sys
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from node.core.metrics import Metrics
from node.process import garbage
from tests.unit.waiting import until

LARGE_BYTES = 2 * garbage.MEMORY_GROWTH_BYTES_MIN

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


class Cycle:
    """An object that only the garbage collector frees."""

    def __init__(self, content: object) -> None:
        self.content = content
        self.itself = self


def large_buffer() -> bytes:
    return b"x" * LARGE_BYTES


def small_objects() -> list[int]:
    return list(range(2 * garbage.ALLOCATION_GROWTH_MIN))


@asynccontextmanager
async def collecting() -> AsyncIterator[Metrics]:
    """Run the node's collector instead of Python's, independently of what earlier tests left."""
    metrics = Metrics()
    with patch.multiple(garbage, POLL_S=0.001, MEMORY_GROWTH=0, ALLOCATION_GROWTH=0):
        gc.freeze()
        gc.disable()
        try:
            async with asyncio.TaskGroup() as group:
                task = group.create_task(garbage.collect_when_memory_grows(metrics))
                await measurements()
                yield metrics
                task.cancel()
        finally:
            gc.enable()
            gc.unfreeze()


async def measurements() -> None:
    """Wait until the collector has measured the memory several times."""
    with patch.object(sys, "getallocatedblocks", wraps=sys.getallocatedblocks) as measure:
        await until(lambda: measure.call_count > 5)


def collection_count(metrics: Metrics) -> float | None:
    return metrics.registry.get_sample_value("mbi_node_garbage_collection_seconds_count")


@needs_linux
async def test_a_cycle_with_a_large_buffer_is_collected() -> None:
    async with collecting() as metrics:
        cycle = weakref.ref(Cycle(large_buffer()))
        await until(lambda: cycle() is None)
        assert collection_count(metrics) == 1


@pytest.mark.parametrize("missing", ["nothing", "malloc_trim", "statm"])
async def test_a_cycle_with_many_small_objects_is_collected_on_any_system(
    missing: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    if missing == "malloc_trim":
        monkeypatch.setattr("ctypes.CDLL", lambda _name: object())
    if missing == "statm":
        monkeypatch.setattr(garbage, "STATM_PATH", tmp_path / "missing")
    async with collecting():
        cycle = weakref.ref(Cycle(small_objects()))
        await until(lambda: cycle() is None)
        await measurements()


async def test_live_objects_cause_only_one_collection(monkeypatch: pytest.MonkeyPatch) -> None:
    libc = Mock()
    monkeypatch.setattr("ctypes.CDLL", lambda _name: libc)
    async with collecting() as metrics:
        libc.reset_mock()
        _live = large_buffer(), small_objects()
        await measurements()
        assert collection_count(metrics) == 1
        libc.malloc_trim.assert_called_once()


@needs_linux
@pytest.mark.parametrize("cleanup_s", [garbage.CLEANUP_S, 0])
async def test_the_memory_of_a_collected_generator_does_not_raise_the_limit(
    cleanup_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A wait of 0 ends after one iteration of the loop, as the real one can on a busy machine."""
    monkeypatch.setattr(garbage, "CLEANUP_S", cleanup_s)

    async def generate(_content: bytes) -> AsyncIterator[None]:
        yield

    async with collecting() as metrics:
        for _ in range(2):
            generator = generate(large_buffer())
            await anext(generator)
            Cycle(generator)
            del generator
            await measurements()
        assert collection_count(metrics) == 2


@needs_linux
async def test_alternating_large_and_small_objects_cause_no_further_collections() -> None:
    async with collecting() as metrics:
        for allocate in 3 * (large_buffer, small_objects):
            live = allocate()
            await measurements()
            del live
        assert collection_count(metrics) == 2


async def test_mapped_files_cause_no_collection(tmp_path: Path) -> None:
    async with collecting() as metrics:
        with (tmp_path / "table").open("w+b") as file:
            file.truncate(LARGE_BYTES)
            with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
                assert not any(mapped[:: mmap.PAGESIZE])  # This loads every page.
                await measurements()
        assert collection_count(metrics) == 0


async def test_a_larger_node_is_measured_less_often() -> None:
    sleep = Mock(side_effect=asyncio.CancelledError)
    with (
        patch.object(garbage, "_private_bytes", return_value=1024**3),
        patch.object(garbage, "asyncio", Mock(sleep=sleep)),
        pytest.raises(asyncio.CancelledError),
    ):
        await garbage.collect_when_memory_grows(Metrics())
    sleep.assert_called_once_with(4 * garbage.POLL_S)
