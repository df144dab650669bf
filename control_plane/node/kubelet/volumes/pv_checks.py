"""Checks that a pod may mount a PersistentVolume on this node, and reads the PV's annotations.

The scheduler checks much of this too, but pods with a ``nodeName`` bypass it.

Source: kubernetes pkg/volume/util/operationexecutor/operation_generator.go,
pkg/kubelet/volumemanager/populator/desired_state_of_world_populator.go.
"""

import os
from pathlib import Path
from typing import Final

from control_plane.api import meta, node_affinity, v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.volumes.payload import VolumeError

_GID_ANNOTATION: Final = "pv.beta.kubernetes.io/gid"
_MOUNT_OPTIONS: Final = "volume.beta.kubernetes.io/mount-options"
_PV_PLUGINS: Final = frozenset(f"kubernetes.io~{name}" for name in ("csi", "iscsi", "local-volume", "nfs"))


class NodeAffinityMismatch(VolumeError):
    """The PV's node affinity excludes this node."""

    operation = "MountVolume.NodeAffinity check"


def check_node_affinity(volume: meta.Object, node: v1.Node) -> None:
    """Raises WrongNode unless the node's labels match. Otherwise a local PV would show another disk."""
    required_affinity = (volume["spec"].get("nodeAffinity") or {}).get("required")
    if required_affinity and not any(
        node_affinity.matches_term(term, node) for term in required_affinity["nodeSelectorTerms"]
    ):
        raise NodeAffinityMismatch("no matching NodeSelectorTerms")


def supplemental_group(volume: meta.Object) -> int | None:
    """Returns the GID that the PV's annotation adds to the groups of its pods."""
    text = meta.annotations_of(volume).get(_GID_ANNOTATION, "")
    return int(text) if text.isascii() and text.isdigit() and int(text) < 1 << 63 else None


def with_annotated_mount_options(volume: meta.Object) -> meta.Object:
    """Applies the older annotation for mount options, which takes precedence in in-tree plugins."""
    options = meta.annotations_of(volume).get(_MOUNT_OPTIONS)
    if options is None or volume["spec"].get("csi"):
        return volume
    return {**volume, "spec": {**volume["spec"], "mountOptions": [*filter(None, options.split(","))]}}


class ExclusiveVolumes:
    """Enforces the ReadWriteOncePod access mode. After a restart, the pods' directories show the holder."""

    def __init__(self, root: str) -> None:
        self._pods_dir = Path(root, "pods")
        self._pod_uid_by_pv: dict[str, str] = {}

    def acquire(self, volume: meta.Object, uid: str) -> None:
        """Raises VolumeError if the PV is ReadWriteOncePod and another pod has it."""
        if volume["spec"].get("accessModes") != ["ReadWriteOncePod"]:
            return
        name = meta.name_of(volume)
        if name not in self._pod_uid_by_pv:
            # Only directory listings are read, because a mount's server may not respond.
            users = [
                directory.parts[-3]
                for subdirectory in ("volumes", "volumeDevices")
                for directory in self._pods_dir.glob(f"*/{subdirectory}/*")
                if directory.name in _PV_PLUGINS and _has_entry(directory, name)
            ]
            self._pod_uid_by_pv[name] = users[0] if users and uid not in users else uid
        if self._pod_uid_by_pv[name] != uid:
            raise VolumeError(
                "volume uses the ReadWriteOncePod access mode and is already in use by another pod"
            )

    def release(self, uid: str) -> None:
        self._pod_uid_by_pv = {
            name: pod_uid for name, pod_uid in self._pod_uid_by_pv.items() if pod_uid != uid
        }


def _has_entry(directory: Path, name: str) -> bool:
    try:
        return name in os.listdir(directory)
    except FileNotFoundError:
        return False


def is_pvc_written_by(pod: v1.Pod, claim_name: str) -> bool:
    """Whether a container uses a volume that names the PVC without ``readOnly``."""
    writable_names = {
        volume["name"]
        for volume in pod_util.spec_of(pod).get("volumes") or ()
        if (source := volume.get("persistentVolumeClaim"))
        and source["claimName"] == claim_name
        and not source.get("readOnly")
    }
    return bool(writable_names) and any(
        use["name"] in writable_names
        for container in pod_util.all_containers(pod)
        for uses in (container.get("volumeMounts"), container.get("volumeDevices"))
        for use in uses or ()
    )
