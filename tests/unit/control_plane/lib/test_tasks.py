"""A failure in one task does not affect the others."""

import asyncio
import contextlib
import re
from pathlib import Path

import pytest

from control_plane.component_base import app
from control_plane.lib import tasks
from control_plane.lib.clock import FakeClock


async def test_failing_task_does_not_stop_other_tasks(caplog: pytest.LogCaptureFixture) -> None:
    calls = []

    async def fail() -> None:
        raise ValueError("nonsense")

    async def work() -> None:
        await asyncio.sleep(0)
        calls.append("work")

    async with tasks.IsolatingTaskGroup() as group:
        group.create_task(fail(), name="reader")
        group.create_task(work(), name="worker")
    assert calls == ["work"]
    assert "reader failed" in caplog.text


async def test_failing_loop_restarts_with_exponential_backoff() -> None:
    clock, start_times = FakeClock(), []

    async def loop() -> None:
        start_times.append(clock.monotonic())
        raise OSError("read-only file system")

    running = asyncio.create_task(tasks.run_with_restarts("loop", loop, clock))
    await clock.advance(7)
    assert start_times == [0, 1, 3, 7]
    running.cancel()


async def test_loop_restarts_after_its_task_group_fails_and_after_a_foreign_cancellation() -> None:
    clock, attempts, before = FakeClock(), [], app.TASK_FAILURES._value.get()

    async def fail() -> None:
        raise ValueError("nonsense")

    async def loop() -> None:
        attempts.append(asyncio.current_task().cancelling())
        if len(attempts) == 1:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        if len(attempts) == 2:
            cancelled = asyncio.get_running_loop().create_future()
            cancelled.cancel()
            await cancelled

    task = tasks.start_loop("reader", loop, clock)
    while not task.done():
        await clock.advance(1)
    assert (attempts, app.TASK_FAILURES._value.get() - before) == ([0, 0, 0], 2)


async def test_loop_whose_cleanup_fails_still_stops() -> None:
    started = asyncio.Event()

    async def loop() -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            raise OSError("cannot close")

    task = tasks.start_loop("reader", loop, FakeClock())
    await started.wait()
    await tasks.stop(task)
    assert isinstance(task.exception(), OSError)


async def test_failed_job_is_logged_and_counted_although_nobody_waits(caplog) -> None:
    async def fail() -> None:
        raise ValueError("nonsense")

    before = app.TASK_FAILURES._value.get()
    await asyncio.wait([tasks.start_job("cleanup", fail())])
    assert "cleanup failed" in caplog.text and app.TASK_FAILURES._value.get() == before + 1


def test_no_service_starts_a_task_on_its_event_loop() -> None:
    """The linter bans `asyncio.create_task`, but cannot see the method of the same name."""
    root = Path(tasks.__file__).parents[1]
    pattern = re.compile(r"loop(\(\))?\)?\.create_task\(")
    files = [path for path in root.rglob("*.py") if pattern.search(path.read_text())]
    assert files == [Path(tasks.__file__)]


async def test_group_stops_a_task_that_missed_its_cancellation(monkeypatch, caplog):
    async def miss_once():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    monkeypatch.setattr(tasks, "STOPPING_SECONDS", 0.01)
    with pytest.raises(ExceptionGroup):
        async with tasks.IsolatingTaskGroup() as group:
            group.create_task(miss_once(), name="eviction")
            await asyncio.sleep(0)
            raise LookupError
    assert "eviction has not stopped" in caplog.text
