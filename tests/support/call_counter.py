"""Counts function calls, as a measure of work that does not depend on the machine's speed."""

import contextlib
import sys
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def counting_calls() -> Iterator[Callable[[], int]]:
    """Yields a clock that returns how many Python and built-in functions this thread has called."""
    calls, previous = 0, sys.getprofile()

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        yield lambda: calls
    finally:
        sys.setprofile(previous)
