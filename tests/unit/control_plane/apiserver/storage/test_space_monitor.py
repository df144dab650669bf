"""A full datastore gets maintenance, and readiness reports that it is full."""

import asyncio

import pytest

from control_plane.apiserver.storage import space_monitor
from control_plane.apiserver.storage.interface import BackendUnavailable
from control_plane.lib.clock import FakeClock


class Backend:
    def __init__(self) -> None:
        self.results: list[str | Exception] = ["", "no room", BackendUnavailable("away")]
        self.results += ["no room"] * 3
        self.call_count = 0
        self.is_full = False

    def pop_out_of_space_flag(self) -> bool:
        return self.is_full

    async def reclaim_space(self) -> str:
        self.call_count += 1
        result = self.results.pop(0) if self.results else ""
        if isinstance(result, Exception):
            raise result
        return result


async def test_readiness_fails_while_datastore_is_full() -> None:
    backend, clock = Backend(), FakeClock()
    monitor = space_monitor.QuotaMonitor(backend, clock)  # type: ignore[arg-type]
    running = asyncio.create_task(monitor.run())
    await clock.advance(0)
    await monitor.check()
    await clock.advance(80)
    with pytest.raises(RuntimeError, match="no room"):
        await monitor.check()
    await clock.advance(60)
    await monitor.check()
    assert backend.call_count >= 5
    running.cancel()


@pytest.mark.parametrize("first", ["", BackendUnavailable("starting")])
async def test_rejected_write_or_unknown_state_triggers_early_space_check(first: str | Exception) -> None:
    """It may have filled up again right after the last check."""
    backend, clock = Backend(), FakeClock()
    backend.results = [first, ""]
    backend.is_full = not first
    monitor = space_monitor.QuotaMonitor(backend, clock)  # type: ignore[arg-type]
    running = asyncio.create_task(monitor.run())
    await clock.advance(15)
    assert backend.call_count == 2
    running.cancel()
