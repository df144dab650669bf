"""Derives CSI request parameters from a PV or an inline volume, and decides whether fsGroup applies.

Source: kubernetes pkg/volume/csi (csi_client.go, csi_mounter.go, csi_plugin.go).
"""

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
#: For drivers with the SINGLE_NODE_MULTI_WRITER capability.
_EXACT_MODES: Final = {
    **_MODES,
    "ReadWriteOnce": _Mode.SINGLE_NODE_MULTI_WRITER,
    "ReadWriteOncePod": _Mode.SINGLE_NODE_SINGLE_WRITER,
}


class SecretRef(msgspec.Struct, frozen=True):
    """Identifies a Secret that is passed to a driver."""

    namespace: str
    name: str


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A CSI volume's parameters. ``name`` is that of the PV or of the inline volume."""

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
    def unique_volume_name(self) -> str:
        """The name used by the node status and the attach/detach controller."""
        return volume_names.unique_volume_name(self.driver, self.handle)


def _parse_secret_ref(reference: Mapping[str, Any] | None, namespace: str = "") -> SecretRef | None:
    if not reference or not reference.get("name"):
        return None
    return SecretRef(reference.get("namespace") or namespace, reference["name"])


def from_pv(volume: meta.Object, *, read_only: bool) -> Source:
    """Reads a PV. ``read_only`` comes from the pod's volume."""
    spec = volume["spec"]
    csi_source = spec["csi"]
    return Source(
        name=meta.name_of(volume),
        driver=csi_source["driver"],
        handle=csi_source["volumeHandle"],
        lifecycle=PERSISTENT,
        attributes=csi_source.get("volumeAttributes") or {},
        fs_type=csi_source.get("fsType") or "",
        read_only=read_only,
        block=spec.get("volumeMode") == "Block",
        access_modes=tuple(spec.get("accessModes") or ("ReadWriteOnce",)),
        mount_options=tuple(spec.get("mountOptions") or ()),
        stage_secret=_parse_secret_ref(csi_source.get("nodeStageSecretRef")),
        publish_secret=_parse_secret_ref(csi_source.get("nodePublishSecretRef")),
        expand_secret=_parse_secret_ref(csi_source.get("nodeExpandSecretRef")),
    )


def from_inline_volume(pod: v1.Pod, name: str, csi_source: v1.CSIVolumeSource) -> Source:
    """Reads an inline ephemeral volume."""
    digest = hashlib.sha256(f"{meta.uid_of(pod)}{name}".encode()).hexdigest()
    return Source(
        name=name,
        driver=csi_source["driver"],
        handle=f"csi-{digest}",
        lifecycle=EPHEMERAL,
        attributes=csi_source.get("volumeAttributes") or {},
        fs_type=csi_source.get("fsType") or "",
        read_only=bool(csi_source.get("readOnly")),
        publish_secret=_parse_secret_ref(csi_source.get("nodePublishSecretRef"), meta.namespace_of(pod)),
    )


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """A driver's CSIDriver settings. The defaults apply if it has no such object."""

    attach_required: bool = True
    pod_info: bool = False
    fs_group: str = "ReadWriteOnceWithFSType"
    modes: tuple[str, ...] = (PERSISTENT,)
    tokens: tuple[v1.ServiceAccountTokenProjection, ...] = ()
    tokens_in_secrets: bool = False
    republish: bool = False
    refresh_seconds: float = 0.0
    selinux_mount: bool = False
    exists: bool = True


def policy_from_csi_driver(driver: meta.Object | None) -> Policy:
    if driver is None:
        return Policy(exists=False)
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


def check_lifecycle_mode(source: Source, rules: Policy) -> None:
    """Checks that the driver supports the volume's lifecycle mode.

    Raises: VolumeError.
    """
    if source.lifecycle not in rules.modes:
        modes = " ".join(f'"{mode}"' for mode in rules.modes)
        reason = f"only supports [{modes}]" if rules.exists else "no CSIDriver object"
        raise VolumeError(
            f'volume mode "{source.lifecycle}" not supported by driver {source.driver} ({reason})'
        )


def volume_capability(
    source: Source, *, exact_modes: bool, group: int | None = None, label: str = ""
) -> csi.VolumeCapability:
    """Builds the VolumeCapability.

    ``exact_modes`` selects the single-node writer modes, ``group`` is an fsGroup for the driver to apply, and
    ``label`` is the SELinux mount label.
    """
    mode = (_EXACT_MODES if exact_modes else _MODES)[source.access_modes[0]]
    result = csi.VolumeCapability(access_mode=csi.VolumeCapability.AccessMode(mode=mode))
    if source.block:
        result.block.SetInParent()
        return result
    result.mount.fs_type = source.fs_type
    result.mount.mount_flags.extend(source.mount_options)
    if label:
        # The label is quoted because its categories contain commas.
        result.mount.mount_flags.append(f'context="{label}"')
    if group is not None:
        result.mount.volume_mount_group = str(group)
    return result


def pod_info_attributes(pod: v1.Pod, lifecycle: str) -> dict[str, str]:
    """Returns the volume context for a driver with ``podInfoOnMount``."""
    prefix = "csi.storage.k8s.io/"
    return {
        f"{prefix}pod.name": meta.name_of(pod),
        f"{prefix}pod.namespace": meta.namespace_of(pod),
        f"{prefix}pod.uid": meta.uid_of(pod),
        f"{prefix}serviceAccount.name": pod_util.spec_of(pod).get("serviceAccountName") or "",
        f"{prefix}ephemeral": "true" if lifecycle == EPHEMERAL else "false",
    }


def should_apply_fs_group(source: Source, rules: Policy) -> bool:
    """Whether the kubelet applies the pod's fsGroup to the volume."""
    if source.block or source.read_only or rules.fs_group == "None":
        return False
    if rules.fs_group == "File":
        return True
    single_node_modes = {"ReadWriteOnce", "ReadWriteOncePod"} & set(source.access_modes)
    return bool(source.fs_type) and bool(single_node_modes)
