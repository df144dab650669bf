"""The container states of a simulated pod over time."""

from typing import Any

import pytest

from control_plane.api import meta
from control_plane.dev.simulation import behaviour
from control_plane.dev.simulation.behaviour import Behaviour
from control_plane.dev.simulation.pod import SimulatedPod
from control_plane.node.kubelet.cri.state import State

_START = 1_000_000.0


def _pod(*names: str, **spec: Any) -> meta.Object:
    containers = [{"name": name, "image": "x"} for name in names or ("main",)]
    metadata = {"name": "p", "namespace": "n", "uid": "01234567-89ab-cdef-0123-456789abcdef"}
    return {"metadata": metadata, "spec": {"containers": containers, **spec}}


def _simulate(pod: meta.Object) -> SimulatedPod:
    return SimulatedPod(pod, lambda: "10.0.0.1")


def _container_states(machine: SimulatedPod) -> dict[str, State]:
    return {container.name: container.state for container in reversed(machine.runtime_status.containers)}


def test_simulated_containers_start_immediately_and_keep_running() -> None:
    pod = _pod("a", "b")
    machine = _simulate(pod)
    assert machine.advance_to_time(pod, Behaviour(), _START) == 0
    assert _container_states(machine) == {"a": State.RUNNING, "b": State.RUNNING}
    assert machine.runtime_status.ips == ("10.0.0.1",)


def test_simulated_image_pull_delays_container_start() -> None:
    pod = _pod()
    machine = _simulate(pod)
    assert machine.advance_to_time(pod, Behaviour(pull=3), _START) == _START + 3
    assert _container_states(machine) == {}
    machine.advance_to_time(pod, Behaviour(pull=3), _START + 3)
    assert _container_states(machine) == {"main": State.RUNNING}


def test_init_containers_run_sequentially_and_sidecars_keep_running() -> None:
    inits = [{"name": "first", "image": "x"}, {"name": "side", "image": "x", "restartPolicy": "Always"}]
    pod = _pod(initContainers=inits)
    machine = _simulate(pod)
    machine.advance_to_time(pod, Behaviour(), _START)
    assert _container_states(machine) == {"first": State.EXITED, "side": State.RUNNING, "main": State.RUNNING}


def test_crashing_container_restarts_with_growing_backoff() -> None:
    pod, crashing = _pod(), Behaviour(run=0, exit=1)
    machine = _simulate(pod)
    assert machine.advance_to_time(pod, crashing, _START) == _START + 10
    assert machine.waiting_reasons["main"][0] == "CrashLoopBackOff"
    assert machine.advance_to_time(pod, crashing, _START + 10) == _START + 30
    assert machine.runtime_status.containers[0].restart_count == 2


@pytest.mark.parametrize(
    ("policy", "code", "over"), [("Never", 1, True), ("OnFailure", 0, True), ("OnFailure", 1, False)]
)
def test_pod_becomes_terminal_according_to_restart_policy(policy: str, code: int, over: bool) -> None:
    pod = _pod(restartPolicy=policy)
    machine = _simulate(pod)
    machine.advance_to_time(pod, Behaviour(run=5, exit=code), _START)
    assert not machine.is_terminal
    machine.advance_to_time(pod, Behaviour(run=5, exit=code), _START + 5)
    assert machine.is_terminal is over


def test_deleted_pod_stop_time_is_capped_by_grace_period() -> None:
    pod = _pod()
    machine = _simulate(pod)
    machine.advance_to_time(pod, Behaviour(), _START)
    pod["metadata"] |= {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 2}
    assert machine.advance_to_time(pod, Behaviour(stop=60), _START + 1) == _START + 3
    assert not machine.is_terminal
    machine.advance_to_time(pod, Behaviour(stop=60), _START + 3)
    assert machine.is_terminal


def test_previously_running_pod_is_restored_from_status() -> None:
    pod = _pod()
    running = {"running": {"startedAt": "2026-01-01T00:00:00Z"}}
    container_status = {
        "name": "main",
        "containerID": "containerd://abc",
        "state": running,
        "restartCount": 4,
    }
    pod["status"] = {"podIPs": [{"ip": "10.9.9.9"}], "containerStatuses": [container_status]}
    machine = _simulate(pod)
    machine.advance_to_time(pod, Behaviour(), _START)
    assert machine.runtime_status.containers[0].container_id == "containerd://abc"
    assert machine.runtime_status.ips == ("10.9.9.9",)


def test_later_behaviour_rules_win_and_annotation_overrides_all() -> None:
    rules = [behaviour.parse_rule("run=1s,exit=2"), behaviour.parse_rule("app in (a,b),x!=y:run=2s")]
    pod = _pod()
    assert behaviour.behaviour_for_pod(pod, rules) == Behaviour(run=1, exit=2)
    pod["metadata"]["labels"] = {"app": "b"}
    assert behaviour.behaviour_for_pod(pod, rules) == Behaviour(run=2, exit=2)
    pod["metadata"]["annotations"] = {behaviour.ANNOTATION: "exit=0,cpu=250m"}
    assert behaviour.behaviour_for_pod(pod, rules) == Behaviour(run=2, exit=0, cpu=0.25)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("runs=1s", "'runs=1s' is not one of pull=, ready="),
        ("exit=300", "exit=300: expected 0 to 255"),
        ("run=soon", "run=soon"),
    ],
)
def test_invalid_behaviour_rule_gives_descriptive_error(text: str, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        behaviour.parse_rule(text)
