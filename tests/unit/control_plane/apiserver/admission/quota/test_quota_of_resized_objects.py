"""Quota counts what is still allocated to a pod or PVC, and not only what its spec asks for."""

from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission.quota import status, usage
from control_plane.apiserver.storage.interface import Store
from tests.unit.control_plane.apiserver.admission.chain_server import Server

INFEASIBLE = [{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]


def _pod(desired: str, actual: str, allocated: str = "", **pod_status: Any) -> dict[str, Any]:
    def resources(cpu: str) -> dict[str, Any]:
        return {"requests": {"cpu": cpu}, "limits": {"cpu": cpu}}

    state = {
        "name": "app",
        "resources": resources(actual),
        "allocatedResources": {"cpu": allocated or actual},
    }
    return {
        "metadata": {"name": "web", "namespace": "shop", "generation": 2},
        "spec": {"containers": [{"name": "app", "resources": resources(desired)}]},
        "status": {"containerStatuses": [state], **pod_status},
    }


def _quota(name: str, hard: dict[str, str]) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "shop"}, "spec": {"hard": hard}}


def _quota_used(server: Server, name: str) -> dict[str, str] | None:
    return server.store.get_object("resourcequotas", "shop", name).get("status", {}).get("used")


@pytest.mark.parametrize(
    ("pod", "requests", "limits"),
    [
        pytest.param(_pod("1", "4"), "4", "4", id="resized-down"),
        pytest.param(_pod("4", "1"), "4", "4", id="resized-up"),
        pytest.param(_pod("1", "2", allocated="3"), "3", "2", id="allocated-but-not-applied"),
        pytest.param(_pod("100", "2", conditions=INFEASIBLE), "2", "2", id="infeasible"),
    ],
)
def test_quota_usage_of_resized_pod_includes_allocated_resources(
    pod: dict[str, Any], requests: str, limits: str
) -> None:
    used = usage.object_usage("", "pods", pod)
    assert (used["requests.cpu"], used["limits.cpu"]) == (requests, limits)


@pytest.mark.parametrize(
    ("requested", "allocated", "used"), [("1Gi", "5Gi", "5Gi"), ("5Gi", "1Gi", "5Gi"), ("1500m", "1", "2")]
)
def test_quota_usage_of_resized_pvc_includes_allocated_storage(
    requested: str, allocated: str, used: str
) -> None:
    pvc = {
        "spec": {"storageClassName": "fast", "resources": {"requests": {"storage": requested}}},
        "status": {"allocatedResources": {"storage": allocated}},
    }
    amounts = usage.object_usage("", "persistentvolumeclaims", pvc)
    assert amounts["requests.storage"] == amounts["fast.storageclass.storage.k8s.io/requests.storage"] == used


async def test_quota_is_released_when_the_kubelet_has_resized_a_pod_down(server: Server) -> None:
    controller = status.QuotaStatusController(cast(Store, server.store), server.clock)

    async def settle() -> None:
        for _ in range(3):
            await server.clock.advance(status.IDLE_SECONDS)
            await controller.recount_dirty_namespaces()

    server.store.put("pods", _pod("1", "4"))
    server.store.put("resourcequotas", _quota("cpu", {"requests.cpu": "4"}))
    await settle()
    assert _quota_used(server, "cpu") == {"requests.cpu": "4"}
    server.store.put("pods", _pod("1", "1"))
    await settle()
    assert _quota_used(server, "cpu") == {"requests.cpu": "1"}


async def test_a_pod_that_one_quota_rejects_reserves_nothing_in_another(server: Server) -> None:
    server.store.put("resourcequotas", _quota("a", {"pods": "5"}))
    server.store.put("resourcequotas", _quota("b", {"pods": "0"}))
    with pytest.raises(StatusError, match="exceeded quota: b"):
        await server.send("CREATE", "pods", _pod("1", "1"))
    assert _quota_used(server, "a") is None


async def test_quota_does_not_require_container_limits_with_pod_level_resources(server: Server) -> None:
    server.store.put("resourcequotas", _quota("memory", {"limits.memory": "1Gi", "requests.cpu": "2"}))
    spec = {"resources": {"requests": {"cpu": "1"}}, "containers": [{"name": "app"}]}
    await server.send("CREATE", "pods", {"metadata": {"name": "web"}, "spec": spec})
    assert _quota_used(server, "memory") == {"limits.memory": "0", "requests.cpu": "1"}


def test_quota_usage_stays_the_same_while_cpu_moves_between_containers() -> None:
    pod, other = _pod("1", "3"), _pod("3", "1")
    pod["spec"]["containers"].append(other["spec"]["containers"][0] | {"name": "helper"})
    pod["status"]["containerStatuses"].append(other["status"]["containerStatuses"][0] | {"name": "helper"})
    used = usage.object_usage("", "pods", pod)
    assert (used["requests.cpu"], used["limits.cpu"]) == ("4", "4")


def test_quota_usage_includes_init_container_that_is_being_resized_down() -> None:
    pod = _pod("1", "3")
    pod["spec"] = {"initContainers": pod["spec"]["containers"], "containers": [{"name": "main"}]}
    pod["status"] = {"initContainerStatuses": pod["status"]["containerStatuses"]}
    assert usage.object_usage("", "pods", pod)["requests.cpu"] == "3"
