"""The CPU Manager's static policy: exclusive CPUs for Guaranteed pods with integer requests.

Other containers share the remaining CPUs, including reserved ones. ``placement`` checkpoints and applies the
result.

Source: kubernetes pkg/kubelet/cm/cpumanager/policy_static.go.
"""

from collections.abc import Callable, Collection, Mapping
from fractions import Fraction

from control_plane.api import v1
from control_plane.node.kubelet import cpuset, pod_util, resource_conversion
from control_plane.node.kubelet.cpuset import CpuSet
from control_plane.node.kubelet.managers import cpu_selection
from control_plane.node.kubelet.managers.errors import AllocationError, StateMismatch
from control_plane.node.kubelet.managers.topology import Topology, iter_numa_masks
from control_plane.node.kubelet.managers.topology_hints import Hint

type Assignments = dict[str, dict[str, CpuSet]]
"""Exclusive CPUs by pod UID and container name."""


def exclusive_cpu_count(pod: v1.Pod, container: v1.Container) -> int:
    """Returns the number of exclusive CPUs that a container is entitled to."""
    if pod_util.qos_class(pod) != "Guaranteed" or pod_util.spec_of(pod).get("resources"):
        return 0
    amount = resource_conversion.container_requests(container).get("cpu", Fraction(0))
    return int(amount) if amount.denominator == 1 else 0


def pod_exclusive_cpu_count(pod: v1.Pod) -> int:
    """Returns the pod's peak number of exclusive CPUs."""
    return pod_peak_demand(pod, lambda container: exclusive_cpu_count(pod, container))


def pod_peak_demand(pod: v1.Pod, demand_of: Callable[[v1.Container], int]) -> int:
    """Returns the pod's peak demand. Each init container runs alongside the sidecars before it."""
    sidecars = peak_demand = 0
    for container in pod_util.init_containers(pod):
        if pod_util.is_sidecar(container):
            sidecars += demand_of(container)
        else:
            peak_demand = max(peak_demand, sidecars + demand_of(container))
    return max(peak_demand, sidecars + sum(map(demand_of, pod_util.containers(pod))))


class CpuManager:
    """Tracks the shared pool and exclusive CPUs. ``options`` holds the enabled policy options.

    Raises: ValueError for an invalid reservation.
    """

    def __init__(
        self, machine: Topology, amount: Fraction, reserved: CpuSet, options: Collection[str] = ()
    ) -> None:
        self._topology, self._policy_options = machine, frozenset(options)
        if amount <= 0:
            raise ValueError(
                "the static policy requires systemreserved.cpu + kubereserved.cpu to be greater than zero"
            )
        try:
            self.reserved_cpus = reserved or self._take_by_topology(machine.all_cpus, -int(-amount // 1))
        except cpu_selection.NotEnoughCpus as error:
            raise ValueError(f"unable to reserve the required amount of CPUs: {error}") from error
        cores = machine.group_cpus("core", machine.cpus)
        self._reserved_cores = frozenset(
            cpu for reserved_cpu in self.reserved_cpus for cpu in cores[machine.cpus[reserved_cpu].core]
        )
        self.shared_pool = machine.all_cpus - (
            self.reserved_cpus if "strict-cpu-reservation" in self._policy_options else frozenset()
        )
        self._initial_shared_pool = self.shared_pool
        self.cpu_assignments: Assignments = {}
        self._reusable_cpus: CpuSet = frozenset()

    @property
    def allocatable_cpus(self) -> CpuSet:
        return self._topology.all_cpus - self.reserved_cpus

    @property
    def _free_cpus(self) -> CpuSet:
        return self.shared_pool - self.reserved_cpus

    def restore_assignments(self, shared: CpuSet, assignments: Assignments) -> None:
        """Validates and restores checkpointed assignments.

        Raises: StateMismatch.
        """
        if not shared and not assignments:
            return
        if not shared:
            raise StateMismatch("default cpuset cannot be empty")
        reserved_text, shared_text = (
            cpuset.format_cpu_list(self.reserved_cpus),
            cpuset.format_cpu_list(shared),
        )
        if "strict-cpu-reservation" in self._policy_options:
            if overlap := self.reserved_cpus & shared:
                raise StateMismatch(
                    f'some of strictly reserved cpus: "{cpuset.format_cpu_list(overlap)}" are '
                    f'present in defaultCpuSet: "{shared_text}"'
                )
        elif not self.reserved_cpus <= shared:
            raise StateMismatch(
                f'not all reserved cpus: "{reserved_text}" are present in defaultCpuSet: "{shared_text}"'
            )
        accounted_cpus = shared
        for uid, containers in assignments.items():
            for name, cpus in containers.items():
                if cpus & shared:
                    raise StateMismatch(
                        f'pod: {uid}, container: {name} cpuset: "{cpuset.format_cpu_list(cpus)}" '
                        f'overlaps with default cpuset "{shared_text}"'
                    )
                accounted_cpus |= cpus
        if accounted_cpus != self._initial_shared_pool:
            raise StateMismatch(
                f'current set of available CPUs "{cpuset.format_cpu_list(self._initial_shared_pool)}" '
                f'doesn\'t match with CPUs in state "{cpuset.format_cpu_list(accounted_cpus)}"'
            )
        self.shared_pool, self.cpu_assignments = shared, assignments

    # ---- pods

    def retain_pods(self, uids: Collection[str]) -> None:
        """Returns the CPUs of all pods except ``uids`` to the shared pool."""
        for uid in [uid for uid in self.cpu_assignments if uid not in uids]:
            self.shared_pool = self.shared_pool.union(*self.cpu_assignments.pop(uid).values())

    def begin_pod_allocation(self, uid: str) -> None:
        """Starts the allocation for a new pod."""
        self.retain_pods([pod_uid for pod_uid in self.cpu_assignments if pod_uid != uid])
        self._reusable_cpus = frozenset()

    def topology_hints(self, count: int) -> Mapping[str, list[Hint]]:
        """Returns the topology hints for ``count`` CPUs."""
        if not count:
            return {}
        machine, candidates = self._topology, []
        min_nodes = len(machine.group_cpus("node", machine.cpus))
        for mask in iter_numa_masks(machine.group_cpus("node", machine.cpus)):
            if len(machine.cpus_in_numa_nodes(mask, machine.cpus)) >= count:
                min_nodes = min(min_nodes, mask.bit_count())
            if machine.cpus_in_numa_nodes(mask, self._reusable_cpus) != self._reusable_cpus:
                continue
            if (
                len(self._reusable_cpus)
                + len(machine.cpus_in_numa_nodes(mask, self._free_cpus - self._reusable_cpus))
                >= count
            ):
                candidates.append(mask)
        return {"cpu": [Hint(mask, mask.bit_count() == min_nodes) for mask in candidates]}

    def allocate_cpus(self, uid: str, name: str, count: int, near: int | None, *, lasting: bool) -> None:
        """Allocates exclusive CPUs. With ``lasting``, later containers of the pod cannot reuse them.

        Raises: AllocationError.
        """
        if not count:
            return
        self._check_smt_alignment(count)
        free_cpus = self._free_cpus | self._reusable_cpus
        try:
            cpus: CpuSet = frozenset()
            if near is not None:
                aligned_cpus = self._topology.cpus_in_numa_nodes(near, free_cpus)
                cpus = self._take_by_topology(aligned_cpus, min(count, len(aligned_cpus)))
            cpus |= self._take_by_topology(free_cpus - cpus, count - len(cpus))
        except cpu_selection.NotEnoughCpus as error:
            raise AllocationError(str(error)) from error
        self.shared_pool -= cpus
        self.cpu_assignments.setdefault(uid, {})[name] = cpus
        self._reusable_cpus = self._reusable_cpus - cpus if lasting else self._reusable_cpus | cpus

    def _check_smt_alignment(self, count: int) -> None:
        if "full-pcpus-only" not in self._policy_options:
            return
        threads_per_core = self._topology.cpus_per_core
        problem = ""
        if count % threads_per_core:
            problem = f"requested {count} cpus not multiple cpus per core = {threads_per_core}"
        elif count > (free_count := len(self.shared_pool - self._reserved_cores)):
            problem = (
                "not enough free physical CPUs: available physical "
                f"CPUs = {free_count}, requested CPUs = {count}, "
                f"CPUs per core = {threads_per_core}"
            )
        if problem:
            raise AllocationError(f"SMT Alignment Error: {problem}", "SMTAlignmentError")

    def _take_by_topology(self, free_cpus: CpuSet, count: int) -> CpuSet:
        if "distribute-cpus-across-numa" in self._policy_options:
            group = self._topology.cpus_per_core if "full-pcpus-only" in self._policy_options else 1
            return cpu_selection.take_cpus_distributed(self._topology, free_cpus, count, group)
        by_cache = "prefer-align-cpus-by-uncorecache" in self._policy_options
        return cpu_selection.take_cpus_packed(self._topology, free_cpus, count, by_cache=by_cache)
