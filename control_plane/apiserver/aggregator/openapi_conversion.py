"""Converts OpenAPI v2 to v3, for aggregated servers that only publish v2.

Source: k8s.io/kube-openapi/pkg/openapiconv/convert.go.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from control_plane.api.meta import Object

_METHODS = ("get", "put", "post", "delete", "options", "head", "patch")
_OPERATION_FIELDS = ("tags", "summary", "description", "operationId", "deprecated", "externalDocs")
_PARAMETER_FIELDS = ("name", "in", "description", "required")
_SCHEMA_FIELDS = (
    "type",
    "format",
    "items",
    "uniqueItems",
    "enum",
    "default",
    "minimum",
    "maximum",
    "pattern",
)
_ANY_MEDIA_TYPE = "*/*"


def convert_v2_to_v3(data: bytes, root: str) -> bytes:
    """Converts the paths under ``root`` to a v3 document.

    Raises: ValueError for an invalid document.
    """
    document: Any = msgspec.json.decode(_rewrite_references(data))
    if not isinstance(document, dict):
        raise ValueError("the OpenAPI document is not an object")
    paths = {
        path: _convert_path_item(item, document)
        for path, item in _iter_object_members(document.get("paths"))
        if path == root or path.startswith(root + "/")
    }
    result: Object = {"openapi": "3.0.0", "info": document.get("info") or {}, "paths": paths}
    schemas = dict(_iter_object_members(document.get("definitions")))
    if schemas:
        result["components"] = {"schemas": schemas}
    return msgspec.json.encode(result)


def _rewrite_references(data: bytes) -> bytes:
    return data.replace(b'"#/definitions/', b'"#/components/schemas/')


def _iter_object_members(value: Any) -> Iterable[tuple[str, Object]]:
    if isinstance(value, dict):
        yield from ((name, item) for name, item in value.items() if isinstance(item, dict))


def _objects_in_list(value: Any) -> list[Object]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def _vendor_extensions(item: Object) -> Object:
    return {name: value for name, value in item.items() if name.startswith("x-")}


def _convert_path_item(item: Object, document: Object) -> Object:
    result = _vendor_extensions(item)
    non_body_params = [
        _convert_parameter(param)
        for param in _resolve_parameters(item, document)
        if param.get("in") != "body"
    ]
    if non_body_params:
        result["parameters"] = non_body_params
    for method in _METHODS:
        if isinstance(item.get(method), dict):
            result[method] = _convert_operation(item[method], document)
    return result


def _resolve_parameters(parent: Object, document: Object) -> list[Object]:
    """Returns the parameters with their references resolved."""
    shared_parameters = dict(_iter_object_members(document.get("parameters")))
    resolved_parameters = []
    for parameter in _objects_in_list(parent.get("parameters")):
        reference = str(parameter.get("$ref") or "")
        resolved_parameters.append(
            shared_parameters.get(reference.rpartition("/")[2], {}) if reference else parameter
        )
    return [parameter for parameter in resolved_parameters if parameter]


def _convert_parameter(parameter: Object) -> Object:
    result = {name: parameter[name] for name in _PARAMETER_FIELDS if name in parameter} | _vendor_extensions(
        parameter
    )
    schema = {name: parameter[name] for name in _SCHEMA_FIELDS if name in parameter}
    return result | {"schema": schema} if schema else result


def _media_types(operation: Object, document: Object, field: str) -> list[str]:
    names = operation.get(field) or document.get(field) or [_ANY_MEDIA_TYPE]
    return [str(name) for name in names] if isinstance(names, list) else [_ANY_MEDIA_TYPE]


def _convert_operation(operation: Object, document: Object) -> Object:
    result = {name: operation[name] for name in _OPERATION_FIELDS if name in operation} | _vendor_extensions(
        operation
    )
    parameters = _resolve_parameters(operation, document)
    non_body_params = [_convert_parameter(param) for param in parameters if param.get("in") != "body"]
    if non_body_params:
        result["parameters"] = non_body_params
    body = next((param for param in parameters if param.get("in") == "body"), None)
    if body is not None:
        content = {"schema": body.get("schema") or {}}
        request_media_types = _media_types(operation, document, "consumes")
        result["requestBody"] = {"content": {media_type: content for media_type in request_media_types}}
        if body.get("required"):
            result["requestBody"]["required"] = True
    response_media_types = _media_types(operation, document, "produces")
    result["responses"] = {
        code: _convert_response(response, response_media_types)
        for code, response in _iter_object_members(operation.get("responses"))
    }
    return result


def _convert_response(response: Object, response_media_types: list[str]) -> Object:
    result: Object = {"description": response.get("description") or ""} | _vendor_extensions(response)
    if isinstance(response.get("schema"), dict):
        result["content"] = {
            media_type: {"schema": response["schema"]} for media_type in response_media_types
        }
    return result
