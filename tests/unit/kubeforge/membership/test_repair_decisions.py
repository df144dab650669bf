"""Which failed machines `watch` may restart or replace."""

import pytest

from kubeforge.watch import repair_policy

STATES = {
    "up": {"runs": True, "ready": True},
    "unknown": {},
    "off": {"runs": False},
    "silent": {"runs": True, "ready": False},
    "gone": {"exists": False, "runs": False},
}


def observe(control_plane, workers=""):
    return [
        repair_policy.ObservedMachine(name=f"{prefix}{number}", control_plane=prefix == "c", **STATES[state])
        for prefix, text in (("c", control_plane), ("w", workers))
        for number, state in enumerate(text.split(), 1)
    ]


@pytest.mark.parametrize(
    ("control_plane", "workers", "now", "stopped", "silent", "problem"),
    [
        ("up", "off silent unknown", 59, (), (), ""),
        ("up", "off silent unknown", 60, ("w1",), ("w2",), ""),
        ("up", "off gone off", 60, ("w1", "w2", "w3"), (), ""),
        ("up", "silent", 60, (), ("w1",), ""),
        ("up", "silent silent", 60, (), (), "w1, w2: most"),
        ("gone up up", "", 60, ("c1",), (), ""),
        ("gone up", "off", 60, (), (), "c1: lost"),
        ("", "off", 60, ("w1",), (), ""),
    ],
)
def test_overdue_machines_are_repaired_unless_too_many_failed(
    control_plane, workers, now, stopped, silent, problem
):
    observed = observe(control_plane, workers)
    down_since = repair_policy.update_down_since(observed, {}, 0)
    down_since = repair_policy.update_down_since(observed, down_since, now)
    verdict = repair_policy.find_machines_to_repair(observed, down_since, now, 60)
    assert (verdict.stopped, verdict.silent) == (stopped, silent)
    assert verdict.problem.startswith(problem) and bool(verdict.problem) == bool(problem)


@pytest.mark.parametrize(
    ("control_plane", "name", "blocker"),
    [
        ("off", "w1", ""),
        ("off up", "c1", "it has the cluster's data"),
        ("off up up", "c1", ""),
        ("off silent up", "c1", "c2 of the control plane is unhealthy too"),
    ],
)
def test_control_plane_machine_is_replaced_only_if_the_others_are_healthy(control_plane, name, blocker):
    assert repair_policy.replacement_blocker(observe(control_plane, "off"), name) == blocker
