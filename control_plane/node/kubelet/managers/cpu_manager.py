"""The CPU Manager's static policy: exclusive CPUs for Guaranteed pods with integer requests.

Other containers share the remaining CPUs, including reserved ones. ``placement`` checkpoints and applies the
result.

Source: kubernetes pkg/kubelet/cm/cpumanager/policy_static.go.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from fractions import Fraction

from control_plane.api import v1
from control_plane.node.kubelet import cpuset, pod_util, resource_conversion
from control_plane.node.kubelet.cpuset import CpuSet
from control_plane.node.kubelet.managers import cpu_selection
from control_plane.node.kubelet.managers.errors import AllocationError, StateMismatch
from control_plane.node.kubelet.managers.topology import Topology, masks
from control_plane.node.kubelet.managers.topology_hints import Hint

Given = dict[str, dict[str, CpuSet]]
"""Exclusive CPUs by pod UID and container name."""


def exclusive_cpus(pod: v1.Pod, container: v1.Container) -> int:
    """Returns the number of exclusive CPUs that a container is entitled to."""
    if pod_util.qos_class(pod) != "Guaranteed" or pod_util.spec_of(pod).get("resources"):
        return 0
    amount = resource_conversion.container_requests(container).get("cpu", Fraction(0))
    return int(amount) if amount.denominator == 1 else 0


def pod_exclusive_cpus(pod: v1.Pod) -> int:
    """Returns the pod's peak number of exclusive CPUs."""
    return pod_total(pod, lambda container: exclusive_cpus(pod, container))


def pod_total(pod: v1.Pod, of: Callable[[v1.Container], int]) -> int:
    """Returns the pod's peak demand. Each init container runs alongside the sidecars before it."""
    sidecars = most = 0
    for container in pod_util.init_containers(pod):
        if pod_util.is_sidecar(container):
            sidecars += of(container)
        else:
            most = max(most, sidecars + of(container))
    return max(most, sidecars + sum(map(of, pod_util.containers(pod))))


class CpuManager:
    """Tracks the shared pool and exclusive CPUs. ``options`` holds the enabled policy options.

    Raises: ValueError for an invalid reservation.
    """

    def __init__(
        self, machine: Topology, amount: Fraction, reserved: CpuSet, options: Collection[str] = ()
    ) -> None:
        self._machine, self._options = machine, frozenset(options)
        if amount <= 0:
            raise ValueError(
                "the static policy requires systemreserved.cpu + kubereserved.cpu to be greater than zero"
            )
        try:
            self.reserved = reserved or self._take(machine.all, -int(-amount // 1))
        except cpu_selection.NotEnoughCpus as error:
            raise ValueError(f"unable to reserve the required amount of CPUs: {error}") from error
        cores = machine.groups("core", machine.cpus)
        self._reserved_cores = frozenset(
            cpu for one in self.reserved for cpu in cores[machine.cpus[one].core]
        )
        self.shared = machine.all - (
            self.reserved if "strict-cpu-reservation" in self._options else frozenset()
        )
        self._every = self.shared
        self.given: Given = {}
        self._reusable: CpuSet = frozenset()

    @property
    def allocatable(self) -> CpuSet:
        return self._machine.all - self.reserved

    @property
    def _free(self) -> CpuSet:
        return self.shared - self.reserved

    def restore(self, shared: CpuSet, given: Given) -> None:
        """Validates and restores checkpointed assignments.

        Raises: StateMismatch.
        """
        if not shared and not given:
            return
        if not shared:
            raise StateMismatch("default cpuset cannot be empty")
        told, here = cpuset.text(self.reserved), cpuset.text(shared)
        if "strict-cpu-reservation" in self._options:
            if both := self.reserved & shared:
                raise StateMismatch(
                    f'some of strictly reserved cpus: "{cpuset.text(both)}" are present in defaultCpuSet: '
                    f'"{here}"'
                )
        elif not self.reserved <= shared:
            raise StateMismatch(f'not all reserved cpus: "{told}" are present in defaultCpuSet: "{here}"')
        known = shared
        for uid, containers in given.items():
            for name, cpus in containers.items():
                if cpus & shared:
                    raise StateMismatch(
                        f'pod: {uid}, container: {name} cpuset: "{cpuset.text(cpus)}" overlaps with default '
                        f'cpuset "{here}"'
                    )
                known |= cpus
        if known != self._every:
            raise StateMismatch(
                f'current set of available CPUs "{cpuset.text(self._every)}" doesn\'t match with CPUs in '
                f'state "{cpuset.text(known)}"'
            )
        self.shared, self.given = shared, given

    # ---- pods

    def keep(self, uids: Collection[str]) -> None:
        """Returns the CPUs of all pods except ``uids`` to the shared pool."""
        for uid in [uid for uid in self.given if uid not in uids]:
            self.shared = self.shared.union(*self.given.pop(uid).values())

    def begin(self, uid: str) -> None:
        """Starts the allocation for a new pod."""
        self.keep([one for one in self.given if one != uid])
        self._reusable = frozenset()

    def hints(self, count: int) -> Mapping[str, list[Hint]]:
        """Returns the topology hints for ``count`` CPUs."""
        if not count:
            return {}
        machine, found = self._machine, []
        least = len(machine.groups("node", machine.cpus))
        for mask in masks(machine.groups("node", machine.cpus)):
            if len(machine.near(mask, machine.cpus)) >= count:
                least = min(least, mask.bit_count())
            if machine.near(mask, self._reusable) != self._reusable:
                continue
            if len(self._reusable) + len(machine.near(mask, self._free - self._reusable)) >= count:
                found.append(mask)
        return {"cpu": [Hint(mask, mask.bit_count() == least) for mask in found]}

    def give(self, uid: str, name: str, count: int, near: int | None, *, lasting: bool) -> None:
        """Allocates exclusive CPUs. With ``lasting``, later containers of the pod cannot reuse them.

        Raises: AllocationError.
        """
        if not count:
            return
        self._check_threads(count)
        free = self._free | self._reusable
        try:
            cpus: CpuSet = frozenset()
            if near is not None:
                aligned = self._machine.near(near, free)
                cpus = self._take(aligned, min(count, len(aligned)))
            cpus |= self._take(free - cpus, count - len(cpus))
        except cpu_selection.NotEnoughCpus as error:
            raise AllocationError(str(error)) from error
        self.shared -= cpus
        self.given.setdefault(uid, {})[name] = cpus
        self._reusable = self._reusable - cpus if lasting else self._reusable | cpus

    def _check_threads(self, count: int) -> None:
        if "full-pcpus-only" not in self._options:
            return
        threads = self._machine.cpus_per_core
        problem = ""
        if count % threads:
            problem = f"requested {count} cpus not multiple cpus per core = {threads}"
        elif count > (free := len(self.shared - self._reserved_cores)):
            problem = (
                f"not enough free physical CPUs: available physical CPUs = {free}, requested CPUs = {count}, "
                f"CPUs per core = {threads}"
            )
        if problem:
            raise AllocationError(f"SMT Alignment Error: {problem}", "SMTAlignmentError")

    def _take(self, free: CpuSet, count: int) -> CpuSet:
        if "distribute-cpus-across-numa" in self._options:
            group = self._machine.cpus_per_core if "full-pcpus-only" in self._options else 1
            return cpu_selection.spread(self._machine, free, count, group)
        by_cache = "prefer-align-cpus-by-uncorecache" in self._options
        return cpu_selection.packed(self._machine, free, count, by_cache=by_cache)
