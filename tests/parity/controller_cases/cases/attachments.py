"""Attaching and detaching CSI volumes when the attacher or a node fails."""

import asyncio
import copy

from control_plane.api.meta import name_of
from tests.parity.controller_cases.case import owner_reference
from tests.parity.controller_cases.cases._volumes import (
    PVC,
    USES_PVC,
    create_bound_pvc,
    create_pv,
    csi,
    pvc_spec,
)
from tests.parity.controller_cases.suite import Suite

SUITE = Suite("attachdetach,persistentvolume-binder")
_MANAGED = {"annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}}
_KIND = "VolumeAttachment"


async def _create_volume(case):
    for node in ("a", "b"):
        await case.create("Node", case.scoped(node), _MANAGED)
    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": case.namespace}
    csi = {"driver": case.scoped("driver"), "volumeHandle": "disk"}
    await case.create(
        "PersistentVolume", case.scoped("pv"), spec={**spec, "capacity": {"storage": "1"}, "csi": csi}
    )
    spec |= {"resources": {"requests": {"storage": "1"}}, "volumeName": case.scoped("pv")}
    await case.settle()
    await case.create("PersistentVolumeClaim", "pvc", spec=spec)
    await case.wait_for("PersistentVolumeClaim", "pvc", "status.phase", "Bound")


async def _create_pod(case, node):
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "pvc"}}]
    await case.create_pod(f"on-{node}", volumes=volumes, nodeName=case.scoped(node))


async def _attach(case):
    """Returns the name of the VolumeAttachment, once the first node uses the volume."""
    await _create_volume(case)
    await _create_pod(case, "a")
    name = (await case.wait_until(lambda: case.names(_KIND), "a VolumeAttachment"))[0]
    await case.set_status(_KIND, name, attached=True)
    node = await case.wait_for("Node", case.scoped("a"), "status.volumesAttached")
    await case.set_status("Node", name_of(node), volumesInUse=[node["status"]["volumesAttached"][0]["name"]])
    await case.settle()
    return name


async def _note_state(case, name):
    await case.settle()
    case.note(f"{name} attachments", sorted(item["spec"]["nodeName"] for item in await case.list(_KIND)))
    case.note(name, [(item["status"].get("volumesAttached")) for item in await case.list("Node")])


@SUITE.case
async def error_of_the_attacher_is_reported_until_it_succeeds(case):
    await _create_volume(case)
    await _create_pod(case, "a")
    name = (await case.wait_until(lambda: case.names(_KIND), "a VolumeAttachment"))[0]
    await case.set_status(_KIND, name, attached=False, attachError={"message": "no free slot"})
    await case.wait_until(case.events, "an Event")
    await case.set_status(_KIND, name, attached=True, attachError=None)
    await case.wait_for("Node", case.scoped("a"), "status.volumesAttached")
    await _note_state(case, "attached")
    case.note("events", await case.events())


@SUITE.table(
    {
        "unmounted": ("status", {"status": {"volumesInUse": None}}),
        "out-of-service": (
            "",
            {"spec": {"taints": [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]}},
        ),
    }
)
async def volume_moves_once_the_first_node_cannot_use_it(case, row):
    subresource, patch = row
    await _attach(case)
    await _create_pod(case, "b")
    await case.delete("Pod", "on-a", grace=0)
    await _note_state(case, "in use")
    await case.patch("Node", case.scoped("a"), subresource, **patch)

    async def has_moved():
        return [item["spec"]["nodeName"] for item in await case.list(_KIND)] == [case.scoped("b")]

    await case.wait_until(has_moved, "the move")
    await _note_state(case, "moved")


@SUITE.case
async def volume_stays_attached_while_the_node_cannot_be_updated(case):
    await _attach(case)
    await case.reject("UPDATE-nodes.status", "Node", case.scoped("a"))
    await case.set_status("Node", case.scoped("a"), volumesInUse=None)
    await case.delete("Pod", "on-a", grace=0)
    await _note_state(case, "rejected")
    await case.reject(None, "Node", case.scoped("a"))
    await case.wait_for("Node", case.scoped("a"), "status.volumesAttached", None)


@SUITE.case
async def volume_of_a_driver_without_attacher_is_not_attached(case):
    await case.create("CSIDriver", case.scoped("driver"), spec={"attachRequired": False})
    await _create_volume(case)
    await _create_pod(case, "a")
    await _note_state(case, "state")


@SUITE.table({"owned": True, "foreign": False})
async def ephemeral_volume_is_attached_only_for_its_owner(case, is_owned):
    await case.create("Node", case.scoped("a"), _MANAGED)
    await create_pv(case, csi(case))
    await case.settle()
    volumes = [{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": pvc_spec(case)}}}]
    pod = await case.create_pod("pod", volumes=volumes, nodeName=case.scoped("a"))
    metadata = {"ownerReferences": [owner_reference(pod)]} if is_owned else None
    await case.create(PVC, "pod-data", metadata, spec=pvc_spec(case))
    await case.wait_for(PVC, "pod-data", "status.phase", "Bound")
    await _note_state(case, "state")


@SUITE.table({"in-use": True, "unmounted": False})
async def volume_of_a_deleted_node_is_detached_unless_it_was_in_use(case, is_in_use):
    await _attach(case)
    if not is_in_use:
        await case.set_status("Node", case.scoped("a"), volumesInUse=None)
    await case.delete("Node", case.scoped("a"))
    await case.settle()
    await case.delete("Pod", "on-a", grace=0)
    await _note_state(case, "state")


@SUITE.case
async def multi_attach_event_does_not_name_pods_of_other_namespaces(case):
    await _attach(case)
    other = copy.copy(case)
    other.namespace = case.scoped("other")
    await other.create("Namespace", other.namespace)
    await create_pv(other, csi(case), accessModes=["ReadWriteOnce"])
    await create_bound_pvc(other, accessModes=["ReadWriteOnce"])
    await case.settle()
    await other.create_pod("waiting", volumes=USES_PVC, nodeName=case.scoped("b"))

    async def warnings():
        return [line for line in await case.events() if "FailedAttachVolume" in line]

    case.note("events", await case.wait_until(warnings, "a warning"))
    await _note_state(case, "state")


@SUITE.case(slow=True)
async def volume_is_detached_once_its_driver_needs_no_attacher(case):
    name = await _attach(case)
    await case.set_status("Node", case.scoped("a"), volumesInUse=None)
    await case.create("CSIDriver", case.scoped("driver"), spec={"attachRequired": False})
    if case.is_upstream:
        await asyncio.sleep(20)  # It checks once a minute, which is also the timeout of the next line.
    await case.wait_for_deletion(_KIND, name)
    await _note_state(case, "state")
