"""Converts OpenAPI v2 to v3, for aggregated servers that only publish v2.

Source: k8s.io/kube-openapi/pkg/openapiconv/convert.go.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from control_plane.api.meta import Object

_METHODS = ("get", "put", "post", "delete", "options", "head", "patch")
_OPERATION = ("tags", "summary", "description", "operationId", "deprecated", "externalDocs")
_PARAMETER = ("name", "in", "description", "required")
_SCHEMA = ("type", "format", "items", "uniqueItems", "enum", "default", "minimum", "maximum", "pattern")
_ANY = "*/*"


def version_3(data: bytes, root: str) -> bytes:
    """Converts the paths under ``root`` to a v3 document.

    Raises: ValueError for an invalid document.
    """
    document: Any = msgspec.json.decode(_references(data))
    if not isinstance(document, dict):
        raise ValueError("the OpenAPI document is not an object")
    paths = {
        path: _path_item(item, document)
        for path, item in _objects(document.get("paths"))
        if path == root or path.startswith(root + "/")
    }
    result: Object = {"openapi": "3.0.0", "info": document.get("info") or {}, "paths": paths}
    schemas = dict(_objects(document.get("definitions")))
    if schemas:
        result["components"] = {"schemas": schemas}
    return msgspec.json.encode(result)


def _references(data: bytes) -> bytes:
    return data.replace(b'"#/definitions/', b'"#/components/schemas/')


def _objects(found: Any) -> Iterable[tuple[str, Object]]:
    if isinstance(found, dict):
        yield from ((name, item) for name, item in found.items() if isinstance(item, dict))


def _list(found: Any) -> list[Object]:
    return [item for item in found if isinstance(item, dict)] if isinstance(found, list) else []


def _extensions(item: Object) -> Object:
    return {name: value for name, value in item.items() if name.startswith("x-")}


def _path_item(item: Object, document: Object) -> Object:
    result = _extensions(item)
    plain = [_parameter(found) for found in _resolved(item, document) if found.get("in") != "body"]
    if plain:
        result["parameters"] = plain
    for method in _METHODS:
        if isinstance(item.get(method), dict):
            result[method] = _operation(item[method], document)
    return result


def _resolved(holder: Object, document: Object) -> list[Object]:
    """Returns the parameters with their references resolved."""
    known = dict(_objects(document.get("parameters")))
    found = []
    for parameter in _list(holder.get("parameters")):
        reference = str(parameter.get("$ref") or "")
        found.append(known.get(reference.rpartition("/")[2], {}) if reference else parameter)
    return [parameter for parameter in found if parameter]


def _parameter(parameter: Object) -> Object:
    result = {name: parameter[name] for name in _PARAMETER if name in parameter} | _extensions(parameter)
    schema = {name: parameter[name] for name in _SCHEMA if name in parameter}
    return result | {"schema": schema} if schema else result


def _media(operation: Object, document: Object, field: str) -> list[str]:
    found = operation.get(field) or document.get(field) or [_ANY]
    return [str(name) for name in found] if isinstance(found, list) else [_ANY]


def _operation(operation: Object, document: Object) -> Object:
    result = {name: operation[name] for name in _OPERATION if name in operation} | _extensions(operation)
    parameters = _resolved(operation, document)
    plain = [_parameter(found) for found in parameters if found.get("in") != "body"]
    if plain:
        result["parameters"] = plain
    body = next((found for found in parameters if found.get("in") == "body"), None)
    if body is not None:
        content = {"schema": body.get("schema") or {}}
        consumes = _media(operation, document, "consumes")
        result["requestBody"] = {"content": {media: content for media in consumes}}
        if body.get("required"):
            result["requestBody"]["required"] = True
    produces = _media(operation, document, "produces")
    result["responses"] = {
        code: _response(response, produces) for code, response in _objects(operation.get("responses"))
    }
    return result


def _response(response: Object, produces: list[str]) -> Object:
    result: Object = {"description": response.get("description") or ""} | _extensions(response)
    if isinstance(response.get("schema"), dict):
        result["content"] = {media: {"schema": response["schema"]} for media in produces}
    return result
