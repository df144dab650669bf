"""Starts every task of every service, so that each has an owner that sees it fail.

| the task is | use | a failure |
| --- | --- | --- |
| part of a larger one | `asyncio.TaskGroup` | fails that one, and in the end the process |
| a loop in the background | `start_loop` | is logged and counted, and the loop restarts |
| one job that nobody waits for | `start_job`, `IsolatingTaskGroup` | is logged and counted |
| awaited by its creator | `start_awaited`, `first`, `wait_for_event` | is raised there |
| a thread that must keep running | `start_thread` | is logged, and ends the process |

The linter forbids `create_task` and `ensure_future` elsewhere.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from control_plane.lib.backoff import exponential_delay
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)

#: How long a cancelled task may take to stop.
STOPPING_SECONDS = 30.0

count_failure: Callable[[], None] = lambda: None  # noqa: E731 - `component_base.app` replaces it
"""The admin host uses this module too, and has no metrics."""
_FIRST_PAUSE: Final = 1.0
_MAX_PAUSE: Final = 30.0


def start_loop(
    name: str,
    loop: Callable[[], Awaitable[None]],
    clock: Clock | None = None,
    group: asyncio.TaskGroup | None = None,
) -> asyncio.Task[None]:
    """Runs ``loop`` until it returns, and restarts it when it fails. ``group`` or the caller stops it."""
    create_task = asyncio.create_task if group is None else group.create_task
    return create_task(run_with_restarts(name, loop, clock or RealClock()), name=name)


async def run_with_restarts(name: str, loop: Callable[[], Awaitable[None]], clock: Clock) -> None:
    """Runs a long-lived loop and restarts it with backoff when it fails.

    Other tasks run between the loop's return and this function's.
    """
    failures, owner = 0, asyncio.current_task()
    assert owner is not None
    while True:
        start_time, cancellations = clock.monotonic(), owner.cancelling()
        try:
            # Each attempt has its own task, so that its cancellation is not taken for the owner's.
            await start_awaited(name, loop())
            return
        except Exception, asyncio.CancelledError:
            # A loop also gets a CancelledError from awaiting something that another task has cancelled.
            if owner.cancelling() > cancellations:
                raise
            if clock.monotonic() - start_time > _MAX_PAUSE:
                failures = 0
            delay = exponential_delay(_FIRST_PAUSE, _MAX_PAUSE, failures)
            count_failure()
            log.exception("%s failed, restarting in %.0f s", name, delay)
        await clock.sleep(delay)
        failures += 1


def start_job[T](
    name: str, job: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop | None = None
) -> asyncio.Task[T]:
    """Starts work that ends by itself, or that its owner starts again when it is needed.

    The caller keeps the task, because the event loop does not.
    """
    task = (loop or asyncio.get_running_loop()).create_task(job, name=name)
    task.add_done_callback(_report_failure)
    return task


def _report_failure(task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        count_failure()
        log.error("%s failed", task.get_name(), exc_info=error)


def start_awaited[T](name: str, work: Awaitable[T]) -> asyncio.Task[T]:
    """Starts work whose result or error the caller takes."""
    task: asyncio.Task[T] = asyncio.ensure_future(work)
    if isinstance(task, asyncio.Task):
        task.set_name(name)
    return task


def start_shared[T](name: str, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts work that several callers await through `asyncio.shield`, and that all of them may leave."""
    task = asyncio.create_task(work, name=name)
    task.add_done_callback(lambda done: done.cancelled() or done.exception())
    return task


async def first(*works: Awaitable[object]) -> None:
    """Waits until one of ``works`` has ended, stops the others, and raises its error if it has one."""
    running = [asyncio.ensure_future(work) for work in works]
    try:
        done, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await stop(*running)
    for task in running:
        if task in done:
            task.result()


async def wait_for_event(event: asyncio.Event, seconds: float, clock: Clock) -> None:
    """Waits until ``event`` is set, or for at most ``seconds``."""
    await first(event.wait(), clock.sleep(seconds))


async def stop(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancels tasks and waits until they have ended, whatever their results are."""
    running = [task for task in tasks if task is not None]
    for task in running:
        task.cancel()
    await asyncio.gather(*running, return_exceptions=True)


async def run_with_cancel_grace[T](work: Coroutine[Any, Any, T], seconds: float) -> T:
    """Awaits ``work``. On cancellation, gives it up to ``seconds`` to finish first."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        try:
            await asyncio.wait([task], timeout=seconds)
        finally:
            if not task.cancel() and not task.cancelled():
                task.exception()
        raise


class IsolatingTaskGroup(asyncio.TaskGroup):
    """A TaskGroup that logs and counts a task's exception instead of cancelling the other tasks.

    A task that has to keep running is started with `start_loop`.
    """

    def __init__(self) -> None:
        super().__init__()
        self._running: set[asyncio.Task[Any]] = set()

    def create_task(self, coro: Any, **kwargs: Any) -> asyncio.Task[Any]:
        task = super().create_task(_log_failure(coro, kwargs.get("name") or "a task"), **kwargs)
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return task

    async def __aexit__(self, kind: type[BaseException] | None, *details: Any) -> None:
        reminder = None if kind is None else asyncio.ensure_future(self._keep_cancelling())
        try:
            await super().__aexit__(kind, *details)
        finally:
            if reminder is not None:
                reminder.cancel()

    async def _keep_cancelling(self) -> None:
        """A TaskGroup cancels only once, and a task can miss that just as its await completes."""
        while True:
            await asyncio.sleep(STOPPING_SECONDS)
            for task in self._running:
                log.warning(
                    "%s has not stopped after %.0f s, cancelling it again", task.get_name(), STOPPING_SECONDS
                )
                task.cancel()


async def _log_failure[T](operation: Coroutine[Any, Any, T], name: str) -> T | None:
    try:
        return await operation
    except Exception:
        count_failure()
        log.exception("%s failed", name)
        return None


def start_thread(name: str, function: Callable[[], None]) -> threading.Thread:
    """Starts a daemon thread without which the service cannot work, so that its failure ends the process."""

    def run() -> None:
        try:
            function()
        except Exception:
            log.critical("stopped, because the thread %s failed", name, exc_info=True)
            os._exit(1)

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread
