"""When a sync that waits for the controller's own writes may run again."""

import asyncio
from collections.abc import AsyncIterator
from typing import cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import PODS
from control_plane.client import rest
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.responses import Write, write_from_response
from control_plane.lib import tasks
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.client.fake_server import FakeServer

KEY = ObjectKey("ns", "p")
POD: Object = {"metadata": {"namespace": "ns", "name": "p", "uid": "u"}}


class Rig:
    """A controller of pods, whose first sync reports a write that the test chooses."""

    def __init__(self) -> None:
        self.server, self.clock = FakeServer(), FakeClock()
        self.informer: Informer[Object] = Informer(cast(rest.Client, self.server), PODS, clock=self.clock)
        self.controller: Controller[str] = Controller("test", self._reconcile, clock=self.clock)
        self.controller.own_writes.track(self.informer)
        self.syncs: list[str] = []

    async def _reconcile(self, key: str) -> None:
        observe = rest.write_observer.get()
        assert observe is not None
        if not self.syncs:
            observe(self._write)
        self.syncs.append(key)

    async def write_and_requeue(self, write: Write) -> None:
        self._write = write
        for key in ("writer", "writer", "other"):
            self.controller.enqueue(key)
            await self.clock.advance(0)
        assert self.syncs == ["writer", "other"]

    async def has_resumed_after(self, seconds: float) -> bool:
        await self.clock.advance(seconds)
        return self.syncs == ["writer", "other", "writer"]


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    new_rig = Rig()
    new_rig.server.store(PODS, POD)
    running = [asyncio.create_task(part.run()) for part in (new_rig.informer, new_rig.controller)]
    await new_rig.clock.advance(0)
    yield new_rig
    await tasks.stop(*running)


async def test_sync_resumes_when_the_watch_reaches_the_write(rig: Rig) -> None:
    await rig.write_and_requeue(Write(PODS, KEY, str(rig.server.version + 2)))
    rig.server.store(PODS, POD)
    assert not await rig.has_resumed_after(0)
    rig.server.store(PODS, POD)
    assert await rig.has_resumed_after(0)


@pytest.mark.parametrize("response", [POD, {"kind": "Status", "details": {"uid": "u"}}])
async def test_sync_waits_for_a_deletion_whose_response_has_no_new_version(
    rig: Rig, response: Object
) -> None:
    await rig.write_and_requeue(write_from_response(PODS, KEY, response, is_deletion=True))
    rig.server.remove(PODS, "p", "ns")
    assert await rig.has_resumed_after(0)


async def test_sync_resumes_after_a_relist_although_a_restore_has_lowered_the_versions(rig: Rig) -> None:
    await rig.write_and_requeue(Write(PODS, KEY, "900"))
    rig.server.send_event(StatusError(410, "Expired", "too old"))
    assert await rig.has_resumed_after(0)


async def test_sync_gives_up_on_a_write_that_a_working_watch_never_shows(rig: Rig) -> None:
    await rig.write_and_requeue(Write(PODS, KEY, "900"))
    assert not await rig.has_resumed_after(299)
    assert await rig.has_resumed_after(1)


async def test_filtered_informer_cannot_be_tracked(rig: Rig) -> None:
    with pytest.raises(ValueError, match="misses some writes"):
        rig.controller.own_writes.track(Informer(cast(rest.Client, rig.server), PODS, namespace="ns"))
