"""Pure decisions of the attach/detach controller: which nodes need a volume, and what may be detached.

Source: k8s.io/kubernetes/pkg/controller/volume/attachdetach (reconciler, util), pkg/volume/util/util.go.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from control_plane.api import v1, volume_names
from control_plane.api.meta import (
    annotations_of,
    is_condition_true,
    is_deleting,
    name_of,
    namespace_of,
)

MAX_WAIT_FOR_UNMOUNT: Final = 360.0
_MANAGED: Final = "volumes.kubernetes.io/controller-managed-attach-detach"
_OUT_OF_SERVICE: Final = "node.kubernetes.io/out-of-service"


def unique_volume_name(volume: v1.PersistentVolume) -> str:
    source = volume["spec"]["csi"]
    return volume_names.unique_volume_name(source["driver"], source["volumeHandle"])


def attachment_for_handle(driver: str, handle: str, pv_name: str, node: str) -> v1.VolumeAttachment:
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "VolumeAttachment",
        "metadata": {"name": volume_names.attachment_name(driver, handle, node)},
        "spec": {"attacher": driver, "nodeName": node, "source": {"persistentVolumeName": pv_name}},
    }


def is_attached(attachment: v1.VolumeAttachment) -> bool:
    return bool((attachment.get("status") or {}).get("attached"))


def is_node_attach_managed(node: v1.Node | None) -> bool:
    return node is not None and _MANAGED in annotations_of(node)


def is_pod_terminated(pod: v1.Pod) -> bool:
    """Returns whether the pod's containers have stopped for good."""
    status = pod.get("status") or {}
    if status.get("phase") in ("Succeeded", "Failed"):
        return True
    containers = (
        *(status.get("initContainerStatuses") or ()),
        *(status.get("containerStatuses") or ()),
        *(status.get("ephemeralContainerStatuses") or ()),
    )
    states = [container.get("state") or {} for container in containers]
    return is_deleting(pod) and all("terminated" in state or "waiting" in state for state in states)


def pods_by_node(pods: Iterable[v1.Pod], nodes: object = None) -> dict[str, list[v1.Pod]]:
    """Returns the pods that need the volume, by node. ``nodes`` no longer has an effect."""
    by_node: dict[str, list[v1.Pod]] = {}
    for pod in pods:
        node = str((pod.get("spec") or {}).get("nodeName") or "")
        if node and not is_pod_terminated(pod):
            by_node.setdefault(node, []).append(pod)
    return by_node


def allows_multi_attach(volume: v1.PersistentVolume) -> bool:
    return bool({"ReadWriteMany", "ReadOnlyMany"} & set(volume["spec"].get("accessModes") or ()))


def force_detach_reason(node: v1.Node | None, waited: float, *, after_timeout: bool = True) -> str:
    """Returns the reason to force-detach a volume that is in use, or an empty string.

    ``node`` is None if it was deleted. ``waited`` is the seconds since a pod there last needed the volume.
    """
    taints = ((node or {}).get("spec") or {}).get("taints") or ()
    if any(taint.get("key") == _OUT_OF_SERVICE for taint in taints):
        return "out-of-service"
    is_healthy = node is not None and is_condition_true(node, "Ready")
    return "timeout" if after_timeout and waited >= MAX_WAIT_FOR_UNMOUNT and not is_healthy else ""


def is_volume_in_use(node: v1.Node | None, name: str) -> bool:
    """Returns whether the node reports the volume as in use. An unknown node is assumed to."""
    return node is None or name in ((node.get("status") or {}).get("volumesInUse") or ())


def multi_attach_message(volume: str, pod: v1.Pod, holders: Sequence[v1.Pod]) -> str:
    """Builds the multi-attach message. Pods in other namespaces are counted but not named."""
    start = f'Waiting for detach for volume "{volume}" Volume is already '
    if not holders:
        return (
            f"{start}exclusively attached to one node, "
            "waiting on detach before it can be attached to another node"
        )
    local_names = [
        name_of(other_pod) for other_pod in holders if namespace_of(other_pod) == namespace_of(pod)
    ]
    other_count = len(holders) - len(local_names)
    parts = [f"pod(s) {', '.join(local_names)}"] if local_names else []
    parts += [f"{other_count} pod(s) in different namespaces"] if other_count else []
    return f"{start}used by {' and '.join(parts)}"
