"""Runs a component on uvloop, with signal handling and systemd notifications.

A component's ``main`` parses its flags and calls ``run(serve)``. ``serve`` gets an event that SIGTERM or
SIGINT sets, and returns after shutting down. As upstream, a second signal exits immediately.
"""

import asyncio
import atexit
import contextlib
import gc
import logging
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

import uvloop
from prometheus_client import Counter

from control_plane.api import nesting
from control_plane.component_base import memory, stalls, systemd_notify
from control_plane.component_base.flags import UsageError
from control_plane.component_base.systemd_notify import notify as notify
from control_plane.lib import tasks
from control_plane.lib.clock import Clock, RealClock
lazy from control_plane.component_base import memory_guard

log = logging.getLogger(__name__)

type Serve = Callable[[asyncio.Event], Awaitable[None]]

TASK_FAILURES: Final = Counter(
    "kubeforge_task_failures_total", "Background tasks that failed unexpectedly. The log names them."
)
tasks.count_failure = TASK_FAILURES.inc

_START_EXTENSION: Final = 180
"""Seconds that a service has to finish starting once its dependency is available."""

_STOPPING: Final = tasks.STOPPING_SECONDS
"""Seconds to wait for a worker to stop, which exceeds any worker's cleanup time."""


_signal_event: Final = threading.Event()


def has_received_signal() -> bool:
    """Whether SIGTERM or SIGINT has asked the service to stop."""
    return _signal_event.is_set()


def adjust_oom_score(score: int) -> None:
    """Sets this process's ``oom_score_adj``, and only logs a failure."""
    try:
        Path("/proc/self/oom_score_adj").write_text(str(score))
    except OSError as error:
        log.info("the OOM score could not be set to %d: %s", score, error.strerror)


@contextlib.asynccontextmanager
async def extend_start_timeout(clock: Clock) -> AsyncIterator[None]:
    """Keeps extending systemd's start timeout while the block waits for another service.

    Source: sd_notify(3), EXTEND_TIMEOUT_USEC.
    """

    async def extend_timeout_periodically() -> None:
        while True:
            notify(f"EXTEND_TIMEOUT_USEC={_START_EXTENSION * 1_000_000}")
            await clock.sleep(_START_EXTENSION / 6)

    task = tasks.start_loop("extend-start", extend_timeout_periodically, clock)
    try:
        yield
    finally:
        await tasks.stop(task)


def run(serve: Serve) -> int:
    """Runs a component until it stops; returns its exit code. Prints one line for expected failures."""
    # A garbage collection at exit would delay a restart by a quarter of a second.
    atexit.register(gc.freeze)
    try:
        with _guard_memory():
            uvloop.run(_serve_with_signal_handlers(serve))
    except UsageError as error:
        print(f"Error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    except BaseExceptionGroup as group:
        usage, other_errors = group.split(UsageError)
        if other_errors is None and usage is not None:
            print(f"Error: {_first_exception(usage)}", file=sys.stderr)
            return 1
        log.critical("stopped by an unexpected error", exc_info=group)
        return 1
    except Exception:
        log.critical("stopped by an unexpected error", exc_info=True)
        return 1
    return 0


def _guard_memory() -> contextlib.AbstractContextManager[None]:
    """Guards a service whose unit names a file for the guard's records."""
    path = os.environ.get("KUBEFORGE_MEMORY_GUARD_FILE")
    if not path:
        return contextlib.nullcontext()
    return memory_guard.guard_memory(Path(path))


def _first_exception(group: BaseExceptionGroup[BaseException]) -> BaseException:
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


async def _serve_with_signal_handlers(serve: Serve) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    _signal_event.clear()

    def on_signal() -> None:
        if _signal_event.is_set():
            os._exit(1)
        _signal_event.set()
        notify("STOPPING=1")
        stop.set()

    for signal_number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(signal_number, on_signal)
    gc.set_threshold(*memory.GC_THRESHOLDS)
    # Modules are never garbage, and looking through them is most of a full collection's stall.
    gc.freeze()
    nesting.increase_recursion_limit()
    memory.enable_malloc_buffer_reuse()
    releaser = memory.IdleMemoryReleaser()
    with stalls.Monitor().monitor_loop(releaser.collect_if_due), releaser.release_periodically():
        async with _notify_watchdog():
            await serve(stop)


@contextlib.asynccontextmanager
async def _notify_watchdog() -> AsyncIterator[None]:
    """Notifies systemd's watchdog from the event loop, so that a frozen loop gets the service restarted."""
    seconds = systemd_notify.watchdog_period(os.environ)
    # Twice as often as required, which leaves most of the limit to a slow machine.
    notify_periodically = partial(systemd_notify.run, (seconds or 0) / 2, RealClock())
    running = [tasks.start_loop("watchdog", notify_periodically)] if seconds else []
    try:
        yield
    finally:
        await _cancel_all(running)


async def run_until_stopped(stop: asyncio.Event, *workers: tuple[str, Callable[[], Awaitable[None]]]) -> None:
    """Runs named coroutines until ``stop`` is set; if one fails or returns, all stop and its error is
    raised.
    """

    async def run_worker(worker: Callable[[], Awaitable[None]]) -> None:
        await worker()

    running = [tasks.start_awaited(name, run_worker(worker)) for name, worker in workers]
    waiter = tasks.start_awaited("stop", stop.wait())
    try:
        await asyncio.wait([waiter, *running], return_when=asyncio.FIRST_COMPLETED)
    finally:
        waiter.cancel()
        await _cancel_all(running)
        results = await asyncio.gather(*running, return_exceptions=True)
    failures = [item for item in results if isinstance(item, Exception)]
    if failures:
        raise failures[0]


async def _cancel_all(running: Iterable[asyncio.Task[None]]) -> None:
    """Cancels tasks until they stop. An error in a task's cleanup can hide a cancellation from it."""
    pending_tasks = set(running)
    cancellations = {task: task.cancelling() for task in asyncio.all_tasks()} if pending_tasks else {}
    while pending_tasks:
        for task in pending_tasks:
            task.cancel()
        _, pending_tasks = await asyncio.wait(pending_tasks, timeout=_STOPPING)
        for task in pending_tasks:
            log.warning("%s has not stopped after %.0f s, cancelling it again", task.get_name(), _STOPPING)
        # A TaskGroup passes on only the first cancellation to its tasks.
        for task in asyncio.all_tasks() - {asyncio.current_task()} if pending_tasks else ():
            if task not in pending_tasks and task.cancelling() > cancellations.get(task, 0):
                task.cancel()
