"""The actions computed for a pod in every relevant situation."""

from typing import Any

import msgspec
import pytest

from control_plane.node.kubelet import pod_actions
from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, SandboxStatus, State
from tests.support import builders

NOTHING = pod_actions.ProbeResults({}, {})


def pod(
    containers: tuple[str, ...] = ("a",),
    init: tuple[dict[str, Any], ...] = (),
    policy: str = "Always",
    **meta: Any,
) -> dict[str, Any]:
    main = [{"name": name, "image": "i"} for name in containers]
    inits = [{"image": "i", **fields} for fields in init]
    return builders.pod(
        "p", "n", "u", metadata=meta, restartPolicy=policy, containers=main, initContainers=inits
    )


def container(name: str, state: State = State.RUNNING, code: int = 0, sandbox: str = "s0") -> ContainerStatus:
    return ContainerStatus(
        id=f"id-{name}",
        name=name,
        sandbox_id=sandbox,
        state=state,
        exit_code=code,
        hash=labels.container_hash({"name": name, "image": "i"}),
    )


def runtime_status(
    *containers: ContainerStatus, ready: bool = True, ips: tuple[str, ...] = ("10.0.0.1",)
) -> PodRuntimeStatus:
    sandbox = SandboxStatus(id="s0", ready=ready, attempt=2, created_at=1, ips=ips)
    return PodRuntimeStatus(uid="u", sandboxes=(sandbox,), containers=containers)


SIDE = {"name": "side", "restartPolicy": "Always"}
STARTING_SIDE = {**SIDE, "startupProbe": {"exec": {}}}
EMPTY = PodRuntimeStatus(uid="u")


@pytest.mark.parametrize(
    ("wanted", "found", "expected"),
    [
        pytest.param(
            pod(("a", "b")),
            EMPTY,
            {"create_sandbox": True, "kill_pod": True, "to_start": ("a", "b"), "attempt": 0},
            id="a-new-pod-gets-a-sandbox-and-all-containers",
        ),
        pytest.param(
            pod(init=({"name": "i"}, {"name": "j"})),
            EMPTY,
            {"create_sandbox": True, "init_to_start": ("i",), "to_start": ()},
            id="a-new-pod-with-init-containers-starts-the-first-only",
        ),
        pytest.param(
            pod(),
            runtime_status(container("a"), ready=False),
            {"create_sandbox": True, "kill_pod": True, "attempt": 3, "to_start": ("a",)},
            id="a-dead-sandbox-is-replaced",
        ),
        pytest.param(
            pod(),
            runtime_status(container("a"), ips=()),
            {"create_sandbox": True, "attempt": 3},
            id="a-sandbox-without-address-is-replaced",
        ),
        pytest.param(
            pod(policy="Never"),
            runtime_status(container("a", State.EXITED, 1), ready=False),
            {"create_sandbox": False, "kill_pod": True},
            id="a-pod-that-never-restarts-gets-no-second-sandbox",
        ),
        pytest.param(
            pod(), runtime_status(container("a")), {"is_empty": True}, id="a-running-pod-needs-nothing"
        ),
        pytest.param(
            pod(),
            runtime_status(container("a", State.EXITED, 0)),
            {"to_start": ("a",)},
            id="always-restarts-a-success",
        ),
        pytest.param(
            pod(policy="OnFailure"),
            runtime_status(container("a", State.EXITED, 0)),
            {"to_start": (), "kill_pod": True},
            id="on-failure-ends-with-a-success",
        ),
        pytest.param(
            pod(policy="OnFailure"),
            runtime_status(container("a", State.EXITED, 1)),
            {"to_start": ("a",), "kill_pod": False},
            id="on-failure-restarts-a-failure",
        ),
        pytest.param(
            pod(("a", "b"), policy="Never"),
            runtime_status(container("a", State.EXITED, 1), container("b")),
            {"to_start": (), "kill_pod": False},
            id="never-leaves-the-others-running",
        ),
        pytest.param(
            pod(deletionTimestamp="now"),
            runtime_status(container("a", State.EXITED, 1)),
            {"to_start": ()},
            id="a-deleted-pod-starts-nothing",
        ),
        pytest.param(
            pod(init=({"name": "i"}, {"name": "j"})),
            runtime_status(container("i", State.EXITED, 0)),
            {"init_to_start": ("j",), "to_start": ()},
            id="the-next-init-container-follows-a-success",
        ),
        pytest.param(
            pod(init=({"name": "i"},)),
            runtime_status(container("i", State.RUNNING)),
            {"is_empty": True},
            id="a-running-init-container-is-waited-for",
        ),
        pytest.param(
            pod(init=({"name": "i"},), policy="Never"),
            runtime_status(container("i", State.EXITED, 1)),
            {"kill_pod": True, "init_to_start": ()},
            id="a-failed-init-container-ends-a-pod-that-never-restarts",
        ),
        pytest.param(
            pod(init=({"name": "i"},)),
            runtime_status(container("i", State.EXITED, 1)),
            {"kill_pod": False, "init_to_start": ("i",)},
            id="a-failed-init-container-runs-again",
        ),
        pytest.param(
            pod(init=({"name": "i"},)),
            runtime_status(container("i", State.EXITED, 0)),
            {"init_to_start": (), "to_start": ("a",)},
            id="main-containers-follow-the-last-init-container",
        ),
        pytest.param(
            pod(init=({"name": "i"},)),
            runtime_status(container("i", State.EXITED, 0, sandbox="old")),
            {"init_to_start": ("i",), "to_start": ()},
            id="init-containers-of-an-old-sandbox-do-not-count",
        ),
        pytest.param(
            pod(init=(SIDE,)),
            runtime_status(container("side")),
            {"to_start": ("a",), "init_to_start": ()},
            id="main-containers-start-beside-a-running-sidecar",
        ),
        pytest.param(
            pod(init=(STARTING_SIDE,)),
            runtime_status(container("side")),
            {"to_start": (), "init_to_start": ()},
            id="a-sidecar-with-a-startup-probe-is-waited-for",
        ),
        pytest.param(
            pod(init=(SIDE,)),
            runtime_status(container("side", State.EXITED, 0), container("a")),
            {"init_to_start": ("side",), "to_start": ()},
            id="a-sidecar-that-ended-is-restarted-while-the-pod-runs",
        ),
        pytest.param(
            pod(init=(SIDE,), policy="Never"),
            runtime_status(container("side"), container("a", State.EXITED, 0)),
            {"kill_pod": True, "init_to_start": ()},
            id="sidecars-do-not-keep-a-finished-pod-alive",
        ),
    ],
)
def test_compute_pod_actions_returns_expected_plan(
    wanted: Any, found: PodRuntimeStatus, expected: dict[str, Any]
) -> None:
    plan = pod_actions.compute_pod_actions(wanted, found, NOTHING)
    assert {field: getattr(plan, field) for field in expected} == expected


def test_liveness_probe_failure_kills_and_restarts_container() -> None:
    health = pod_actions.ProbeResults({"id-a": False}, {})
    plan = pod_actions.compute_pod_actions(pod(), runtime_status(container("a")), health)
    assert [kill.message for kill in plan.to_kill] == ["Container a failed liveness probe, will be restarted"]
    assert plan.to_start == ("a",)


def test_unhealthy_container_is_not_restarted_with_policy_never() -> None:
    health = pod_actions.ProbeResults({"id-a": False}, {})
    plan = pod_actions.compute_pod_actions(pod(policy="Never"), runtime_status(container("a")), health)
    assert [kill.message for kill in plan.to_kill] == ["Container a failed liveness probe"]
    assert plan.to_start == ()


def test_image_change_restarts_container() -> None:
    pod_object = pod()
    pod_object["spec"]["containers"][0]["image"] = "other"
    plan = pod_actions.compute_pod_actions(pod_object, runtime_status(container("a")), NOTHING)
    assert [kill.message for kill in plan.to_kill] == ["Container a definition changed, will be restarted"]
    assert plan.to_start == ("a",)


def test_image_change_restarts_sidecar() -> None:
    pod_object = pod(init=({**SIDE, "image": "other"},))
    plan = pod_actions.compute_pod_actions(
        pod_object, runtime_status(container("side"), container("a")), NOTHING
    )
    assert [kill.message for kill in plan.to_kill] == ["Init container side definition changed"]
    assert (plan.init_to_start, plan.to_start) == (("side",), ())


def test_restart_policy_rules_override_restart_policy() -> None:
    pod_object = pod(policy="Never")
    pod_object["spec"]["containers"][0]["restartPolicyRules"] = [
        {"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}
    ]
    restart_plan = pod_actions.compute_pod_actions(
        pod_object, runtime_status(container("a", State.EXITED, 42)), NOTHING
    )
    exit_plan = pod_actions.compute_pod_actions(
        pod_object, runtime_status(container("a", State.EXITED, 41)), NOTHING
    )
    assert (restart_plan.to_start, exit_plan.to_start) == (("a",), ())


RULE = {"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}


@pytest.mark.parametrize(("code", "restarts"), [(42, True), (1, False)])
def test_restart_all_containers_rule_takes_precedence(code: int, restarts: bool) -> None:
    pod_object = pod(("a", "b"), policy="Never")
    pod_object["spec"]["containers"][0]["restartPolicyRules"] = [RULE]
    status = runtime_status(container("a", State.EXITED, code), container("b"))
    assert pod_actions.compute_pod_actions(pod_object, status, NOTHING).restart_all is restarts


@pytest.mark.parametrize(("code", "again"), [(42, ("i",)), (1, ())])
def test_init_container_honors_restart_policy_rules(code: int, again: tuple[str, ...]) -> None:
    rule = {**RULE, "action": "Restart"}
    pod_object = pod(init=({"name": "i", "restartPolicyRules": [rule]},), policy="Never")
    plan = pod_actions.compute_pod_actions(
        pod_object, runtime_status(container("i", State.EXITED, code)), NOTHING
    )
    assert (plan.init_to_start, plan.kill_pod) == (again, not again)


def test_container_hash_from_upstream_or_older_kubelet_counts_as_unchanged():
    spec = {"name": "test_container", "image": "foo/image:v1"}
    assert labels.container_hash(spec) == "8e45cbd0"  # the value in upstream's container_hash_test.go
    for recorded in ("8e45cbd0", labels.container_hash(spec, legacy=True)):
        assert not labels.has_container_hash_changed(spec, recorded)
        assert labels.has_container_hash_changed(spec | {"image": "foo/image:v2"}, recorded)


def test_sandbox_attempt_counts_stale_sandboxes_without_creation_time() -> None:
    """containerd 1.6 keeps such sandboxes when CNI ADD and DEL both fail, as they do while Calico starts."""
    stale = tuple(SandboxStatus(id=f"s{n}", ready=False, attempt=n, created_at=-1) for n in (0, 1))
    assert (
        pod_actions.compute_pod_actions(pod(), PodRuntimeStatus(uid="u", sandboxes=stale), NOTHING).attempt
        == 2
    )


@pytest.mark.parametrize("policy", ["Always", "OnFailure", "Never"])
def test_init_container_in_unknown_state_is_killed_before_restart(policy: str) -> None:
    plan = pod_actions.compute_pod_actions(
        pod(init=({"name": "i"},), policy=policy), runtime_status(container("i", State.UNKNOWN)), NOTHING
    )
    expected = (True, [], ()) if policy == "Never" else (False, ["id-i"], ("i",))
    assert (plan.kill_pod, [kill.container_id for kill in plan.to_kill], plan.init_to_start) == expected


def test_oom_killed_init_container_fails_despite_exit_code_zero() -> None:
    killed = msgspec.structs.replace(container("i", State.EXITED), reason="OOMKilled")
    plan = pod_actions.compute_pod_actions(pod(init=({"name": "i"},)), runtime_status(killed), NOTHING)
    assert (plan.init_to_start, plan.to_start) == (("i",), ())


@pytest.mark.parametrize("state", [State.CREATED, State.UNKNOWN, State.EXITED])
def test_removed_init_container_is_not_rerun_once_main_container_exists(state: State) -> None:
    plan = pod_actions.compute_pod_actions(
        pod(init=({"name": "i"},)), runtime_status(container("a", state)), NOTHING
    )
    assert (plan.init_to_start, plan.to_start) == ((), ("a",))


@pytest.mark.parametrize(
    ("init", "containers", "expected"),
    [
        pytest.param((), [container("a", State.CREATED)], ("a", "b"), id="created"),
        pytest.param(({"name": "i"},), [container("i", State.CREATED)], ("i",), id="created-init-container"),
        pytest.param((), [container("a", State.UNKNOWN)], (), id="unknown"),
        pytest.param((), [container("a", State.EXITED), container("b", State.CREATED)], (), id="one-has-run"),
    ],
)
def test_pod_that_never_restarts_gets_a_new_sandbox_only_if_no_container_has_run(
    init: tuple[dict[str, Any], ...], containers: list[ContainerStatus], expected: tuple[str, ...]
) -> None:
    status = runtime_status(*containers, ready=False)
    plan = pod_actions.compute_pod_actions(pod(("a", "b"), init, "Never"), status, NOTHING)
    assert (plan.create_sandbox, plan.init_to_start + plan.to_start) == (bool(expected), expected)


def test_main_container_restarts_without_waiting_for_a_restarting_sidecar() -> None:
    found = runtime_status(container("a", State.EXITED, 1), container("side", State.EXITED, 1))
    actions = pod_actions.compute_pod_actions(pod(init=(STARTING_SIDE,)), found, NOTHING)
    assert (actions.init_to_start, actions.to_start) == (("side",), ("a",))
