"""Decides a volume's SELinux mount label, or whether the runtime relabels its files.

It is imported only on SELinux nodes. A mount label applies to all files and pods, so pods with different
labels can share a volume only with ``seLinuxChangePolicy: Recursive``.

Source: kubernetes pkg/volume/util/selinux.go, pkg/kubelet/volumemanager/cache/desired_state_of_world.go;
github.com/opencontainers/selinux/go-selinux (GetEnabled, ContainerLabels, InitLabels).
"""

import os
from collections.abc import Iterable, Sequence
from typing import Any, Final

from prometheus_client import Gauge

from control_plane.api import v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.payload import VolumeError

_POLICIES: Final = "etc/selinux"
_CONTAINER_CONTEXTS_FILE: Final = "usr/share/containers/selinux/contexts"
_RUNTIME_LABELLED_TYPES: Final = frozenset({"emptyDir", "configMap", "secret", "downwardAPI", "projected"})
"""Volume types whose files are private to the pod."""
_PERSISTENT: Final = frozenset({"kubernetes.io/local-volume", "kubernetes.io/iscsi"})
_ACCESS_MODE_ABBREVIATIONS: Final = {
    "ReadWriteMany": "RWX",
    "ReadOnlyMany": "ROX",
    "ReadWriteOnce": "RWO",
    "ReadWriteOncePod": "RWOP",
}
_POD_CONTEXT_MISMATCHES: Final = Gauge(
    "volume_manager_selinux_pod_context_mismatch_errors_total",
    "Number of errors when a Pod defines different SELinux contexts for its containers that use the same "
    "volume. Kubelet can't start such a Pod then and it will retry, therefore value of this metric may not "
    "represent the actual nr. of Pods.",
    ["access_mode"],
)
_CONFLICTS: Final = Gauge(
    "volume_manager_selinux_volume_context_mismatch_errors_total",
    "Number of errors when a Pod uses a volume that is already mounted with a different SELinux context than "
    "the Pod needs. Kubelet can't start such a Pod then and it will retry, therefore value of this metric "
    "may not represent the actual nr. of Pods.",
    ["volume_plugin", "access_mode"],
)
_ADMITTED: Final = Gauge(
    "volume_manager_selinux_volumes_admitted_total",
    "Number of volumes whose SELinux context was fine and will be mounted with mount -o context option.",
    ["volume_plugin", "access_mode"],
)


def container_file_context(root: str = "/") -> str | None:
    """Returns the policy's context for container files. It is empty if undefined, and None without
    SELinux.
    """
    state = os.path.join(root, "sys/fs/selinux")
    if not os.path.exists(os.path.join(state, "enforce")) or os.statvfs(state).f_flag & os.ST_RDONLY:
        return None
    # Every process has the label "kernel" until a policy is loaded.
    if _read_text_or_empty(os.path.join(root, "proc/thread-self/attr/current")).strip("\0\n") == "kernel":
        return None
    policy = _read_settings(os.path.join(root, _POLICIES, "config")).get("SELINUXTYPE", "")
    candidates = (_CONTAINER_CONTEXTS_FILE, os.path.join(_POLICIES, policy, "contexts/lxc_contexts"))
    contexts_path = next(
        (
            path
            for path in (os.path.join(root, candidate) for candidate in candidates)
            if os.path.exists(path)
        ),
        "",
    )
    return _read_settings(contexts_path).get("file", "") if contexts_path else ""


def _read_text_or_empty(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as stream:
            return stream.read()
    except OSError:
        return ""


def _read_settings(path: str) -> dict[str, str]:
    rows = (line.strip().partition("=") for line in _read_text_or_empty(path).splitlines())
    return {
        key.strip(): value.strip().strip('"') for key, equals, value in rows if equals and key[0] not in ";#"
    }


def file_label(context: str, options: v1.SELinuxOptions) -> str:
    """Returns the file label for these options, based on the policy's ``context``.

    It is empty without a level, because the runtime then picks an unpredictable one.
    """
    parts = context.split(":", 3)
    if len(parts) < 3 or not options.get("level"):
        return ""
    return ":".join([options.get("user") or parts[0], parts[1], parts[2], options["level"]])


def _effective_options(
    container: v1.Container, pod_context: v1.PodSecurityContext
) -> v1.SELinuxOptions | None:
    """A container's options replace the pod's, even if they are empty."""
    own = (container.get("securityContext") or {}).get("seLinuxOptions")
    return pod_context.get("seLinuxOptions") if own is None else own


def container_labels(context: str, pod: v1.Pod, volume: str) -> tuple[str, ...]:
    """Returns the distinct labels of the containers that mount a volume."""
    pod_context = pod_util.spec_of(pod).get("securityContext") or {}
    if pod_context.get("seLinuxChangePolicy") == "Recursive":
        return ()
    distinct_labels = {
        file_label(context, options)
        for container in pod_util.all_containers(pod)
        if any(mount["name"] == volume for mount in container.get("volumeMounts") or ())
        and (options := _effective_options(container, pod_context)) is not None
    }
    return () if distinct_labels == {""} else tuple(sorted(distinct_labels))


def mount_label(
    desired: Sequence[str], existing: str | None, *, volume: str, plugin: str, modes: Iterable[str]
) -> str:
    """Returns the label to mount with. ``existing`` is the label of an existing mount.

    Raises: VolumeError if the labels conflict.
    """
    mode = next(
        (abbreviation for name, abbreviation in _ACCESS_MODE_ABBREVIATIONS.items() if name in modes), ""
    )
    if len(desired) > 1:
        _POD_CONTEXT_MISMATCHES.labels(mode).inc()
        raise VolumeError(f"multiple SELinux labels found: {','.join(desired)}")
    desired_label = desired[0] if desired else ""
    if existing is not None and desired_label != existing:
        _CONFLICTS.labels(plugin, mode).inc()
        raise VolumeError(
            f'conflicting SELinux labels of volume {volume}: "{existing}" and "{desired_label}"'
        )
    if existing is None and desired_label:
        _ADMITTED.labels(plugin, mode).inc()
    return desired_label


def is_labelled_by_runtime(kind: str, mounted: Any) -> bool:
    """Whether the runtime gives all files the container's label; ``mounted`` is the manager's ``Mounted``."""
    if kind in _RUNTIME_LABELLED_TYPES:
        return True
    if mounted.device or mounted.read_only:
        return False
    if mounted.csi is None and mounted.plugin not in _PERSISTENT and kind != "iscsi":
        return False
    # A mount with a context option has no per-file labels.
    return "seclabel" in mounts.options_at(mounted.path)
