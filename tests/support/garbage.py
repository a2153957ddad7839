"""Finds objects that only the garbage collector would free (ADR 0038)."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def no_garbage(*types: type) -> Iterator[None]:
    """Fail if the block creates an object of these types that only a reference cycle keeps."""
    gc.freeze()  # This hides the garbage of earlier tests, and makes the collection quick.
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield
        gc.collect()
        found = [type(item).__name__ for item in gc.garbage if isinstance(item, types)]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.unfreeze()
    assert not found, f"reference cycles keep these objects: {found}"
