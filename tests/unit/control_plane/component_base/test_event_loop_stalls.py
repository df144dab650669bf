"""The event loop monitor, with a clock that the test moves."""

import asyncio
import gc
import itertools
import threading
import time

import pytest
from prometheus_client import REGISTRY

from control_plane.component_base import stalls
from control_plane.component_base.garbage_collection import PauseLimiter


class Clocks:
    wall = cpu = 100.0

    def monitor(self) -> stalls.Monitor:
        return stalls.Monitor(lambda: self.wall, lambda: self.cpu)


def totals() -> list[float]:
    names = ("seconds_count", "seconds_sum", "cpu_seconds_sum")
    return [REGISTRY.get_sample_value(f"kubeforge_event_loop_stall_{name}") or 0 for name in names]


async def test_event_loop_stall_is_recorded_in_wall_and_cpu_time_metrics(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clocks, before = Clocks(), totals()
    monitor = clocks.monitor()
    clocks.wall += monitor.record_heartbeat()
    clocks.wall += monitor.record_heartbeat() + 0.1
    clocks.cpu += 0.03
    monitor.record_heartbeat()
    assert [new - old for new, old in zip(totals(), before, strict=True)] == pytest.approx([1, 0.1, 0.03])
    assert not caplog.records


async def test_long_event_loop_stall_is_logged_with_running_request(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    clocks = Clocks()
    monitor = clocks.monitor()
    monkeypatch.setitem(stalls.requests, asyncio.current_task(), "GET '/api/v1/pods' user='noisy'")
    clocks.wall += monitor.record_heartbeat() + 2
    watchdog = threading.Thread(target=monitor.capture_stall_cause)
    watchdog.start()
    watchdog.join()
    monitor.record_heartbeat()
    assert "stalled for 2.000 s (0.000 s of CPU): GET '/api/v1/pods' user='noisy' at " in caplog.text


async def test_event_loop_monitor_wakes_a_quiet_service_less_often_until_it_has_work() -> None:
    clocks = Clocks()
    monitor = clocks.monitor()

    def interval_after(seconds: float, cpu_share: float) -> float:
        end = clocks.wall + seconds
        while clocks.wall < end:
            interval = monitor.record_heartbeat()
            clocks.wall += interval
            clocks.cpu += interval * cpu_share
        return interval

    assert interval_after(5, 0.005) == 0.1
    assert interval_after(20, 0.005) == 0.5
    assert interval_after(1, 0.5) == 0.01
    assert interval_after(1, 0.005) == 0.1
    assert interval_after(60, 0.05) == 0.1


@pytest.mark.parametrize(("cpu_seconds", "lines"), [(0.1, 4), (1.9, 59)], ids=["overloaded machine", "busy"])
async def test_stalls_with_little_cpu_time_are_logged_less_often(
    caplog: pytest.LogCaptureFixture, cpu_seconds: float, lines: int
) -> None:
    clocks = Clocks()
    monitor = clocks.monitor()
    for _ in range(60):
        monitor.record_heartbeat()
        clocks.wall += 2
        clocks.cpu += cpu_seconds
    assert len(caplog.records) == lines


async def test_stall_with_little_cpu_time_does_not_hide_an_expensive_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clocks = Clocks()
    monitor = clocks.monitor()
    for cpu_seconds in (0.0, 0.3):
        clocks.wall += 2
        clocks.cpu += cpu_seconds
        monitor.record_heartbeat()
    assert "(0.300 s of CPU)" in caplog.records[1].getMessage()


async def test_unfinished_tasks_are_counted() -> None:
    release = asyncio.Event()
    with stalls.Monitor().monitor_loop():
        before = REGISTRY.get_sample_value("kubeforge_event_loop_tasks")
        async with asyncio.TaskGroup() as group:
            group.create_task(release.wait())
            assert REGISTRY.get_sample_value("kubeforge_event_loop_tasks") == before + 1
            release.set()
        assert REGISTRY.get_sample_value("kubeforge_event_loop_tasks") == before


@pytest.mark.parametrize(("seconds", "is_named"), [(0.05, False), (0.3, True)])
async def test_large_garbage_collection_is_named(
    caplog: pytest.LogCaptureFixture, seconds: float, is_named: bool
) -> None:
    clocks = Clocks()
    gc.collect(1)  # Python is then far from starting one of its own.
    monitor = clocks.monitor()
    with PauseLimiter(itertools.count(0, seconds).__next__).limit_pauses():
        gc.collect(0)
    clocks.wall, clocks.cpu = 101.0, 100.4
    monitor.record_heartbeat()
    assert ("CPU): a large garbage collection, and " in caplog.text) is is_named


async def test_quiet_service_notices_a_stall_without_its_timer(caplog, monkeypatch):
    monkeypatch.setattr(stalls, "_INTERVAL_WITH_ALARM", 3600)
    monitor = stalls.Monitor()
    monitor._is_quiet, monitor._cpu_clock, monitor._last_cpu_seconds = True, lambda: 0.0, 0.0
    heartbeats = asyncio.Queue()
    with monitor.monitor_loop(lambda: heartbeats.put_nowait(None)):
        heartbeats.get_nowait()
        while not monitor._stall_cause[1] or time.monotonic() < monitor._heartbeat_due_at + 0.3:
            assert time.monotonic() < monitor._last_heartbeat_at + 60
        await heartbeats.get()
    assert "test_quiet_service_notices_a_stall_without_its_timer" in caplog.text


async def test_quiet_service_notices_a_stall_that_holds_the_gil(monkeypatch):
    """The alarm's thread runs only afterwards, as with a garbage collection or a large JSON document."""
    monkeypatch.setattr(stalls, "_INTERVAL_WITH_ALARM", 3600)
    monitor = stalls.Monitor()
    monitor._is_quiet, monitor._cpu_clock, monitor._last_cpu_seconds = True, lambda: 0.0, 0.0
    heartbeats = asyncio.Queue()
    with monitor.monitor_loop(lambda: heartbeats.put_nowait(None)):
        heartbeats.get_nowait()
        await asyncio.sleep(0.05)
        stalled_before, started_at = totals()[1], time.thread_time()
        sum(range(50_000_000))
        cpu_seconds = time.thread_time() - started_at
        await heartbeats.get()
    assert totals()[1] - stalled_before > cpu_seconds / 2
