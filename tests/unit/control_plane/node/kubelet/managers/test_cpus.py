"""Which containers get exclusive CPUs. Expected results are from upstream's policy_static_test.go."""

from fractions import Fraction
from typing import Any

import pytest

from control_plane.node.kubelet import cpuset
from control_plane.node.kubelet.managers import cpu_manager
from control_plane.node.kubelet.managers.errors import AllocationError, StateMismatch
from control_plane.node.kubelet.managers.topology_hints import Hint
from tests.unit.control_plane.node.kubelet.managers.cpu_managers import allocate_cpus, make_cpu_manager
from tests.unit.control_plane.node.kubelet.managers.machines import DUAL, SINGLE, container, pod


@pytest.mark.parametrize(
    ("one", "count"),
    [
        (container("c", "2", "1Gi"), 2),
        (container("c", "1500m", "1Gi"), 0),
        (container("c", "2000m", "1Gi"), 2),
        (container("c", "2"), 0),
        (container("c"), 0),
    ],
)
def test_only_guaranteed_pods_with_integer_cpus_get_exclusive_cpus(one: dict[str, Any], count: int) -> None:
    assert cpu_manager.exclusive_cpu_count(pod("u", one), one) == count


def test_cpu_manager_reserves_first_cores_and_allocates_whole_cores() -> None:
    cpus = make_cpu_manager()
    assert cpus.reserved_cpus == {0}
    assert allocate_cpus(cpus, pod("a", container("c", "1", "1Gi"))) == {"c": "4"}
    assert allocate_cpus(cpus, pod("b", container("c", "2", "1Gi"))) == {"c": "1,5"}
    assert cpus.shared_pool == cpuset.parse("0,2-3,6-7")
    with pytest.raises(
        AllocationError, match="Allocate failed due to not enough cpus available to satisfy request"
    ):
        allocate_cpus(cpus, pod("c", container("c", "5", "1Gi")))
    cpus.retain_pods(["b"])
    assert cpus.shared_pool == cpuset.parse("0,2-4,6-7")


def test_containers_reuse_cpus_of_init_containers_but_not_sidecars() -> None:
    sidecar = container("s", "1", "1Gi", restartPolicy="Always")
    assignments = allocate_cpus(
        make_cpu_manager(), pod("a", container("c", "2", "1Gi"), init=(container("i", "2", "1Gi"), sidecar))
    )
    assert assignments == {"i": "1,5", "s": "4", "c": "1,5"}


def test_readmitted_pod_gets_its_cpus_again_without_leak() -> None:
    cpus, guaranteed = make_cpu_manager(), pod("a", container("c", "7", "1Gi"))
    assert allocate_cpus(cpus, guaranteed) == allocate_cpus(cpus, guaranteed) == {"c": "1-7"}


@pytest.mark.parametrize(
    ("count", "found"),
    [
        (2, [Hint(1, True), Hint(2, True), Hint(3, False)]),
        (5, [Hint(2, True), Hint(3, False)]),
        (7, [Hint(3, True)]),
        (11, []),
    ],
)
def test_cpu_manager_topology_hints_list_feasible_numa_nodes(count: int, found: list[Hint]) -> None:
    cpus = make_cpu_manager(DUAL, reserved="0,6")
    assert cpus.topology_hints(count) == {"cpu": found}


def test_cpu_allocation_prefers_numa_nodes_of_topology_hint() -> None:
    cpus = make_cpu_manager(DUAL, reserved="0,6")
    assert allocate_cpus(cpus, pod("a", container("c", "2", "1Gi")), near=0b10) == {"c": "1,7"}
    assert allocate_cpus(cpus, pod("b", container("c", "5", "1Gi")), near=0b10) == {"c": "2-3,5,9,11"}


@pytest.mark.parametrize(
    ("count", "why"),
    [
        ("3", "SMT Alignment Error: requested 3 cpus not multiple cpus per core = 2"),
        ("8", "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = 6, "
              "requested CPUs = 8, CPUs per core = 2"),
    ],
)  # fmt: skip
def test_full_pcpus_only_rejects_partial_cores(count: str, why: str) -> None:
    with pytest.raises(AllocationError) as raised:
        allocate_cpus(make_cpu_manager(SINGLE, "full-pcpus-only"), pod("a", container("c", count, "1Gi")))
    assert (raised.value.reason, str(raised.value)) == ("SMTAlignmentError", why)


def test_strict_cpu_reservation_removes_reserved_cpus_from_shared_pool() -> None:
    assert make_cpu_manager(SINGLE, "strict-cpu-reservation", reserved="0,4").shared_pool == cpuset.parse(
        "1-3,5-7"
    )


@pytest.mark.parametrize(
    ("shared", "given", "options", "why"),
    [
        ("", {"u": {"c": "1"}}, (), "default cpuset cannot be empty"),
        ("1-7", {}, (), 'not all reserved cpus: "0" are present in defaultCpuSet: "1-7"'),
        ("0-7", {}, ("strict-cpu-reservation",), 'some of strictly reserved cpus: "0" are present in'),
        ("0-7", {"u": {"c": "1"}}, (), 'pod: u, container: c cpuset: "1" overlaps with default cpuset "0-7"'),
        ("0-5", {}, (), 'current set of available CPUs "0-7" doesn\'t match with CPUs in state "0-5"'),
    ],
)  # fmt: skip
def test_cpu_state_that_mismatches_machine_is_not_restored(
    shared: str, given: dict[str, dict[str, str]], options: tuple[str, ...], why: str
) -> None:
    parsed = {uid: {name: cpuset.parse(text) for name, text in pod_.items()} for uid, pod_ in given.items()}
    with pytest.raises(StateMismatch) as raised:
        make_cpu_manager(SINGLE, *options).restore_assignments(cpuset.parse(shared), parsed)
    assert why in str(raised.value)


def test_static_cpu_policy_requires_nonzero_reservation() -> None:
    with pytest.raises(ValueError, match="greater than zero"):
        cpu_manager.CpuManager(SINGLE, Fraction(0), frozenset())
