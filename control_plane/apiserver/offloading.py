"""Keeps one request from stalling the event loop.

There are two tools. Work that comes in small pieces, such as the items of a list, stays on the loop and
pauses after each time slice (`Pacer`). Work on one large object runs in a worker thread (`offload`). A
request that handles a large object is marked as heavy, and `run` and `run_coroutine` then send each of its
CPU-bound steps to a worker. A hand-over to a worker and back costs more than most steps on an object of
medium size, so such a request is paced: it runs its steps inline, and pauses between them. Other requests run
those steps inline and pay nothing.

Code in a worker must not use the event loop or change state that other requests share. Each user has at most
one step in a worker at a time, so a user's requests wait behind each other and not in front of everybody.
"""

import asyncio
import contextlib
import contextvars
import sys
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from control_plane.api import errors, limits
from control_plane.component_base import stalls

#: Seconds that paced work runs before other requests get their turn.
SLICE: Final = 0.003
#: Workers share the GIL, so more of them add fairness between users but no throughput.
WORKERS: Final = 4
#: Seconds that the loop waits for the GIL after each system call while a worker runs. Python's default is
#: 5 ms, and a request makes about ten system calls.
_SWITCH_INTERVAL: Final = 0.0003

_pool: Final = ThreadPoolExecutor(WORKERS, "heavy-request")
#: The user of the current request if it is heavy.
_heavy: Final[contextvars.ContextVar[str | None]] = contextvars.ContextVar("heavy_request", default=None)
#: The time slices of the current request if it is paced.
_pacer: Final[contextvars.ContextVar[Pacer | None]] = contextvars.ContextVar("request_pacer", default=None)


class _PerUserSemaphore:
    """Gives each user `capacity` units. A user who needs more waits, in order of arrival."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._used_units_by_user: dict[str, int] = {}
        self._waiters_by_user: dict[str, deque[tuple[int, asyncio.Future[None]]]] = {}

    async def acquire(self, user: str, amount: int) -> None:
        waiter = asyncio.get_running_loop().create_future()
        self._waiters_by_user.setdefault(user, deque()).append((amount, waiter))
        self.release(user, 0)
        try:
            await waiter
        except asyncio.CancelledError:
            self.release(user, 0 if waiter.cancelled() else amount)
            raise

    def release(self, user: str, amount: int) -> None:
        used_units = self._used_units_by_user.pop(user, 0) - amount
        waiters = self._waiters_by_user.pop(user, None)
        while waiters and (waiters[0][1].cancelled() or used_units + waiters[0][0] <= self._capacity):
            requested_units, waiter = waiters.popleft()
            if not waiter.cancelled():
                used_units += requested_units
                waiter.set_result(None)
        if used_units:
            self._used_units_by_user[user] = used_units
        if waiters:
            self._waiters_by_user[user] = waiters


class _Queues:
    """The work queues of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.step_semaphore = _PerUserSemaphore(1)
        self.body_bytes_semaphore = _PerUserSemaphore(limits.USER_BODY_BYTES)
        self.body_bytes_by_task: dict[asyncio.Future[Any], tuple[str, int]] = {}
        self.time_slice_lock = asyncio.Lock()
        self._contender_count = 0
        self._switch_interval = sys.getswitchinterval()

    def release_body_bytes(self, task: asyncio.Future[Any]) -> None:
        if reservation := self.body_bytes_by_task.pop(task, None):
            self.body_bytes_semaphore.release(*reservation)

    def adjust_contention(self, change: int) -> None:
        """Counts the steps in workers and the paced loops. While there are any, threads switch often."""
        self._contender_count += change
        sys.setswitchinterval(_SWITCH_INTERVAL if self._contender_count else self._switch_interval)


_local: Final = threading.local()


def _current_loop_queues() -> _Queues:
    loop = asyncio.get_running_loop()
    queues: _Queues | None = getattr(_local, "queues", None)
    if queues is None or queues.loop is not loop:
        queues = _local.queues = _Queues(loop)
    return queues


# -- heavy requests


def begin_request() -> None:
    """Clears the marks, which a task inherits from the previous request on its connection."""
    if _heavy.get() is not None:
        _heavy.set(None)
    if _pacer.get() is not None:
        _pacer.set(None)


def mark_request_heavy(user: str) -> None:
    """From now on, the CPU-bound steps of the current request run in a worker."""
    _heavy.set(user)


def is_request_heavy() -> bool:
    return _heavy.get() is not None


def is_request_light() -> bool:
    """Whether the request is neither heavy nor paced."""
    return _heavy.get() is None and _pacer.get() is None


async def admit_large_body(user: str, size: int) -> None:
    """Marks the request as heavy, and waits until the user has few enough other large bodies in memory.
    The body counts until the current task ends."""
    mark_request_heavy(user)
    await _reserve_body_bytes(user, size)


async def admit_medium_body(user: str, size: int) -> None:
    """Like `admit_large_body`, but the request is paced. It can still become heavy."""
    await _reserve_body_bytes(user, size)
    _pacer.set(Pacer())


async def _reserve_body_bytes(user: str, size: int) -> None:
    queues, amount = _current_loop_queues(), min(size, limits.USER_BODY_BYTES // 2)
    task = asyncio.current_task()
    assert task is not None
    # Requests that kept their first reservation while they wait for a second could block each other forever.
    queues.release_body_bytes(task)
    await queues.body_bytes_semaphore.acquire(user, amount)
    queues.body_bytes_by_task[task] = (user, amount)
    task.add_done_callback(queues.release_body_bytes)


async def run[**P, T](function: Callable[P, T], *arguments: P.args, **kwargs: P.kwargs) -> T:
    """Calls `function` in a worker if the request is heavy, and inline otherwise."""
    user = _heavy.get()
    if user is not None:
        return await offload(user, function, *arguments, **kwargs)
    pacer = _pacer.get()
    if pacer is not None and pacer.is_pause_due:
        await pacer.pause()
    return function(*arguments, **kwargs)


async def offload[**P, T](
    user: str, function: Callable[P, T], /, *arguments: P.args, **kwargs: P.kwargs
) -> T:
    """Calls `function` in a worker, after the earlier steps of the same user."""
    queues = _current_loop_queues()
    request = stalls.requests.get(asyncio.current_task()) or f"a request of user {user!r}"
    thread = 0

    def run_in_worker() -> T:
        nonlocal thread
        thread = threading.get_ident()
        stalls.requests[thread] = request
        with errors.bounded_field_errors():
            return function(*arguments, **kwargs)

    def on_step_done(step: asyncio.Future[T]) -> None:
        step.exception()  # Nobody else retrieves it after a cancellation.
        # Not in the worker: the monitor only learns of a stall that the step caused when the step is over.
        if stalls.requests.get(thread) is request:
            stalls.requests.pop(thread, None)
        queues.step_semaphore.release(user, 1)
        queues.adjust_contention(-1)

    await queues.step_semaphore.acquire(user, 1)
    queues.adjust_contention(1)
    step = queues.loop.run_in_executor(_pool, contextvars.copy_context().run, run_in_worker)
    step.add_done_callback(on_step_done)
    try:
        # A thread cannot be cancelled, so the user's turn lasts until the step is over.
        return await asyncio.shield(step)
    finally:
        del step  # An exception refers to this frame: the cycle would keep the request's objects alive.


class _OnLoop[T]:
    """Suspends a coroutine under `run_coroutine`, which awaits `work` for it."""

    def __init__(self, work: Awaitable[T]) -> None:
        self.awaitable = work

    def __await__(self) -> Generator[_OnLoop[T], T, T]:
        return (yield self)


def await_on_loop[T](work: Awaitable[T]) -> Awaitable[T]:
    """Wraps each await that needs the event loop in a coroutine that may run under `run_coroutine`."""
    return work if asyncio._get_running_loop() is not None else _OnLoop(work)


def run_coroutine[T](coroutine: Coroutine[Any, Any, T]) -> Awaitable[T]:
    """Like `run`, for a CPU-bound coroutine that only waits through `await_on_loop`."""
    user = _heavy.get()
    if user is not None:
        return _run_coroutine_in_worker(user, coroutine)
    pacer = _pacer.get()
    return _run_after_pause(pacer, coroutine) if pacer is not None and pacer.is_pause_due else coroutine


async def _run_after_pause[T](pacer: Pacer, coroutine: Coroutine[Any, Any, T]) -> T:
    with contextlib.closing(coroutine):  # The request may be cancelled during the pause.
        await pacer.pause()
        return await coroutine


async def _run_coroutine_in_worker[T](user: str, coroutine: Coroutine[Any, Any, T]) -> T:
    has_started = False

    def step_coroutine(method: Callable[[Any], Any], argument: Any) -> tuple[bool, Any]:
        nonlocal has_started
        has_started = True
        try:
            return False, method(argument)
        except StopIteration as stop:
            return True, stop.value

    try:
        is_done, value = await offload(user, step_coroutine, coroutine.send, None)
        while not is_done:
            assert isinstance(value, _OnLoop), "a coroutine in a worker may only wait through on_loop"
            try:
                outcome = await value.awaitable
            except Exception as error:
                is_done, value = await offload(user, step_coroutine, coroutine.throw, error)
            else:
                is_done, value = await offload(user, step_coroutine, coroutine.send, outcome)
    except asyncio.CancelledError:
        if not has_started:
            with contextlib.suppress(ValueError):  # A worker has just started it.
                coroutine.close()
        raise
    result: T = value
    return result


# -- work in pieces


class Pacer:
    """Time slices for one long loop: `if pacer.due: await pacer.pause()`."""

    __slots__ = ("_slice_deadline",)

    def __init__(self) -> None:
        self._slice_deadline = time.monotonic() + SLICE

    @property
    def is_pause_due(self) -> bool:
        return time.monotonic() >= self._slice_deadline

    async def pause(self) -> None:
        """Lets other requests run. Paced loops take turns, so that many of them delay others no more than
        one does."""
        queues = _current_loop_queues()
        async with queues.time_slice_lock:
            await asyncio.sleep(0)
        # The SQLite thread needs the GIL several times for each write, also during this slice.
        queues.adjust_contention(1)
        queues.loop.call_soon(queues.adjust_contention, -1)
        self._slice_deadline = time.monotonic() + SLICE


async def paced_map[S, T](function: Callable[[S], T], items: Iterable[S]) -> list[T]:
    """Maps `function` over `items` in time slices."""
    pacer = Pacer()
    results: list[T] = []
    for item in items:
        if results and pacer.is_pause_due:
            await pacer.pause()
        results.append(function(item))
    return results
