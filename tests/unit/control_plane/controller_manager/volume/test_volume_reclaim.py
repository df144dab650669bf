"""Reclaim policies, and PVs that are replaced or released at awkward times."""

import shlex
import subprocess

import pytest

from control_plane.api import pvc_matching
from control_plane.api.meta import is_deleting
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS as PVCS
from control_plane.api.resources import PERSISTENT_VOLUMES as PVS
from control_plane.api.resources import PODS
from control_plane.client import paused_namespaces
from control_plane.controller_manager.volume import protection, recycler
from control_plane.controller_manager.volume.binder import VolumeBinder
from control_plane.controller_manager.volume.expander import VolumeExpander
from tests.unit.control_plane.controller_manager.world import World

REFERENCE = {"namespace": "ns", "name": "c", "uid": "u"}
NFS = {"nfs": {"server": "nas", "path": "/a"}}
DELETED = "2026-01-01T00:00:00Z"


def released_world(policy, source=NFS, annotations=None, status=None):
    world = World()
    spec = {"claimRef": REFERENCE, "capacity": {"storage": "20Gi"}, "persistentVolumeReclaimPolicy": policy}
    meta = {"name": "v", "annotations": {pvc_matching.BOUND_BY_CONTROLLER: "yes", **(annotations or {})}}
    world.store(PVS, {"metadata": meta, "spec": spec | source, "status": status or {"phase": "Bound"}})
    return world


def volume(world):
    return world.find(PVS, "v", "")


async def finish_recycler(world, phase):
    await world.patch(PODS, "recycler-for-v", {"status": {"phase": phase}}, "default")
    await world.clock.advance(0)
    assert is_deleting(world.find(PODS, "recycler-for-v", "default"))
    world.remove(PODS, "recycler-for-v", "default")
    await world.clock.advance(0)


@pytest.mark.parametrize("source", [NFS, {"hostPath": {"path": "/data"}}], ids=["nfs", "hostPath"])
async def test_recycled_pv_becomes_available_after_a_pod_has_emptied_it(source):
    world = released_world("Recycle", source)
    async with world.running(VolumeBinder):
        spec = world.find(PODS, "recycler-for-v", "default")["spec"]
        assert (spec["volumes"], spec["activeDeadlineSeconds"]) == ([{"name": "vol", **source}], 600)
        assert volume(world)["status"]["phase"] == "Released"
        await finish_recycler(world, "Succeeded")
        assert (volume(world)["status"]["phase"], volume(world)["spec"].get("claimRef")) == (
            "Available",
            None,
        )
        assert world.events() == ["VolumeRecycled"]


async def test_failed_recycling_is_reported_and_retried_later():
    world = released_world("Recycle")
    async with world.running(VolumeBinder):
        await finish_recycler(world, "Failed")
        assert (volume(world)["status"]["phase"], world.all(PODS)) == ("Failed", [])
        await world.clock.advance(16)
        await finish_recycler(world, "Succeeded")
        assert volume(world)["status"]["phase"] == "Available"


async def test_recycler_pod_of_someone_else_is_not_trusted():
    world = released_world("Recycle")
    meta = {"name": "recycler-for-v", "namespace": "default"}
    world.store(PODS, {"metadata": meta, "spec": {}, "status": {"phase": "Succeeded"}})
    async with world.running(VolumeBinder):
        assert volume(world)["status"]["phase"] == "Released"
        assert is_deleting(world.find(PODS, "recycler-for-v", "default"))


async def test_pv_is_not_recycled_while_a_pod_uses_it():
    world = released_world("Recycle")
    spec = {"nodeName": "n", "volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": "c"}}]}
    world.store(PODS, {"metadata": {"name": "user", "namespace": "ns"}, "spec": spec})
    async with world.running(VolumeBinder):
        assert world.names(PODS) == ["user"]
        await world.delete_and_settle(PODS, "user")
        await world.clock.advance(16)
        assert world.names(PODS) == ["recycler-for-v"]


async def test_pv_that_an_earlier_release_failed_to_recycle_keeps_its_data():
    status = {"phase": "Failed", "message": "No recycler plugin found for the volume!"}
    world = released_world("Recycle", status=status)
    async with world.running(VolumeBinder):
        await world.clock.advance(60)
        assert not world.all(PODS)


@pytest.mark.parametrize(
    ("provisioner", "message"),
    [
        ("", 'error getting deleter volume plugin for volume "v": no deletable volume plugin matched'),
        ("kubernetes.io/glusterfs", "no volume plugin matched name: kubernetes.io/glusterfs"),
        ("example.com/nfs", None),
    ],
)
async def test_pv_fails_if_nothing_can_delete_it(provisioner, message):
    world = released_world("Delete", annotations={"pv.kubernetes.io/provisioned-by": provisioner})
    async with world.running(VolumeBinder):
        assert volume(world)["status"].get("message") == message
        assert volume(world)["status"]["phase"] == ("Failed" if message else "Released")


@pytest.mark.parametrize("reference", [None, REFERENCE | {"name": "other"}], ids=["removed", "renamed"])
async def test_terminating_pvc_keeps_its_pv(reference):
    world = World()
    meta = REFERENCE | {"deletionTimestamp": DELETED, "annotations": {pvc_matching.BIND_COMPLETED: "yes"}}
    world.store(PVCS, {"metadata": meta, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}})
    world.store(PVS, {"metadata": {"name": "v"}, "spec": {"claimRef": reference}})
    async with world.running(VolumeBinder):
        assert REFERENCE.items() <= volume(world)["spec"]["claimRef"].items()


async def test_unfinished_expansion_is_reported_again_when_the_capacity_grows():
    world = World()
    spec = {"resources": {"requests": {"storage": "3Gi"}}}
    world.store(PVCS, {"metadata": REFERENCE, "spec": spec, "status": {"phase": "Pending"}})
    async with world.running(VolumeExpander):
        await world.change(PVCS, "c", {"status": {"phase": "Bound", "capacity": {"storage": "2Gi"}}})
        assert world.events() == ["ExternalExpanding"]


def test_terminating_pod_whose_containers_have_stopped_leaves_its_pvc_unused():
    pod = {
        "metadata": {"name": "p", "deletionTimestamp": DELETED},
        "spec": {"volumes": [{"name": "d", "persistentVolumeClaim": {"claimName": "c"}}]},
        "status": {"phase": "Running", "containerStatuses": [{"state": {"terminated": {}}}]},
    }
    assert not protection.references_pvc(pod, {"metadata": REFERENCE})


@pytest.mark.parametrize(
    "change",
    [{"persistentVolumeReclaimPolicy": "Retain"}, {"claimRef": None}],
    ids=["retained", "offered-again"],
)
async def test_recycler_pod_of_an_earlier_process_is_stopped_before_the_pv_is_reused(change):
    world = released_world("Recycle", status={"phase": "Released"})
    world.store(PODS, recycler.recycler_pod(volume(world)))
    await world.patch(PVS, "v", {"spec": change})
    async with world.running(VolumeBinder):
        assert is_deleting(world.find(PODS, "recycler-for-v", "default"))
        assert volume(world)["status"]["phase"] == "Released"
        world.remove(PODS, "recycler-for-v", "default")
        await world.clock.advance(0)
        assert volume(world)["status"]["phase"] == ("Available" if "claimRef" in change else "Released")


async def test_unrelated_pod_with_a_recycler_name_is_left_alone():
    world = released_world("Retain")
    meta = {"name": "recycler-for-v", "namespace": "default"}
    world.store(PODS, {"metadata": meta, "spec": {"containers": [{"name": "app"}]}})
    async with world.running(VolumeBinder):
        assert not is_deleting(world.find(PODS, "recycler-for-v", "default"))
        assert volume(world)["status"]["phase"] == "Released"


async def test_host_path_is_emptied_only_on_the_nodes_of_its_pv():
    terms = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]}
    world = released_world("Recycle", {"hostPath": {"path": "/data"}, "nodeAffinity": {"required": terms}})
    async with world.running(VolumeBinder):
        affinity = world.find(PODS, "recycler-for-v", "default")["spec"].get("affinity")
        assert affinity == {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}


@pytest.mark.parametrize("namespace", ["ns", "default"])
async def test_pv_is_not_recycled_while_its_pods_or_the_recycler_pod_are_invisible(namespace, monkeypatch):
    monkeypatch.setitem(paused_namespaces.reasons, namespace, "for a test")
    world = released_world("Recycle")
    async with world.running(VolumeBinder):
        await world.clock.advance(60)
        assert (volume(world)["status"]["phase"], world.all(PODS)) == ("Released", [])


async def test_migrated_pv_is_left_to_its_csi_driver():
    world = released_world("Recycle", annotations={"pv.kubernetes.io/migrated-to": "example.com"})
    async with world.running(VolumeBinder):
        assert (volume(world)["status"]["phase"], world.all(PODS)) == ("Released", [])


def test_recycler_command_removes_every_name_and_follows_no_link(tmp_path):
    scrub, outside = tmp_path / "scrub", tmp_path / "outside"
    for directory in (scrub / ".hidden" / "a b", outside):
        directory.mkdir(parents=True)
    for path in (*(scrub / name for name in ("..x", "-rf", "a\nb", "*", ".hidden/a b/c")), outside / "kept"):
        path.touch()
    (scrub / "link").symlink_to(outside)
    (container,) = recycler.recycler_pod(volume(released_world("Recycle")))["spec"]["containers"]
    command = [part.replace("/scrub", shlex.quote(str(scrub))) for part in container["command"]]
    subprocess.run(command, cwd=scrub, check=True, timeout=60)
    assert (list(scrub.iterdir()), list(outside.iterdir())) == ([], [outside / "kept"])


@pytest.mark.parametrize(
    ("provisioner", "is_kept"), [("kubernetes.io/aws-ebs", True), ("example.com/nfs", False)]
)
async def test_migrated_to_annotation_is_removed_unless_the_provisioner_was_migrated(provisioner, is_kept):
    migrated = {"pv.kubernetes.io/migrated-to": "ebs.csi.aws.com"}
    world = released_world("Retain", annotations={**migrated, "pv.kubernetes.io/provisioned-by": provisioner})
    annotations = {**migrated, "volume.beta.kubernetes.io/storage-provisioner": provisioner}
    world.store(PVCS, {"metadata": {"namespace": "ns", "name": "d", "annotations": annotations}, "spec": {}})
    async with world.running(VolumeBinder):
        for obj in (volume(world), world.find(PVCS, "d")):
            assert (migrated.items() <= obj["metadata"]["annotations"].items()) is is_kept
