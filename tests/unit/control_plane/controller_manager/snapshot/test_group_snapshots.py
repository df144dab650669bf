"""Volume group snapshots: one content object for the driver, and a VolumeSnapshot per volume."""

import json
from typing import Any

import pytest

from control_plane.api.data_sources import (
    AS_SOURCE_FINALIZER,
    CONTENT_BOUND_FINALIZER,
    SNAPSHOT_CONTENTS,
    SNAPSHOTS,
)
from control_plane.api.errors import generic_not_found
from control_plane.api.meta import Object, annotations_of, name_of
from control_plane.api.node_storage import DRIVER
from control_plane.api.resources import EVENTS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from control_plane.controller_manager.snapshot import group_rules, rules
from control_plane.controller_manager.snapshot.controller import SnapshotController
from control_plane.controller_manager.snapshot.group_rules import GROUP_CLASSES, GROUP_CONTENTS
from control_plane.controller_manager.snapshot.rules import GROUP_SNAPSHOTS
from tests.unit.control_plane.controller_manager.world import World

LOOK = 10
AGAIN = 15
SECRET = {
    "csi.storage.k8s.io/group-snapshotter-secret-name": "${volumegroupsnapshot.name}-key",
    "csi.storage.k8s.io/group-snapshotter-secret-namespace": "secrets",
}


class GroupWorld(World):
    """With ``served``, the group snapshot CRDs are installed too."""

    served = True

    async def raw(self, method: str, path: str, **_: Any) -> bytes:
        kind = "VolumeSnapshot"
        if path.startswith(f"/apis/{GROUP_SNAPSHOTS.group}"):
            kind = GROUP_SNAPSHOTS.kind
            if not self.served:
                raise generic_not_found()
        rows = [{"name": kind, "kind": f"{kind}{part}"} for part in ("", "Content", "Class")]
        return json.dumps({"resources": rows}).encode()

    def add_claim(self, name: str, driver: str = "x", **labels: str) -> None:
        """Adds a PVC that is bound to a volume with the handle ``h-<name>``."""
        meta = {"name": name, "namespace": "ns", "uid": name, "labels": labels}
        self.store(
            PERSISTENT_VOLUME_CLAIMS,
            {"metadata": meta, "spec": {"volumeName": name}, "status": {"phase": "Bound"}},
        )
        source = {"driver": driver, "volumeHandle": f"h-{name}"}
        reference = {"uid": name, "namespace": "ns", "name": name}
        spec = {"claimRef": reference, "csi": source, "volumeMode": "Filesystem"}
        self.store(PERSISTENT_VOLUMES, {"metadata": {"name": name, "namespace": ""}, "spec": spec})

    def add_class(self, name: str = "k", policy: str = "Delete", **fields: Any) -> None:
        meta = {"name": name, "namespace": "", **fields.pop("metadata", {})}
        snapshot_class = {"metadata": meta, "driver": "x", "deletionPolicy": policy, **fields}
        self.store(GROUP_CLASSES, snapshot_class)

    async def group(self, name: str = "g", source: Object | None = None, cls: str = "k") -> None:
        source = source or {"selector": {"matchLabels": {"app": "db"}}}
        spec = {"source": source, **({"volumeGroupSnapshotClassName": cls} if cls else {})}
        meta = {"name": name, "namespace": "ns", "uid": name}
        self.store(GROUP_SNAPSHOTS, {"metadata": meta, "spec": spec})
        await self.clock.advance(LOOK)

    def group_content(self, group: str = "g") -> Object:
        return self.find(GROUP_CONTENTS, f"groupsnapcontent-{group}", "")

    async def simulate_snapshot_taken(self, group: str = "g") -> None:
        """Acts as the driver's sidecar, which takes the snapshot."""
        handles = self.group_content(group)["spec"]["source"]["volumeHandles"]
        snapshot_infos = [
            {
                "volumeHandle": handle,
                "snapshotHandle": f"snap-{handle}",
                "creationTime": 1_700_000_000_000_000_000,
                "readyToUse": True,
                "restoreSize": 1 << 30,
            }
            for handle in handles
        ]
        status = {
            "volumeGroupSnapshotHandle": f"group-{group}",
            "readyToUse": True,
            "creationTime": "2023-11-14T22:13:20Z",
            "volumeSnapshotInfoList": snapshot_infos,
        }
        self.store(GROUP_CONTENTS, {**self.group_content(group), "status": status})
        await self.clock.advance(0)

    def error(self, group: str = "g") -> str:
        status = self.find(GROUP_SNAPSHOTS, group).get("status") or {}
        return str((status.get("error") or {}).get("message") or "")

    async def delete_group_snapshot(self, group: str = "g") -> None:
        await self.delete(GROUP_SNAPSHOTS, group, "ns")
        await self.clock.advance(0)

    async def simulate_sidecar_cleanup(self, content: Object) -> None:
        """Acts as the sidecar, which removes the finalizers of a content object that is being deleted."""
        resource = GROUP_CONTENTS if content["kind"] == GROUP_CONTENTS.kind else SNAPSHOT_CONTENTS
        assert content["metadata"]["deletionTimestamp"]
        await self.patch(resource, name_of(content), {"metadata": {"finalizers": None}})
        await self.clock.advance(0)


async def test_group_snapshot_creates_volume_snapshot_per_pvc() -> None:
    world = GroupWorld()
    world.add_class(parameters=SECRET)
    for name in ("b", "a"):
        world.add_claim(name, app="db")
    world.add_claim("other", app="web")
    async with world.running(SnapshotController):
        await world.group()
        content = world.group_content()
        assert content["spec"]["source"] == {"volumeHandles": ["h-a", "h-b"]}
        secret = {"name": "g-key", "namespace": "secrets"}
        prefix = "groupsnapshot.storage.kubernetes.io/deletion-secret-"
        assert annotations_of(content) == {f"{prefix}{key}": value for key, value in secret.items()}
        assert rules.finalizers(content) == [group_rules.CONTENT_BOUND_FINALIZER]
        group = world.find(GROUP_SNAPSHOTS, "g")
        assert group["status"] == {
            "boundVolumeGroupSnapshotContentName": "groupsnapcontent-g",
            "readyToUse": False,
        }
        assert rules.finalizers(group) == [group_rules.BOUND_FINALIZER] and world.names(SNAPSHOTS) == []

        await world.simulate_snapshot_taken()
        status = world.find(GROUP_SNAPSHOTS, "g")["status"]
        assert status["readyToUse"] and status["creationTime"] == "2023-11-14T22:13:20Z"
        members = {
            snapshot["spec"]["source"]["persistentVolumeClaimName"]: snapshot
            for snapshot in world.all(SNAPSHOTS)
        }
        assert sorted(members) == ["a", "b"]
        member = members["a"]
        assert member["status"] == {
            "boundVolumeSnapshotContentName": group_rules.member_name(group, "h-a", content=True),
            "creationTime": "2023-11-14T22:13:20Z",
            "readyToUse": True,
            "restoreSize": "1Gi",
            "volumeGroupSnapshotName": "g",
        }
        assert set(rules.finalizers(member)) == {
            rules.IN_GROUP_FINALIZER,
            AS_SOURCE_FINALIZER,
            rules.BOUND_FINALIZER,
        }
        data = world.find(SNAPSHOT_CONTENTS, member["status"]["boundVolumeSnapshotContentName"], "")
        assert data["spec"]["volumeSnapshotRef"]["uid"] == member["metadata"]["uid"]
        assert data["status"]["snapshotHandle"] == "snap-h-a"
        assert annotations_of(data) == {
            group_rules.GROUP_HANDLE_ANNOTATION: "group-g",
            "snapshot.storage.kubernetes.io/deletion-secret-name": "g-key",
            "snapshot.storage.kubernetes.io/deletion-secret-namespace": "secrets",
        }
        assert {"CreatingGroupSnapshot", "GroupSnapshotCreated", "GroupSnapshotReady"} <= set(world.events())


async def test_deleting_group_snapshot_deletes_member_snapshots() -> None:
    world = GroupWorld()
    world.add_class()
    world.add_claim("a", app="db")
    async with world.running(SnapshotController):
        await world.group()
        await world.simulate_snapshot_taken()
        (member,) = world.names(SNAPSHOTS)
        await world.delete(SNAPSHOTS, member, "ns")
        await world.clock.advance(0)
        assert "SnapshotDeletePending" in world.events()
        assert world.names(SNAPSHOTS) == [member]

        # A claim that begins with the member's data has the time that it needs.
        waits = {
            "metadata": {"name": "new", "namespace": "ns"},
            "spec": {"dataSource": {"apiGroup": SNAPSHOTS.group, "kind": SNAPSHOTS.kind, "name": member}},
            "status": {"phase": "Pending"},
        }
        world.store(PERSISTENT_VOLUME_CLAIMS, waits)
        await world.clock.advance(0)
        await world.delete_group_snapshot()
        assert "deletionTimestamp" not in world.group_content()["metadata"]
        await world.change(PERSISTENT_VOLUME_CLAIMS, "new", {"status": {"phase": "Bound"}})
        await world.clock.advance(AGAIN)
        content = world.group_content()
        assert annotations_of(content) == {group_rules.BEING_DELETED_ANNOTATION: "yes"}
        assert world.names(GROUP_SNAPSHOTS) == ["g"]

        await world.simulate_sidecar_cleanup(content)
        assert world.names(GROUP_SNAPSHOTS) == []
        (data,) = world.all(SNAPSHOT_CONTENTS)
        assert rules.BEING_DELETED_ANNOTATION in annotations_of(data) and rules.finalizers(data) == [
            CONTENT_BOUND_FINALIZER
        ]
        await world.simulate_sidecar_cleanup(data)
        assert world.names(SNAPSHOTS) == []


@pytest.mark.parametrize("is_orphaned", [False, True], ids=["owned-by-the-old-group", "orphaned"])
async def test_recreated_group_snapshot_does_not_own_the_members_of_its_predecessor(is_orphaned) -> None:
    world = GroupWorld()
    world.add_class()
    world.add_claim("a", app="db")
    async with world.running(SnapshotController):
        await world.group()
        await world.simulate_snapshot_taken()
        (member,) = world.names(SNAPSHOTS)
        spec = world.find(GROUP_SNAPSHOTS, "g")["spec"]
        await world.delete_and_settle(GROUP_SNAPSHOTS, "g")
        if is_orphaned:
            await world.change(SNAPSHOTS, member, {"metadata": {"ownerReferences": None}})
        meta = {"name": "g", "namespace": "ns", "uid": "later"}
        world.store(GROUP_SNAPSHOTS, {"metadata": meta, "spec": spec}, "ADDED")
        await world.clock.advance(LOOK)
        await world.delete_group_snapshot()
        assert "deletionTimestamp" in world.group_content("later")["metadata"]
        assert "deletionTimestamp" not in world.find(SNAPSHOTS, member)["metadata"]
        await world.delete(SNAPSHOTS, member, "ns")
        await world.clock.advance(0)
        assert "SnapshotDeletePending" not in world.events()


async def test_retain_policy_keeps_contents_after_group_snapshot_deletion() -> None:
    world = GroupWorld()
    world.add_class(policy="Retain")
    world.add_claim("a", app="db")
    async with world.running(SnapshotController):
        await world.group()
        await world.simulate_snapshot_taken()
        await world.delete_group_snapshot()
        assert world.names(GROUP_SNAPSHOTS) == [] and world.names(SNAPSHOTS) == []
        for content in (world.group_content(), *world.all(SNAPSHOT_CONTENTS)):
            assert "deletionTimestamp" not in content["metadata"]


async def test_pre_provisioned_group_snapshot_is_bound_with_its_members() -> None:
    world = GroupWorld()
    handles = {"volumeGroupSnapshotHandle": "there", "volumeSnapshotHandles": ["s1"]}
    reference = {"namespace": "ns", "name": "g"}
    spec = {"driver": "x", "deletionPolicy": "Retain", "source": {"groupSnapshotHandles": handles}}
    group_content = {"metadata": {"name": "c", "namespace": ""}, "spec": spec}
    spec["volumeGroupSnapshotRef"] = reference
    world.store(GROUP_CONTENTS, group_content)
    single = {"driver": "x", "deletionPolicy": "Retain", "source": {"snapshotHandle": "s1"}}
    single["volumeSnapshotRef"] = {"namespace": "ns", "name": "m"}
    member_status = {"volumeGroupSnapshotHandle": "there", "snapshotHandle": "s1", "readyToUse": True}
    world.store(
        SNAPSHOT_CONTENTS,
        {"metadata": {"name": "d", "namespace": ""}, "spec": single, "status": member_status},
    )
    async with world.running(SnapshotController):
        await world.group(source={"volumeGroupSnapshotContentName": "c"}, cls="")
        content = world.find(GROUP_CONTENTS, "c", "")
        assert content["spec"]["volumeGroupSnapshotRef"]["uid"] == "g"
        group_status = {"volumeGroupSnapshotHandle": "there", "readyToUse": True}
        world.store(GROUP_CONTENTS, {**content, "status": group_status})
        await world.clock.advance(0)
        assert world.find(GROUP_SNAPSHOTS, "g")["status"]["readyToUse"]
        source = {"volumeSnapshotContentName": "d"}
        world.store(SNAPSHOTS, {"metadata": {"name": "m", "namespace": "ns"}, "spec": {"source": source}})
        await world.clock.advance(0)
        member = world.find(SNAPSHOTS, "m")
        assert member["status"]["volumeGroupSnapshotName"] == "g" and member["status"]["readyToUse"]
        assert [entry["uid"] for entry in member["metadata"]["ownerReferences"]] == ["g"]


@pytest.mark.parametrize(
    ("claims", "classes", "reason", "told"),
    [
        pytest.param((), ("k",), "GroupSnapshotContentCreationFailed", "not applied to any PVC", id="none"),
        pytest.param(("y",), ("k",), "GroupSnapshotContentCreationFailed", "driver (y) mismatch", id="other"),
        pytest.param(("x",), (), "GetGroupSnapshotClassFailed", '"k" not found', id="no-class"),
        pytest.param(
            (DRIVER,),
            (DRIVER,),
            "GroupSnapshotContentCreationFailed",
            "takes snapshots of one volume at a time",
            id="disks-of-nodes",
        ),
    ],
)
async def test_group_snapshot_errors_are_reported_in_status(
    claims: tuple[str, ...], classes: tuple[str, ...], reason: str, told: str
) -> None:
    world = GroupWorld()
    for driver in claims:
        world.add_claim("a", driver, app="db")
    for snapshot_class in classes:
        world.add_class(driver=DRIVER if snapshot_class == DRIVER else "x")
    async with world.running(SnapshotController):
        await world.group()
        assert told in world.error()
        assert reason in world.events() and world.names(GROUP_CONTENTS) == []
        await world.delete_group_snapshot()
        assert world.names(GROUP_SNAPSHOTS) == []


async def test_group_snapshot_uses_default_class_and_match_expressions() -> None:
    world = GroupWorld()
    default = {"annotations": {"groupsnapshot.storage.kubernetes.io/is-default-class": "true"}}
    world.add_class("usual", metadata=default)
    world.add_class("others", metadata=default, driver="y")
    world.add_claim("a", tier="1")
    world.add_claim("b", tier="2")
    expression = {"key": "tier", "operator": "In", "values": ["2"]}
    async with world.running(SnapshotController):
        await world.group(source={"selector": {"matchExpressions": [expression]}}, cls="")
        assert world.find(GROUP_SNAPSHOTS, "g")["spec"]["volumeGroupSnapshotClassName"] == "usual"
        assert world.group_content()["spec"]["source"] == {"volumeHandles": ["h-b"]}


async def test_member_snapshots_are_deletable_after_group_crds_are_removed() -> None:
    """The group snapshot CRDs were deleted, and all group snapshots with them."""
    world = GroupWorld()
    world.served = False
    owner = {"apiVersion": GROUP_SNAPSHOTS.api_version, "kind": GROUP_SNAPSHOTS.kind, "name": "g", "uid": "g"}
    meta = {
        "name": "m",
        "namespace": "ns",
        "ownerReferences": [owner],
        "finalizers": [rules.IN_GROUP_FINALIZER],
    }
    world.store(SNAPSHOTS, {"metadata": meta, "spec": {"source": {"persistentVolumeClaimName": "a"}}})
    async with world.running(SnapshotController):
        await world.delete(SNAPSHOTS, "m", "ns")
        await world.clock.advance(0)
        assert world.names(SNAPSHOTS) == [] and world.names(EVENTS) == []


def test_group_snapshot_content_of_another_group_is_rejected() -> None:
    group = {"metadata": {"name": "g", "namespace": "ns", "uid": "g"}, "spec": {"source": {"selector": {}}}}
    content: Object = {
        "metadata": {"name": "c"},
        "spec": {
            "source": {"volumeHandles": ["h"]},
            "volumeGroupSnapshotRef": {"namespace": "ns", "name": "g", "uid": "old"},
        },
    }
    with pytest.raises(rules.SnapshotError) as raised:
        group_rules.check_content(group, content)
    assert raised.value.reason == "GroupSnapshotContentMisbound"
    content["spec"]["source"] = {"groupSnapshotHandles": {"volumeGroupSnapshotHandle": "h"}}
    with pytest.raises(rules.SnapshotError) as raised:
        group_rules.check_content(group, content)
    assert raised.value.reason == "GroupSnapshotContentMismatch"
