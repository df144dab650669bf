"""The OpenAPI documents of metrics.k8s.io/v1beta1, for ``kubectl explain`` and typed clients."""

from typing import Any

_GROUP, _VERSION = "metrics.k8s.io", "v1beta1"
_ROOT = f"/apis/{_GROUP}/{_VERSION}"
_PREFIX = f"io.k8s.metrics.pkg.apis.metrics.{_VERSION}"
_INFO = {"title": "Kubernetes metrics-server", "version": "v1"}
_QUANTITIES = {
    "type": "object",
    "description": "Usage by resource: cpu in cores, averaged over the window, and memory in bytes.",
    "additionalProperties": {"type": "string"},
}
_COMMON = {
    "apiVersion": {"type": "string", "description": "The version of the schema of this object."},
    "kind": {"type": "string", "description": "The kind of this object."},
    "metadata": {"type": "object", "description": "Name, namespace and labels of the measured object."},
    "timestamp": {"type": "string", "format": "date-time", "description": "The end of the window."},
    "window": {"type": "string", "description": "The length of the measurement window, such as 15s."},
}
_CONTAINER = {
    "type": "object",
    "required": ["name", "usage"],
    "properties": {
        "name": {"type": "string", "description": "The container's name in its pod."},
        "usage": _QUANTITIES,
    },
}
_KINDS = {
    "NodeMetrics": ("The resource usage of a node.", {"usage": _QUANTITIES}),
    "PodMetrics": (
        "The resource usage of a pod's containers.",
        {
            "containers": {
                "type": "array",
                "description": "The metrics of each running container.",
                "items": _CONTAINER,
            }
        },
    ),
}
_PATHS = {
    "NodeMetrics": (f"{_ROOT}/nodes", f"{_ROOT}/nodes/{{name}}"),
    "PodMetrics": (
        f"{_ROOT}/namespaces/{{namespace}}/pods",
        f"{_ROOT}/namespaces/{{namespace}}/pods/{{name}}",
    ),
}


def _group_version_kind(kind: str) -> dict[str, str]:
    return {"group": _GROUP, "version": _VERSION, "kind": kind}


def _openapi_schemas(reference: str) -> dict[str, Any]:
    schemas: dict[str, Any] = {}
    for kind, (text, fields) in _KINDS.items():
        schemas[f"{_PREFIX}.{kind}"] = {
            "type": "object",
            "description": text,
            "required": ["timestamp", "window", *fields],
            "properties": {**_COMMON, **fields},
            "x-kubernetes-group-version-kind": [_group_version_kind(kind)],
        }
        schemas[f"{_PREFIX}.{kind}List"] = {
            "type": "object",
            "description": f"A list of {kind}.",
            "required": ["items"],
            "properties": {
                **{name: _COMMON[name] for name in ("apiVersion", "kind")},
                "metadata": {"type": "object", "description": "Standard list metadata."},
                "items": {"type": "array", "items": {"$ref": f"{reference}{_PREFIX}.{kind}"}},
            },
            "x-kubernetes-group-version-kind": [_group_version_kind(f"{kind}List")],
        }
    return schemas


def _openapi_paths(reference: str, *, v3: bool) -> dict[str, Any]:
    paths: dict[str, Any] = {}
    for kind, (collection, item_path) in _PATHS.items():
        for path, response_kind, action in ((collection, f"{kind}List", "list"), (item_path, kind, "get")):
            schema = {"schema": {"$ref": f"{reference}{_PREFIX}.{response_kind}"}}
            content = {"content": {"application/json": schema}} if v3 else schema
            paths[path] = {
                "get": {
                    "operationId": f"{action}MetricsV1beta1{kind}",
                    "responses": {"200": {"description": "OK", **content}},
                    "x-kubernetes-action": action,
                    "x-kubernetes-group-version-kind": _group_version_kind(kind),
                }
            }
    return paths


V2: dict[str, Any] = {
    "swagger": "2.0",
    "info": _INFO,
    "paths": _openapi_paths("#/definitions/", v3=False),
    "definitions": _openapi_schemas("#/definitions/"),
}
V3: dict[str, Any] = {
    "openapi": "3.0.0",
    "info": _INFO,
    "paths": _openapi_paths("#/components/schemas/", v3=True),
    "components": {"schemas": _openapi_schemas("#/components/schemas/")},
}
