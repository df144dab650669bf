"""Device plugins register in two ways, and declare which optional calls they want."""

import asyncio
import base64
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from control_plane.lib.clock import FakeClock, RealClock
from control_plane.node.kubelet.devices import pod_resources, run_options
from control_plane.node.kubelet.devices.default_placement import Placement
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.devices.plugin import PluginFailed
from control_plane.node.kubelet.devices.proto import device_plugin_pb2 as api
from control_plane.node.kubelet.volumes.csi.registration import RegistrationFailed
from tests.component.kubelet.device_plugin import RESOURCE, DevicePlugin

CONTAINER = {"name": "c", "resources": {"limits": {RESOURCE: "1"}}}
POD = {"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "spec": {"containers": [CONTAINER]}}


@pytest.mark.parametrize("watched", [False, True])
async def test_device_plugin_is_called_according_to_its_options(tmp_path: Path, watched: bool) -> None:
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
        assert manager.capacity_and_allocatable() == {RESOURCE: (2, 2)}
        assert await manager.admit(POD) is None
        assert (await manager.access(POD, "c")).environment == {"VISIBLE_CARDS": "card1"}
        assert plugin.calls == [("Allocate", ["card1"]), ("PreStartContainer", ["card1"])]
        if watched:
            changed.clear()
            await manager.forget(RESOURCE)
            await changed.wait()
            assert manager.capacity_and_allocatable() == {RESOURCE: (2, 0)}
    finally:
        plugin.stop()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_device_plugin_that_cannot_be_reached_is_told_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("control_plane.node.kubelet.devices.plugin._CONNECT_SECONDS", 0, raising=False)
    manager = DeviceManager(
        str(tmp_path), RealClock(), present=set, changed=lambda: None, touched=lambda _: None
    )
    with pytest.raises(RegistrationFailed, match="failed to dial device plugin"):
        await manager.register(RESOURCE, str(tmp_path / "missing.sock"), ["v1beta1"])


async def test_device_plugin_with_other_api_version_is_rejected(tmp_path: Path) -> None:
    manager = DeviceManager(
        str(tmp_path), RealClock(), present=set, changed=lambda: None, touched=lambda _: None
    )
    for name, version in ((RESOURCE, "v2"), ("card", "v1beta1")):
        with pytest.raises(RegistrationFailed):
            await manager.register(name, "/s", [version])


def manager_for(root: Path, boot_id: str = "") -> tuple[DeviceManager, asyncio.Event]:
    changed = asyncio.Event()
    manager = DeviceManager(
        str(root),
        RealClock(),
        present=lambda: {"u"},
        changed=changed.set,
        touched=lambda _: None,
        boot_id=boot_id,
    )
    return manager, changed


@contextlib.asynccontextmanager
async def run_with_plugin(root: Path, manager: DeviceManager, changed: asyncio.Event) -> AsyncIterator[None]:
    plugin = DevicePlugin(root / "device-plugins", {"card0": "Healthy", "card1": "Unhealthy"}, root)
    running = asyncio.create_task(manager.run())
    try:
        await asyncio.sleep(0)
        await manager.register(RESOURCE, plugin.serve(), ["v1beta1"])
        await changed.wait()
        yield
    finally:
        plugin.stop()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_older_device_plugin_keeps_serving_when_a_newer_instance_exits(tmp_path: Path) -> None:
    manager, changed = manager_for(tmp_path)
    async with run_with_plugin(tmp_path, manager, changed):
        newer = DevicePlugin(tmp_path, {"card0": "Healthy", "card1": "Unhealthy"}, tmp_path)
        changed.clear()
        try:
            await manager.register(RESOURCE, newer.serve(), ["v1beta1"])
            await changed.wait()
            changed.clear()
        finally:
            newer.stop()
        await changed.wait()
        assert manager.capacity_and_allocatable() == {RESOURCE: (2, 1)}
        assert await manager.admit(POD) is None


async def test_container_waits_for_device_plugin_after_reboot_but_not_restart(
    tmp_path: Path,
) -> None:
    manager, changed = manager_for(tmp_path, "first")
    async with run_with_plugin(tmp_path, manager, changed):
        assert await manager.admit(POD) is None
    with pytest.raises(PluginFailed, match="PreStartContainer"):
        await manager.access(POD, "c")
    assert (await manager_for(tmp_path, "first")[0].access(POD, "c")).environment
    manager, changed = manager_for(tmp_path, "second")
    with pytest.raises(PluginFailed, match="previously allocated devices are no longer healthy"):
        await manager.access(POD, "c")
    async with run_with_plugin(tmp_path, manager, changed):
        assert (await manager.access(POD, "c")).environment == {"VISIBLE_CARDS": "card0"}


async def test_pod_admitted_before_plugin_registration_gets_its_devices(tmp_path: Path) -> None:
    manager, changed = manager_for(tmp_path)
    assert await manager.admit(POD) is None
    async with run_with_plugin(tmp_path, manager, changed):
        assert (await manager.access(POD, "c")).environment == {"VISIBLE_CARDS": "card0"}


async def test_pod_resources_api_lists_only_healthy_devices_as_allocatable(tmp_path: Path) -> None:
    manager, changed = manager_for(tmp_path)
    server = pod_resources.PodResources(str(tmp_path), manager, None, Placement(manager), list)
    async with run_with_plugin(tmp_path, manager, changed):
        response = pod_resources.api.AllocatableResourcesResponse.FromString(
            await server._handle_get_allocatable(b"")
        )
    assert [list(entry.device_ids) for entry in response.devices] == [["card0"]]


async def test_device_allocations_are_imported_from_upstream_checkpoint(tmp_path: Path) -> None:
    response = api.ContainerAllocateResponse(envs={"VISIBLE_CARDS": "card0"}).SerializeToString()
    entry = {"PodUID": "u", "ContainerName": "c", "ResourceName": RESOURCE, "DeviceIDs": {"-1": ["card0"]}}
    entry["AllocResp"] = base64.b64encode(response).decode()
    data = {"PodDeviceEntries": [entry], "RegisteredDevices": {RESOURCE: ["card0"]}}
    (tmp_path / "device-plugins").mkdir()
    (tmp_path / "device-plugins/kubelet_internal_checkpoint").write_text(
        json.dumps({"Data": data, "Checksum": 1})
    )
    manager, _ = manager_for(tmp_path)
    assert manager.given("u")["c"][RESOURCE].devices == ("card0",)
    assert (await manager.access(POD, "c")).environment == {"VISIBLE_CARDS": "card0"}


def test_first_device_plugin_wins_conflicting_path_or_env_var() -> None:
    options = run_options.merge_allocate_responses(
        api.ContainerAllocateResponse(
            envs={"CARD": name},
            mounts=[{"container_path": "/lib", "host_path": name}],
            devices=[{"container_path": "/dev/control", "host_path": name}],
        )
        for name in ("first", "second")
    )
    assert options.environment == {"CARD": "first"}
    assert [entry.host_path for entry in (*options.mounts, *options.devices)] == ["first", "first"]


async def test_expired_device_resource_is_forgotten_once_it_is_published_as_zero_and_unused(
    tmp_path: Path,
) -> None:
    first, changed = manager_for(tmp_path)
    async with run_with_plugin(tmp_path, first, changed):
        assert await first.admit(POD) is None
    clock, pods = FakeClock(), {"u"}

    def start() -> DeviceManager:
        return DeviceManager(str(tmp_path), clock, present=lambda: pods, changed=print, touched=print)

    def is_known(published: str) -> bool:
        manager.forget_expired_resources({"status": {"capacity": {RESOURCE: published}}})
        return RESOURCE in manager.capacity_and_allocatable()

    manager = start()
    await clock.advance(300)
    assert is_known("0"), "a pod still holds a device"
    pods.clear()
    assert is_known("2"), "the Node would keep its capacity"
    assert not is_known("0")
    assert (manager.pod_device_health("u"), start().capacity_and_allocatable()) == ({}, {})
