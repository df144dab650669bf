"""DRA drivers that are absent, or whose rolling update fails."""

import json
import os
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.devices import pod_resources
from control_plane.node.kubelet.resource_claims.driver import ClaimError, Driver
from control_plane.node.kubelet.resource_claims.health import Health
from control_plane.node.kubelet.resource_claims.manager import ClaimManager
from control_plane.node.kubelet.volumes.csi import registration
from tests.component.kubelet.claim_driver import NAME, ClaimDriver

POD = {
    "metadata": {"name": "p", "namespace": "d", "uid": "u"},
    "spec": {"resourceClaims": [{"name": "c", "resourceClaimName": "c"}], "containers": []},
}
CLAIM = {
    "metadata": {"name": "c", "namespace": "d", "uid": "claim"},
    "status": {
        "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}],
        "allocation": {"devices": {"results": [{"driver": NAME}]}},
    },
}


def claim_manager(root: Path) -> ClaimManager:
    async def get(*_: object) -> dict[str, Any]:
        return CLAIM

    api: Any = SimpleNamespace(get=get)
    return ClaimManager(api, FakeClock(), str(root), "n", print)


@pytest.mark.parametrize("registered", [False, True], ids=["never-registered", "dead-socket"])
async def test_dra_pod_is_released_if_its_driver_was_never_reached(tmp_path: Path, registered: bool) -> None:
    claims = claim_manager(tmp_path)
    if registered:
        await claims.register(NAME, str(tmp_path / "dead"), ["v1.DRAPlugin"])
    with pytest.raises(ClaimError, match=f"DRA driver {NAME}"):
        await claims.prepare(POD)
    await claims.release("u")
    assert not claims.pod_uids()


async def test_dra_pod_stuck_in_older_checkpoint_is_released(tmp_path: Path) -> None:
    claim = {"namespace": "d", "name": "c", "drivers": [NAME], "devices": None, "entries": {"u": ["c"]}}
    (tmp_path / "resource-claims.json").write_text(json.dumps({"claim": claim}))
    claims = claim_manager(tmp_path)
    await claims.release("u")
    assert not claims.pod_uids()


@pytest.fixture
async def node() -> AsyncIterator[Any]:
    """An old and a new instance of one driver, registered in that order."""
    with tempfile.TemporaryDirectory() as directory:  # short enough for socket paths
        root = Path(directory)
        claims, unused = claim_manager(root), Any
        clock = FakeClock()
        watcher = registration.Drivers(directory, unused, clock, lambda _: 0, {"DRAPlugin": claims})
        old, new = ClaimDriver(root), ClaimDriver(root)
        new._socket = new._socket.with_name("new.sock")
        new._registration = new._registration.with_name("new-reg.sock")
        for instance in (old, new):
            instance.start()
            await watcher.scan_sockets()
        yield SimpleNamespace(claims=claims, watcher=watcher, clock=clock, old=old, new=new)
        await claims.forget(NAME)
        old.stop()
        new.stop()


@pytest.mark.parametrize("noticed", [False, True])
@pytest.mark.parametrize(("gone", "left"), [("new", "old"), ("old", "new")])
async def test_surviving_dra_driver_instance_takes_over(
    node: Any, gone: str, left: str, noticed: bool
) -> None:
    await node.claims.prepare(POD)
    assert (node.old.calls, node.new.calls) == ([], [("prepare", "c")])
    getattr(node, gone).stop()
    if noticed:
        await node.watcher.scan_sockets()
    await node.claims.release("u")
    assert getattr(node, left).calls[-1] == ("unprepare", "c")


async def test_health_service_that_a_driver_does_not_implement_is_not_called_again(node: Any) -> None:
    driver = Driver(NAME, str(node.new._socket))
    driver.health_service = "v1alpha1.DRAResourceHealth"
    await Health(FakeClock(), lambda _: None).watch_reports(driver)
    assert not driver.health_service


async def test_partly_prepared_resource_claim_needs_its_driver_for_release(node: Any) -> None:
    node.new.error_message = "half done"
    with pytest.raises(ClaimError, match="half done"):
        await node.claims.prepare(POD)
    await node.claims.forget(NAME)
    with pytest.raises(ClaimError, match="is not registered"):
        await node.claims.release("u")


async def test_resource_claim_is_prepared_again_after_kubelet_restart(node: Any, tmp_path: Path) -> None:
    for _ in range(2):
        claims = claim_manager(tmp_path)
        await claims.register(NAME, str(node.new._socket), ["v1.DRAPlugin"])
        await claims.prepare(POD)
        await claims.prepare(POD)
        await claims.forget(NAME)
    assert node.new.calls == [("prepare", "c")] * 2


async def test_pod_with_a_sandbox_needs_no_driver_after_kubelet_restart(node: Any, tmp_path: Path) -> None:
    before = claim_manager(tmp_path)
    await before.register(NAME, str(node.new._socket), ["v1.DRAPlugin"])
    await before.prepare(POD)
    await before.forget(NAME)
    after = claim_manager(tmp_path)
    await after.prepare(POD, has_sandbox=True)
    with pytest.raises(ClaimError, match="is not registered"):
        await after.prepare(POD)  # A reboot has removed the sandbox, and perhaps what the driver set up.


async def test_recreated_resource_claim_waits_until_predecessor_is_unprepared(
    node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    await node.claims.prepare(POD)
    monkeypatch.setitem(CLAIM["metadata"], "uid", "recreated")
    monkeypatch.setitem(CLAIM["status"]["reservedFor"][0], "uid", "successor")
    successor = {**POD, "metadata": {**POD["metadata"], "uid": "successor"}}
    with pytest.raises(ClaimError, match="old ResourceClaim with same name c and different UID claim"):
        await node.claims.prepare(successor)
    await node.claims.release("u")
    await node.claims.prepare(successor)
    assert [call for call, _ in node.new.calls] == ["prepare", "unprepare", "prepare"]


async def test_plugin_registration_is_retried_if_the_plugin_missed_its_result(node: Any) -> None:
    node.old.stop()
    node.new.stop()
    await node.watcher.scan_sockets()
    node.new.registration_statuses.clear()
    node.new.fails_notifications = True
    node.new.start()
    await node.watcher.scan_sockets()
    with pytest.raises(ClaimError, match="is not registered"):
        await node.claims.prepare(POD)
    node.new.fails_notifications = False
    await node.clock.advance(1)
    await node.watcher.scan_sockets()
    assert [status.plugin_registered for status in node.new.registration_statuses] == [True]
    await node.claims.prepare(POD)


@pytest.mark.parametrize("share_id", ["share-1", None])
async def test_pod_resources_report_share_id_after_kubelet_restart(
    node: Any, tmp_path: Path, share_id: str | None
) -> None:
    node.new.share_id = share_id
    before = claim_manager(tmp_path)
    await before.register(NAME, str(node.new._socket), ["v1.DRAPlugin"])
    await before.prepare(POD)
    await before.forget(NAME)
    container = {"name": "app", "resources": {"claims": [{"name": "c", "request": "big"}]}}
    pod = {**POD, "spec": {**POD["spec"], "containers": [container]}}
    [(claim, devices)] = claim_manager(tmp_path).of_container(pod, "app")
    [device] = pod_resources._dynamic_resource_message(claim, devices).claim_resources
    assert (device.share_id if device.HasField("share_id") else None) == share_id


def write_upstream_checkpoint(root: Path, devices: list[dict[str, Any]] | None) -> Path:
    claim = {"ClaimUID": "claim", "ClaimName": "c", "Namespace": "d", "PodUIDs": {"u": {}, "deleted": {}}}
    data = {"ClaimInfoStateList": [{**claim, "DriverState": {NAME: {"Devices": devices}}}]}
    path = root / "dra_manager_state"
    path.write_text(json.dumps({"Data": json.dumps(data), "Checksum": 1}))
    os.utime(path, (1, 1))
    return path


async def test_resource_claims_are_imported_from_upstream_checkpoint(node: Any, tmp_path: Path) -> None:
    device = {"PoolName": "p", "DeviceName": "d", "ShareID": None, "RequestNames": None}
    write_upstream_checkpoint(tmp_path, [{**device, "CDIDeviceIDs": ["example.com/card=0"]}])
    claims = claim_manager(tmp_path)
    assert claims.pod_uids() == {"u", "deleted"}
    container = {"name": "main", "resources": {"claims": [{"name": "c"}]}}
    pod: Any = {**POD, "spec": {**POD["spec"], "containers": [container]}}
    await claims.prepare(pod, has_sandbox=True)
    assert claims.cdi_devices(pod, "main") == ("example.com/card=0",)
    await claims.register(NAME, str(node.new._socket), ["v1.DRAPlugin"])
    await claims.release("u")
    assert node.new.calls == []
    await claims.release("deleted")
    await claims.forget(NAME)
    assert node.new.calls == [("unprepare", "c")]
    assert not claim_manager(tmp_path).pod_uids()


async def test_resource_claim_that_upstream_had_not_prepared_needs_its_driver(tmp_path: Path) -> None:
    write_upstream_checkpoint(tmp_path, None)
    claims = claim_manager(tmp_path)
    assert claims.pod_uids() == {"u", "deleted"}
    with pytest.raises(ClaimError, match="is not registered"):
        await claims.prepare(POD, has_sandbox=True)
