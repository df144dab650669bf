"""Device plug-ins come by two ways, and say themselves what else they want to be asked."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from control_plane.lib.clock import RealClock
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.volumes.csi.registration import RegistrationFailed
from tests.component.kubelet.device_plugin import RESOURCE, DevicePlugin

CONTAINER = {"name": "c", "resources": {"limits": {RESOURCE: "1"}}}
POD = {"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "spec": {"containers": [CONTAINER]}}


@pytest.mark.parametrize("watched", [False, True])
async def test_a_plugin_is_asked_as_it_wants_to_be(tmp_path: Path, watched: bool) -> None:
    changed = asyncio.Event()
    manager = DeviceManager(
        str(tmp_path), RealClock(), present=set, changed=changed.set, touched=lambda _: None
    )
    plugin = DevicePlugin(tmp_path / "device-plugins", {"card0": "Healthy", "card1": "Healthy"}, tmp_path)
    running = asyncio.create_task(manager.run())
    try:
        await asyncio.sleep(0)
        if watched:
            await manager.register(RESOURCE, plugin.serve(), ["v1beta1"])
        else:
            await asyncio.to_thread(plugin.start)
        await changed.wait()
        assert manager.offered() == {RESOURCE: (2, 2)}
        assert await manager.admit(POD) is None
        assert (await manager.access(POD, "c")).environment == {"VISIBLE_CARDS": "card1"}
        assert plugin.calls == [("Allocate", ["card1"]), ("PreStartContainer", ["card1"])]
        if watched:
            changed.clear()
            await manager.forget(RESOURCE)
            await changed.wait()
            assert manager.offered() == {RESOURCE: (2, 0)}
    finally:
        plugin.stop()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_a_plugin_of_another_version_is_refused(tmp_path: Path) -> None:
    manager = DeviceManager(
        str(tmp_path), RealClock(), present=set, changed=lambda: None, touched=lambda _: None
    )
    for name, version in ((RESOURCE, "v2"), ("card", "v1beta1")):
        with pytest.raises(RegistrationFailed):
            await manager.register(name, "/s", [version])
