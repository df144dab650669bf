"""What a pod asks of a CSI driver, read from its volume or from the persistent volume behind its claim. Pure.

Source: kubernetes pkg/volume/csi (csi_client.go, csi_mounter.go, csi_plugin.go).
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from control_plane.api import meta, v1, volume_names
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.payload import VolumeError

EPHEMERAL: Final = "Ephemeral"
PERSISTENT: Final = "Persistent"
_Mode: Final = csi.VolumeCapability.AccessMode
_MODES: Final = {
    "ReadWriteOnce": _Mode.SINGLE_NODE_WRITER,
    "ReadOnlyMany": _Mode.MULTI_NODE_READER_ONLY,
    "ReadWriteMany": _Mode.MULTI_NODE_MULTI_WRITER,
    "ReadWriteOncePod": _Mode.SINGLE_NODE_WRITER,
}
#: For drivers that tell apart how many pods of a node may write.
_EXACT_MODES: Final = {
    **_MODES,
    "ReadWriteOnce": _Mode.SINGLE_NODE_MULTI_WRITER,
    "ReadWriteOncePod": _Mode.SINGLE_NODE_SINGLE_WRITER,
}


class SecretRef(msgspec.Struct, frozen=True):
    namespace: str
    name: str


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """``name`` is the persistent volume's, or that of an inline volume in its pod."""

    name: str
    driver: str
    handle: str
    lifecycle: str
    attributes: Mapping[str, str]
    fs_type: str = ""
    read_only: bool = False
    block: bool = False
    access_modes: tuple[str, ...] = ("ReadWriteOnce",)
    mount_options: tuple[str, ...] = ()
    stage_secret: SecretRef | None = None
    publish_secret: SecretRef | None = None
    expand_secret: SecretRef | None = None

    @property
    def unique_name(self) -> str:
        """As the node's status and the attach/detach controller call it."""
        return volume_names.unique(self.driver, self.handle)


def _secret(reference: Mapping[str, Any] | None, namespace: str = "") -> SecretRef | None:
    if not reference or not reference.get("name"):
        return None
    return SecretRef(reference.get("namespace") or namespace, reference["name"])


def of_volume(volume: meta.Object, *, read_only: bool) -> Source:
    """Of a PersistentVolume; ``read_only`` as the pod's volume says."""
    spec = volume["spec"]
    given = spec["csi"]
    return Source(
        name=meta.name_of(volume),
        driver=given["driver"],
        handle=given["volumeHandle"],
        lifecycle=PERSISTENT,
        attributes=given.get("volumeAttributes") or {},
        fs_type=given.get("fsType") or "",
        read_only=read_only,
        block=spec.get("volumeMode") == "Block",
        access_modes=tuple(spec.get("accessModes") or ("ReadWriteOnce",)),
        mount_options=tuple(spec.get("mountOptions") or ()),
        stage_secret=_secret(given.get("nodeStageSecretRef")),
        publish_secret=_secret(given.get("nodePublishSecretRef")),
        expand_secret=_secret(given.get("nodeExpandSecretRef")),
    )


def of_pod(pod: v1.Pod, name: str, given: v1.CSIVolumeSource) -> Source:
    """Of an inline volume, which lives as long as its pod."""
    digest = hashlib.sha256(f"{meta.uid_of(pod)}{name}".encode()).hexdigest()
    return Source(
        name=name,
        driver=given["driver"],
        handle=f"csi-{digest}",
        lifecycle=EPHEMERAL,
        attributes=given.get("volumeAttributes") or {},
        fs_type=given.get("fsType") or "",
        read_only=bool(given.get("readOnly")),
        publish_secret=_secret(given.get("nodePublishSecretRef"), meta.namespace_of(pod)),
    )


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """What the cluster knows of a driver, by its CSIDriver object; without one the defaults hold."""

    attach_required: bool = True
    pod_info: bool = False
    fs_group: str = "ReadWriteOnceWithFSType"
    modes: tuple[str, ...] = (PERSISTENT,)
    tokens: tuple[v1.ServiceAccountTokenProjection, ...] = ()
    tokens_in_secrets: bool = False
    republish: bool = False
    refresh_seconds: float = 0.0
    selinux_mount: bool = False


def policy(driver: meta.Object | None) -> Policy:
    if driver is None:
        return Policy()
    spec = driver.get("spec") or {}
    return Policy(
        attach_required=spec.get("attachRequired") is not False,
        pod_info=bool(spec.get("podInfoOnMount")),
        fs_group=spec.get("fsGroupPolicy") or "ReadWriteOnceWithFSType",
        modes=tuple(spec.get("volumeLifecycleModes") or (PERSISTENT,)),
        tokens=tuple(spec.get("tokenRequests") or ()),
        tokens_in_secrets=bool(spec.get("serviceAccountTokenInSecrets")),
        republish=bool(spec.get("requiresRepublish")),
        refresh_seconds=float(spec.get("nodeAllocatableUpdatePeriodSeconds") or 0),
        selinux_mount=bool(spec.get("seLinuxMount")),
    )


def check_mode(source: Source, rules: Policy) -> None:
    """Raises VolumeError: the driver is not made for volumes of this kind."""
    if source.lifecycle not in rules.modes:
        modes = " ".join(rules.modes)
        raise VolumeError(
            f'volume mode "{source.lifecycle}" not supported by driver {source.driver} '
            f'(only supports ["{modes}"])'
        )


def capability(
    source: Source, *, exact_modes: bool, group: int | None = None, label: str = ""
) -> csi.VolumeCapability:
    """``exact_modes``: the driver knows single writers; ``group``: it sets the volume's group itself;
    ``label``: that of all files, for SELinux."""
    mode = (_EXACT_MODES if exact_modes else _MODES)[source.access_modes[0]]
    made = csi.VolumeCapability(access_mode=csi.VolumeCapability.AccessMode(mode=mode))
    if source.block:
        made.block.SetInParent()
        return made
    made.mount.fs_type = source.fs_type
    made.mount.mount_flags.extend(source.mount_options)
    if label:
        # There is a comma between categories.
        made.mount.mount_flags.append(f'context="{label}"')
    if group is not None:
        made.mount.volume_mount_group = str(group)
    return made


def pod_attributes(pod: v1.Pod, lifecycle: str) -> dict[str, str]:
    """What a driver with ``podInfoOnMount`` is told."""
    prefix = "csi.storage.k8s.io/"
    return {
        f"{prefix}pod.name": meta.name_of(pod),
        f"{prefix}pod.namespace": meta.namespace_of(pod),
        f"{prefix}pod.uid": meta.uid_of(pod),
        f"{prefix}serviceAccount.name": pod_util.spec_of(pod).get("serviceAccountName") or "",
        f"{prefix}ephemeral": "true" if lifecycle == EPHEMERAL else "false",
    }


def owns_by_group(source: Source, rules: Policy) -> bool:
    """Whether the kubelet gives the files to the pod's fsGroup."""
    if source.block or source.read_only or rules.fs_group == "None":
        return False
    if rules.fs_group == "File":
        return True
    once = {"ReadWriteOnce", "ReadWriteOncePod"} & set(source.access_modes)
    return source.lifecycle == PERSISTENT and bool(source.fs_type) and bool(once)
