"""The official Python client: typed objects, watches, patches, pages, errors, leader election's leases."""

from typing import Any

import pytest
from kubernetes import client, watch
from kubernetes.client.exceptions import ApiException
from kubernetes.dynamic import DynamicClient


def config_map(name: str, **data: str) -> Any:
    return client.V1ConfigMap(metadata=client.V1ObjectMeta(name=name, labels={"test": "client"}), data=data)


def test_config_map_round_trips_through_python_client(core: Any) -> None:
    core.create_namespaced_config_map("default", config_map("written", colour="blue"))
    fetched = core.read_namespaced_config_map("written", "default")
    assert fetched.data == {"colour": "blue"}
    assert fetched.metadata.uid and fetched.metadata.resource_version


def test_a_deployment_gets_upstreams_defaults(apps: Any) -> None:
    container = client.V1Container(name="web", image="example.org/web")
    template = client.V1PodTemplateSpec(
        metadata=client.V1ObjectMeta(labels={"app": "web"}), spec=client.V1PodSpec(containers=[container])
    )
    spec = client.V1DeploymentSpec(
        selector=client.V1LabelSelector(match_labels={"app": "web"}), template=template
    )
    created = apps.create_namespaced_deployment(
        "default", client.V1Deployment(metadata=client.V1ObjectMeta(name="web"), spec=spec)
    )
    assert created.spec.replicas == 1
    assert created.spec.strategy.rolling_update.max_surge == "25%"
    assert created.spec.template.spec.containers[0].image_pull_policy == "Always"
    assert created.spec.template.spec.restart_policy == "Always"


def test_watch_delivers_every_change_in_order(core: Any) -> None:
    core.create_namespaced_config_map("default", config_map("watched", step="0"))
    start = core.list_namespaced_config_map("default").metadata.resource_version
    for step in ("1", "2", "3"):
        core.patch_namespaced_config_map("watched", "default", {"data": {"step": step}})
    core.delete_namespaced_config_map("watched", "default")
    events = []
    stream = watch.Watch().stream(
        core.list_namespaced_config_map,
        "default",
        resource_version=start,
        field_selector="metadata.name=watched",
        timeout_seconds=10,
    )
    for event in stream:
        events.append((event["type"], event["object"].data["step"]))
        if event["type"] == "DELETED":
            break
    assert events == [("MODIFIED", "1"), ("MODIFIED", "2"), ("MODIFIED", "3"), ("DELETED", "3")]


def test_a_stale_update_is_a_conflict(core: Any) -> None:
    core.create_namespaced_config_map("default", config_map("contended", n="0"))
    first = core.read_namespaced_config_map("contended", "default")
    second = core.read_namespaced_config_map("contended", "default")
    first.data = {"n": "1"}
    core.replace_namespaced_config_map("contended", "default", first)
    second.data = {"n": "2"}
    with pytest.raises(ApiException) as caught:
        core.replace_namespaced_config_map("contended", "default", second)
    assert (caught.value.status, caught.value.reason) == (409, "Conflict")


def test_paginated_list_returns_all_objects(core: Any) -> None:
    for number in range(7):
        core.create_namespaced_secret(
            "default",
            client.V1Secret(metadata=client.V1ObjectMeta(name=f"page-{number}", labels={"page": "y"})),
        )
    names: list[str] = []
    token = None
    while token != "":
        page = core.list_namespaced_secret("default", label_selector="page=y", limit=3, _continue=token)
        names += [item.metadata.name for item in page.items]
        token = page.metadata._continue or ""
    assert names == [f"page-{number}" for number in range(7)]


def test_validation_error_for_invalid_object_names_field(core: Any) -> None:
    invalid = client.V1Service(
        metadata=client.V1ObjectMeta(name="bad"),
        spec=client.V1ServiceSpec(ports=[client.V1ServicePort(port=70000)]),
    )
    with pytest.raises(ApiException) as caught:
        core.create_namespaced_service("default", invalid)
    assert caught.value.status == 422
    assert (
        "spec.ports[0].port: Invalid value: 70000: must be between 1 and 65535, inclusive"
        in caught.value.body
    )


def test_the_dynamic_client_finds_resources_by_discovery(api_client: Any) -> None:
    dynamic = DynamicClient(api_client)
    leases = dynamic.resources.get(api_version="coordination.k8s.io/v1", kind="Lease")
    body = {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": "found"},
        "spec": {"holderIdentity": "me", "leaseDurationSeconds": 15},
    }
    leases.create(body=body, namespace="default")
    assert leases.get(name="found", namespace="default").spec.holderIdentity == "me"
