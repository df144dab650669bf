"""Resources of a pod: asked for, allocated, and had by its containers."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, State
from control_plane.node.kubelet.node import resize_admission
from control_plane.node.kubelet.pods.resize import Allocation
from control_plane.scheduler.pod_info import parse, slim_pod

RUNNING = PodRuntimeStatus(
    uid="u", containers=(ContainerStatus(id="id-a", name="a", sandbox_id="s", state=State.RUNNING),)
)
DEFERRED = ("Deferred", "no room now")


def pod(cpu: str, **container: Any) -> Object:
    main = {"name": "a", "image": "i", "resources": {"requests": {"cpu": cpu}}, **container}
    return {"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"containers": [main]}}


def cpu_of(found: Object) -> str:
    return str(found["spec"]["containers"][0]["resources"]["requests"]["cpu"])


def test_a_resize_waits_for_room_and_then_for_the_containers(tmp_path: Path) -> None:
    given = Allocation(pod("1"), str(tmp_path))
    assert cpu_of(given.adopt(pod("2"), lambda _: DEFERRED)) == "1"
    assert [one["reason"] for one in given.conditions()] == ["Deferred"]
    assert not given.in_progress
    assert cpu_of(given.adopt(pod("2"), lambda _: None)) == "2"
    assert [one["type"] for one in given.conditions()] == ["PodResizeInProgress"]
    assert given.changes(pod("2"), RUNNING) == ({"id-a": pod("2")["spec"]["containers"][0]}, {})
    given.has("a")
    assert given.conditions() == []


def test_an_allocation_outlives_the_kubelet(tmp_path: Path) -> None:
    given = Allocation(pod("1"), str(tmp_path))
    given.save()
    after = Allocation(pod("2"), str(tmp_path))
    assert cpu_of(after.view(pod("2"))) == "1"
    after.adopt(pod("2"), lambda _: None)
    after.save()
    assert Allocation(pod("2"), str(tmp_path)).in_progress


def test_equal_amounts_in_other_words_are_no_resize(tmp_path: Path) -> None:
    given = Allocation(pod("1"), str(tmp_path))
    assert cpu_of(given.adopt(pod("1000m"), lambda _: DEFERRED)) == "1000m"
    assert given.conditions() == []


@pytest.mark.parametrize(("resource", "restarts"), [("cpu", {"id-a": "a"}), ("memory", {})])
def test_the_policy_of_a_changed_resource_asks_for_a_restart(
    tmp_path: Path, resource: str, restarts: dict[str, str]
) -> None:
    policy = [{"resourceName": resource, "restartPolicy": "RestartContainer"}]
    given = Allocation(pod("1"), str(tmp_path))
    wanted = given.adopt(pod("2", resizePolicy=policy), lambda _: None)
    assert given.changes(wanted, RUNNING)[1] == restarts


@pytest.mark.parametrize(("policy", "restarts"), [("NotRequired", {}), ("RestartContainer", {"id-a": "a"})])
def test_a_container_without_a_limit_follows_its_pods(
    tmp_path: Path, policy: str, restarts: dict[str, str]
) -> None:
    def limited(memory: str) -> Object:
        found = pod("1", resizePolicy=[{"resourceName": "memory", "restartPolicy": policy}])
        found["spec"]["resources"] = {"limits": {"memory": memory}}
        return found

    given = Allocation(limited("64Mi"), str(tmp_path))
    wanted = given.adopt(limited("128Mi"), lambda _: None)
    in_place, restart = given.changes(wanted, RUNNING)
    assert ({*in_place, *restart}, restart) == ({"id-a"}, restarts)
    given.has("a")
    assert given.changes(wanted, RUNNING) == ({}, {})
    given.settle()
    assert not given.in_progress


@pytest.mark.parametrize(
    ("cpu", "reason"), [("1", None), ("3", "Deferred"), ("5", "Infeasible")], ids=["fits", "full", "never"]
)
def test_a_node_gives_what_it_has(cpu: str, reason: str | None) -> None:
    room = {"cpu": "4", "memory": "1Gi", "pods": "10"}
    refused = resize_admission.resize(pod(cpu), [pod("2")], room)
    assert (refused and refused[0]) == reason


@pytest.mark.parametrize(("reason", "milli"), [("Deferred", 4000), ("Infeasible", 2000)])
def test_the_scheduler_counts_the_most_that_a_resize_may_take(reason: str, milli: int) -> None:
    held = {"name": "a", "allocatedResources": {"cpu": "2"}, "resources": {"requests": {"cpu": "1"}}}
    pending = {"type": "PodResizePending", "status": "True", "reason": reason}
    found = pod("4") | {"status": {"containerStatuses": [held], "conditions": [pending]}}
    assert parse(slim_pod(found)).requests == {"cpu": milli}
