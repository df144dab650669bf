"""Where volumes are attached, when they may be detached, and what is reported on PVCs."""

from typing import Any

import pytest

from control_plane.api import default_classes
from control_plane.api.meta import Object
from control_plane.api.resources import (
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    VOLUME_ATTACHMENTS,
)
from control_plane.controller_manager.volume import attach_detach_rules, binder_updates
from control_plane.controller_manager.volume.attach_detach import AttachDetachController
from tests.support import builders
from tests.unit.control_plane.controller_manager.world import World

OUT_OF_SERVICE = {"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}


def pod(name: str, node: str = "n", namespace: str = "ns", **status: Any) -> Object:
    return builders.pod(name, namespace, deleting="containerStatuses" in status, nodeName=node, status=status)


def node(ready: bool, *taints: Object) -> Object:
    conditions = [{"type": "Ready", "status": str(ready)}]
    return {"metadata": {}, "spec": {"taints": taints}, "status": {"conditions": conditions}}


@pytest.mark.parametrize(
    ("one", "wanted"),
    [
        pytest.param(pod("p", phase="Running"), True, id="running"),
        pytest.param(pod("p", node="", phase="Pending"), False, id="not-scheduled"),
        pytest.param(pod("p", phase="Succeeded"), False, id="over"),
        pytest.param(pod("p", containerStatuses=[{"state": {"running": {}}}]), True, id="ending"),
        pytest.param(pod("p", containerStatuses=[{"state": {"terminated": {}}}]), False, id="ended"),
        pytest.param(pod("p", containerStatuses=[{"state": {}}]), True, id="nobody-knows"),
    ],
)
def test_only_running_pods_need_volume_attachments(one: Object, wanted: bool) -> None:
    assert bool(attach_detach_rules.pods_by_node([one], {"n": None})) is wanted


@pytest.mark.parametrize(
    ("where", "waited", "reason"),
    [
        pytest.param(node(True), 1e6, "", id="healthy-nodes-are-never-robbed"),
        pytest.param(node(False), 359, "", id="unhealthy-but-not-for-long"),
        pytest.param(node(False), 360, "timeout", id="unhealthy-for-six-minutes"),
        pytest.param(node(False, OUT_OF_SERVICE), 0, "out-of-service", id="declared-dead"),
        pytest.param(None, 0, "", id="deleted-its-machine-may-run"),
        pytest.param(None, 360, "timeout", id="deleted-long-ago"),
    ],
)
def test_in_use_volume_is_force_detached_only_from_dead_nodes(
    where: Object | None, waited: float, reason: str
) -> None:
    assert attach_detach_rules.force_detach_reason(where, waited) == reason
    assert attach_detach_rules.force_detach_reason(where, waited, after_timeout=False) == (
        reason if reason != "timeout" else ""
    )


def test_waiting_for_detach_message_names_pods_using_volume() -> None:
    start = 'Waiting for detach for volume "v" Volume is already '
    holders = [pod("near"), pod("far", namespace="other")]
    message = attach_detach_rules.multi_attach_message("v", pod("p"), holders)
    assert message == f"{start}used by pod(s) near and 1 pod(s) in different namespaces"
    assert attach_detach_rules.multi_attach_message("v", pod("p"), []).startswith(
        f"{start}exclusively attached"
    )


def test_bound_pvc_keeps_capacity_until_file_system_is_resized() -> None:
    volume: Object = {"spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"]}}
    pending_status = binder_updates.bound_claim_status({"status": {"phase": "Pending"}}, volume)
    assert pending_status["capacity"] == {"storage": "2Gi"}
    for text, size in (("1Gi", "1Gi"), ("much", "2Gi")):
        resized_volume = {
            **volume,
            "metadata": {"annotations": {"volume.alpha.kubernetes.io/pre-resize-capacity": text}},
        }
        assert binder_updates.bound_claim_status({}, resized_volume)["capacity"] == {"storage": size}
    growing = {"phase": "Bound", "capacity": {"storage": "1Gi"}}
    assert binder_updates.bound_claim_status({"status": growing}, volume)["capacity"] == {"storage": "1Gi"}


def test_newest_default_storage_class_is_selected() -> None:
    def storage_class(name: str, created: str, default: str) -> Object:
        annotations = {"storageclass.kubernetes.io/is-default-class": default}
        return {"metadata": {"name": name, "creationTimestamp": created, "annotations": annotations}}

    classes = [
        storage_class("old", "2026-01-01T00:00:00Z", "true"),
        storage_class("new", "2026-02-01T00:00:00Z", "true"),
        storage_class("other", "2026-03-01T00:00:00Z", "false"),
    ]
    assert default_classes.default_storage_class_name(classes) == "new"
    assert default_classes.default_storage_class_name(classes[2:]) == ""


async def test_single_node_volume_is_not_attached_to_two_nodes() -> None:
    world = World()
    managed = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
    for name in ("n1", "n2"):
        world.store(NODES, {"metadata": {"name": name, "annotations": managed}})
        volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]
        spec = {"nodeName": name, "volumes": volumes}
        world.store(PODS, {"metadata": {"name": f"on-{name}", "namespace": "ns"}, "spec": spec})
    world.store(
        PERSISTENT_VOLUME_CLAIMS,
        {
            "metadata": {"name": "c", "namespace": "ns", "uid": "u"},
            "spec": {"volumeName": "disk"},
            "status": {"phase": "Bound"},
        },
    )
    disk = {
        "csi": {"driver": "disks.example", "volumeHandle": "1"},
        "claimRef": {"namespace": "ns", "name": "c", "uid": "u"},
        "accessModes": ["ReadWriteOnce"],
    }
    world.store(PERSISTENT_VOLUMES, {"metadata": {"name": "disk"}, "spec": disk})
    async with world.running(AttachDetachController):
        assert len(world.names(VOLUME_ATTACHMENTS)) == 1
        assert world.events() == ["FailedAttachVolume"]
