"""Pod placement, LimitRanges and priorities. Source: test/e2e/scheduling."""

import copy
from collections.abc import Iterator
from typing import Any

import pytest

from tests.conformance.api import ApiError, Object
from tests.conformance.conftest import Namespace, NewNamespace
from tests.e2e.cluster import eventually, idle_pod, names

# -- LimitRanges


def _limit_range(name: str, **limits: Any) -> Object:
    spec = {"limits": [{"type": "Container", **limits}]}
    return {"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": name}, "spec": spec}


@pytest.mark.conformance(
    "[sig-scheduling] LimitRange should create a LimitRange with defaults and ensure pod has those "
    "defaults applied."
)
def test_limit_range_applies_defaults_and_enforces_min_and_max(namespace: Namespace) -> None:
    requests, limits = {"cpu": "100m", "memory": "200Mi"}, {"cpu": "500m", "memory": "500Mi"}
    smallest = {"cpu": "50m", "memory": "100Mi"}
    body = _limit_range("limits", min=smallest, max=limits, default=limits, defaultRequest=requests)
    namespace.create(body)

    def dry_run_pod(**requested: Object) -> tuple[int, Any]:
        """The status code and the resulting resources of a dry-run pod creation."""
        pod = idle_pod("tried")
        pod["spec"]["containers"][0]["resources"] = requested
        response = namespace.api.request("POST", namespace.path("v1", "pods"), pod, dryRun="All")
        return response.status, response.json.get("spec") and response.json["spec"]["containers"][0][
            "resources"
        ]

    expected = (201, {"requests": requests, "limits": limits})
    eventually(dry_run_pod, lambda actual: actual == expected, what="the defaults in force")
    partial = {"requests": {"cpu": "300m", "memory": "200Mi"}, "limits": limits}
    assert dry_run_pod(requests={"cpu": "300m"}) == (201, partial)
    assert dry_run_pod(requests={"cpu": "10m"})[0] == 403
    assert dry_run_pod(limits={"cpu": "600m"})[0] == 403

    def lower(obj: Object) -> None:
        obj["spec"]["limits"][0]["min"] = {"cpu": "9m", "memory": "49Mi"}

    namespace.api.update_with_retry(namespace.path_of(body), lower)
    eventually(lambda: dry_run_pod(requests={"cpu": "10m"})[0] == 201, what="a smaller pod allowed")
    namespace.api.delete(namespace.path_of(body))
    namespace.wait_for_deletion(namespace.path_of(body))


@pytest.mark.conformance(
    "[sig-scheduling] LimitRange should list, patch and delete a LimitRange by collection"
)
def test_limit_ranges_are_listed_across_namespaces(new_namespace: NewNamespace) -> None:
    namespace, other_namespace = new_namespace(), new_namespace()
    body = _limit_range("limits", default={"cpu": "1"})
    body["metadata"]["labels"] = {"of": namespace.name}
    for target in (namespace, other_namespace):
        target.create(copy.deepcopy(body))
    selector = f"of={namespace.name}"
    assert len(namespace.api.get("/api/v1/limitranges", labelSelector=selector)["items"]) == 2
    patch = {"metadata": {"labels": {"patched": "yes"}}, "spec": _limit_range("", max={"cpu": "2"})["spec"]}
    patched = namespace.api.patch(namespace.path_of(body), patch)
    assert patched["spec"]["limits"][0]["max"] == {"cpu": "2"}
    namespace.api.delete(namespace.path("v1", "limitranges"), labelSelector=f"{selector},patched=yes")
    remaining = namespace.api.get("/api/v1/limitranges", labelSelector=selector)["items"]
    assert [item["metadata"]["namespace"] for item in remaining] == [other_namespace.name]


# -- where pods go


@pytest.fixture
def label(namespace: Namespace) -> Iterator[tuple[str, Object]]:
    """A node, and a selector that only it matches."""
    node, name = namespace.cluster.nodes()[0]["metadata"]["name"], f"{namespace.name}.example.com/place"
    namespace.api.patch(f"/api/v1/nodes/{node}", {"metadata": {"labels": {name: "here"}}})
    yield node, {name: "here"}
    namespace.api.patch(f"/api/v1/nodes/{node}", {"metadata": {"labels": {name: None}}})


def _unschedulable_message(namespace: Namespace, body: Object) -> str:
    """The scheduler's message for an unschedulable pod."""
    namespace.create(body)

    def message() -> str:
        conditions = namespace.refresh(body)["status"].get("conditions", [])
        return next(
            (condition["message"] for condition in conditions if condition.get("reason") == "Unschedulable"),
            "",
        )

    return eventually(message, what="a pod that cannot be scheduled")


@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPredicates validates that NodeSelector is respected if matching"
)
@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPredicates validates that NodeSelector is respected if not matching"
)
def test_scheduler_respects_node_selector(namespace: Namespace, label: tuple[str, Object]) -> None:
    node, selector = label
    live_pod = namespace.run(idle_pod("matching", nodeSelector=selector))
    assert live_pod["spec"]["nodeName"] == node
    unmatched = dict.fromkeys(selector, "there")
    message = _unschedulable_message(namespace, idle_pod("nowhere", nodeSelector=unmatched))
    assert "didn't match Pod's node affinity/selector" in message


@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPredicates validates that there exists conflict between pods with same "
    "hostPort and protocol but one using 0.0.0.0 hostIP"
)
def test_wildcard_host_port_conflicts_with_same_port_on_specific_host_ip(
    namespace: Namespace, label: tuple[str, Object]
) -> None:
    node, selector = label

    def pod_with_host_port(name: str, address: str) -> Object:
        port = {"containerPort": 8080, "hostPort": 54322, "protocol": "TCP", "hostIP": address}
        body = idle_pod(name, nodeSelector=selector)
        body["spec"]["containers"][0]["ports"] = [port]
        return body

    address = namespace.api.get(f"/api/v1/nodes/{node}")["status"]["addresses"][0]["address"]
    namespace.run(pod_with_host_port("all", "0.0.0.0"))
    assert "didn't have free ports" in _unschedulable_message(namespace, pod_with_host_port("one", address))


# -- priorities


@pytest.fixture
def priorities(namespace: Namespace) -> Iterator[list[str]]:
    """Names of four PriorityClasses."""
    class_names = [f"{namespace.name}-p{n}" for n in range(1, 5)]
    for n, name in enumerate(class_names, 1):
        meta = {"name": name, "labels": {"of": namespace.name}}
        body = {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": meta, "value": n}
        namespace.api.make(body)
    yield class_names
    namespace.api.delete("/apis/scheduling.k8s.io/v1/priorityclasses", labelSelector=f"of={namespace.name}")


@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPreemption PriorityClass endpoints verify PriorityClass endpoints can be "
    "operated with different HTTP methods"
)
def test_priority_class_value_is_immutable(namespace: Namespace, priorities: list[str]) -> None:
    collection = "/apis/scheduling.k8s.io/v1/priorityclasses"
    assert names(namespace.api.get(collection, labelSelector=f"of={namespace.name}")["items"]) == priorities
    url = f"{collection}/{priorities[0]}"

    def edit(obj: Object) -> None:
        obj["description"] = "updated"

    assert namespace.api.update_with_retry(url, edit)["description"] == "updated"
    assert namespace.api.patch(url, {"description": "patched"})["description"] == "patched"
    with pytest.raises(ApiError) as raised:
        namespace.api.patch(url, {"value": 5})
    assert raised.value.status == 422
