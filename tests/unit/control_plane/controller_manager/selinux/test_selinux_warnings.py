"""Pods that could not share a volume on an SELinux node get warnings about the conflict."""

from typing import Any

import pytest
from prometheus_client import REGISTRY, generate_latest

from control_plane.api.meta import ObjectKey
from control_plane.api.resources import (
    CSI_DRIVERS,
    EVENTS,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
)
from control_plane.controller_manager.selinux import conflicts
from control_plane.controller_manager.selinux.controller import SELinuxWarnings
from tests.unit.control_plane.controller_manager.world import World


@pytest.mark.parametrize(
    ("one", "other", "differ"),
    [
        (":::s0:c1", ":::s0:c1", False),
        ("u:r:t:s0:c1", ":::s0:c1", False),
        ("u:r:t:s0:c1", ":::s0:c2", True),
        ("u:r:t:s0", "u:r:other:s0", True),
        (":::s0:c1", "", True),
        ("", "", False),
    ],
)
def test_empty_selinux_label_parts_match_anything_except_level(one: str, other: str, differ: bool) -> None:
    assert conflicts.selinux_labels_conflict(one, other) is differ
    assert conflicts.selinux_labels_conflict(other, one) is differ


def test_conflict_message_hides_pods_of_other_namespaces() -> None:
    same_namespace = conflicts.Conflict("SELinuxLabel", ObjectKey("a", "x"), "l", ObjectKey("a", "y"), "m")
    assert same_namespace.message.startswith(
        'SELinuxLabel "l" conflicts with pod y that uses the same volume as this pod with SELinuxLabel "m".'
    )
    cross_namespace = same_namespace._replace(other=ObjectKey("b", "secret"))
    assert "secret" not in cross_namespace.message and '"m"' not in cross_namespace.message


class SharedVolumeWorld(World):
    """A node's pods that share one PVC. With ``supported``, its driver mounts with SELinux labels."""

    def __init__(self, *, supported: bool = True) -> None:
        super().__init__()
        claim = {"metadata": {"name": "data", "namespace": "ns", "uid": "u"}, "spec": {"volumeName": "pv"}}
        self.store(PERSISTENT_VOLUME_CLAIMS, claim)
        reference = {"namespace": "ns", "name": "data", "uid": "u"}
        spec = {"claimRef": reference, "csi": {"driver": "d.io", "volumeHandle": "h"}}
        self.store(PERSISTENT_VOLUMES, {"metadata": {"name": "pv", "namespace": ""}, "spec": spec})
        self.set_driver_selinux_mount(supported)

    def set_driver_selinux_mount(self, supported: bool) -> None:
        self.store(
            CSI_DRIVERS,
            {"metadata": {"name": "d.io", "namespace": ""}, "spec": {"seLinuxMount": supported}},
        )

    async def pod(self, name: str, level: str = "", phase: str = "Running", **context: Any) -> None:
        if level:
            context["seLinuxOptions"] = {"level": level}
        container = {"name": "c", "volumeMounts": [{"name": "v"}]}
        volume = {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}
        spec = {"securityContext": context, "containers": [container], "volumes": [volume]}
        meta = {"name": name, "namespace": "ns", "uid": name}
        self.store(PODS, {"metadata": meta, "spec": spec, "status": {"phase": phase}})
        await self.clock.advance(0)

    def event_reasons(self) -> list[tuple[str, str]]:
        return sorted((event["involvedObject"]["name"], event["reason"]) for event in self.all(EVENTS))


def conflict_metric_count() -> int:
    """The number of conflicts in the metrics."""
    return generate_latest(REGISTRY).count(b"selinux_volume_conflict{")


async def test_selinux_conflict_is_reported_for_both_pods_until_one_is_deleted() -> None:
    world = SharedVolumeWorld()
    async with world.running(SELinuxWarnings):
        await world.pod("a", "s0:c1")
        await world.pod("same", "s0:c1")
        assert world.event_reasons() == [] and conflict_metric_count() == 0
        await world.pod("b", "s0:c2")
        reason = "SELinuxLabelConflict"
        assert world.event_reasons() == [("a", reason), ("b", reason), ("b", reason), ("same", reason)]
        assert conflict_metric_count() == 4
        await world.pod("b", "s0:c2", phase="Succeeded")
        assert conflict_metric_count() == 0
        await world.pod("c", "s0:c1", seLinuxChangePolicy="Recursive")
        assert ("c", "SELinuxChangePolicyConflict") in world.event_reasons()
    assert conflict_metric_count() == 0


async def test_enabling_selinux_mount_on_driver_reports_conflicts() -> None:
    world = SharedVolumeWorld(supported=False)
    async with world.running(SELinuxWarnings):
        await world.pod("a", "s0:c1")
        await world.pod("b", "s0:c2")
        assert world.event_reasons() == []
        world.set_driver_selinux_mount(True)
        await world.clock.advance(0)
        assert {name for name, _ in world.event_reasons()} == {"a", "b"} and conflict_metric_count() == 2


async def test_pod_with_multiple_selinux_labels_gets_event() -> None:
    world = SharedVolumeWorld()
    async with world.running(SELinuxWarnings):
        containers = [
            {
                "name": level,
                "volumeMounts": [{"name": "v"}],
                "securityContext": {"seLinuxOptions": {"level": level}},
            }
            for level in ("s0:c1", "s0:c2")
        ]
        volume = {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}
        meta = {"name": "p", "namespace": "ns"}
        world.store(PODS, {"metadata": meta, "spec": {"containers": containers, "volumes": [volume]}})
        await world.clock.advance(0)
        assert world.event_reasons() == [("p", "MultipleSELinuxLabels")]
