"""Lists, watches, discovery and server information.

Source: test/e2e/apimachinery/{watch,chunking,table_conversion,*discovery,server_version}.go.
"""

import threading

import pytest

from tests.conformance.api import Api, Object, Watch
from tests.conformance.conftest import Namespace
from tests.conformance.discovery import aggregated_discovery
from tests.e2e.cluster import names


def _config_map(name: str, value: str = "0", **labels: str) -> Object:
    meta = {"name": name, "labels": labels}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": {"mutation": value}}


def _update_config_map(namespace: Namespace, name: str, value: str) -> Object:
    changed: Object = namespace.api.patch(
        namespace.path("v1", "configmaps", name), {"data": {"mutation": value}}
    )
    return changed


def _resource_version(obj: Object) -> str:
    return str(obj["metadata"]["resourceVersion"])


def _next_events(watch: Watch, count: int) -> list[tuple[str, str, str]]:
    """Type, name and value of the next events."""
    received = [watch.until(lambda event: True, "another event") for _ in range(count)]
    return [
        (event["type"], event["object"]["metadata"]["name"], event["object"]["data"]["mutation"])
        for event in received
    ]


@pytest.mark.conformance(
    "[sig-api-machinery] Watchers should observe add, update, and delete watch notifications on configmaps"
)
def test_watch_delivers_events_matching_label_selector(namespace: Namespace) -> None:
    maps = namespace.path("v1", "configmaps")
    since = _resource_version(namespace.api.get(maps))
    for name in ("a", "b"):
        namespace.create(_config_map(name, watched=name))
        _update_config_map(namespace, name, "1")
        namespace.api.delete(f"{maps}/{name}")
    expected_events = {
        name: [("ADDED", name, "0"), ("MODIFIED", name, "1"), ("DELETED", name, "1")] for name in ("a", "b")
    }
    for selector, expected in (
        ("watched=a", expected_events["a"]),
        ("watched=b", expected_events["b"]),
        ("watched in (a,b)", expected_events["a"] + expected_events["b"]),
    ):
        with namespace.api.watch(maps, resourceVersion=since, labelSelector=selector) as watch:
            assert _next_events(watch, len(expected)) == expected


@pytest.mark.conformance(
    "[sig-api-machinery] Watchers should be able to start watching from a specific resource version"
)
@pytest.mark.conformance(
    "[sig-api-machinery] Watchers should be able to restart watching from the last resource version "
    "observed by the previous watch"
)
def test_watch_resumes_from_resource_version(namespace: Namespace) -> None:
    maps = namespace.path("v1", "configmaps")
    since = _resource_version(namespace.create(_config_map("a")))
    first = _update_config_map(namespace, "a", "1")
    with namespace.api.watch(maps, resourceVersion=since, fieldSelector="metadata.name=a") as watch:
        assert _next_events(watch, 1) == [("MODIFIED", "a", "1")]
        last_version = _resource_version(watch.events[-1]["object"])
    assert last_version == _resource_version(first)
    _update_config_map(namespace, "a", "2")
    namespace.api.delete(f"{maps}/a")
    with namespace.api.watch(maps, resourceVersion=last_version, fieldSelector="metadata.name=a") as watch:
        assert _next_events(watch, 2) == [("MODIFIED", "a", "2"), ("DELETED", "a", "2")]


@pytest.mark.conformance(
    "[sig-api-machinery] Watchers should observe an object deletion if it stops meeting the requirements "
    "of the selector"
)
def test_watch_sends_deleted_event_when_object_stops_matching_selector(namespace: Namespace) -> None:
    maps = namespace.path("v1", "configmaps")
    since = _resource_version(namespace.api.get(maps))
    namespace.create(_config_map("a", watched="yes"))
    for label, value in (("no", "1"), ("no", "2"), ("yes", "3")):
        patch = {"metadata": {"labels": {"watched": label}}, "data": {"mutation": value}}
        namespace.api.patch(f"{maps}/a", patch)
    namespace.api.delete(f"{maps}/a")
    with namespace.api.watch(maps, resourceVersion=since, labelSelector="watched=yes") as watch:
        events = [(kind, value) for kind, _, value in _next_events(watch, 4)]
    assert [kind for kind, _ in events] == ["ADDED", "DELETED", "ADDED", "DELETED"]
    assert events[2:] == [("ADDED", "3"), ("DELETED", "3")]


@pytest.mark.conformance(
    "[sig-api-machinery] Watchers should receive events on concurrent watches in same order"
)
def test_concurrent_watches_receive_events_in_same_order(namespace: Namespace) -> None:
    maps = namespace.path("v1", "configmaps")
    since = _resource_version(namespace.api.get(maps))

    def write() -> None:
        api = Api.from_kubeconfig(namespace.cluster.kubeconfig)
        for n in range(20):
            api.make(_config_map(f"map-{n}"), namespace.name)
            api.patch(f"{maps}/map-{n}", {"data": {"mutation": "1"}})
            if n % 2:
                api.delete(f"{maps}/map-{n}")
        api.close()

    writer = threading.Thread(target=write)
    writer.start()
    with namespace.api.watch(maps, resourceVersion=since) as watch:
        _next_events(watch, 50)
    writer.join()
    versions = [_resource_version(event["object"]) for event in watch.events]
    for start in range(0, 50, 10):
        with namespace.api.watch(maps, resourceVersion=versions[start]) as resumed:
            _next_events(resumed, 49 - start)
        assert [_resource_version(event["object"]) for event in resumed.events] == versions[start + 1 :]


@pytest.mark.conformance(
    "[sig-api-machinery] Servers with support for API chunking should return chunks of results for list calls"
)
def test_list_is_paginated_in_chunks(namespace: Namespace) -> None:
    templates = namespace.path("v1", "podtemplates")
    template = {"metadata": {}, "spec": {"containers": [{"name": "test", "image": "test"}]}}
    for n in range(40):
        meta = {"name": f"template-{n:04}"}
        namespace.create({"apiVersion": "v1", "kind": "PodTemplate", "metadata": meta, "template": template})
    received: list[str] = []
    versions: set[str] = set()
    token = None
    while token != "":
        page = namespace.api.get(templates, limit=17, **{"continue": token})
        received += names(page["items"])
        versions.add(_resource_version(page))
        assert len(page["items"]) <= 17
        assert page["metadata"].get("remainingItemCount", 0) == 40 - len(received)
        token = page["metadata"].get("continue", "")
    assert len(versions) == 1, "all pieces are of one moment"
    assert received == [f"template-{n:04}" for n in range(40)]
    assert names(namespace.api.get(templates)["items"]) == received


@pytest.mark.conformance(
    "[sig-api-machinery] Servers with support for Table transformation should return a 406 for a backend "
    "which does not implement metadata"
)
def test_table_request_for_resource_without_metadata_returns_406(api: Api) -> None:
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}},
    }
    accept = {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
    url = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
    assert api.request("POST", url, review, headers=accept).status == 406


@pytest.mark.conformance("[sig-api-machinery] server version should find the server version")
def test_server_version_has_numeric_major_and_minor(api: Api) -> None:
    version_info = api.get("/version")
    assert version_info["major"].isdecimal()
    assert version_info["minor"].isdecimal()


@pytest.mark.conformance("[sig-api-machinery] Discovery should validate PreferredVersion for each APIGroup")
@pytest.mark.conformance(
    "[sig-api-machinery] Discovery should locate the groupVersion and a resource within each APIGroup"
)
def test_discovery_lists_each_api_group_with_preferred_version(api: Api) -> None:
    groups = [group for group in api.get("/apis")["groups"] if not group["name"].endswith("example.com")]
    assert len(groups) > 15
    for group in groups:
        api_group = api.get(f"/apis/{group['name']}")
        assert api_group["preferredVersion"] == group["preferredVersion"]
        assert api_group["preferredVersion"] in api_group["versions"]
        resource_list = api.get(f"/apis/{api_group['preferredVersion']['groupVersion']}")
        assert (resource_list["kind"], resource_list["groupVersion"]) == (
            "APIResourceList",
            api_group["preferredVersion"]["groupVersion"],
        )
        assert resource_list["resources"]


@pytest.mark.conformance(
    "[sig-api-machinery] AggregatedDiscovery should support raw aggregated discovery endpoint Accept headers"
)
@pytest.mark.conformance(
    "[sig-api-machinery] AggregatedDiscovery should support aggregated discovery interface"
)
def test_aggregated_discovery_lists_builtin_resources(api: Api) -> None:
    core, groups = aggregated_discovery(api, "/api"), aggregated_discovery(api)
    assert {"namespaces", "pods", "services"} <= set(core["/v1"])
    pods = core["/v1"]["pods"]
    assert (pods["scope"], pods["responseKind"]["kind"]) == ("Namespaced", "Pod")
    assert "log" in {sub["subresource"] for sub in pods["subresources"]}
    for version, resources in {
        "admissionregistration.k8s.io/v1": {
            "mutatingwebhookconfigurations",
            "validatingwebhookconfigurations",
        },
        "apiextensions.k8s.io/v1": {"customresourcedefinitions"},
        "apiregistration.k8s.io/v1": {"apiservices"},
        "apps/v1": {"daemonsets", "deployments", "replicasets", "statefulsets"},
        "batch/v1": {"cronjobs", "jobs"},
    }.items():
        assert resources <= set(groups[version])
    group_names = {group["name"] for group in api.get("/apis")["groups"]}
    assert {version.split("/")[0] for version in groups} == group_names
