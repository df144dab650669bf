"""A pod's status, computed from what the runtime reports."""

import asyncio
from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, SandboxStatus, State
from control_plane.node.kubelet.status import facts, generate
from control_plane.node.kubelet.status.manager import StatusManager, build_status_patch

NOW = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
STARTED = int(datetime(2026, 1, 2, 3, 0, 0, tzinfo=UTC).timestamp()) * 10**9


def status_of(
    *containers: ContainerStatus,
    spec: dict[str, Any] | None = None,
    old: dict[str, Any] | None = None,
    sandbox: bool = True,
    **fields: Any,
) -> dict[str, Any]:
    pod = {
        "metadata": {"name": "p", "namespace": "n", "uid": "u", "generation": 1},
        "spec": {"restartPolicy": "Always", "containers": [{"name": "a", "image": "i"}], **(spec or {})},
    }
    boxes = (SandboxStatus(id="s", ready=True, ips=("10.1.1.1",)),) if sandbox else ()
    defaults: dict[str, Any] = {
        "pod": pod,
        "runtime": PodRuntimeStatus(uid="u", sandboxes=boxes, containers=containers),
        "old": old or {},
        "probes": facts.Probes({}, {}),
        "waiting": {},
        "host_ips": ("192.0.2.7",),
        "now": NOW,
    }
    return generate.pod_status(facts.StatusInputs(**{**defaults, **fields}))


def container(name: str = "a", state: State = State.RUNNING, **fields: Any) -> ContainerStatus:
    times = {"started_at": STARTED, "finished_at": STARTED + 10**9 if state is State.EXITED else 0}
    return ContainerStatus(id=f"id-{name}", name=name, sandbox_id="s", state=state, **{**times, **fields})


def conditions(status: dict[str, Any]) -> dict[str, str]:
    return {condition["type"]: condition["status"] for condition in status["conditions"]}


def test_pod_without_sandbox_is_pending_with_container_creating() -> None:
    status = status_of(sandbox=False)
    assert status["phase"] == "Pending"
    assert status["containerStatuses"][0]["state"] == {"waiting": {"reason": "ContainerCreating"}}
    assert conditions(status) == {
        "PodReadyToStartContainers": "False",
        "Initialized": "True",
        "Ready": "False",
        "ContainersReady": "False",
        "PodScheduled": "True",
    }
    condition = status["conditions"][0]
    assert (condition["reason"], condition["message"]) == ("PodSandboxNotReady", "no pod sandbox exists")
    assert "podIP" not in status


@pytest.mark.parametrize(("policy", "address"), [("Never", "10.1.1.1"), ("Always", None)])
def test_finished_pod_keeps_ip_of_stopped_sandbox(policy, address) -> None:
    exited = (container(state=State.EXITED),)
    stopped = PodRuntimeStatus(uid="u", sandboxes=(SandboxStatus(id="s", ready=False),), containers=exited)
    status = status_of(spec={"restartPolicy": policy}, old=status_of(container()), runtime=stopped)
    assert status.get("podIP") == address


def test_running_pod_status_has_ips_and_ready_condition() -> None:
    status = status_of(container())
    assert (status["phase"], status["podIP"], status["hostIP"]) == ("Running", "10.1.1.1", "192.0.2.7")
    assert set(conditions(status).values()) == {"True"}
    assert status["containerStatuses"][0]["state"] == {"running": {"startedAt": "2026-01-02T03:00:00Z"}}
    assert status["qosClass"] == "BestEffort"


def test_a_readiness_probe_without_result_keeps_the_pod_unready() -> None:
    spec = {"containers": [{"name": "a", "image": "i", "readinessProbe": {"exec": {}}}]}
    unready = status_of(container(), spec=spec)
    ready = status_of(container(), spec=spec, probes=facts.Probes({"id-a": True}, {}))
    assert (conditions(unready)["Ready"], conditions(ready)["Ready"]) == ("False", "True")
    assert unready["conditions"][2]["message"] == "containers with unready status: [a]"


def test_pod_is_not_ready_until_readiness_gates_are_true() -> None:
    spec = {"readinessGates": [{"conditionType": "example.com/up"}]}
    status = status_of(container(), spec=spec)
    ready = next(condition for condition in status["conditions"] if condition["type"] == "Ready")
    assert (ready["status"], ready["reason"]) == ("False", "ReadinessGatesNotReady")


@pytest.mark.parametrize(
    ("policy", "code", "phase", "reason"),
    [
        pytest.param("Never", 0, "Succeeded", "Completed", id="success"),
        pytest.param("Never", 3, "Failed", "Error", id="failure"),
        pytest.param("OnFailure", 0, "Succeeded", "Completed", id="on-failure-success"),
        pytest.param("OnFailure", 3, "Running", "Error", id="on-failure-will-run-again"),
        pytest.param("Always", 0, "Running", "Completed", id="always-will-run-again"),
    ],
)
def test_pod_phase_follows_exit_codes_and_restart_policy(
    policy: str, code: int, phase: str, reason: str
) -> None:
    status = status_of(container(state=State.EXITED, exit_code=code), spec={"restartPolicy": policy})
    assert status["phase"] == phase
    assert status["containerStatuses"][0]["state"]["terminated"]["reason"] == reason


def test_crash_loop_status_is_waiting_with_last_termination() -> None:
    waiting = {"a": ("CrashLoopBackOff", "back-off 10s")}
    status = status_of(container(state=State.EXITED, exit_code=1, restart_count=2), waiting=waiting)
    container_status = status["containerStatuses"][0]
    assert container_status["state"] == {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}}
    assert container_status["lastState"]["terminated"]["exitCode"] == 1
    assert (container_status["restartCount"], status["phase"]) == (2, "Running")


def test_init_containers_hold_main_containers_in_pod_initializing() -> None:
    spec = {"initContainers": [{"name": "i", "image": "i"}]}
    status = status_of(container("i"), spec=spec)
    assert status["containerStatuses"][0]["state"]["waiting"]["reason"] == "PodInitializing"
    initialized = status["conditions"][1]
    assert (initialized["status"], initialized["reason"]) == ("False", "ContainersNotInitialized")
    assert initialized["message"] == "containers with incomplete status: [i]"


def test_container_lost_by_runtime_is_reported_as_status_unknown() -> None:
    old = {"containerStatuses": [{"name": "a", "state": {"running": {}}, "restartCount": 1}]}
    container_status = status_of(old=old)["containerStatuses"][0]
    assert container_status["lastState"]["terminated"]["reason"] == "ContainerStatusUnknown"
    assert (container_status["lastState"]["terminated"]["exitCode"], container_status["restartCount"]) == (
        137,
        2,
    )


def test_deleted_pod_phase_is_failed_or_succeeded_by_exit_codes() -> None:
    succeeded = status_of(container(state=State.EXITED, exit_code=0), terminal=True)
    failed = status_of(container(state=State.EXITED, exit_code=137), terminal=True)
    assert (succeeded["phase"], failed["phase"]) == ("Succeeded", "Failed")
    assert conditions(succeeded)["Ready"] == "False"


def test_terminal_pod_phase_never_changes() -> None:
    assert status_of(container(), old={"phase": "Failed"})["phase"] == "Failed"


def test_condition_transition_time_changes_only_with_status() -> None:
    first = status_of(container())
    updated = status_of(container(), old=first, now=datetime(2026, 1, 3, tzinfo=UTC))
    assert updated["conditions"] == first["conditions"]


def test_third_party_pod_conditions_are_kept() -> None:
    foreign = {"type": "DisruptionTarget", "status": "True", "lastTransitionTime": "x"}
    assert foreign in status_of(container(), old={"conditions": [foreign]})["conditions"]


def test_status_patch_has_only_changes_and_removes_stale_keys() -> None:
    old = status_of(
        container(), spec={"containers": [{"name": "a", "image": "i", "readinessProbe": {"exec": {}}}]}
    )
    new = status_of(container(), old=old)
    patch = build_status_patch(old, new)
    assert set(patch) == {"conditions", "containerStatuses"}
    ready = next(condition for condition in patch["conditions"] if condition["type"] == "Ready")
    assert (ready["status"], ready["reason"], ready["message"]) == ("True", None, None)
    assert build_status_patch(new, new) == {}


async def test_container_termination_metric_counts_each_exit_once() -> None:
    metric = metrics.TERMINATED_CONTAINERS.labels("container", "139", "Error")
    pod = {"metadata": {"name": "p", "namespace": "n", "uid": "counted"}, "spec": {}}
    async with asyncio.TaskGroup() as group:
        manager = StatusManager(None, group, FakeClock(), lambda pod: pod)
        for state in (State.RUNNING, State.EXITED, State.EXITED, State.RUNNING, State.EXITED):
            manager.set_pod_status(
                pod, status_of(container(state=state, exit_code=139), old=manager.get(pod))
            )
    assert metric._value.get() == 2


def test_status_patch_replaces_old_pod_ip() -> None:
    assert build_status_patch({"podIPs": [{"ip": "1"}]}, {"podIPs": [{"ip": "2"}]}) == {
        "podIPs": [{"ip": "2"}, {"$patch": "replace"}]
    }


def test_status_patch_leaves_third_party_condition_changes_alone() -> None:
    remembered = {
        "conditions": [{"type": "Ready", "status": "True"}, {"type": "example.com/gate", "status": "True"}]
    }
    now = {
        "conditions": [
            {"type": "Ready", "status": "True"},
            {"type": "example.com/gate", "status": "False"},
            {"type": "DisruptionTarget", "status": "True"},
        ]
    }
    assert build_status_patch(now, remembered) == {}


def test_restart_all_containers_shows_waiting_state_and_counts_restart() -> None:
    rule = {"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}
    spec = {
        "restartPolicy": "Never",
        "containers": [
            {"name": "a", "image": "i", "restartPolicyRules": [rule]},
            {"name": "b", "image": "i"},
        ],
    }
    running = status_of(container("a"), container("b"), spec=spec)
    triggered = status_of(container("a", State.EXITED, exit_code=42), container("b"), spec=spec, old=running)
    assert conditions(triggered)["AllContainersRestarting"] == "True"
    removed = status_of(spec=spec, old=triggered)
    assert conditions(removed)["AllContainersRestarting"] == "False"
    unchanged = status_of(spec=spec, old=removed)
    for status in (*removed["containerStatuses"], *unchanged["containerStatuses"]):
        assert status["restartCount"] == 1
        assert status["lastState"]["terminated"]["reason"] == "RestartingAllContainers"
    assert removed["containerStatuses"][0]["state"]["waiting"]["reason"] == "RestartingAllContainers"
    assert (removed["phase"], unchanged["phase"]) == ("Running", "Running")


def test_rejected_pod_has_upstream_status_and_only_third_party_conditions() -> None:
    pod = {"metadata": {"name": "p", "generation": 3}, "spec": {"containers": [{"name": "a"}]}}
    gate = {"type": "example.com/gate", "status": "True"}
    old = {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}, gate]}
    assert generate.rejected_status(pod, "OutOfcpu", "Pod was rejected: no", old, NOW) == {
        "phase": "Failed",
        "reason": "OutOfcpu",
        "message": "Pod was rejected: no",
        "qosClass": "BestEffort",
        "startTime": "2026-01-02T03:04:05Z",
        "observedGeneration": 3,
        "conditions": [gate],
    }


_INIT = {
    "restartPolicy": "Never",
    "initContainers": [{"name": "i", "image": "i"}, {"name": "j", "image": "i"}],
}


def exit_codes(status: dict[str, Any]) -> list[int | None]:
    """Exit codes of init and main containers, None for those that wait."""
    statuses = [*status["initContainerStatuses"], *status["containerStatuses"]]
    return [entry["state"].get("terminated", {}).get("exitCode") for entry in statuses]


@pytest.mark.parametrize(
    ("runtime", "expected"),
    [
        pytest.param([], [137, None, None], id="deleted-before-anything-started"),
        pytest.param([("i", State.CREATED, 0)], [137, None, None], id="made-and-never-started"),
        pytest.param([("i", State.EXITED, 1)], [1, None, None], id="first-failed"),
        pytest.param([("i", State.EXITED, 0)], [0, None, None], id="first-done"),
        pytest.param([("i", State.EXITED, 0), ("j", State.EXITED, 0)], [0, 0, 137], id="main-was-next"),
        pytest.param([("i", State.EXITED, 0), ("j", State.CREATED, 0)], [0, None, None], id="second-made"),
    ],
)
def test_pod_deleted_during_startup_reports_no_false_start_or_success(
    runtime: list[tuple[str, State, int]], expected: list[int | None]
) -> None:
    containers = [container(name, state, exit_code=code) for name, state, code in runtime]
    status = status_of(*containers, spec=_INIT, terminal=True)
    assert (exit_codes(status), status["phase"]) == (expected, "Failed")
    assert not any(
        entry["started"] for entry in (*status["initContainerStatuses"], *status["containerStatuses"])
    )


def test_container_with_start_error_has_epoch_started_at() -> None:
    exited = container(state=State.EXITED, exit_code=128, reason="StartError", started_at=0)
    terminated = status_of(exited)["containerStatuses"][0]["state"]["terminated"]
    assert (terminated["startedAt"], terminated["finishedAt"]) == (
        "1970-01-01T00:00:00Z",
        "2026-01-02T03:00:01Z",
    )


def test_unknown_container_is_counted_as_one_failure_across_syncs() -> None:
    status = status_of(container())
    for _ in range(2):
        status = status_of(container(state=State.UNKNOWN), old=status)
        (entry,) = status["containerStatuses"]
        assert (entry["state"]["terminated"]["reason"], entry["restartCount"]) == (
            "ContainerStatusUnknown",
            1,
        )


def test_restart_count_and_last_state_survive_the_loss_of_containers_and_logs() -> None:
    exited = status_of(container(state=State.EXITED, exit_code=3, restart_count=4))
    replacement = ContainerStatus(id="new", name="a", sandbox_id="s", state=State.RUNNING)
    (entry,) = status_of(replacement, old=status_of(replacement, old=exited))["containerStatuses"]
    assert (entry["restartCount"], entry["lastState"]["terminated"]["exitCode"]) == (5, 3)


def test_removed_container_status_shows_waiting_reason_and_last_state() -> None:
    exited = status_of(container(state=State.EXITED, exit_code=3))
    (entry,) = status_of(old=exited, waiting={"a": ("ErrImagePull", "")})["containerStatuses"]
    assert (entry["state"], entry["lastState"]["terminated"]["exitCode"]) == (
        {"waiting": {"reason": "ErrImagePull"}},
        3,
    )


def test_container_start_failure_without_restart_fails_pod() -> None:
    failed = container(state=State.EXITED, exit_code=128)
    status = status_of(failed, spec={"restartPolicy": "Never"}, waiting={"a": ("RunContainerError", "")})
    assert (status["phase"], list(status["containerStatuses"][0]["state"])) == ("Failed", ["terminated"])


def test_a_removed_init_container_of_a_running_pod_counts_as_completed() -> None:
    status = status_of(container(), spec={"initContainers": [{"name": "i"}]})
    assert (status["phase"], exit_codes(status)) == ("Running", [0, None])


def test_oom_killed_init_container_fails_pod_with_restart_policy_never() -> None:
    assert status_of(container("i", State.EXITED, reason="OOMKilled"), spec=_INIT)["phase"] == "Failed"


def test_pod_phase_stays_running_until_sidecars_stop() -> None:
    spec = {"restartPolicy": "Never", "initContainers": [{"name": "i", "restartPolicy": "Always"}]}
    exited = container(state=State.EXITED)
    assert status_of(exited, container("i"), spec=spec)["phase"] == "Running"
    assert status_of(exited, container("i", State.EXITED, exit_code=143), spec=spec)["phase"] == "Succeeded"


def test_a_pod_stays_initialized_while_its_init_containers_run_again() -> None:
    status = status_of(
        container("i"), spec=_INIT, old={"conditions": [{"type": "Initialized", "status": "True"}]}
    )
    assert conditions(status)["Initialized"] == "True"


def test_container_statuses_are_sorted_and_messages_list_sidecars_and_gates() -> None:
    spec = {
        "containers": [{"name": "b"}, {"name": "a"}],
        "initContainers": [{"name": "s", "restartPolicy": "Always"}],
        "readinessGates": [{"conditionType": "x"}, {"conditionType": "y"}],
    }
    status = status_of(spec=spec)
    assert [entry["name"] for entry in status["containerStatuses"]] == ["a", "b"]
    assert status["conditions"][2]["message"] == "containers with unready status: [s b a]"
    message = status_of(*map(container, "abs"), spec=spec)["conditions"][2]["message"]
    assert '"x" does not exist., corresponding condition of pod readiness gate "y"' in message


def test_an_ephemeral_container_is_never_ready_or_started() -> None:
    status = status_of(container("e", State.EXITED), spec={"ephemeralContainers": [{"name": "e"}]})
    (entry,) = status["ephemeralContainerStatuses"]
    assert (entry["ready"], "started" in entry) == (False, False)


@pytest.mark.parametrize("existing", [[], [{"type": "DisruptionTarget", "status": "False"}]])
def test_the_kubelets_disruption_target_is_sent_with_the_terminal_phase(existing) -> None:
    condition = {"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}
    old = {"phase": "Running", "conditions": existing}
    stopping = {"phase": "Running", "conditions": [condition]}
    assert build_status_patch(old, stopping) == {}
    for previous in (old, stopping):
        assert build_status_patch(previous, {"phase": "Failed", "conditions": [condition]})["conditions"] == [
            condition
        ]


def test_status_patch_does_not_restore_removed_third_party_condition() -> None:
    ready, gate = {"type": "Ready", "status": "True"}, {"type": "example.com/gate", "status": "True"}
    assert build_status_patch({"conditions": [ready]}, {"conditions": [ready, gate]}) == {}


def test_restart_policy_never_pod_keeps_ip_of_dead_sandbox() -> None:
    runtime_status = PodRuntimeStatus(
        uid="u", sandboxes=(SandboxStatus(id="s", ready=False),), containers=(container(),)
    )
    assert (
        status_of(spec={"restartPolicy": "Never"}, old=status_of(container()), runtime=runtime_status)[
            "podIP"
        ]
        == "10.1.1.1"
    )
