"""The attach/detach controller's desired and actual state, both keyed by unique volume name.

A unique name identifies the disk, so several PVs and inline volumes can share one. Neither state depends on a
PV after it has been read: a pod needs its disk until it terminates, even if the PV is deleted or replaced.

Source: k8s.io/kubernetes/pkg/controller/volume/attachdetach/cache.
"""

import msgspec

from control_plane.api import v1, volume_names
from control_plane.api.meta import ObjectKey, name_of
from control_plane.controller_manager.volume import attach_detach_rules


class VolumeSpec(msgspec.Struct, frozen=True):
    """An attachable volume. ``name`` is that of the PV, or of the pod's inline volume."""

    unique_name: str
    name: str
    allows_multi_attach: bool


def pv_spec(volume: v1.PersistentVolume) -> VolumeSpec | None:
    """Returns the PV's spec, or None if its type is never attached."""
    if volume["spec"].get("csi"):
        unique_name = attach_detach_rules.unique_volume_name(volume)
    elif iscsi := volume["spec"].get("iscsi"):
        unique_name = volume_names.unique_iscsi_name(iscsi)
    else:
        return None
    return VolumeSpec(unique_name, name_of(volume), attach_detach_rules.allows_multi_attach(volume))


def inline_specs(pod: v1.Pod) -> list[VolumeSpec]:
    """Returns the pod's inline iSCSI volumes. They have no access modes, so any node may attach them."""
    return [
        VolumeSpec(volume_names.unique_iscsi_name(volume["iscsi"]), volume["name"], True)
        for volume in pod["spec"].get("volumes") or ()
        if volume.get("iscsi")
    ]


class DesiredState:
    """Which pods need which volumes."""

    def __init__(self) -> None:
        self._specs_by_volume: dict[str, dict[ObjectKey, VolumeSpec]] = {}
        self._volumes_by_pod: dict[ObjectKey, set[str]] = {}

    def add(self, pod: ObjectKey, spec: VolumeSpec) -> bool:
        """Records that the pod needs the volume, and returns whether that changed anything."""
        specs = self._specs_by_volume.setdefault(spec.unique_name, {})
        has_changed = specs.get(pod) != spec
        specs[pod] = spec
        self._volumes_by_pod.setdefault(pod, set()).add(spec.unique_name)
        return has_changed

    def remove_pod(self, pod: ObjectKey) -> set[str]:
        """Forgets the pod, and returns the volumes that it needed."""
        volumes = self._volumes_by_pod.pop(pod, set())
        for volume in volumes:
            del self._specs_by_volume[volume][pod]
            if not self._specs_by_volume[volume]:
                del self._specs_by_volume[volume]
        return volumes

    def volumes(self) -> list[str]:
        return list(self._specs_by_volume)

    def volumes_of(self, pod: ObjectKey) -> set[str]:
        return self._volumes_by_pod.get(pod, set())

    def specs_by_pod(self, volume: str) -> dict[ObjectKey, VolumeSpec]:
        return self._specs_by_volume.get(volume, {})


class Attachment(msgspec.Struct):
    """A volume that is or may be attached to a node. Times are on the monotonic clock."""

    #: Whether it belongs in the Node's ``volumesAttached``, which allows the kubelet to mount it.
    is_reported: bool = False
    #: Whether the pods have had their SuccessfulAttachVolume Event.
    is_announced: bool = False
    waiting_since: float | None = None
    unneeded_since: float | None = None
    #: The UID of the VolumeAttachment whose deletion was requested, which the cache may not show yet.
    deleted_uid: str | None = None


class ActualState:
    """Which volumes are or may be attached to which nodes."""

    def __init__(self) -> None:
        self._by_volume: dict[str, dict[str, Attachment]] = {}
        self._by_node: dict[str, dict[str, Attachment]] = {}

    def add(self, volume: str, node: str) -> Attachment:
        """Returns the attachment, and creates it if it is new."""
        attachment = self._by_volume.setdefault(volume, {}).setdefault(node, Attachment())
        self._by_node.setdefault(node, {})[volume] = attachment
        return attachment

    def remove(self, volume: str, node: str) -> None:
        for index, outer, inner in (self._by_volume, volume, node), (self._by_node, node, volume):
            del index[outer][inner]
            if not index[outer]:
                del index[outer]

    def nodes_of(self, volume: str) -> dict[str, Attachment]:
        return dict(self._by_volume.get(volume, {}))

    def volumes_on(self, node: str) -> dict[str, Attachment]:
        return dict(self._by_node.get(node, {}))
