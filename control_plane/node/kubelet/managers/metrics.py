"""Upstream's metrics of the managers. Source: kubernetes pkg/kubelet/metrics/metrics.go."""

import contextlib
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from prometheus_client import Counter, Gauge

from control_plane.node.kubelet.managers.errors import AllocationError

ADMISSIONS: Final = Counter(
    "kubelet_topology_manager_admission_requests",
    "The number of admission requests where resources have to be aligned.",
)
ADMISSION_ERRORS: Final = Counter(
    "kubelet_topology_manager_admission_errors",
    "The number of admission request failures where resources could not be aligned.",
)
type PinningCounters = tuple[Counter, Counter]
CPU_PINNING: Final[PinningCounters] = (
    Counter(
        "kubelet_cpu_manager_pinning_requests", "The number of cpu core allocations which required pinning."
    ),
    Counter(
        "kubelet_cpu_manager_pinning_errors",
        "The number of cpu core allocations which required pinning failed.",
    ),
)
MEMORY_PINNING: Final[PinningCounters] = (
    Counter(
        "kubelet_memory_manager_pinning_requests",
        "The number of memory pages allocations which required pinning.",
    ),
    Counter(
        "kubelet_memory_manager_pinning_errors",
        "The number of memory pages allocations which required pinning that failed.",
    ),
)
_SHARED: Final = Gauge(
    "kubelet_cpu_manager_shared_pool_size_millicores",
    "The size of the shared CPU pool for non-guaranteed QoS pods, in millicores.",
)
_EXCLUSIVE: Final = Gauge(
    "kubelet_cpu_manager_exclusive_cpu_allocation_count",
    "The total number of CPUs exclusively allocated to containers running on this node",
)


def record_cpu_pools(shared: int, assignments: Mapping[str, Mapping[str, Collection[int]]]) -> None:
    _SHARED.set(shared * 1000)
    _EXCLUSIVE.set(
        sum(len({cpu for cpus in containers.values() for cpu in cpus}) for containers in assignments.values())
    )


@contextlib.contextmanager
def count_pinning_request(counters: PinningCounters, requested: object) -> Iterator[None]:
    """Counts a pinning request, if anything is ``requested``, and its failure."""
    if requested:
        counters[0].inc()
    try:
        yield
    except AllocationError:
        counters[1].inc()
        raise
