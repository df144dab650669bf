"""Converts requests and limits to CPU shares, quotas and bytes.

Source: kubernetes pkg/kubelet/cm/helpers_linux.go,
pkg/kubelet/cm/cgroup_manager_linux.go, pkg/api/v1/resource/helpers.go,
pkg/kubelet/kuberuntime/kuberuntime_container_linux.go.
"""

from collections.abc import Iterable, Mapping
from fractions import Fraction
from typing import Final, Literal

import msgspec

from control_plane.api import quantity, v1
from control_plane.node.kubelet import pod_util

MIN_SHARES: Final = 2
MAX_SHARES: Final = 262_144
QUOTA_PERIOD: Final = 100_000
MIN_QUOTA: Final = 1_000
#: Removes ``memory_high``. It is systemd's value for infinity.
UNLIMITED: Final = (1 << 64) - 1
_MANY_CONTAINERS: Final = 16

type Amounts = Mapping[str, Fraction]


class CgroupLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Values for a pod's or QoS class's cgroup; None leaves the kernel's value.

    ``huge_pages`` has bytes by page size in bytes. A page size that it omits is limited to 0.
    """

    cpu_shares: int | None = None
    cpu_quota: int | None = None
    cpu_period: int = QUOTA_PERIOD
    memory: int | None = None
    pids: int | None = None
    memory_min: int | None = None
    memory_low: int | None = None
    memory_high: int | None = None
    huge_pages: Mapping[int, int] | None = None


def cpu_shares(milli: int) -> int:
    if milli <= 0:
        return MIN_SHARES
    return max(MIN_SHARES, min(MAX_SHARES, milli * 1024 // 1000))


def cpu_quota(milli: int, period: int = QUOTA_PERIOD) -> int:
    """Returns the microseconds of CPU time per period, or 0 for no limit."""
    return max(MIN_QUOTA, milli * period // 1000) if milli > 0 else 0


def shares_to_cpu_weight(shares: int) -> int:
    """Converts cgroup v1 shares (2..262144) to cgroup v2 cpu.weight (1..10000)."""
    return 1 + ((shares - 2) * 9999) // 262142


def parse_quantities(amounts: Mapping[str, str] | None) -> dict[str, Fraction]:
    return {name: quantity.parse(text) for name, text in (amounts or {}).items()}


def container_requests(container: v1.Container) -> dict[str, Fraction]:
    """Returns a container's requests, which default to its limits."""
    resources = container.get("resources") or {}
    return parse_quantities({**(resources.get("limits") or {}), **(resources.get("requests") or {})})


def container_limits(container: v1.Container) -> dict[str, Fraction]:
    return parse_quantities((container.get("resources") or {}).get("limits"))


def pod_level_limits(pod: v1.Pod) -> dict[str, str]:
    """Returns the non-zero pod-level limits."""
    limits: dict[str, str] = (pod_util.spec_of(pod).get("resources") or {}).get("limits") or {}
    return {name: amount for name, amount in limits.items() if quantity.parse(amount)}


def effective_resources(pod: v1.Pod, resources: v1.ResourceRequirements) -> v1.ResourceRequirements:
    """Returns a container's resources, with pod-level limits filling in for missing ones."""
    pod_level = pod_level_limits(pod)
    if not pod_level:
        return resources
    limits = {name: text for name, text in (resources.get("limits") or {}).items() if quantity.parse(text)}
    return {**resources, "limits": {**pod_level, **limits}}


def _add_resources(total: dict[str, Fraction], amounts: Amounts) -> None:
    for name, amount in amounts.items():
        total[name] = total[name] + amount if name in total else amount


def _max_resources(total: dict[str, Fraction], amounts: Amounts) -> None:
    for name, amount in amounts.items():
        if amount > total.get(name, Fraction(0)):
            total[name] = amount


class _ContainerTotals:
    """Caches the sums over pods with many containers, because admission and housekeeping add up every pod.

    An entry holds the container lists whose identity is its key. ``prune`` drops the entries that were not
    used since its last call.
    """

    def __init__(self) -> None:
        self._recent: dict[tuple[int, int, str], tuple[object, dict[str, Fraction]]] = {}
        self._older: dict[tuple[int, int, str], tuple[object, dict[str, Fraction]]] = {}

    def get(self, pod: v1.Pod, field: Literal["requests", "limits"]) -> dict[str, Fraction]:
        containers, inits = pod_util.containers(pod), pod_util.init_containers(pod)
        if len(containers) + len(inits) < _MANY_CONTAINERS:
            return _sum_containers(pod, field)
        key = id(containers or None), id(inits or None), field
        entry = (
            self._recent.get(key)
            or self._older.get(key)
            or ((containers, inits), _sum_containers(pod, field))
        )
        self._recent[key] = entry
        return dict(entry[1])

    def prune(self) -> None:
        self._older, self._recent = self._recent, {}


CONTAINER_TOTALS: Final = _ContainerTotals()


def _sum_containers(pod: v1.Pod, field: Literal["requests", "limits"]) -> dict[str, Fraction]:
    get_amounts = container_requests if field == "requests" else container_limits
    total: dict[str, Fraction] = {}
    for container in pod_util.containers(pod):
        _add_resources(total, get_amounts(container))
    sidecars: dict[str, Fraction] = {}
    init_peak: dict[str, Fraction] = {}
    for container in pod_util.init_containers(pod):
        amounts = get_amounts(container)
        if pod_util.is_sidecar(container):
            _add_resources(total, amounts)
            _add_resources(sidecars, amounts)
        else:
            _max_resources(
                init_peak, {name: amount + sidecars.get(name, 0) for name, amount in amounts.items()}
            )
    _max_resources(total, init_peak)
    return total


def _aggregate_resources(pod: v1.Pod, field: Literal["requests", "limits"]) -> dict[str, Fraction]:
    total = CONTAINER_TOTALS.get(pod, field)
    pod_level = (pod_util.spec_of(pod).get("resources") or {}).get(field)
    total.update(parse_quantities(pod_level))
    overhead = parse_quantities(pod_util.spec_of(pod).get("overhead"))
    _add_resources(
        total, {name: amount for name, amount in overhead.items() if field == "requests" or total.get(name)}
    )
    return total


def pod_requests(pod: v1.Pod) -> dict[str, Fraction]:
    """Returns the pod's effective requests: the larger of its main and init phases, plus overhead."""
    return _aggregate_resources(pod, "requests")


def pod_limits(pod: v1.Pod) -> dict[str, Fraction]:
    return _aggregate_resources(pod, "limits")


def milli_value(amount: Fraction) -> int:
    return -int(-amount * 1000 // 1)


def ceil_value(amount: Fraction) -> int:
    return -int(-amount // 1)


def huge_page_limits(amounts: Mapping[str, Fraction | int]) -> dict[int, int]:
    """Picks the huge page resources, and returns their bytes by page size in bytes."""
    return {
        quantity.value(name.removeprefix("hugepages-")): ceil_value(Fraction(amount))
        for name, amount in amounts.items()
        if name.startswith("hugepages-")
    }


def pod_cgroup_limits(
    pod: v1.Pod, *, enforce_cpu: bool, pids: int = -1, period: int = QUOTA_PERIOD
) -> CgroupLimits:
    """Returns the pod's cgroup limits. A limit applies if the pod or every container sets one."""
    requests, limits = pod_requests(pod), pod_limits(pod)
    all_containers = [*pod_util.containers(pod), *pod_util.init_containers(pod)]
    pod_level = pod_level_limits(pod)

    def has_limit(name: str) -> bool:
        return name in pod_level or all(container_limits(container).get(name) for container in all_containers)

    qos = pod_util.qos_class(pod)
    pod_cpu_shares = (
        cpu_shares(milli_value(requests.get("cpu", Fraction(0)))) if qos != "BestEffort" else MIN_SHARES
    )
    has_quota = enforce_cpu and "cpu" in limits and has_limit("cpu")
    quota = cpu_quota(milli_value(limits["cpu"]), period) if has_quota else None
    memory = ceil_value(limits["memory"]) if "memory" in limits and has_limit("memory") else None
    return CgroupLimits(
        cpu_shares=pod_cpu_shares,
        cpu_quota=quota,
        cpu_period=period,
        memory=memory,
        pids=pids if pids > 0 else None,
        huge_pages=huge_page_limits(requests),
    )


def max_limits(one: CgroupLimits, other: CgroupLimits) -> CgroupLimits:
    """Returns the larger of each limit, so that no container exceeds its pod during a resize."""

    def larger_limit(first_limit: int | None, second_limit: int | None) -> int | None:
        return None if first_limit is None or second_limit is None else max(first_limit, second_limit)

    return CgroupLimits(
        cpu_shares=larger_limit(one.cpu_shares, other.cpu_shares),
        cpu_quota=larger_limit(one.cpu_quota, other.cpu_quota),
        cpu_period=one.cpu_period,
        memory=larger_limit(one.memory, other.memory),
        pids=one.pids,
        huge_pages=one.huge_pages,
    )


def burstable_shares(pods: Iterable[v1.Pod]) -> int:
    """CPU shares of the burstable class: the sum of what its pods request."""
    total = Fraction(0)
    for pod in pods:
        if pod_util.qos_class(pod) == "Burstable":
            total += pod_requests(pod).get("cpu", Fraction(0))
    return cpu_shares(milli_value(total))
