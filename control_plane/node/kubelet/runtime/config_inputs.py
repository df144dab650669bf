"""What a container's configuration depends on, other than its pod."""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from control_plane.node.kubelet import resource_conversion
from control_plane.node.kubelet.cri.proto import api_pb2 as cri


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """The node settings that affect container configuration.

    ``runtime`` returns the containerRuntimeVersion. ``swap_for_pods`` is in bytes. With ``kill_alone``, an
    OOM kill hits one process instead of the whole container. For ``tiered_memory`` and ``throttling``, see
    ``memory_qos``.
    """

    name: str
    memory_capacity: int
    root_dir: str
    log_root: str = "/var/log/pods"
    cluster_domain: str = ""
    seccomp_default: bool = False
    enforce_cpu_limits: bool = True
    cpu_period: int = resource_conversion.QUOTA_PERIOD
    cgroup_v2: bool = False
    swap_counted: bool = False
    swap_for_pods: int = 0
    kill_alone: bool = False
    huge_pages: Mapping[str, int] = {}
    tiered_memory: bool = False
    throttling: float | None = None
    allocatable_memory: Callable[[], int] = int
    runtime: Callable[[], str] = str
    selinux: bool = False
    #: Paths to mask that only some machines have.
    more_masked_paths: tuple[str, ...] = ()


class Inputs(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs of a container's configuration other than its spec."""

    image: cri.Image
    environment: Mapping[str, str]
    mounts: tuple[cri.Mount, ...]
    devices: tuple[cri.Device, ...] = ()
    cdi_devices: tuple[str, ...] = ()
    annotations: Mapping[str, str] = {}
    restart_count: int = 0
    target_id: str = ""
    volume_groups: Sequence[int] = ()
    users: cri.UserNamespace | None = None
