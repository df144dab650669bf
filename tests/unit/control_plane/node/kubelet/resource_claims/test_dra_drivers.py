"""The cluster's records of DRA devices are deleted when the drivers that published them are gone."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.resource_claims.manager import ClaimManager
from control_plane.node.kubelet.volumes.csi.registration import RegistrationFailed


class Api:
    def __init__(self) -> None:
        self.deleted: list[str] = []

    async def delete_collection(self, _: object, *, field_selector: str) -> None:
        self.deleted.append(field_selector)


async def wait_for_deletions(clock: FakeClock, api: Api, count: int, max_steps: int = 50) -> None:
    """Polls, because socket connections need event loop iterations that the fake clock does not track."""
    for _ in range(max_steps):
        if len(api.deleted) >= count:
            return
        await clock.advance(5)


async def test_resource_slices_of_unresponsive_drivers_are_deleted(tmp_path: Path) -> None:
    api, clock = Api(), FakeClock()
    api_client: Any = api
    manager = ClaimManager(api_client, clock, str(tmp_path), "n", lambda _: None)
    running = asyncio.create_task(manager.run())
    await wait_for_deletions(clock, api, 1)
    assert api.deleted == ["spec.nodeName=n"]
    server = await asyncio.start_unix_server(lambda _, writer: writer.close(), tmp_path / "alive")
    for name in ("alive", "dead"):
        await manager.register(name, str(tmp_path / name), ["v1beta1.DRAPlugin"])
    await wait_for_deletions(clock, api, 2)
    await clock.advance(100)
    running.cancel()
    server.close()
    assert api.deleted[1:] == ["spec.nodeName=n,spec.driver=dead"]


async def test_resource_slices_are_not_deleted_again_if_they_are_not_served(tmp_path: Path) -> None:
    class OlderApi(Api):
        async def delete_collection(self, _: object, *, field_selector: str) -> None:
            self.deleted.append(field_selector)
            raise StatusError(404, "", "404 page not found")

    api: Any = OlderApi()
    clock = FakeClock()
    running = asyncio.create_task(ClaimManager(api, clock, str(tmp_path), "n", lambda _: None).run())
    await wait_for_deletions(clock, api, 2)
    running.cancel()
    assert api.deleted == ["spec.nodeName=n"]


async def test_dra_driver_with_unknown_api_version_is_rejected(tmp_path: Path) -> None:
    manager = ClaimManager(None, FakeClock(), str(tmp_path), "n", lambda _: None)
    with pytest.raises(RegistrationFailed, match=r"only v1\.DRAPlugin and v1beta1\.DRAPlugin are"):
        await manager.register("d", "/s", ["v1alpha4.DRAPlugin"])
