"""What `kubeforge watch` does about machines that died, and what it leaves alone."""

import pytest

from kubeforge.watch import repair_policy
from kubeforge.watch.repair_policy import ObservedMachine, Verdict


def observed_machines(
    *broken: ObservedMachine, workers: int = 4, control_plane: int = 3
) -> tuple[ObservedMachine, ...]:
    by_name = {
        f"cp{n}": ObservedMachine(name=f"cp{n}", control_plane=True, ready=True)
        for n in range(1, control_plane + 1)
    }
    by_name |= {f"w{n}": ObservedMachine(name=f"w{n}", ready=True) for n in range(1, workers + 1)}
    return tuple((by_name | {machine.name: machine for machine in broken}).values())


def assess_after(observed: tuple[ObservedMachine, ...], seconds: float = 300) -> Verdict:
    return repair_policy.find_machines_to_repair(
        observed, repair_policy.update_down_since(observed, {}, 0), seconds, 300
    )


def not_ready_machine(name: str) -> ObservedMachine:
    return ObservedMachine(name=name, control_plane=name.startswith("cp"), runs=True, ready=False)


def test_machine_is_repaired_only_after_grace_period() -> None:
    observed = observed_machines(not_ready_machine("w1"), ObservedMachine(name="w2", runs=False, ready=False))
    assert assess_after(observed, 299) == Verdict()
    assert assess_after(observed) == Verdict(stopped=("w2",), silent=("w1",))


def test_recovered_machine_resets_its_unhealthy_timer() -> None:
    before = repair_policy.update_down_since(observed_machines(not_ready_machine("w1")), {}, 0)
    assert repair_policy.update_down_since(observed_machines(), before, 100) == {}
    assert repair_policy.update_down_since(observed_machines(not_ready_machine("w1")), before, 100) == {
        "w1": 0
    }


def test_mostly_not_ready_cluster_is_treated_as_network_failure() -> None:
    observed = observed_machines(*(not_ready_machine(name) for name in ("w1", "w2", "w3", "w4")))
    assert "which suggests a network failure; nothing is replaced" in assess_after(observed).problem


def test_all_stopped_machines_are_started_regardless_of_count() -> None:
    observed = tuple(
        ObservedMachine(name=machine.name, control_plane=machine.control_plane, runs=False)
        for machine in observed_machines()
    )
    assert len(assess_after(observed).stopped) == len(observed)


@pytest.mark.parametrize(
    ("lost", "size", "allowed"),
    [
        pytest.param(1, 1, False, id="the-only-one"),
        pytest.param(1, 3, True, id="one-of-three"),
        pytest.param(2, 3, False, id="two-of-three"),
    ],
)
def test_control_plane_is_not_recreated_if_cluster_data_would_be_lost(
    lost: int, size: int, allowed: bool
) -> None:
    deleted = (
        ObservedMachine(name=f"cp{n}", control_plane=True, exists=False, runs=False)
        for n in range(1, lost + 1)
    )
    verdict = assess_after(observed_machines(*deleted, control_plane=size))
    assert bool(verdict.stopped) is allowed
    assert ("kubeforge restore" in verdict.problem) is not allowed


def test_the_control_plane_is_replaced_one_machine_at_a_time() -> None:
    assert repair_policy.replacement_blocker(observed_machines(not_ready_machine("cp1")), "cp1") == ""
    assert "cp2" in repair_policy.replacement_blocker(
        observed_machines(not_ready_machine("cp1"), not_ready_machine("cp2")), "cp1"
    )
    assert (
        repair_policy.replacement_blocker(observed_machines(not_ready_machine("cp1"), control_plane=1), "cp1")
        == "it has the cluster's data"
    )
    assert (
        repair_policy.replacement_blocker(
            observed_machines(not_ready_machine("cp1"), not_ready_machine("w1")), "w1"
        )
        == ""
    )
