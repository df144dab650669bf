"""Applies ``enforceNodeAllocatable`` to the cgroups of pods, system daemons and Kubernetes daemons.

Without it, all pods together get the CPU weight of one system service, and can use reserved memory until
eviction starts.

Source: kubernetes pkg/kubelet/cm/node_container_manager_linux.go.
"""

from collections.abc import Callable, Mapping
from fractions import Fraction
from typing import Final

from control_plane.api import quantity
from control_plane.component_base.flags import UsageError
from control_plane.component_base.kubelet_configuration import KubeletConfiguration
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import resource_conversion
from control_plane.node.kubelet.runtime import cgroups

_RETRY_SECONDS: Final = 60.0
_PODS: Final = ("kubepods",)


def kubepods_limits(
    cpus: int,
    memory: int,
    reserved: Mapping[str, Fraction],
    *,
    enforced: bool,
    pids: int | None = None,
    huge_pages: Mapping[str, int] | None = None,
) -> resource_conversion.CgroupLimits:
    """Returns the kubepods limits for a machine with the given capacity.

    ``reserved`` covers system and kube reservations, not eviction thresholds.
    """

    def capacity_after_reserved(name: str, capacity: int) -> Fraction:
        return Fraction(capacity) - (reserved.get(name, 0) if enforced else 0)

    return resource_conversion.CgroupLimits(
        cpu_shares=resource_conversion.cpu_shares(
            resource_conversion.milli_value(capacity_after_reserved("cpu", cpus))
        ),
        memory=max(resource_conversion.ceil_value(capacity_after_reserved("memory", memory)), 1),
        pids=None
        if pids is None
        else max(resource_conversion.ceil_value(capacity_after_reserved("pid", pids)), 1),
        huge_pages=None if huge_pages is None else resource_conversion.huge_page_limits(huge_pages),
    )


def sum_reservations(*parts: Mapping[str, str]) -> dict[str, Fraction]:
    names = {name for reservation in parts for name in reservation}
    return {
        name: sum(
            (quantity.parse(reservation[name]) for reservation in parts if name in reservation), Fraction(0)
        )
        for name in names
    }


def reserved_cgroup_limits(
    reservation: Mapping[str, str], *, compressible: bool
) -> resource_conversion.CgroupLimits:
    """Converts a reservation to cgroup limits. ``compressible`` limits only CPU, which kills no process."""
    amounts = {name: quantity.parse(text) for name, text in reservation.items()}
    cpu_shares = (
        resource_conversion.cpu_shares(resource_conversion.milli_value(amounts["cpu"]))
        if "cpu" in amounts
        else None
    )
    memory, pids = (
        resource_conversion.ceil_value(amounts[name]) if name in amounts and not compressible else None
        for name in ("memory", "pid")
    )
    return resource_conversion.CgroupLimits(cpu_shares=cpu_shares, memory=memory, pids=pids)


async def limit_reserved_cgroups(
    config: KubeletConfiguration, manager: cgroups.CgroupManager, record: Callable[[str, str, str], None]
) -> None:
    """Limits the system-reserved and kube-reserved cgroups.

    Raises: UsageError if a cgroup is missing or cannot be limited.
    """
    manager = manager.root_manager()
    for reservation_type, reservation, path in (
        ("system", config.system_reserved, config.system_reserved_cgroup),
        ("kube", config.kube_reserved, config.kube_reserved_cgroup),
    ):
        enforced_names = [
            name for name in config.enforce_node_allocatable if name.startswith(reservation_type)
        ]
        if not enforced_names:
            continue
        name = manager.name_from_absolute_path(path)
        try:
            if not manager.exists(name):
                raise cgroups.CgroupError("the cgroup does not exist")
            await manager.ensure(
                name,
                reserved_cgroup_limits(reservation, compressible=enforced_names[0].endswith("-compressible")),
            )
        except cgroups.CgroupError as error:
            text = f'Failed to enforce {reservation_type.title()} Reserved Cgroup Limits on "{path}": {error}'
            record("Warning", "FailedNodeAllocatableEnforcement", text)
            raise UsageError(f"kubelet: {text}") from error
        record(
            "Normal",
            "NodeAllocatableEnforced",
            f"Updated limits on {reservation_type} reserved cgroup {path}",
        )


async def enforce_kubepods_limits(
    manager: cgroups.CgroupManager,
    desired: resource_conversion.CgroupLimits,
    clock: Clock,
    record: Callable[[str, str, str], None],
) -> None:
    """Limits the kubepods cgroup. It retries, because eviction may first have to reduce the usage."""
    last_error = ""
    while True:
        try:
            await manager.ensure(_PODS, desired)
        except cgroups.CgroupError as error:
            if str(error) != last_error:
                last_error = str(error)
                text = f"Failed to update Node Allocatable Limits {list(_PODS)}: {error}"
                record("Warning", "FailedNodeAllocatableEnforcement", text)
            await clock.sleep(_RETRY_SECONDS)
        else:
            record("Normal", "NodeAllocatableEnforced", "Updated Node Allocatable limit across pods")
            return
