"""The in-memory store, which an audit uses to replay a chain."""

from random import Random

from storage.kv import HIGHEST_KEY, LOWEST_KEY, MemoryStore
from tests.support.chain import write_batch


def test_iteration_agrees_with_a_sorted_dictionary() -> None:
    random = Random(1)
    keys = [b"k%d" % number for number in range(60)]
    store = MemoryStore()
    model: dict[bytes, bytes] = {}
    for _ in range(1000):
        key = random.choice(keys)
        with write_batch(store) as batch:
            if random.randrange(2):
                model[key] = random.randbytes(2)
                batch.put(key, model[key])
            else:
                model.pop(key, None)
                batch.delete(key)
        start, stop = random.choices([LOWEST_KEY, *keys, HIGHEST_KEY], k=2)
        limit = random.choice([None, 0, 1, 5])
        expected = [entry for entry in sorted(model.items()) if start <= entry[0] < stop]
        assert list(store.iterate(start, stop, limit=limit)) == expected[:limit]
        assert list(store.iterate(start, stop, reverse=True, limit=limit)) == expected[::-1][:limit]


def test_a_lookup_after_a_write_compares_only_a_few_keys() -> None:
    """An audit does this for each block, so more work would make it quadratic."""
    comparisons = 0

    class CountedKey(bytes):
        def __lt__(self, other: bytes) -> bool:
            nonlocal comparisons
            comparisons += 1
            return super().__lt__(other)

    store = MemoryStore()
    with write_batch(store) as batch:
        for number in range(5000):
            batch.put(CountedKey(b"k%d" % number), b"")
    comparisons = 0
    with write_batch(store) as batch:
        batch.put(CountedKey(b"k25a"), b"new")
    found = store.iterate(LOWEST_KEY, b"k26", reverse=True, limit=1)
    assert list(found) == [(b"k25a", b"new")]
    assert comparisons < 100
