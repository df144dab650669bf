"""The installer's only way to work on several machines at once.

    versions = fan_out.run(read_version, machines)

    for outcome in fan_out.outcomes(restart_kubelet, machines, expected=ssh.Unreachable, limit=8):
        print(outcome.item.name, outcome.error or outcome.result())

One machine's failure does not stop the others. After Ctrl-C no further call starts, and the running ones
finish first, so that nothing changes a machine after the cluster lock is released.
"""

import contextlib
import dataclasses
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures

MAX_PARALLEL = 64


@dataclasses.dataclass(frozen=True)
class Outcome[Item, Result, Error: Exception]:
    """How the call for one item ended."""

    item: Item
    error: Error | None
    result: Callable[[], Result]
    """Returns the result, or raises `error`."""


def run[Item, Result](
    function: Callable[[Item], Result], items: Iterable[Item], *, limit: int = MAX_PARALLEL
) -> list[Result]:
    """Call `function` for up to `limit` items at a time, and return the results in the items' order.

    Raises: the error of the first item that failed, after all calls have finished.
    """
    return [outcome.result() for outcome in outcomes(function, items, expected=Exception, limit=limit)]


def outcomes[Item, Result, Error: Exception](
    function: Callable[[Item], Result],
    items: Iterable[Item],
    *,
    expected: type[Error] | tuple[type[Error], ...],
    limit: int = MAX_PARALLEL,
    read_only: bool = False,
) -> list[Outcome[Item, Result, Error]]:
    """Like `run`, but return each item's result or `expected` error. Other errors are raised.

    Ctrl-C does not wait for `read_only` calls, which may block for ever.
    """
    pool = futures.ThreadPoolExecutor(max(1, limit), thread_name_prefix="fan_out")
    try:
        calls = [(item, pool.submit(function, item)) for item in items]
        futures.wait([call for _, call in calls])
    finally:
        pool.shutdown(wait=not read_only, cancel_futures=True)
    results: list[Outcome[Item, Result, Error]] = []
    for item, call in calls:
        error = call.exception()
        if error is not None and not isinstance(error, expected):
            raise error
        results.append(Outcome(item, error, call.result))
    return results


@contextlib.contextmanager
def background[Result](function: Callable[[], Result]) -> Iterator[futures.Future[Result]]:
    """Call `function` in another thread during the block, whose end waits for it."""
    with futures.ThreadPoolExecutor(1, thread_name_prefix="background") as pool:
        yield pool.submit(function)
