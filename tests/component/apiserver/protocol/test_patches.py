"""JSON, merge and strategic merge patches from clients get the same responses as upstream."""

import json
from typing import Any

import pytest

from tests.component.apiserver.running_server import Answer, Client, RunningServer

MEDIA = {
    "json": "application/json-patch+json",
    "merge": "application/merge-patch+json",
    "strategic": "application/strategic-merge-patch+json",
}


@pytest.fixture
def item(apiserver: RunningServer, namespace: str) -> str:
    path = f"/api/v1/namespaces/{namespace}/configmaps"
    assert apiserver.admin.post(path, {"metadata": {"name": "c"}, "data": {"a": "1"}}).status == 201
    return f"{path}/c"


def patch(client: Client, path: str, media: str, body: Any) -> Answer:
    text = body if isinstance(body, str) else json.dumps(body)
    return client.request("PATCH", path, text.encode(), {"Content-Type": MEDIA[media]})


def test_json_patch_replace_creates_missing_map_key(apiserver: RunningServer, item: str) -> None:
    operation = {"op": "replace", "path": "/data/size", "value": "big"}
    response = patch(apiserver.admin, item, "json", [operation])
    assert (response.status, response.json["data"]) == (200, {"a": "1", "size": "big"})


@pytest.mark.parametrize(
    ("media", "body", "code", "message"),
    [
        pytest.param("merge", "{bad", 400, "invalid JSON patch", id="no-json"),
        pytest.param("merge", "", 400, "invalid JSON patch", id="empty"),
        pytest.param("merge", "null", 400, "Invalid JSON Patch", id="merge-null"),
        pytest.param(
            "merge",
            "[]",
            400,
            "error decoding patch: json: cannot unmarshal array into Go value of type "
            "map[string]interface {}",
            id="merge-list",
        ),
        pytest.param(
            "strategic",
            "5",
            400,
            "json: cannot unmarshal number into Go value of type map[string]interface {}",
            id="strategic-number",
        ),
        pytest.param(
            "json",
            "{}",
            400,
            "error decoding patch: json: cannot unmarshal object into Go value of type "
            "[]handlers.jsonPatchOp",
            id="json-object",
        ),
        pytest.param(
            "json",
            '[{"op":"add","path":5}]',
            400,
            "error decoding patch: json: cannot unmarshal number into Go struct field jsonPatchOp.path of "
            "type string",
            id="json-path",
        ),
        pytest.param(
            "json",
            '[{"op":"remove","path":"/data/none"}]',
            422,
            "the server rejected our request due to an error in our request",
            id="json-remove-missing",
        ),
    ],
)
def test_malformed_patch_is_rejected_with_upstream_message(
    apiserver: RunningServer, item: str, media: str, body: str, code: int, message: str
) -> None:
    response = patch(apiserver.admin, item, media, body)
    assert (response.status, response.json["message"]) == (code, message)


@pytest.mark.parametrize(
    ("media", "body", "told"),
    [
        ("merge", '{"data":{"a":"1","a":"2"},"data":{"a":"3"}}', ["data.a", "data"]),
        ("strategic", '{"data":{"a":"1","a":"2"}}', ["data.a"]),
    ],
)
def test_duplicate_patch_keys_are_reported_by_field_validation(
    apiserver: RunningServer, item: str, media: str, body: str, told: list[str]
) -> None:
    warned = patch(apiserver.admin, item, media, body)
    assert warned.status == 200
    assert warned.headers.get_all("Warning") == [f'299 - "duplicate field \\"{name}\\""' for name in told]
    rejected = patch(apiserver.admin, f"{item}?fieldValidation=Strict", media, body)
    texts = ", ".join(f'duplicate field "{name}"' for name in told)
    assert rejected.status == 422 and f"strict decoding error: {texts}" in rejected.json["message"]
    assert not patch(apiserver.admin, f"{item}?fieldValidation=Ignore", media, body).headers.get("Warning")


def test_json_patch_operations_warn_about_unknown_fields(apiserver: RunningServer, item: str) -> None:
    body = '[{"op":"remove","op":"add","path":"/data/b","x":1,"value":"2"}]'
    response = patch(apiserver.admin, item, "json", body)
    assert response.json["data"] == {"a": "1", "b": "2"}
    assert response.headers.get_all("Warning") == [
        '299 - "json patch duplicate field \\"[0].op\\""',
        '299 - "json patch unknown field \\"[0].x\\""',
    ]


def test_patch_that_changes_uid_is_invalid(apiserver: RunningServer, item: str) -> None:
    response = patch(apiserver.admin, item, "merge", {"metadata": {"uid": "other"}})
    assert response.status == 422 and "metadata.uid" in response.json["message"]
