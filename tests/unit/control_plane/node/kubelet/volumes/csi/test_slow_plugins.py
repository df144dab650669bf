"""A plugin or a volume that does not respond holds up no other."""

import asyncio
import socket
from types import SimpleNamespace
from unittest.mock import AsyncMock

from control_plane.lib import tasks
from control_plane.lib.clock import FakeClock, RealClock
from control_plane.node.kubelet.server import volume_stats
from control_plane.node.kubelet.volumes.csi import client, registration
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.manager import MountedVolume


async def test_hung_volume_does_not_hold_up_the_statistics_of_others(monkeypatch):
    measured = []

    async def usage(volume):
        measured.append(volume.path)
        if volume.path == "hung":
            await asyncio.Event().wait()
        return [csi.VolumeUsage(unit=csi.VolumeUsage.BYTES, used=len(measured))]

    monkeypatch.setattr(volume_stats, "_WAIT_SECONDS", 0.01, raising=False)
    mounted = {name: MountedVolume(path=name) for name in ("hung", "fast")}
    volumes = SimpleNamespace(mounted=lambda _: mounted, usage=usage)
    stats = volume_stats.VolumeStats(volumes, lambda: [{"metadata": {"uid": "p"}}], FakeClock())
    async with asyncio.timeout(10):
        await stats.collect_volume_stats()
        await stats.collect_volume_stats()
    assert [(entry["name"], entry["usedBytes"]) for entry in stats.pod_volume_stats("p")] == [("fast", 3)]
    assert measured == ["hung", "fast", "fast"]


async def test_hung_plugin_does_not_hold_up_the_registration_of_a_later_one(tmp_path, monkeypatch):
    entered = {"hung": asyncio.Event(), "later": asyncio.Event()}

    async def register(name, *_):
        entered[name].set()
        if name == "hung":
            await asyncio.Event().wait()

    def connect(path):
        name = path.rpartition("/")[2]
        info = SimpleNamespace(type="DRAPlugin", name=name, endpoint="", supported_versions=[])
        return AsyncMock(**{"get_info.return_value": info})

    monkeypatch.setattr(client, "Registration", connect)
    for constant in ("_SCAN_SECONDS", "_FIRST_SCAN_WAIT_SECONDS"):
        monkeypatch.setattr(registration, constant, 0.01)
    (tmp_path / "plugins_registry").mkdir()
    monkeypatch.chdir(tmp_path / "plugins_registry")  # A socket's path has to be short.
    handlers = {"DRAPlugin": SimpleNamespace(register=register)}
    drivers = registration.Drivers(str(tmp_path), AsyncMock(), RealClock(), lambda _: 0, handlers)
    running = asyncio.create_task(drivers.run())
    try:
        for name, event in entered.items():
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(name)
            await asyncio.wait_for(event.wait(), 10)
    finally:
        await tasks.stop(running)
