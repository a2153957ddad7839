"""The contract of KeyValueStore, tested on the in-memory and LevelDB implementations."""

from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from storage.errors import StorageError
from storage.kv import KeyValueStore, MemoryStore, prefix_end
from storage.leveldb import LevelDBStore
from tests.support.chain import write_batch


@pytest.fixture(params=["memory", "leveldb"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[KeyValueStore]:
    """An empty store of each implementation."""
    new_store: KeyValueStore = MemoryStore()
    if request.param == "leveldb":
        new_store = LevelDBStore.create(tmp_path / "data")
    yield new_store
    new_store.close()


def write(store: KeyValueStore, changes: list[tuple[bytes, bytes | None]]) -> None:
    """Write a batch of changes. A value of None deletes its key."""
    with write_batch(store) as batch:
        for key, value in changes:
            if value is None:
                batch.delete(key)
            else:
                batch.put(key, value)


def test_a_batch_has_no_effect_before_it_is_written(store: KeyValueStore) -> None:
    with write_batch(store) as batch:
        batch.put(b"a", b"1")
        assert store.get(b"a") is None
        assert list(store.iterate(b"\x01", b"\xfe")) == []
    assert store.get(b"a") == b"1"


def test_an_iteration_does_not_see_later_writes(store: KeyValueStore) -> None:
    write(store, [(key, b"v") for key in (b"a", b"b", b"c", b"d")])
    entries = store.iterate(b"a", b"z")
    assert next(entries) == (b"a", b"v")
    write(store, [(b"c", None), (b"bb", b"new"), (b"d", b"new")])
    assert list(entries) == [(b"b", b"v"), (b"c", b"v"), (b"d", b"v")]


def test_reading_a_closed_database_raises_a_storage_error(tmp_path: Path) -> None:
    """An HTTP request may still be reading while the node stops."""
    store = LevelDBStore.create(tmp_path / "data")
    store.close()
    store.close()
    with pytest.raises(StorageError, match="closed"):
        store.get(b"a")
    with pytest.raises(StorageError, match="closed"):
        list(store.iterate(b"a", b"b"))


KEYS = st.text("\0a\x7f\x80\xff", max_size=3).map(lambda tail: b"k" + tail.encode("latin-1"))
CHANGES = st.lists(st.tuples(KEYS, st.none() | st.binary(max_size=4)), max_size=6)


@settings(
    max_examples=50,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(st.lists(CHANGES, max_size=6), KEYS, KEYS, st.none() | st.integers(0, 4))
def test_both_stores_behave_like_a_sorted_dict(
    tmp_path: Path,
    batches: list[list[tuple[bytes, bytes | None]]],
    start: bytes,
    stop: bytes,
    limit: int | None,
) -> None:
    """The last change of a key wins, and a range includes its start and excludes its stop."""
    model: dict[bytes, bytes | None] = {}
    for changes in batches:
        model |= dict(changes)
    items = sorted((key, value) for key, value in model.items() if value is not None)
    in_range = [(key, value) for key, value in items if start <= key < stop]
    leveldb = LevelDBStore.create(Path(mkdtemp(dir=tmp_path)) / "data")
    memory = MemoryStore()
    for changes in batches:
        write(memory, changes)
        write(leveldb, changes)
    for store in (memory, leveldb, leveldb.frozen()):
        assert list(store.iterate(b"k", prefix_end(b"k"))) == items
        assert list(store.iterate(start, stop, limit=limit)) == in_range[:limit]
        assert list(store.iterate(start, stop, reverse=True, limit=limit)) == in_range[::-1][:limit]
        assert store.get(start) == model.get(start)
        cursor = store.cursor()
        for key in (start, stop, b"l", b"j", start):  # The two others are outside all changes.
            assert cursor.get(key) == model.get(key)
    leveldb.close()


def test_a_frozen_view_serves_interleaved_reads_of_its_moment(store: KeyValueStore) -> None:
    entries = [(key, key * 2) for key in (b"a", b"b", b"b\0", b"c")]
    write(store, [*entries])
    view = store.frozen()
    write(store, [(b"a", None), (b"bb", b"new"), (b"c", b"new")])
    store.compact(b"a", b"z")
    ascending, descending = view.iterate(b"a", b"z"), view.iterate(b"a", b"z", reverse=True)
    for first, last in zip(entries, reversed(entries), strict=True):
        assert (next(ascending), next(descending)) == (first, last)
        assert (view.get(b"a"), view.get(b"bb")) == (b"aa", None)
        assert view.cursor().at_or_before(b"d") == (b"c", b"cc")
    assert [*ascending, *descending] == []
    view.close()
    assert store.get(b"c") == b"new"
