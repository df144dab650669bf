"""Finds reference cycles, which a large process never collects."""

import contextlib
import gc
from collections.abc import Iterator


@contextlib.contextmanager
def no_garbage_of(*classes: type) -> Iterator[None]:
    """Fails if the block leaves instances that only a garbage collection would free."""
    gc.collect()
    gc.disable()
    try:
        yield
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        assert [repr(item) for item in gc.garbage if isinstance(item, classes)] == []
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.enable()
