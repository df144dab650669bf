"""Computes containers' huge page limits and the page size of emptyDir volumes.

Source: kubernetes pkg/volume/emptydir/empty_dir.go, pkg/kubelet/kuberuntime/kuberuntime_container_linux.go
(GetHugepageLimitsFromResources), github.com/opencontainers/runc/libcontainer/cgroups (HugePageSizes).
"""

from collections.abc import Mapping
from fractions import Fraction
from typing import Final

from control_plane.api import quantity, v1
from control_plane.node.kubelet import resource_conversion
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

_PREFIX: Final = "hugepages-"
_UNITS: Final = ("KB", "MB", "GB")


def huge_page_limits(container: v1.Container, machine: Mapping[str, int]) -> list[cri.HugepageLimit]:
    """Returns a limit for every page size. Sizes that the container does not request get 0."""
    container_limits = resource_conversion.container_limits(container)
    return [
        cri.HugepageLimit(
            page_size=_kernel_page_size_name(name),
            limit=resource_conversion.ceil_value(container_limits.get(name, Fraction(0))),
        )
        for name in machine
    ]


def _kernel_page_size_name(resource: str) -> str:
    """Converts ``hugepages-2Mi`` to ``2MB``."""
    size, unit_index = quantity.value(resource.removeprefix(_PREFIX)) // 1024, 0
    while size >= 1024 and unit_index < len(_UNITS) - 1:
        size, unit_index = size // 1024, unit_index + 1
    return f"{size}{_UNITS[unit_index]}"


def huge_page_size_bytes(pod: v1.Pod, medium: str) -> int:
    """Returns the page size in bytes for the emptyDir medium ``HugePages`` or ``HugePages-<size>``.

    Raises: ValueError if the pod does not request that size, or the size is ambiguous.
    """
    sizes = {
        quantity.value(name.removeprefix(_PREFIX))
        for name in resource_conversion.pod_requests(pod)
        if name.startswith(_PREFIX)
    }
    _, dash, size_text = medium.partition("-")
    if dash:
        sizes &= {quantity.value(size_text)}
    if len(sizes) > 1:
        raise ValueError(f"medium: {medium} can't be used if container requests multiple huge page sizes")
    if not sizes:
        raise ValueError(
            f"medium {medium}: hugePages storage requested, but there is no resource request for huge pages"
        )
    return sizes.pop()
