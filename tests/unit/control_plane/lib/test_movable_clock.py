"""A real-time clock that can be moved forward."""

import asyncio

import pytest

from control_plane.lib.clock import MovableClock


async def test_advancing_clock_wakes_due_sleepers_in_order() -> None:
    clock, order = MovableClock(), []

    async def sleep(seconds: float) -> None:
        await clock.sleep(seconds)
        order.append(f"slept {seconds:.0f}")

    async def first() -> None:
        order.append("first")

    clock.on_advance = first
    before = clock.now()
    async with asyncio.TaskGroup() as group:
        late_sleeper = group.create_task(sleep(7200))
        group.create_task(sleep(5))
        await asyncio.sleep(0)
        await clock.advance(8)
        assert order == ["first", "slept 5"]
        late_sleeper.cancel()
    assert 8 <= (clock.now() - before).total_seconds() < 60


async def test_clock_cannot_be_advanced_backwards() -> None:
    with pytest.raises(ValueError, match="backwards"):
        await MovableClock().advance(-1)
