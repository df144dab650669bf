"""What `kubeforge watch` does about machines that died, and what it leaves alone."""

from __future__ import annotations

import pytest

from kubeforge.operations.watch import repair_policy
from kubeforge.operations.watch.repair_policy import ObservedMachine, Verdict


def fleet(*broken: ObservedMachine, workers: int = 4, control_plane: int = 3) -> tuple[ObservedMachine, ...]:
    every = {
        f"cp{n}": ObservedMachine(name=f"cp{n}", control_plane=True, ready=True)
        for n in range(1, control_plane + 1)
    }
    every |= {f"w{n}": ObservedMachine(name=f"w{n}", ready=True) for n in range(1, workers + 1)}
    return tuple((every | {one.name: one for one in broken}).values())


def judge(seen: tuple[ObservedMachine, ...], seconds: float = 300) -> Verdict:
    return repair_policy.assess(seen, repair_policy.since(seen, {}, 0), seconds, 300)


def silent(name: str) -> ObservedMachine:
    return ObservedMachine(name=name, control_plane=name.startswith("cp"), runs=True, ready=False)


def test_a_machine_is_given_time_to_come_back() -> None:
    seen = fleet(silent("w1"), ObservedMachine(name="w2", runs=False, ready=False))
    assert judge(seen, 299) == Verdict()
    assert judge(seen) == Verdict(stopped=("w2",), silent=("w1",))


def test_one_that_came_back_begins_anew() -> None:
    before = repair_policy.since(fleet(silent("w1")), {}, 0)
    assert repair_policy.since(fleet(), before, 100) == {}
    assert repair_policy.since(fleet(silent("w1")), before, 100) == {"w1": 0}


def test_most_machines_silent_at_once_are_the_network() -> None:
    seen = fleet(*(silent(name) for name in ("w1", "w2", "w3", "w4")))
    assert "which suggests a network failure; nothing is replaced" in judge(seen).problem


def test_machines_that_are_off_are_started_however_many() -> None:
    seen = tuple(
        ObservedMachine(name=one.name, control_plane=one.control_plane, runs=False) for one in fleet()
    )
    assert len(judge(seen).stopped) == len(seen)


@pytest.mark.parametrize(
    ("lost", "size", "allowed"),
    [
        pytest.param(1, 1, False, id="the-only-one"),
        pytest.param(1, 3, True, id="one-of-three"),
        pytest.param(2, 3, False, id="two-of-three"),
    ],
)
def test_nothing_is_made_anew_that_had_the_clusters_data(lost: int, size: int, allowed: bool) -> None:
    gone = (
        ObservedMachine(name=f"cp{n}", control_plane=True, exists=False, runs=False)
        for n in range(1, lost + 1)
    )
    verdict = judge(fleet(*gone, control_plane=size))
    assert bool(verdict.stopped) is allowed
    assert ("kubeforge restore" in verdict.problem) is not allowed


def test_the_control_plane_is_replaced_one_machine_at_a_time() -> None:
    assert repair_policy.replacement_blocker(fleet(silent("cp1")), "cp1") == ""
    assert "cp2" in repair_policy.replacement_blocker(fleet(silent("cp1"), silent("cp2")), "cp1")
    assert (
        repair_policy.replacement_blocker(fleet(silent("cp1"), control_plane=1), "cp1")
        == "it has the cluster's data"
    )
    assert repair_policy.replacement_blocker(fleet(silent("cp1"), silent("w1")), "w1") == ""
