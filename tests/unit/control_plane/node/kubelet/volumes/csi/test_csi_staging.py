"""CSI driver calls when staging, unstaging or expansion fails.

Source: kubernetes test/e2e/storage/csimock (csi_node_stage_error_cases.go, csi_volume_expansion.go).
"""

import asyncio
from pathlib import Path
from typing import Any, cast
from unittest import mock

import msgspec
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.csi import client, cluster, expansion, layout, source, volumes
from control_plane.node.kubelet.volumes.manager import MountFailed
from control_plane.node.kubelet.volumes.payload import VolumeError

VOLUME = {
    "metadata": {"name": "pv"},
    "spec": {"capacity": {"storage": "2Gi"}, "csi": {"driver": "d.io", "volumeHandle": "h"}},
}
POD = {"metadata": {"name": "p", "namespace": "ns", "uid": "u-1"}, "spec": {}}
SOURCE = source.from_pv(VOLUME, read_only=False)
FINAL, TRANSIENT = Code.INVALID_ARGUMENT, Code.DEADLINE_EXCEEDED


class Driver:
    """Fails calls in the order of ``faults``. ``calls`` has the requests that it received."""

    def __init__(self, **failures: list[Code | None]) -> None:
        self.failures = failures
        self.calls: list[str] = []

    async def can(self, _: int) -> bool:
        return True

    def _record_call(self, method: str) -> None:
        self.calls.append(method)
        error_code = self.failures[method].pop(0) if self.failures.get(method) else None
        if error_code is not None:
            raise client.DriverError(RpcError(error_code, "fake"))

    async def stage(self, _: object) -> None:
        self._record_call("stage")

    async def unstage(self, _: str, __: str) -> None:
        self._record_call("unstage")

    async def publish(self, request: Any) -> None:
        if "publish" in self.failures:
            self._record_call("publish")
        Path(request.target_path).mkdir(exist_ok=True)

    async def unpublish(self, _: str, target: str) -> None:
        if "unpublish" in self.failures:
            self._record_call("unpublish")
        if Path(target).exists():
            Path(target).rmdir()


class Cluster:
    """A fake cluster whose drivers need no attachment, Secrets or tokens."""

    def cached_driver_policy(self, _: str) -> source.Policy:
        return source.Policy(attach_required=False)

    async def policy(self, name: str) -> source.Policy:
        return self.cached_driver_policy(name)

    async def secret(self, _: object) -> dict[str, str]:
        return {}

    async def pod_tokens(self, *_: object) -> dict[str, str]:
        return {}


class Node:
    def __init__(self, root: Path, driver: Driver) -> None:
        self.clock = FakeClock()
        self.driver = driver
        drivers: Any = self
        cluster: Any = Cluster()
        volume_layout = layout.Layout(str(root), "n")
        self.volumes = volumes.CsiVolumes(volume_layout, drivers, cluster, self.clock, lambda: None)

    async def get(self, _: str) -> Driver:
        return self.driver

    async def start(self, uid: str) -> bool:
        try:
            await self.volumes.mount({**POD, "metadata": {**POD["metadata"], "uid": uid}}, SOURCE)
        except VolumeError:
            return False
        return True


@pytest.mark.parametrize("fault", [FINAL, TRANSIENT])
async def test_csi_volume_is_staged_again_after_failed_unstage(tmp_path: Path, fault: Code) -> None:
    node = Node(tmp_path, Driver(unstage=[fault]))
    for uid in ("u-1", "u-2"):
        assert await node.start(uid)
        await node.volumes.unmount_pod(uid)
        await node.clock.advance(1)
    assert node.driver.calls == ["stage", "unstage", "stage", "unstage"]


@pytest.mark.parametrize(
    ("fault", "calls"), [(FINAL, ["stage"]), (TRANSIENT, ["stage", "unstage"])], ids=["final", "transient"]
)
async def test_volume_is_unstaged_only_if_stage_may_have_succeeded(
    tmp_path: Path, fault: Code, calls: list[str]
) -> None:
    node = Node(tmp_path, Driver(stage=[fault]))
    assert not await node.start("u-1")
    await node.volumes.unmount_pod("u-1")
    assert node.driver.calls == calls


class Api:
    """Stores one PVC."""

    def __init__(self, claim: dict[str, Any]) -> None:
        self.claim = claim

    async def get(self, *_: object) -> dict[str, Any]:
        return self.claim

    async def update_status(self, _: object, claim: dict[str, Any]) -> dict[str, Any]:
        self.claim = claim
        return claim


def pvc_requesting(size: str) -> dict[str, Any]:
    status = {
        "capacity": {"storage": "1Gi"},
        "allocatedResources": {"storage": "2Gi"},
        "allocatedResourceStatuses": {"storage": "NodeResizePending"},
    }
    spec = {"resources": {"requests": {"storage": size}}}
    return {"metadata": {"name": "c", "namespace": "ns"}, "spec": spec, "status": status}


class ExpandingVolume:
    def __init__(self, fault: Code) -> None:
        self.fault, self.calls = fault, 0
        self.api = Api(pvc_requesting("2Gi"))
        api_client: Any = self.api
        self.expander = expansion.Expander(api_client, FakeClock(), "n", lambda *_: None)
        self.target = expansion.Target("pv", "/pods/u-1/pv", asyncio.Lock(), self.grow)

    async def grow(self, _: str) -> bool:
        self.calls += 1
        raise client.DriverError(RpcError(self.fault, "fake"))

    async def sync(self) -> str:
        await self.expander.expand(POD, self.api.claim, VOLUME, self.target)
        return expansion.resize_status(self.api.claim)


async def test_smaller_request_after_final_expansion_error_marks_resize_infeasible() -> None:
    volume = ExpandingVolume(Code.INTERNAL)
    assert await volume.sync() == "NodeResizeInProgress"
    volume.api.claim["spec"]["resources"]["requests"]["storage"] = "1536Mi"
    assert await volume.sync() == "NodeResizeInfeasible"


async def test_offline_only_expansion_is_not_retried_until_next_mount() -> None:
    volume = ExpandingVolume(Code.FAILED_PRECONDITION)
    await volume.sync()
    await volume.sync()
    assert volume.calls == 1
    volume.expander.forget("u-1")
    await volume.sync()
    assert volume.calls == 2


async def test_node_expansion_not_required_annotation_skips_expansion() -> None:
    shared = {"metadata": {"annotations": {"volume.kubernetes.io/node-expansion-not-required": "true"}}}
    status = {"allocatedResources": {"storage": "2Gi"}}
    pvc = {**shared, "spec": {"accessModes": ["ReadWriteMany"]}, "status": status}
    assert not expansion.needs_node_expansion(pvc, VOLUME, "1Gi")


class Informer:
    """A fake informer for one kind. ``tell`` changes its contents."""

    def __init__(self, **objects: dict[str, Any]) -> None:
        self.lister = objects
        self._listeners: list[Any] = []

    def on_change(self, listener: Any) -> None:
        self._listeners.append(listener)

    def update_object(self, name: str, new: dict[str, Any]) -> None:
        self.lister[name] = new
        for listener in self._listeners:
            listener(new)


async def test_attach_wait_ends_when_csi_driver_needs_no_attachment() -> None:
    drivers: Any = Informer()
    unused: Any = None
    cluster_view = cluster.Cluster(unused, "n", cast(Any, Informer(n={"status": {}})), drivers, unused)
    waiting = asyncio.create_task(cluster_view.wait_for_attach("v", "d.io"))
    await FakeClock.settle()
    assert not waiting.done()
    drivers.update_object("d.io", {"spec": {"attachRequired": False}})
    assert await waiting is False
    status = {"volumesAttached": [{"name": "v"}], "volumesInUse": ["v"]}
    node: Any = Informer(n={"status": status})
    assert await cluster.Cluster(unused, "n", node, cast(Any, Informer()), unused).wait_for_attach(
        "v", "d.io"
    )


@pytest.mark.parametrize(("period", "code", "rejected"), [(10, 8, True), (10, 13, False), (0, 8, False)])
async def test_pod_is_rejected_when_csi_attach_limit_is_reached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, period: int, code: int, rejected: bool
) -> None:
    async def get(*_: object) -> dict[str, Any]:
        return {"status": {"attachError": {"errorCode": code}}}

    api, informer, drivers = mock.Mock(get=get), mock.Mock(wait_for_sync=mock.AsyncMock()), mock.Mock()
    informer.lister.get.return_value = {"spec": {"nodeAllocatableUpdatePeriodSeconds": period}}
    cluster_view = cluster.Cluster(api, "n", informer, informer, mock.Mock())
    csi_volumes = volumes.CsiVolumes(
        layout.Layout(str(tmp_path), "n"), drivers, cluster_view, FakeClock(), lambda: None
    )
    monkeypatch.setattr(volumes, "ATTACH_SECONDS", 0)
    with pytest.raises(volumes.AttachTimeout) as caught:
        await csi_volumes.mount(POD, SOURCE)
    assert MountFailed("v", caught.value).rejection_reason == (
        "VolumeAttachmentLimitExceeded" if rejected else ""
    )
    assert drivers.refresh_soon.called == rejected


BLOCK = source.from_pv({**VOLUME, "spec": {**VOLUME["spec"], "volumeMode": "Block"}}, read_only=False)


async def test_block_volume_is_unpublished_after_its_publish_call_timed_out(tmp_path: Path) -> None:
    node = Node(tmp_path, Driver(publish=[TRANSIENT], unpublish=[]))
    with pytest.raises(client.DriverError):
        await node.volumes.mount(POD, BLOCK)
    await node.volumes.unmount_pod("u-1")
    assert node.driver.calls == ["stage", "publish", "unpublish", "unstage"]


@pytest.mark.parametrize("volume", [SOURCE, BLOCK], ids=["filesystem", "block"])
async def test_csi_volume_is_unstaged_after_failed_publish_following_restart(
    tmp_path: Path, volume: source.Source
) -> None:
    await Node(tmp_path, Driver()).volumes.mount(POD, volume)
    node = Node(tmp_path, Driver(publish=[FINAL], unpublish=[]))
    node.volumes.reconstruct_volumes(["u-1"])
    with pytest.raises(client.DriverError):
        await node.volumes.mount(POD, volume)
    await node.volumes.unmount_pod("u-1")
    assert node.driver.calls == ["stage", "publish", "unpublish", "unstage"]


async def test_unpublish_failure_does_not_block_other_volumes(tmp_path: Path) -> None:
    node = Node(tmp_path, Driver(unpublish=[FINAL]))
    other_volume = {
        "metadata": {"name": "other"},
        "spec": {"csi": {"driver": "d.io", "volumeHandle": "other"}},
    }
    for volume in (SOURCE, source.from_pv(other_volume, read_only=False)):
        await node.volumes.mount(POD, volume)
    with pytest.raises(client.DriverError):
        await node.volumes.unmount_pod("u-1")
    assert node.driver.calls[2:] == ["unpublish", "unpublish", "unstage"]


@pytest.mark.parametrize("earlier_failures", [0, 1])
async def test_deleting_a_pod_waits_for_the_stage_call_before_unstaging(
    tmp_path: Path, earlier_failures: int
) -> None:
    started, formatted = asyncio.Event(), asyncio.Event()

    class Slow(Driver):
        async def stage(self, request: object) -> None:
            if len(self.calls) == earlier_failures:
                started.set()
                await formatted.wait()
            await super().stage(request)

    node = Node(tmp_path, Slow(stage=[TRANSIENT] * earlier_failures))
    for _ in range(earlier_failures):
        assert not await node.start("u-1")
    mounting = asyncio.create_task(node.start("u-1"))
    await started.wait()
    mounting.cancel()
    await node.clock.settle()
    formatted.set()
    await asyncio.wait([mounting])
    await node.volumes.unmount_pod("u-1")
    assert node.driver.calls == ["stage"] * (earlier_failures + 1) + ["unstage"]


async def test_slow_unstage_delays_neither_the_pod_nor_its_other_volumes(tmp_path, monkeypatch) -> None:
    may_finish, unstaged = asyncio.Event(), []

    class Slow(Driver):
        async def unstage(self, handle: str, _: str) -> None:
            if handle == "h":
                await may_finish.wait()
            unstaged.append(handle)

    monkeypatch.setattr(volumes, "_UNSTAGE_WAIT_SECONDS", 0, raising=False)
    node = Node(tmp_path, Slow())
    for volume in (SOURCE, msgspec.structs.replace(SOURCE, name="other", handle="other")):
        await node.volumes.mount(POD, volume)
    await asyncio.wait_for(node.volumes.unmount_pod("u-1"), 20)
    await node.clock.settle()
    assert (unstaged, list(node.volumes._volumes)) == (["other"], [SOURCE.unique_volume_name])
    may_finish.set()
    await node.clock.settle()
    assert not node.volumes._volumes


async def test_volume_is_not_unstaged_while_it_is_mounted_elsewhere(tmp_path, monkeypatch) -> None:
    node, references = Node(tmp_path, Driver()), ["/mnt/rescue"]
    monkeypatch.setattr(mounts, "other_mounts_of", lambda _: references, raising=False)
    assert await node.start("u-1")
    await node.volumes.unmount_pod("u-1")
    assert node.driver.calls == ["stage"]
    references.clear()
    await node.clock.advance(1)
    await node.volumes.clean_up_unused_volumes()
    assert node.driver.calls == ["stage", "unstage"]


async def test_second_pv_of_a_block_volume_is_published_from_where_it_was_staged(tmp_path: Path) -> None:
    node = Node(tmp_path, Driver())
    first = await node.volumes.mount(POD, BLOCK)
    second = await node.volumes.mount(POD, msgspec.structs.replace(BLOCK, name="twin"))
    assert (second.staging, node.driver.calls) == (first.staging, ["stage"])


async def test_failed_expansion_keeps_only_a_new_pod_from_starting() -> None:
    volume = ExpandingVolume(Code.INTERNAL)
    assert await volume.sync() == "NodeResizeInProgress"
    volume.target = msgspec.structs.replace(volume.target, is_first_mount=True)
    with pytest.raises(VolumeError) as caught:
        await volume.sync()
    assert str(MountFailed("pv", caught.value)).startswith(
        'MountVolume.Setup failed while expanding volume for volume "pv"'
    )
    volume.fault = Code.FAILED_PRECONDITION
    assert await volume.sync() == "NodeResizeInProgress"


@pytest.mark.parametrize(
    ("read_only", "sizes", "reason"), [(False, ["2Gi"], "Successful"), (True, [], "Failed")]
)
async def test_expansion_uses_the_allocated_size_and_skips_read_only_mounts(
    read_only: bool, sizes: list[str], reason: str
) -> None:
    grown, events, api = [], [], Api(pvc_requesting("2Gi"))

    async def grow(size: str) -> bool:
        grown.append(size)
        return True

    stale = {**VOLUME, "spec": {**VOLUME["spec"], "capacity": {"storage": "1Gi"}}}
    expander = expansion.Expander(api, FakeClock(), "n", lambda *event: events.append(event[2]))
    for _ in range(2):
        await expander.expand(
            POD, api.claim, stale, expansion.Target("pv", "/p", asyncio.Lock(), grow, read_only)
        )
    assert (grown, events) == (sizes, [f"FileSystemResize{reason}"] * 2)


def test_fs_group_applies_to_an_inline_volume_with_a_filesystem_type() -> None:
    typed, untyped = (
        source.from_inline_volume(POD, "v", {"driver": "d.io", "fsType": kind}) for kind in ("ext4", "")
    )
    assert [source.should_apply_fs_group(volume, source.Policy()) for volume in (typed, untyped)] == [
        True,
        False,
    ]
