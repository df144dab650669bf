"""Draining pods and deleting Service load balancers before machines go, on a real API server."""

import asyncio

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.resources import NODES, POD_DISRUPTION_BUDGETS, PODS, SERVICES
from control_plane.client.rest import Client
from kubeforge import errors
from kubeforge.destruction import load_balancer_cleanup
from kubeforge.workloads import drain, eviction
from tests.component.kubeforge.admin_host import operator  # noqa: F401  (fixture)
from tests.component.kubeforge.two_nodes import api as api
from tests.component.kubeforge.two_nodes import make_pod
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)


async def delete_terminating_pods(api: Client) -> None:
    """Acts as the kubelet and finishes terminating pods."""
    while True:
        for pod in (await api.list(PODS)).items:
            if "deletionTimestamp" in pod["metadata"]:
                await api.delete(PODS, pod["metadata"]["name"], "default", grace_period_seconds=0)
        await asyncio.sleep(0.02)


async def pod_names(api: Client) -> set[str]:
    return {pod["metadata"]["name"] for pod in (await api.list(PODS)).items}


async def test_drain_cordons_node_and_evicts_all_but_daemonset_and_static_pods(
    api: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(eviction, "POLL", 0.02)
    owner = {"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "d", "uid": "1", "controller": True}
    await make_pod(api, "plain")
    await make_pod(api, "daemon", ownerReferences=[owner])
    await make_pod(api, "static", annotations={"kubernetes.io/config.mirror": "x"})
    await make_pod(api, "elsewhere", node="w2")
    kubelet = asyncio.create_task(delete_terminating_pods(api))
    steps: list[tuple[str, str]] = []
    try:
        await asyncio.wait_for(drain.Drainer(lambda *step: steps.append(step)).drain(api, ["w1", "gone"]), 30)
    finally:
        kubelet.cancel()
    assert await pod_names(api) == {"daemon", "static", "elsewhere"}
    assert (await api.get(NODES, "w1"))["spec"]["unschedulable"] is True
    assert "unschedulable" not in (await api.get(NODES, "w2"))["spec"]
    assert steps[:2] == [("w1", "cordoning"), ("w1", "draining, 1 pod left; default/plain: it was evicted")]


async def test_drain_does_not_wait_for_pods_of_unreachable_node(api: Client) -> None:
    status = {"conditions": [{"type": "Ready", "status": "Unknown"}]}
    await api.patch(NODES, "w1", {"status": status}, subresource="status")
    await make_pod(api, "lost")
    await asyncio.wait_for(drain.Drainer(lambda machine, message: None).drain(api, ["w1"]), 30)
    assert "deletionTimestamp" in (await api.get(PODS, "lost", "default"))["metadata"]


async def test_drain_waits_for_pdb(api: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "POLL", 0.02)
    await make_pod(api, "kept", labels={"app": "kept"})
    pdb = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "kept", "namespace": "default"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "kept"}}},
    }
    created = await api.create(POD_DISRUPTION_BUDGETS, pdb)

    async def allow(number: int) -> None:
        status = {
            "observedGeneration": created["metadata"]["generation"],
            "disruptionsAllowed": number,
            "currentHealthy": 1,
            "desiredHealthy": 1 - number,
            "expectedPods": 1,
        }
        await api.patch(POD_DISRUPTION_BUDGETS, "kept", {"status": status}, "default", subresource="status")

    await allow(0)
    kubelet = asyncio.create_task(delete_terminating_pods(api))
    waiting = asyncio.Event()

    def progress(machine: str, message: str) -> None:
        if "default/kept: The disruption budget kept" in message:
            waiting.set()

    task = asyncio.create_task(drain.Drainer(progress).drain(api, ["w1"]))
    try:
        await asyncio.wait_for(waiting.wait(), 30)
        assert await pod_names(api) == {"kept"}
        await allow(1)
        await asyncio.wait_for(task, 30)
    finally:
        task.cancel()
        kubelet.cancel()
    assert await pod_names(api) == set()


async def test_drain_refuses_control_plane_node_before_any_change(api: Client) -> None:
    labels = {"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}}
    await api.patch(NODES, "w2", labels)
    with pytest.raises(errors.VerifyError, match="w2 is a control-plane machine"):
        await drain.Drainer(lambda machine, message: None).drain(api, ["w1", "w2"])
    assert "unschedulable" not in (await api.get(NODES, "w1"))["spec"]
    with pytest.raises(StatusError):
        await api.get(NODES, "gone")


async def test_load_balancer_services_are_deleted_and_waited_for(
    api: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(load_balancer_cleanup, "POLL", 0.02)
    for name, finalizers in (("web", [load_balancer_cleanup.FINALIZER]), ("inside", [])):
        service: Object = {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name, "namespace": "default", "finalizers": finalizers},
            "spec": {"type": "LoadBalancer" if finalizers else "ClusterIP", "ports": [{"port": 80}]},
        }
        await api.create(SERVICES, service)
    messages: set[str] = set()

    async def cloud_controller() -> None:
        while True:
            web = await api.get(SERVICES, "web", "default")
            if "deletionTimestamp" in web["metadata"]:
                await api.patch(SERVICES, "web", {"metadata": {"finalizers": None}}, "default")
                return
            await asyncio.sleep(0.02)

    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        group.create_task(cloud_controller())
        group.create_task(
            load_balancer_cleanup.delete_load_balancers(api, lambda _, message: messages.add(message))
        )
    assert messages == {"deleting the load balancers of default/web"}
    assert "inside" in {service["metadata"]["name"] for service in (await api.list(SERVICES)).items}


def test_node_cannot_report_text_as_its_ssh_host(operator) -> None:  # noqa: F811
    for name, address in (("w1", "-oProxyCommand=true"), ("w2", "192.0.2.2")):
        status = {"status": {"addresses": [{"type": "InternalIP", "address": address}]}}
        operator.call_api(lambda api, n=name, s=status: api.patch(NODES, n, s, subresource="status"))
    members = drain.list_node_members(operator.state)
    assert (members["w1"].host, members["w2"].host) == ("", "192.0.2.2")
