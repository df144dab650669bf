import json

import pytest

from control_plane.api.structured import fieldset
from control_plane.apiserver.storage import value

SHAPES = [
    pytest.param(b'{"kind":"A","apiVersion":"v1","metadata":{"name":"n"},"x":1}', id="as-written-by-us"),
    pytest.param(b'{"apiVersion":"g/v1","kind":"A","metadata":{"name":"n"},"x":1}', id="sorted-keys"),
    pytest.param(b'{"kind":"A","apiVersion":"v1","metadata":{"name":"n"}}\n', id="go-encoder-newline"),
    pytest.param(b'{"kind":"A","apiVersion":"v1","metadata":{}}', id="empty-metadata"),
    pytest.param(b'{"metadata":{"name":"n"},"kind":"A","apiVersion":"v1"}', id="metadata-first"),
    pytest.param(b'{ "kind": "A", "apiVersion": "v1", "metadata": {"name": "n"} }', id="spaces"),
    pytest.param(
        b'{"kind":"A","apiVersion":"v1","metadata":{"name":"n","resourceVersion":"3","selfLink":"/x"}}',
        id="left-over-resource-version",
    ),
    pytest.param(
        b'{"kind":"Event","apiVersion":"v1","metadata":{"name":"n"},"involvedObject":{"resourceVersion":"9"}}',
        id="resource-version-elsewhere",
    ),
]


@pytest.mark.parametrize("stored", SHAPES)
def test_served_json_gets_resource_version_once_and_is_otherwise_unchanged(stored: bytes) -> None:
    ready = value.to_served_json(stored, value.decode("/k", stored), 42)
    expected = json.loads(stored)
    expected["metadata"].pop("selfLink", None)
    expected["metadata"]["resourceVersion"] = "42"
    assert json.loads(ready) == expected
    assert json.loads(value.with_revision(ready, 1234)) == {
        **expected,
        "metadata": {**expected["metadata"], "resourceVersion": "1234"},
    }
    assert ready.count(b'"resourceVersion":"42"') == 1


def test_storage_encode_drops_resource_version_without_mutating_object() -> None:
    obj = {"spec": {}, "metadata": {"resourceVersion": "1", "name": "n"}, "apiVersion": "v1", "kind": "A"}
    assert value.encode(obj) == b'{"kind":"A","apiVersion":"v1","metadata":{"name":"n"},"spec":{}}'
    assert obj["metadata"] == {"resourceVersion": "1", "name": "n"}


@pytest.mark.parametrize(
    ("stored", "reason"),
    [
        pytest.param(b"k8s\x00\n\x0c", "cannot be read as protobuf", id="protobuf"),
        pytest.param(b"k8s:enc:secretbox:v1:k:\x00", "is encrypted at rest", id="encrypted"),
        pytest.param(b"\xff\xfe", "is not a JSON object", id="binary"),
        pytest.param(b"[]", "is not a JSON object", id="list"),
        pytest.param(b'{"kind":"A","metadata":{}}', "has no apiVersion", id="no-type"),
        pytest.param(b'{"kind":"A","apiVersion":"v1"}', "has no metadata", id="no-metadata"),
    ],
)
def test_unreadable_stored_value_error_names_key_and_reason(stored: bytes, reason: str) -> None:
    with pytest.raises(value.UnreadableValue, match=f"the value at /registry/a {reason}"):
        value.decode("/registry/a", stored)


def test_stored_value_comparison_ignores_only_key_order() -> None:
    assert value.is_same_json(b'{"a":1,"b":2}', b'{"b":2,"a":1}')
    assert not value.is_same_json(b'{"a":1,"b":2}', b'{"b":1,"a":2}')
    assert not value.is_same_json(b'{"a":1}', b'{"a":1,"b":2}')


def test_shared_managed_fields_are_encoded_identically_each_time() -> None:
    shared = fieldset.sort_and_mark_shared({"f:containers": {'k:{"name":"a"}': {".": {}}}})
    for number in range(3):
        fields = {"f:metadata": {"f:labels": {f"f:{number}": {}}}, "f:spec": shared}
        metadata = {"name": "p", "managedFields": [{"manager": "m", "fieldsV1": fields}]}
        obj = {"kind": "Pod", "apiVersion": "v1", "metadata": metadata}
        assert value.encode(obj) == json.dumps(obj, separators=(",", ":")).encode()
