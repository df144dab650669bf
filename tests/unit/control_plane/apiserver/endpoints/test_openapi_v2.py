"""Custom resources' schemas in OpenAPI version 2."""

import json
from collections.abc import Callable
from typing import Any

import pytest

from control_plane.apiserver.endpoints import openapi_parts, openapi_protobuf, openapi_v2

STRING = {"type": "string"}
PRESERVE = "x-kubernetes-preserve-unknown-fields"
KIND = {"x-kubernetes-group-version-kind": [{"group": "g", "version": "v1", "kind": "K"}]}


@pytest.mark.parametrize(
    ("schema", "converted"),
    [
        pytest.param(
            {**STRING, "oneOf": [{}], "not": {}, "maxLength": 3}, {**STRING, "maxLength": 3}, id="junctors"
        ),
        pytest.param({**STRING, "nullable": True, "maxLength": 3}, {"maxLength": 3}, id="nullable"),
        pytest.param(
            {"type": "object", "properties": {"a": STRING}, PRESERVE: True}, {PRESERVE: True}, id="preserved"
        ),
        pytest.param(
            {"type": "array", "items": STRING, PRESERVE: True}, {PRESERVE: True}, id="preserved-list"
        ),
        pytest.param(
            {
                "type": "object",
                "properties": {"a": {**STRING, "nullable": True}, "b": STRING},
                "required": ["a", "b"],
            },
            {"type": "object", "properties": {"a": {}, "b": STRING}, "required": ["b"]},
            id="nullable-is-not-required",
        ),
        pytest.param(
            {"properties": {"m": {"description": "x", "allOf": [{"$ref": "#/components/schemas/M"}]}}},
            {"properties": {"m": {"description": "x", "$ref": "#/definitions/M"}}},
            id="reference",
        ),
        pytest.param(
            {"type": "object", PRESERVE: True, "properties": {"a": STRING}, **KIND},
            {"type": "object", **KIND},
            id="root",
        ),
        pytest.param(
            {"x-kubernetes-int-or-string": True, "anyOf": [{"type": "integer"}, STRING]},
            {"x-kubernetes-int-or-string": True},
            id="int-or-string",
        ),
    ],
)
def test_openapi_v2_conversion_drops_unsupported_schema_features(
    schema: dict[str, Any], converted: dict[str, Any]
) -> None:
    assert openapi_v2.convert_v3_schema(schema) == converted


def test_only_changed_openapi_parts_are_rebuilt() -> None:
    parts = openapi_parts.Parts(openapi_parts.Json())
    built: list[str] = []

    def document_factory(name: str) -> Callable[[], dict[str, Any]]:
        def make() -> dict[str, Any]:
            built.append(name)
            return {name: {"type": "object"}}

        return make

    def document(*names: str) -> Any:
        collected = parts.encode_section_parts(
            "definitions", {name: document_factory(name) for name in names}
        )
        return json.loads(parts.encoding.join_document({"swagger": "2.0"}, [], collected))

    assert document("a", "b")["definitions"] == {"a": {"type": "object"}, "b": {"type": "object"}}
    assert document("b", "c") == {
        "swagger": "2.0",
        "paths": {},
        "definitions": {"b": {"type": "object"}, "c": {"type": "object"}},
    }
    document("a")
    assert built == ["a", "b", "c", "a"]


def test_openapi_v2_protobuf_encodes_shared_parameters() -> None:
    document = {
        "swagger": "2.0",
        "info": {},
        "security": [],
        "securityDefinitions": {},
        "definitions": {},
        "paths": {"/a": {"parameters": [{"$ref": "#/parameters/p"}]}},
        "parameters": {"p": {"in": "body"}},
    }
    data = openapi_protobuf.encode(document)
    # PathItem.parameters (9), json_reference (2), _ref (1).
    assert b"\x4a\x12\x12\x10\x0a\x0e#/parameters/p" in data
    # Document.parameters (10), a named entry, body_parameter (1), in (3).
    assert data.endswith(b"\x52\x0f\x0a\x0d\x0a\x01p\x12\x08\x0a\x06\x1a\x04body")


def test_openapi_v2_protobuf_encodes_external_docs() -> None:
    schema = openapi_v2.convert_v3_schema({"externalDocs": {"description": "d", "url": "u"}})
    # Schema.external_docs (29), description (1), url (2).
    assert openapi_protobuf.encode_entries("definitions", {"K": schema}).endswith(
        b"\xea\x01\x06\x0a\x01d\x12\x01u"
    )


@pytest.mark.parametrize(
    ("operation", "encoded"),
    [
        ({"parameters": [{"in": "query", "items": {"items": STRING}}]}, b"\x42\x0a\x1a\x08\x0a\x06string"),
        ({"parameters": [{"in": "header", "items": STRING}]}, b"\x3a\x08\x0a\x06string"),
        (
            {"responses": {"200": {"headers": {"H": STRING}}}},
            b"\x1a\x0f\x0a\x0d\x0a\x01H\x12\x08\x0a\x06string",
        ),
        ({"responses": {"200": {"examples": {"t": 1}}}}, b"\x22\x0b\x0a\x09\x0a\x01t\x12\x04\x12\x021\n"),
        ({"responses": {"200": {"schema": {"xml": {"name": "n"}}}}}, b"\xe2\x01\x03\x0a\x01n"),
        ({"responses": {"200": {"schema": {"items": [{}, {}]}}}}, b"\xba\x01\x04\x0a\x00\x0a\x00"),
        ({"responses": {"x-a": 1}}, b"\x4a\x0d\x12\x0b\x0a\x03x-a\x12\x04\x12\x021\n"),
        ({"security": [{"k": []}]}, b"\x62\x07\x0a\x05\x0a\x01k\x12\x00"),
    ],
)
def test_openapi_v2_protobuf_encodes_keys_used_only_by_aggregated_apis(operation, encoded):
    assert openapi_protobuf.encode_entries("paths", {"/a": {"get": operation}}).endswith(encoded)
