"""A watch that waits for its user's budget of unsent output loses no event when the server stops."""

import asyncio
import time
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.apiserver.endpoints import negotiation, watch, watch_output
from control_plane.apiserver.storage.interface import Entry, Event
from control_plane.apiserver.storage.watch import WatcherTooSlow


@pytest.mark.parametrize("has_overflowed", [False, True], ids=["event", "error"])
async def test_final_bookmark_does_not_skip_what_waits_for_the_budget(has_overflowed: bool) -> None:
    is_waiting = asyncio.Event()

    async def wait_for_budget() -> None:
        is_waiting.set()
        await asyncio.Event().wait()

    async def next_events(timeout: float) -> list[Event]:
        if has_overflowed:
            raise WatcherTooSlow(410, "Expired", "too slow")
        return [Event("ADDED", Entry("/registry/pods/a/p", "a", "p", 7, b"{}", {}, {}), None)]

    def fake(**members: Any) -> Any:
        return SimpleNamespace(**members)

    stream = fake(is_over_budget=True, wait_for_budget=wait_for_budget)
    form = negotiation.ResponseFormat(negotiation.JSON)
    frames = dict.fromkeys(("event_frame", "error_frame", "bookmark_frame"), lambda *_: [b"{}"])
    sender = watch._EventSender(
        fake(initial=[], send_initial_bookmark=False, matches=None, watch=fake(next=next_events, revision=7)),
        fake(response_format=form, **frames),
        watch_output.ChunkedOutput(fake(start=lambda *_: stream), form),
        time.monotonic() + 3600,
        True,
        fake(count_terminated_watch=lambda: None),
    )
    async with asyncio.TaskGroup() as group:
        task = group.create_task(sender.run())
        await is_waiting.wait()
        task.cancel()
    assert sender.final_bookmark_frames() == []
