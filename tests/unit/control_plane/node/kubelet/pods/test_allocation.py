"""A pod's resources: requested, allocated, and actually applied to its containers."""

import functools
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, State
from control_plane.node.kubelet.node import resize_admission
from control_plane.node.kubelet.pods.resize import Allocation, resize_event_message
from control_plane.node.kubelet.pods.workers import PodWorkers
from control_plane.node.kubelet.status import conditions
from control_plane.scheduler.pod_info import parse, slim_pod

RUNNING = PodRuntimeStatus(
    uid="u", containers=(ContainerStatus(id="id-a", name="a", sandbox_id="s", state=State.RUNNING),)
)
DEFERRED = ("Deferred", "no room now")


def pod(cpu: str, **container: Any) -> Object:
    main = {"name": "a", "image": "i", "resources": {"requests": {"cpu": cpu}}, **container}
    return {"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"containers": [main]}}


def cpu_of(pod_object: Object) -> str:
    return str(pod_object["spec"]["containers"][0]["resources"]["requests"]["cpu"])


def test_resize_is_deferred_without_capacity_then_in_progress_until_applied(tmp_path: Path) -> None:
    allocation = Allocation(pod("1"), str(tmp_path))
    assert cpu_of(allocation.allocate_desired(pod("2"), lambda _: DEFERRED)) == "1"
    assert [condition["reason"] for condition in allocation.resize_conditions()] == ["Deferred"]
    assert not allocation.is_in_progress
    assert cpu_of(allocation.allocate_desired(pod("2"), lambda _: None)) == "2"
    assert [condition["type"] for condition in allocation.resize_conditions()] == ["PodResizeInProgress"]
    assert allocation.containers_to_resize(pod("2"), RUNNING) == (
        {"id-a": pod("2")["spec"]["containers"][0]},
        {},
    )
    allocation.mark_actuated("a")
    assert allocation.resize_conditions() == []


def test_resource_allocation_survives_kubelet_restart(tmp_path: Path) -> None:
    allocation = Allocation(pod("1"), str(tmp_path))
    allocation.save()
    after = Allocation(pod("2"), str(tmp_path))
    assert cpu_of(after.pod_with_allocated_resources(pod("2"))) == "1"
    after.allocate_desired(pod("2"), lambda _: None)
    after.save()
    assert Allocation(pod("2"), str(tmp_path)).is_in_progress


def test_equivalent_quantities_do_not_trigger_resize(tmp_path: Path) -> None:
    allocation = Allocation(pod("1"), str(tmp_path))
    assert cpu_of(allocation.allocate_desired(pod("1000m"), lambda _: DEFERRED)) == "1000m"
    assert allocation.resize_conditions() == []


@pytest.mark.parametrize(("resource", "restarts"), [("cpu", {"id-a": "a"}), ("memory", {})])
def test_resize_policy_of_changed_resource_decides_container_restart(
    tmp_path: Path, resource: str, restarts: dict[str, str]
) -> None:
    policy = [{"resourceName": resource, "restartPolicy": "RestartContainer"}]
    allocation = Allocation(pod("1"), str(tmp_path))
    resized = allocation.allocate_desired(pod("2", resizePolicy=policy), lambda _: None)
    assert allocation.containers_to_resize(resized, RUNNING)[1] == restarts


@pytest.mark.parametrize(("policy", "restarts"), [("NotRequired", {}), ("RestartContainer", {"id-a": "a"})])
def test_container_without_limit_follows_pod_level_limit_resize(
    tmp_path: Path, policy: str, restarts: dict[str, str]
) -> None:
    def pod_with_limits(memory: str) -> Object:
        pod_object = pod("1", resizePolicy=[{"resourceName": "memory", "restartPolicy": policy}])
        pod_object["spec"]["resources"] = {"limits": {"memory": memory}}
        return pod_object

    allocation = Allocation(pod_with_limits("64Mi"), str(tmp_path))
    resized = allocation.allocate_desired(pod_with_limits("128Mi"), lambda _: None)
    in_place, restart = allocation.containers_to_resize(resized, RUNNING)
    assert ({*in_place, *restart}, restart) == ({"id-a"}, restarts)
    allocation.mark_actuated("a")
    assert allocation.containers_to_resize(resized, RUNNING) == ({}, {})
    allocation.mark_complete()
    assert not allocation.is_in_progress


@pytest.mark.parametrize(
    ("cpu", "reason"),
    [("1", None), ("3", "Deferred"), ("5", "Deferred")],
    ids=["fits", "full", "above-capacity"],
)
def test_resize_admission_checks_node_allocatable(cpu: str, reason: str | None) -> None:
    allocatable = {"cpu": "4", "memory": "1Gi", "pods": "10"}
    rejection = resize_admission.check_resize(pod(cpu), [pod("2")], allocatable)
    assert (rejection and rejection[0]) == reason


@pytest.mark.parametrize(("reason", "milli"), [("Deferred", 4000), ("Infeasible", 2000)])
def test_scheduler_counts_maximum_requests_during_resize(reason: str, milli: int) -> None:
    container_status = {
        "name": "a",
        "allocatedResources": {"cpu": "2"},
        "resources": {"requests": {"cpu": "1"}},
    }
    pending = {"type": "PodResizePending", "status": "True", "reason": reason}
    pod_object = pod("4") | {"status": {"containerStatuses": [container_status], "conditions": [pending]}}
    assert parse(slim_pod(pod_object)).requests == {"cpu": milli}


def test_resize_in_progress_reports_the_generation_that_was_allocated(tmp_path: Path) -> None:
    def generation(number: int, cpu: str) -> Object:
        return pod(cpu) | {"metadata": {"uid": "u", "generation": number}}

    allocation = Allocation(generation(1, "1"), str(tmp_path))
    allocation.allocate_desired(generation(2, "2"), lambda _: None)
    allocation.allocate_desired(generation(3, "9"), lambda _: DEFERRED)
    merged = conditions.merge_conditions([], allocation.resize_conditions(), datetime.now(UTC), 3)
    assert [(entry["type"], entry["observedGeneration"]) for entry in merged] == [
        ("PodResizePending", 3),
        ("PodResizeInProgress", 2),
    ]


def test_container_that_starts_during_a_resize_is_not_restarted_for_it(tmp_path: Path) -> None:
    policy = [{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]
    allocation = Allocation(pod("1"), str(tmp_path))
    resized = allocation.allocate_desired(pod("2", resizePolicy=policy), lambda _: None)
    crashed = ContainerStatus(id="id-0", name="a", sandbox_id="s", state=State.EXITED)
    allocation.mark_stopped_as_actuated(PodRuntimeStatus(uid="u", containers=(crashed,)))
    assert allocation.containers_to_resize(resized, RUNNING) == ({}, {})


def test_resize_shrinks_containers_before_growing_others(tmp_path: Path) -> None:
    def pod_with_limits(**limits: str) -> Object:
        containers = [{"name": name, "resources": {"limits": {"memory": limits[name]}}} for name in limits]
        return {"metadata": {}, "spec": {"containers": containers}}

    running = [ContainerStatus(id=name, name=name, sandbox_id="s", state=State.RUNNING) for name in "ab"]
    allocation = Allocation(pod_with_limits(a="1Gi", b="2Gi"), str(tmp_path))
    resized = allocation.allocate_desired(pod_with_limits(a="2Gi", b="1Gi"), lambda _: None)
    in_place, _ = allocation.containers_to_resize(
        resized, PodRuntimeStatus(uid="u", containers=tuple(running))
    )
    assert list(in_place) == ["b", "a"]


def test_resize_events_list_the_resources_as_json() -> None:
    containers = '"containers":[{"name":"a","resources":{"requests":{"cpu":"2"}}}]'
    expected = f'Pod resize Deferred: {{{containers},"generation":4,"error":"full"}}'
    assert resize_event_message(pod("2"), "Deferred", 4, "full") == expected


@pytest.mark.parametrize(("policy", "infeasible"), [("NotRequired", True), ("RestartContainer", False)])
def test_swap_container_memory_request_resize_requires_restart(policy: str, infeasible: bool) -> None:
    rules = [{"resourceName": "memory", "restartPolicy": policy}]
    before, after = (
        pod("1", resources={"requests": {"memory": size}}, resizePolicy=rules) for size in ("1Gi", "2Gi")
    )
    assert bool(resize_admission.swap_resize_problem(after, before)) is infeasible
    assert resize_admission.swap_resize_problem(before, before) == ""


def test_deferred_resizes_are_retried_by_priority_then_qos_class_then_age() -> None:
    workers, woken = PodWorkers(lambda: True), []
    for arrival, (name, priority, qos) in enumerate(
        [("old", 0, "Burstable"), ("new", 0, "Burstable"), ("guaranteed", 0, "Guaranteed"),
         ("important", 5, "Burstable"), ("too-large", 9, "Burstable")]
    ):  # fmt: skip
        waiting = {"metadata": {"name": name}, "spec": {"priority": priority}, "status": {"qosClass": qos}}
        workers.add(
            SimpleNamespace(
                uid=name,
                pod=waiting,
                state="syncing",
                resize_pending=True,
                resize_arrival=arrival,
                wake=functools.partial(woken.append, name),
            )
        )
    workers.retry_resizes(lambda pod: DEFERRED if pod["metadata"]["name"] == "too-large" else None)
    assert woken == ["important", "guaranteed", "old", "new"]
