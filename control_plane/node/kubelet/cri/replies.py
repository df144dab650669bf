"""Converts CRI responses to the immutable types in ``state``."""

import ipaddress
from collections.abc import Iterable

from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.cri.state import ContainerStatus, SandboxStatus, State

_STATES = {
    cri.CONTAINER_CREATED: State.CREATED,
    cri.CONTAINER_RUNNING: State.RUNNING,
    cri.CONTAINER_EXITED: State.EXITED,
    cri.CONTAINER_UNKNOWN: State.UNKNOWN,
}


def container_state(value: int) -> State:
    return _STATES.get(value, State.UNKNOWN)  # type: ignore[call-overload, no-any-return]


def container_status(
    status: cri.ContainerStatus, sandbox_id: str, *, runtime: str, message: str = ""
) -> ContainerStatus:
    """Converts a container status. A termination ``message`` is appended to the runtime's message."""
    annotations = status.annotations
    linux_resources = (
        status.resources.linux if status.HasField("resources") else cri.LinuxContainerResources()
    )
    user = None
    if status.HasField("user") and status.user.HasField("linux"):
        linux_user = status.user.linux
        user = (linux_user.uid, linux_user.gid, tuple(linux_user.supplemental_groups))
    return ContainerStatus(
        id=status.id,
        name=status.metadata.name,
        sandbox_id=sandbox_id,
        state=container_state(status.state),
        created_at=status.created_at,
        started_at=status.started_at,
        finished_at=status.finished_at,
        exit_code=status.exit_code,
        image=status.image.image,
        image_ref=status.image_ref,
        image_id=status.image_id or status.image_ref,
        mounted_images=tuple(mount.image.image for mount in status.mounts if mount.HasField("image")),
        reason=status.reason,
        message=": ".join(filter(None, (status.message, message))),
        hash=annotations.get(labels.CONTAINER_HASH, ""),
        restart_count=int(count) if (count := annotations.get(labels.RESTART_COUNT, "")).isdecimal() else 0,
        log_path=status.log_path,
        cpu_shares=linux_resources.cpu_shares,
        cpu_period=linux_resources.cpu_period,
        cpu_quota=linux_resources.cpu_quota,
        memory_limit=linux_resources.memory_limit_in_bytes,
        user=user,
        runtime=runtime,
    )


def sandbox_status(status: cri.PodSandboxStatus, *, ipv6_first: bool) -> SandboxStatus:
    """Converts a sandbox status, ordering its IPs by the node's primary IP family."""
    host_network = status.linux.namespaces.options.network == cri.NODE
    ips: tuple[str, ...] = ()
    if not host_network and status.network.ip:
        reported_ips = (status.network.ip, *(extra_ip.ip for extra_ip in status.network.additional_ips))
        ips = _first_ip_per_family(reported_ips, (6, 4) if ipv6_first else (4, 6))
    return SandboxStatus(
        id=status.id,
        ready=status.state == cri.SANDBOX_READY,
        attempt=status.metadata.attempt,
        created_at=status.created_at,
        host_network=host_network,
        ips=ips,
        runtime_handler=status.runtime_handler,
    )


def _first_ip_per_family(reported_ips: Iterable[str], families: Iterable[int]) -> tuple[str, ...]:
    """Returns the first address of each family in canonical form, which is all that the API accepts."""
    first_by_family: dict[int, str] = {}
    for text in reported_ips:
        try:
            address = ipaddress.ip_address(text)
        except ValueError:
            continue
        first_by_family.setdefault(address.version, str(address))
    return tuple(first_by_family[family] for family in families if family in first_by_family)
