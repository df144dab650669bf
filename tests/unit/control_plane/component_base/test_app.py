"""The notifications that a service sends to systemd during startup."""

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane.component_base import app
from control_plane.lib.clock import FakeClock


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        yield listener


def read_notifications(listener: socket.socket) -> list[str]:
    """All notifications since the last call."""
    messages = []
    while True:
        try:
            messages.append(listener.recv(1000).decode())
        except BlockingIOError:
            return messages


async def test_systemd_start_timeout_is_extended_while_waiting_for_dependency(
    systemd: socket.socket,
) -> None:
    clock = FakeClock()
    async with app.extend_start_timeout(clock):
        await clock.settle()
        (first,) = read_notifications(systemd)
        name, _, microseconds = first.partition("=")
        assert name == "EXTEND_TIMEOUT_USEC"
        for _ in range(5):
            await clock.advance(int(microseconds) / 1_000_000 - 1)
            assert first in read_notifications(systemd), (
                "systemd ends a service that is silent for as long as it asked for"
            )
    await clock.advance(3600)
    assert read_notifications(systemd) == []


async def test_worker_that_swallows_cancellation_is_cancelled_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(app, "_STOPPING", 0.01)
    stop, cancellations = asyncio.Event(), 0

    async def ignore_cancellation() -> None:
        nonlocal cancellations
        while cancellations < 2:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                cancellations += 1

    stop.set()
    await app.run_until_stopped(stop, ("deaf", ignore_cancellation))
    assert cancellations == 2


async def test_task_inside_a_task_group_is_cancelled_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app, "_STOPPING", 0.01)
    stop, steps = asyncio.Event(), []

    async def miss_one_cancellation() -> None:
        stop.set()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.sleep(5)
        steps.append("kept working")

    async def run_group() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(miss_one_cancellation())

    await app.run_until_stopped(stop, ("group", run_group))
    assert not steps
