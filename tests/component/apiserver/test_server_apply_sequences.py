"""Field ownership stays consistent under random writes by several managers on a running server."""

import itertools
import json
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from control_plane.api.structured import fieldset
from tests.component.apiserver.running_server import Answer, Client, RunningServer

MEDIA = {
    "apply": "application/apply-patch+yaml",
    "force": "application/apply-patch+yaml",
    "merge": "application/merge-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    "json": "application/json-patch+json",
}
IMAGES = st.sampled_from(("i:1", "i:2"))
PORTS = st.lists(
    st.fixed_dictionaries(
        {"containerPort": st.sampled_from((80, 81))}, optional={"protocol": st.sampled_from(("TCP", "UDP"))}
    ),
    unique_by=lambda port: (port["containerPort"], port.get("protocol", "TCP")),
    max_size=3,
)
ENVIRONMENT = st.dictionaries(st.sampled_from(("A", "B")), st.sampled_from(("1", "2")), max_size=2).map(
    lambda variables: [{"name": name, "value": value} for name, value in variables.items()]
)
LABELS = st.dictionaries(st.sampled_from(("x", "y", "z")), st.sampled_from(("1", "2")), max_size=3)
CONTAINERS = st.fixed_dictionaries(
    {"name": st.just("c"), "image": IMAGES}, optional={"ports": PORTS, "env": ENVIRONMENT}
)
WRITES = st.lists(
    st.fixed_dictionaries(
        {
            "kind": st.sampled_from((*MEDIA, "put")),
            "manager": st.sampled_from(("m1", "m2", "m3")),
            "replicas": st.integers(0, 2),
            "labels": LABELS,
            "container": CONTAINERS,
        }
    ),
    min_size=2,
    max_size=7,
)
_names = itertools.count()


@pytest.fixture(scope="module")
def admin(apiserver: RunningServer) -> Client:
    return apiserver.admin


def deployment(name: str, write: dict[str, Any]) -> dict[str, Any]:
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name, "labels": write["labels"]},
        "spec": {
            "replicas": write["replicas"],
            "selector": {"matchLabels": {"app": "a"}},
            "template": {
                "metadata": {"labels": {"app": "a"}},
                "spec": {"containers": [write["container"]]},
            },
        },
    }


def send(client: Client, path: str, name: str, write: dict[str, Any], live: Any) -> Answer:
    kind, url = write["kind"], f"{path}/{name}?fieldManager={write['manager']}"
    desired = deployment(name, write)
    if kind == "put":
        if live is None:
            return client.post(f"{path}?fieldManager={write['manager']}", desired)
        return client.request("PUT", url, {**live, "spec": {**live["spec"], **desired["spec"]}})
    if kind == "json":
        body: Any = [
            {"op": "add", "path": "/metadata/labels", "value": write["labels"]},
            {"op": "replace", "path": "/spec/replicas", "value": write["replicas"]},
        ]
    elif kind == "merge":
        body = {"metadata": {"labels": write["labels"]}, "spec": {"replicas": write["replicas"]}}
    elif kind == "strategic":
        body = {"spec": {"template": {"spec": {"containers": [write["container"]]}}}}
    else:
        body = desired
        url += "&force=true" if kind == "force" else ""
    return client.request("PATCH", url, json.dumps(body).encode(), {"Content-Type": MEDIA[kind]})


@settings(
    max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture], database=None
)
@given(WRITES)
def test_any_sequence_of_writes_keeps_ownership(admin: Client, writes: list[dict[str, Any]]) -> None:
    path, name = "/apis/apps/v1/namespaces/default/deployments", f"sequence-{next(_names)}"
    live: Any = None
    for write in writes:
        response = send(admin, path, name, write, live)
        assert response.status in (200, 201, 404, 409), response.body
        if response.status >= 400:
            assert response.status == (404 if live is None else 409)
            assert live is None or write["kind"] == "apply"
            continue
        before, live = live, response.json
        operation = "Apply" if write["kind"] in ("apply", "force") else "Update"
        entries = live["metadata"]["managedFields"]
        by_manager = {(entry["manager"], entry["operation"]): entry["fieldsV1"] for entry in entries}
        if operation == "Apply" or before is None:
            assert fieldset.has_path(by_manager[write["manager"], operation], ("f:spec", "f:replicas"))
        if write["kind"] not in ("strategic", "apply", "force") and before is not None:
            changed = before["spec"]["replicas"] != live["spec"]["replicas"]
            holders = [
                key
                for key, fields in by_manager.items()
                if fieldset.has_path(fields, ("f:spec", "f:replicas"))
            ]
            if changed:
                assert holders == [(write["manager"], "Update")]
        for fields in by_manager.values():
            assert fieldset.parse(fields) == fields
            assert not fieldset.has_path(fields, ("f:metadata", "f:name"))
            assert "f:status" not in fields
        if operation == "Apply":
            reapplied = send(admin, path, name, write, live)
            assert reapplied.json == live, "applying twice is applying once"
