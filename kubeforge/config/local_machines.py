"""Settings of machines that KubeForge starts on this computer: the key `local` of the cluster settings."""

import os
from typing import Annotated, Literal

import msgspec

from control_plane.api import quantity
from kubeforge.config import cloud, families, kubelets

_MINIMUM_SIZE = {"cpu": 0.1, "memory": 512 * 1024**2, "disk": 2 * 1024**3}
"""Below this a node's own services do not run."""


class Size(msgspec.Struct, frozen=True):
    """A machine's CPUs, and its memory and disk in bytes. None leaves the amount to the provider."""

    cpu: float | None = None
    memory: int | None = None
    disk: int | None = None


def parse_size(text: str, *, has_disk: bool = False) -> Size:
    """Read `cpu=1,memory=2Gi`, and with `has_disk` also `disk=30Gi`. Each part is optional.

    Raises: ValueError.
    """
    amounts: dict[str, float] = {}
    for assignment in filter(None, text.split(",")):
        name, _, amount = assignment.partition("=")
        if name.strip() not in _MINIMUM_SIZE or (name.strip() == "disk" and not has_disk):
            raise ValueError(f"{assignment.strip()!r} is not a size; write it like cpu=1,memory=2Gi")
        try:
            amounts[name.strip()] = float(quantity.parse(amount.strip()))
        except ValueError as error:
            raise ValueError(
                f"{amount.strip()!r} is not a quantity; write it like cpu=1,memory=2Gi"
            ) from error
        if amounts[name.strip()] < _MINIMUM_SIZE[name.strip()]:
            minimum = "cpu=1, memory=512Mi and disk=2Gi" if has_disk else "cpu=100m and memory=512Mi"
            raise ValueError(f"{assignment.strip()} is too little for a node; the minimum is {minimum}")
    return Size(
        amounts.get("cpu"), int(amounts.get("memory", 0)) or None, int(amounts.get("disk", 0)) or None
    )


def system_reserved_for_size(text: str) -> dict[str, str]:
    """Return the `systemReserved` that limits a local machine to this size.

    A container sees the whole host, so everything beyond its share is reserved.
    """
    size = parse_size(text)
    reservation = {}
    if size.cpu is not None:
        reservation["cpu"] = f"{max(0, round((os.cpu_count() or 1) - size.cpu, 3) * 1000):.0f}m"
    if size.memory is not None:
        reservation["memory"] = f"{max(0, host_memory_bytes() - size.memory) // 1024}Ki"
    return reservation


def host_memory_bytes() -> int:
    """Return the host's physical memory in bytes."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


class LocalPool(msgspec.Struct, frozen=True, kw_only=True):
    """A pool of identical workers. The fields mean the same as in `cloud.NodePool`."""

    name: Annotated[str, msgspec.Meta(pattern=cloud.POOL_NAME, description=cloud.POOL_NAME_DESCRIPTION)]
    """The pool's name. Its machines are named `<name>-1`, `<name>-2` and so on."""
    count: cloud.Count = 2
    """The number of machines, between `min` and `max`. [`watch`](watch.md#cluster-autoscaling) changes it."""
    min: cloud.Count | None = None
    """The size below which `watch` does not scale the pool. Defaults to zero."""
    max: cloud.Count | None = None
    """The size up to which `watch` scales the pool. Without it, the pool is not autoscaled."""
    size: str = ""
    """Each machine's resources: `cpu=1,memory=2Gi`. An omitted resource defaults to the whole computer's."""
    without: tuple[str, ...] = ()
    """Machines to drain and replace, such as `[<name>-2]`."""
    labels: dict[str, str] = {}
    """Node labels."""
    taints: tuple[dict[str, str], ...] = ()
    """Node taints: `[{key: dedicated, value: gpu, effect: NoSchedule}]`."""
    kubelet: kubelets.KubeletSettings = kubelets.KubeletSettings()
    """A mapping of [kubelet settings](#a-machines-kubelet)."""


class LocalSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Machines that KubeForge starts on this computer."""

    network: families.Networks = families.parse("10.77.0.0/24")
    """The subnet of `provider: local`, or one of each IP family. This computer gets the first address. A
    dual-stack cluster gets a generated second subnet by default."""
    image: Literal["full", "bare"] = "full"
    """`full` has the service packages preinstalled. With `bare`, the roles install them."""
    release: Literal["bookworm", "trixie", "jammy", "noble", "resolute"] = "bookworm"
    """Debian `bookworm` or `trixie`, or Ubuntu `jammy`, `noble` or `resolute`."""
    pools: tuple[LocalPool, ...] = ()
    """[Pools of workers](#each-of-localpools), in addition to the machines in the inventory."""
