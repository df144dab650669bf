"""What informers keep of a namespace that is paused because it exhausted the service's memory."""

from typing import Any, cast

import pytest

from control_plane.api import resources
from control_plane.client import informer, paused_namespaces


def cached_after(resource, *objects) -> list[dict[str, Any]]:
    source = informer.Informer(cast(Any, None), resource)
    for obj in objects:
        source._apply_event("ADDED", obj)
    return source.lister.list()


def named(namespace: str, version: int = 1, **fields) -> dict[str, Any]:
    return {"metadata": {"namespace": namespace, "name": "a", "resourceVersion": str(version)}, **fields}


@pytest.fixture(autouse=True)
def pause_tenant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(paused_namespaces.reasons, "tenant", "for a test")


def test_only_objects_of_the_paused_namespace_are_dropped() -> None:
    assert cached_after(resources.INGRESSES, named("tenant"), named("other")) == [named("other")]


def test_resource_claims_are_kept_so_that_their_devices_stay_allocated() -> None:
    assert cached_after(resources.RESOURCE_CLAIMS, named("tenant")) == [named("tenant")]


def test_network_policy_of_a_paused_namespace_denies_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(paused_namespaces.stand_ins, "networkpolicies", paused_namespaces.deny_all_policy)
    spec = {"podSelector": {"matchLabels": {"a": "b"}}, "policyTypes": ["Egress"], "egress": [{}]}
    (policy,) = cached_after(resources.NETWORK_POLICIES, named("tenant", spec=spec))
    assert policy["spec"] == {"podSelector": {}, "policyTypes": ["Egress"]}


def test_kubelet_keeps_a_running_pod_but_not_a_rejected_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(paused_namespaces.stand_ins, "pods", paused_namespaces.started_pod)
    running = named("tenant", status={"phase": "Running", "startTime": "2026-01-01T00:00:00Z"})
    finished = named("tenant", 2, status={**running["status"], "phase": "Failed"})
    assert cached_after(resources.PODS, named("tenant", status={"phase": "Pending"})) == []
    assert cached_after(resources.PODS, running) == [running]
    assert cached_after(resources.PODS, running, finished) == []


def test_kubelet_keeps_only_a_part_of_a_finished_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(paused_namespaces.stand_ins, "pods", paused_namespaces.started_pod)
    status = {"phase": "Succeeded", "containerStatuses": [{"name": "c"}]}
    spec = {"containers": [{"name": "c", "env": [{"name": "A"}]}], "volumes": [{"name": "v"}]}
    (pod,) = cached_after(resources.PODS, named("tenant", spec=spec, status=status))
    assert (pod["spec"], pod["status"]) == ({"containers": [{"name": "c"}]}, status)


@pytest.mark.parametrize("resource", [resources.SERVICES, resources.ENDPOINTS, resources.ENDPOINT_SLICES])
def test_api_service_outlives_a_pause_of_its_namespace(monkeypatch: pytest.MonkeyPatch, resource) -> None:
    monkeypatch.setitem(paused_namespaces.reasons, "default", "for a test")
    api_service = {"metadata": {"namespace": "default", "name": "kubernetes", "resourceVersion": "2"}}
    assert cached_after(resource, named("default"), api_service) == [api_service]
