"""Names the cgroups of pods and QoS classes, for the cgroupfs and systemd drivers.

Source: kubernetes pkg/kubelet/cm/cgroup_manager_linux.go.
"""

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util


def qos_cgroup(qos: str) -> tuple[str, ...]:
    """Path of the QoS class below the kubelet's cgroup root; guaranteed pods sit at the top."""
    return ("kubepods",) if qos == "Guaranteed" else ("kubepods", qos.lower())


def pod_cgroup(pod: v1.Pod) -> tuple[str, ...]:
    return (*qos_cgroup(pod_util.qos_class(pod)), f"pod{meta.uid_of(pod)}")


def cgroupfs_path(name: tuple[str, ...]) -> str:
    return "/" + "/".join(name)


def systemd_slice(name: tuple[str, ...]) -> str:
    """Returns a slice name such as ``kubepods-burstable-pod<uid>.slice``, escaping dashes as underscores."""
    return "-".join(component.replace("-", "_") for component in name) + ".slice"


def systemd_path(name: tuple[str, ...]) -> str:
    """Returns a slice's path in the cgroup filesystem."""
    return "/" + "/".join(systemd_slice(name[: depth + 1]) for depth in range(len(name)))
