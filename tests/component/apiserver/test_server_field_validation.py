"""Unknown and duplicate fields are rejected, warned about or ignored for every verb with a body."""

import json
from typing import Any

import pytest

from tests.component.apiserver.running_server import Answer, RunningServer

#: How the body is sent: method, content type, whether it is the whole object.
WRITES = {
    "create": ("POST", "application/json"),
    "create-yaml": ("POST", "application/yaml"),
    "update": ("PUT", "application/json"),
    "merge-patch": ("PATCH", "application/merge-patch+json"),
    "strategic-patch": ("PATCH", "application/strategic-merge-patch+json"),
    "json-patch": ("PATCH", "application/json-patch+json"),
    "apply": ("PATCH", "application/apply-patch+yaml"),
}


def send(server: RunningServer, namespace: str, write: str, level: str, repeated: bool) -> Answer:
    """Sends a ConfigMap with an unknown or a duplicate field."""
    method, content_type = WRITES[write]
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    query = f"?fieldValidation={level}&fieldManager=test"
    if not write.startswith("create"):
        server.admin.post(path, {"metadata": {"name": "c"}})
    if method != "POST":
        path += "/c"
    if repeated:
        text = (
            '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c"},"data":{"a":"1"},"data":{"a":"2"}}'
        )
    elif write == "json-patch":
        text = json.dumps([{"op": "add", "path": "/dat", "value": {"a": "b"}}])
    else:
        body: dict[str, Any] = {"dat": {"a": "b"}}
        if method != "PATCH" or write == "apply":
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, **body}
        text = json.dumps(body)
    return server.admin.request(method, path + query, text.encode(), {"Content-Type": content_type})


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("level", ["Strict", "Warn", "Ignore", ""])
def test_unknown_field_follows_field_validation_level(
    apiserver: RunningServer, namespace: str, write: str, level: str
) -> None:
    response = send(apiserver, namespace, write, level, repeated=False)
    warning = response.headers.get("Warning") or ""
    if write == "apply":
        # Its schema has no such field, whatever is asked for.
        assert response.status >= 400 and ".dat: field not declared in schema" in response.json["message"]
        return
    if level == "Strict":
        assert response.status == (422 if write.endswith("patch") else 400), response.json
        assert 'unknown field "dat"' in response.json["message"]
        return
    assert response.status in (200, 201), response.json
    assert ('unknown field \\"dat\\"' in warning) is (level in ("Warn", "")), warning


@pytest.mark.parametrize("write", ["create", "create-yaml", "update"])
@pytest.mark.parametrize("level", ["Strict", "Warn", "Ignore"])
def test_duplicate_field_follows_field_validation_level(
    apiserver: RunningServer, namespace: str, write: str, level: str
) -> None:
    response = send(apiserver, namespace, write, level, repeated=True)
    warning = response.headers.get("Warning") or ""
    message = 'line 1: key "data" already set in map' if "yaml" in write else 'duplicate field "data"'
    if level == "Strict":
        of_text = "yaml: unmarshal errors:\n  " if "yaml" in write else ""
        assert response.status == 400
        assert f"strict decoding error: {of_text}{message}" in response.json["message"]
        return
    assert response.status in (200, 201)
    assert response.json["data"] == {"a": "2"}
    assert (message.replace('"', '\\"') in warning) is (level == "Warn")


def test_unknown_field_validation_level_is_rejected(apiserver: RunningServer, namespace: str) -> None:
    response = send(apiserver, namespace, "create", "Loud", repeated=False)
    assert response.status == 422
    assert (
        'fieldValidation: Unsupported value: "Loud": supported values: "", "Ignore", "Strict", "Warn"'
        in (response.json["message"])
    )
