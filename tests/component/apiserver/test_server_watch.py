"""Watches over HTTP: order, selectors, bookmarks, encodings and termination."""

import http.client
import json
import signal
from typing import Any

import pytest

from tests.component.apiserver.running_server import Client, Launcher, RunningServer, pod

TABLE = {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
PARTIAL = {"Accept": "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io"}


@pytest.fixture
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


def config_map(name: str, **labels: str) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": labels}}


def next_event(response: http.client.HTTPResponse) -> dict[str, Any]:
    line = response.readline()
    assert line, "the watch has ended"
    event: dict[str, Any] = json.loads(line)
    return event


def test_watch_delivers_changes_in_order_from_resource_version(admin: Client, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    version = admin.get(path).json["metadata"]["resourceVersion"]
    admin.post(path, config_map("a"))
    admin.merge_patch(f"{path}/a", {"data": {"x": "1"}})
    with admin.open("GET", f"{path}?watch=true&resourceVersion={version}") as response:
        assert response.status == 200
        assert response.headers["Transfer-Encoding"] == "chunked"
        events = [next_event(response), next_event(response)]
        admin.request("DELETE", f"{path}/a")
        events.append(next_event(response))
    assert [event["type"] for event in events] == ["ADDED", "MODIFIED", "DELETED"]
    versions = [int(event["object"]["metadata"]["resourceVersion"]) for event in events]
    assert versions == sorted(versions)


def test_watch_with_selector_reports_added_and_deleted_on_label_change(admin: Client, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    admin.post(path, config_map("a", color="red"))
    with admin.open("GET", f"{path}?watch=true&labelSelector=color%3Dblue&resourceVersion=0") as response:
        blue = {"metadata": {"labels": {"color": "blue"}}}
        changed = admin.merge_patch(f"{path}/a", blue).json
        added = next_event(response)
        assert (added["type"], added["object"]) == ("ADDED", changed)
        relabeled = admin.merge_patch(f"{path}/a", {"metadata": {"labels": {"color": "red"}}}).json
        deleted = next_event(response)
    assert deleted["type"] == "DELETED"
    assert deleted["object"]["metadata"]["labels"] == {"color": "blue"}
    assert deleted["object"]["metadata"]["resourceVersion"] == relabeled["metadata"]["resourceVersion"]


def test_watch_send_initial_events_ends_with_bookmark(admin: Client, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    admin.post(path, config_map("a"))
    query = "watch=true&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan"
    with admin.open("GET", f"{path}?{query}") as response:
        assert next_event(response)["type"] == "ADDED"
        bookmark = next_event(response)
    assert bookmark["type"] == "BOOKMARK"
    assert bookmark["object"]["metadata"]["annotations"] == {"k8s.io/initial-events-end": "true"}


def test_watch_from_old_resource_version_gets_410_expired(launch: Launcher) -> None:
    first = launch()
    first.stop()
    # A new process has no history of what the old one saw.
    second = launch(secure_port=str(first.port))
    with second.admin.open("GET", "/api/v1/namespaces?watch=true&resourceVersion=1") as response:
        assert response.status == 200
        event = next_event(response)
        assert response.readline() == b""
    assert event["type"] == "ERROR"
    assert (event["object"]["code"], event["object"]["reason"]) == (410, "Expired")


def test_watch_supports_table_and_partial_object_metadata(admin: Client, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    admin.post(path, config_map("a"))
    with admin.open("GET", f"{path}?watch=true", headers=TABLE) as response:
        first = next_event(response)["object"]
        admin.post(path, config_map("b"))
        second = next_event(response)["object"]
    assert first["kind"] == "Table" and first["columnDefinitions"]
    assert second["columnDefinitions"] is None and second["rows"][0]["cells"][0] == "b"
    with admin.open("GET", f"{path}?watch=true", headers=PARTIAL) as response:
        assert next_event(response)["object"]["kind"] == "PartialObjectMetadata"


def test_watch_ends_after_timeout_seconds(admin: Client, namespace: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    with admin.open("GET", f"{path}?watch=true&timeoutSeconds=1&allowWatchBookmarks=true") as response:
        assert response.read() == b""


def test_watches_end_cleanly_on_server_shutdown(launch: Launcher) -> None:
    server = launch()
    with server.admin.open("GET", "/api/v1/namespaces?watch=true") as response:
        assert next_event(response)["type"] == "ADDED"
        server.process.send_signal(signal.SIGTERM)
        response.read()  # raises IncompleteRead if the stream is merely cut off
    assert server.process.wait(60) == 0


def test_shutdown_sends_watch_bookmark_with_latest_resource_version(launch: Launcher) -> None:
    server = launch()
    with server.admin.open("GET", "/api/v1/nodes?watch=true&allowWatchBookmarks=true") as response:
        created = server.admin.post("/api/v1/namespaces", {"metadata": {"name": "elsewhere"}}).json
        server.process.send_signal(signal.SIGTERM)
        last = next_event(response)
        assert response.read() == b""
    assert last["type"] == "BOOKMARK"
    assert int(last["object"]["metadata"]["resourceVersion"]) >= int(created["metadata"]["resourceVersion"])


def test_node_watch_omits_heartbeats_on_request(launch: Launcher) -> None:
    admin = launch().admin
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": "2030-01-01T00:00:00Z"}
    admin.post("/api/v1/nodes", {"metadata": {"name": "w1"}, "status": {"conditions": [ready]}})
    with admin.open("GET", "/api/v1/nodes?watch=true&skipRoutineUpdates=true") as response:
        assert next_event(response)["type"] == "ADDED"
        for change in ({"lastHeartbeatTime": "2030-01-01T00:05:00Z"}, {"status": "False"}):
            last = admin.merge_patch("/api/v1/nodes/w1/status", {"status": {"conditions": [ready | change]}})
        assert next_event(response)["object"] == last.json
    assert admin.get("/api/v1/nodes?fieldSelector=substance%3Dx").status == 400


def test_pods_are_listed_and_watched_by_node_name_selector(admin: Client, namespace: str) -> None:
    path, selector = f"/api/v1/namespaces/{namespace}/pods", f"fieldSelector=spec.nodeName%3D{namespace}"
    admin.post(f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "default"}})
    for name in "cab":
        assert admin.post(path, pod(name)).status == 201

    def bind(name: str, node: str) -> None:
        binding = {"metadata": {"name": name}, "target": {"name": node}}
        assert admin.post(f"{path}/{name}/binding", binding).status == 201

    bind("c", namespace)
    with admin.open("GET", f"/api/v1/pods?watch=true&{selector}") as response:
        bind("b", "another")
        bind("a", namespace)
        events = [next_event(response) for _ in range(2)]
    assert [(event["type"], event["object"]["metadata"]["name"]) for event in events] == [
        ("ADDED", "c"),
        ("ADDED", "a"),
    ]
    first = admin.get(f"/api/v1/pods?{selector}&limit=1").json
    second = admin.get(f"/api/v1/pods?{selector}&limit=1&continue={first['metadata']['continue']}").json
    assert [item["metadata"]["name"] for item in first["items"] + second["items"]] == ["a", "c"]
