"""Snapshots are reconciled while their CRDs exist and no third-party snapshot controller runs."""

import json
from typing import Any

import pytest

from control_plane.api.data_sources import AS_SOURCE_FINALIZER, SNAPSHOT_CLASSES, SNAPSHOT_CONTENTS, SNAPSHOTS
from control_plane.api.errors import generic_not_found
from control_plane.api.meta import Object
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    SUBJECT_ACCESS_REVIEWS,
    GroupVersionResource,
)
from control_plane.client import paused_namespaces
from control_plane.controller_manager.snapshot.controller import SnapshotController
from tests.unit.control_plane.controller_manager.world import World

LOOK = 10


class SnapshotWorld(World):
    """``served``: the CRDs exist. ``trusted``: pods' ServiceAccounts may write snapshot contents."""

    served = False
    trusted = True

    async def raw(self, method: str, path: str, **_: Any) -> bytes:
        if not self.served:
            raise generic_not_found()
        kinds = (SNAPSHOTS, SNAPSHOT_CONTENTS, SNAPSHOT_CLASSES)
        return json.dumps(
            {"resources": [{"name": kind.resource, "kind": kind.kind} for kind in kinds]}
        ).encode()

    async def create(self, resource: GroupVersionResource, obj: Object, namespace: str = "") -> Object:
        if resource == SUBJECT_ACCESS_REVIEWS:
            return {"status": {"allowed": self.trusted}}
        return await super().create(resource, obj, namespace)

    async def create_snapshot(self, name: str) -> None:
        """A VolumeSnapshot of a bound PVC with this name."""
        claim = {
            "metadata": {"name": name, "namespace": "ns", "uid": name},
            "spec": {"volumeName": name},
            "status": {"phase": "Bound"},
        }
        self.store(PERSISTENT_VOLUME_CLAIMS, claim)
        volume = {
            "metadata": {"name": name, "namespace": ""},
            "spec": {"claimRef": {"uid": name}, "csi": {"driver": "x", "volumeHandle": name}},
        }
        self.store(PERSISTENT_VOLUMES, volume)
        spec = {"source": {"persistentVolumeClaimName": name}, "volumeSnapshotClassName": "k"}
        self.store(SNAPSHOTS, {"metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec})
        await self.clock.advance(LOOK)


async def test_snapshot_controller_is_idle_while_external_one_runs() -> None:
    world = SnapshotWorld()
    cls = {"metadata": {"name": "k", "namespace": ""}, "driver": "x", "deletionPolicy": "Delete"}
    world.store(SNAPSHOT_CLASSES, cls)
    async with world.running(SnapshotController):
        await world.create_snapshot("early")
        assert world.names(SNAPSHOT_CONTENTS) == []
        world.served = True
        await world.clock.advance(LOOK)
        assert world.names(SNAPSHOT_CONTENTS) == ["snapcontent-early"]

        image = "registry.k8s.io/sig-storage/snapshot-controller:v8.4.0"
        pod = {
            "metadata": {"name": "upstreams", "namespace": "ns"},
            "spec": {"containers": [{"image": image}]},
        }
        world.store(PODS, {**pod, "status": {"phase": "Running"}})
        await world.clock.advance(LOOK)
        await world.create_snapshot("theirs")
        assert world.names(SNAPSHOT_CONTENTS) == ["snapcontent-early"]

        # Anybody can run a pod with this image.
        world.trusted = False
        await world.clock.advance(LOOK)
        assert world.names(SNAPSHOT_CONTENTS) == ["snapcontent-early", "snapcontent-theirs"]


async def test_snapshot_in_a_paused_namespace_is_not_released_while_a_pvc_may_be_restored_from_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(paused_namespaces.reasons, "ns", "for a test")
    world = SnapshotWorld()
    world.served = True
    meta = {"name": "s", "namespace": "ns", "finalizers": [AS_SOURCE_FINALIZER]}
    spec = {"source": {"persistentVolumeClaimName": "c"}}
    world.store(SNAPSHOTS, {"metadata": {**meta, "deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec})
    async with world.running(SnapshotController):
        await world.clock.advance(LOOK)
        assert world.names(SNAPSHOTS) == ["s"]
        assert world.find(SNAPSHOTS, "s")["metadata"]["finalizers"] == [AS_SOURCE_FINALIZER]
