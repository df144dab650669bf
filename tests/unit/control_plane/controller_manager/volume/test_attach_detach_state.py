"""The attach/detach controller tracks disks by their unique names, whatever happens to their PVs."""

import pytest

from control_plane.api import errors
from control_plane.api.resources import EVENTS, NODES, PODS, VOLUME_ATTACHMENTS
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS as PVCS
from control_plane.api.resources import PERSISTENT_VOLUMES as PVS
from control_plane.client import paused_namespaces
from control_plane.controller_manager.volume.attach_detach import AttachDetachController
from tests.unit.control_plane.client.fake_server import unavailable_error
from tests.unit.control_plane.controller_manager.world import World
from tests.unit.control_plane.reference_cycles import no_garbage_of

CSI = {"csi": {"driver": "example.com", "volumeHandle": "h"}}
ISCSI = {"iscsi": {"targetPortal": "192.0.2.1", "iqn": "iqn.2026-01.test:a", "lun": 0}}
CSI_NAME = "kubernetes.io/csi/example.com^h"
ISCSI_NAME = "kubernetes.io/iscsi/192.0.2.1:iqn.2026-01.test:a:0"
both_plugins = pytest.mark.parametrize(
    ("source", "name"), [pytest.param(CSI, CSI_NAME, id="csi"), pytest.param(ISCSI, ISCSI_NAME, id="iscsi")]
)


class Storage(World):
    """Two nodes, and an attacher that acts in ``settle``."""

    def __init__(self):
        super().__init__()
        for name in ("n1", "n2"):
            self.add_node(name)

    def add_node(self, name):
        annotations = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
        status = {"conditions": [{"type": "Ready", "status": "True"}]}
        self.store(NODES, {"metadata": {"name": name, "annotations": annotations}, "status": status})

    def add_volume(self, source, name="v", phase="Bound", mode="ReadWriteOnce"):
        meta = {"namespace": "ns", "name": name, "uid": f"uid-{name}"}
        self.store(PVCS, {"metadata": meta, "spec": {"volumeName": name}, "status": {"phase": phase}})
        self.store(
            PVS, {"metadata": {"name": name}, "spec": {"claimRef": meta, "accessModes": [mode], **source}}
        )

    def add_pod(self, node, claim="v", source=None, phase="Pending"):
        volume = {"name": "data", **(source or {"persistentVolumeClaim": {"claimName": claim}})}
        spec = {"nodeName": node, "volumes": [volume]}
        meta = {"namespace": "ns", "name": f"on-{node}"}
        self.store(PODS, {"metadata": meta, "spec": spec, "status": {"phase": phase}})

    async def settle(self, seconds=0):
        await self.clock.advance(seconds)
        for attachment in self.all(VOLUME_ATTACHMENTS):
            if "status" not in attachment:
                self.store(VOLUME_ATTACHMENTS, {**attachment, "status": {"attached": True}})
        await self.clock.advance(0)

    async def set_status(self, node, **status):
        await self.patch(NODES, node, {"status": status})
        await self.settle()

    def attached(self):
        return {
            node["metadata"]["name"]: [entry["name"] for entry in node["status"]["volumesAttached"]]
            for node in self.all(NODES)
            if node["status"].get("volumesAttached")
        }

    def restarted(self):
        """The same objects, for a controller that remembers nothing."""
        other = Storage()
        other.objects, other.version = self.objects, self.version
        return other

    async def start_rolling_update(self, source, name):
        """Leaves the disk mounted on n1 without a pod, and a pod waiting for it on n2."""
        self.add_volume(source)
        self.add_pod("n1")
        await self.settle()
        await self.set_status("n1", volumesInUse=[name])
        self.add_pod("n2")
        self.remove(PODS, "on-n1", "ns")
        await self.settle()


@both_plugins
async def test_read_write_once_disk_moves_only_after_it_is_unmounted(source, name):
    world = Storage()
    async with world.running(AttachDetachController):
        await world.start_rolling_update(source, name)
        await world.settle(3600)
        assert world.attached() == {"n1": [name]}
        assert "FailedAttachVolume" in world.events()
        await world.set_status("n1", volumesInUse=None)
        assert world.attached() == {"n2": [name]}


@both_plugins
async def test_restarted_controller_recovers_a_mounted_disk(source, name):
    world = Storage()
    async with world.running(AttachDetachController):
        await world.start_rolling_update(source, name)
    world = world.restarted()
    async with world.running(AttachDetachController):
        await world.settle(3600)
        assert world.attached() == {"n1": [name]}
        await world.set_status("n1", volumesInUse=None)
        assert world.attached() == {"n2": [name]}


@both_plugins
@pytest.mark.parametrize("failure", ["unreachable", "deleted", "out-of-service"])
async def test_disk_is_force_detached_from_a_failed_node(source, name, failure):
    world = Storage()
    async with world.running(AttachDetachController):
        await world.start_rolling_update(source, name)
        if failure == "deleted":
            world.remove(NODES, "n1", "")
        else:
            await world.set_status("n1", conditions=[{"type": "Ready", "status": "Unknown"}])
        await world.settle(300)
        assert "n2" not in world.attached()
        if failure == "out-of-service":
            taint = {"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}
            await world.patch(NODES, "n1", {"spec": {"taints": [taint]}})
        await world.settle(0 if failure == "out-of-service" else 80)
        assert world.attached() == {"n2": [name]}


@both_plugins
async def test_two_pvs_of_one_disk_are_attached_to_one_node(source, name):
    world = Storage()
    for volume, node in ("a", "n1"), ("b", "n2"):
        world.add_volume(source, volume)
        world.add_pod(node, volume, phase="Running" if node == "n2" else "Pending")
    async with world.running(AttachDetachController):
        await world.settle()
        assert world.attached() == {"n2": [name]}


@both_plugins
async def test_disk_stays_attached_when_its_pv_is_deleted_by_force(source, name):
    world = Storage()
    world.add_volume(source)
    world.add_pod("n1")
    async with world.running(AttachDetachController):
        await world.settle()
        world.remove(PVS, "v", "")
        await world.settle(3600)
        assert world.attached() == {"n1": [name]}
        await world.set_status("n1", volumesInUse=[name])
    world = world.restarted()
    async with world.running(AttachDetachController):
        await world.settle(3600)
        assert world.attached() == {"n1": [name]}
        world.remove(PODS, "on-n1", "ns")
        await world.set_status("n1", volumesInUse=None)
        assert (world.attached(), world.all(VOLUME_ATTACHMENTS)) == ({}, [])


@both_plugins
async def test_recreated_node_gets_its_attached_volumes_back(source, name):
    world = Storage()
    world.add_volume(source)
    world.add_pod("n1")
    async with world.running(AttachDetachController):
        await world.settle()
        world.remove(NODES, "n1", "")
        world.add_node("n1")
        await world.settle()
        assert world.attached() == {"n1": [name]}


@pytest.mark.parametrize("inline", [None, ISCSI])
async def test_inline_and_read_only_many_iscsi_disks_are_attached_to_every_node(inline):
    world = Storage()
    world.add_volume(ISCSI, mode="ReadOnlyMany")
    world.add_pod("n1", source=inline)
    world.add_pod("n2", source=inline)
    async with world.running(AttachDetachController):
        assert world.attached() == {"n1": [ISCSI_NAME], "n2": [ISCSI_NAME]}
        assert not world.all(VOLUME_ATTACHMENTS)


async def test_volume_is_attached_only_once_its_pvc_is_bound():
    world = Storage()
    world.add_volume(CSI, phase="Pending")
    world.add_pod("n1")
    async with world.running(AttachDetachController):
        assert not world.all(VOLUME_ATTACHMENTS)
        await world.change(PVCS, "v", {"status": {"phase": "Bound"}})
        assert world.all(VOLUME_ATTACHMENTS)


async def test_disk_does_not_move_while_the_old_node_status_cannot_be_written():
    def fail(request):
        if request == "patch nodes":
            raise errors.internal_error("etcd is down")

    world = Storage()
    world.add_volume(ISCSI)
    world.add_pod("n1")
    async with world.running(AttachDetachController):
        world.fail = fail
        world.add_pod("n2")
        world.remove(PODS, "on-n1", "ns")
        await world.settle(5)
        assert world.events().count("SuccessfulAttachVolume") == 1
        world.fail = lambda request: None
        await world.settle(60)
        assert world.attached() == {"n2": [ISCSI_NAME]}


async def test_missing_attacher_is_reported_after_two_minutes():
    world = Storage()
    world.add_volume(CSI)
    world.add_pod("n1")
    async with world.running(AttachDetachController):
        await world.clock.advance(119)
        assert not world.events()
        await world.clock.advance(2)
        (event,) = world.all(EVENTS)
        assert "timed out waiting for external-attacher of example.com CSI driver" in event["message"]


@pytest.mark.parametrize("source", [CSI, ISCSI, None], ids=["csi", "iscsi", "inline"])
async def test_disk_of_a_paused_namespace_stays_attached(source, monkeypatch):
    world = Storage()
    async with world.running(AttachDetachController):
        if source:
            world.add_volume(source)
        world.add_pod("n1", source=None if source else ISCSI)
        await world.settle()
        attached = world.attached()
        assert list(attached) == ["n1"]
    monkeypatch.setitem(paused_namespaces.reasons, "ns", "for a test")
    world = world.restarted()
    async with world.running(AttachDetachController):
        await world.set_status("n1", conditions=[{"type": "Ready", "status": "Unknown"}])
        await world.settle(3600)
        assert world.attached() == attached


@both_plugins
async def test_disk_moves_while_another_namespace_is_paused(source, name, monkeypatch):
    monkeypatch.setitem(paused_namespaces.reasons, "other", "for a test")
    world = Storage()
    async with world.running(AttachDetachController):
        await world.start_rolling_update(source, name)
        await world.set_status("n1", volumesInUse=None)
        assert world.attached() == {"n2": [name]}


async def test_failed_volume_attachment_leaves_no_cycle(caplog):
    caplog.set_level("ERROR")  # Captured records would keep the errors reachable.
    world, failed_verbs = Storage(), []

    def fail(verb: str) -> None:
        failed_verbs.append(verb)
        raise unavailable_error()

    async with world.running(AttachDetachController):
        world.fail = fail
        with no_garbage_of(Exception):
            world.add_volume(CSI)
            world.add_pod("n1")
            await world.clock.advance(1)
        world.fail = lambda _: None
    assert "create volumeattachments" in failed_verbs


async def test_unused_node_locks_are_not_kept():
    world = Storage()
    controller = AttachDetachController(world.context)
    async with world.running(lambda _: controller):
        await world.start_rolling_update(CSI, CSI_NAME)
        assert world.attached() == {"n1": [CSI_NAME]}
        assert not controller._node_locks


async def test_pod_is_told_that_its_volume_attachment_is_being_deleted():
    world = Storage()
    async with world.running(AttachDetachController):
        world.add_volume(CSI)
        world.add_pod("n1")
        await world.settle()
        (attachment,) = world.all(VOLUME_ATTACHMENTS)
        metadata = {**attachment["metadata"], "deletionTimestamp": "2026-01-01T00:00:00Z"}
        world.store(VOLUME_ATTACHMENTS, {**attachment, "metadata": metadata})
        await world.settle()
    assert [event["message"] for event in world.all(EVENTS) if event["type"] == "Warning"] == [
        'AttachVolume.Attach failed for volume "v" : volume attachment is being deleted'
    ]
