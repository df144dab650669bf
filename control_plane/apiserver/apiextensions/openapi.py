"""Published schemas of custom resources, for ``kubectl explain`` and generators.

Source: kubernetes/apiextensions-apiserver pkg/controller/openapi/builder/builder.go.
"""

from __future__ import annotations

import hashlib
from functools import cache

from control_plane.api.meta import Object
from control_plane.apiserver import descriptions
from control_plane.apiserver.apiextensions import schemas
from control_plane.apiserver.apiextensions.crd_info import CrdInfo, Version

_META = "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1."
#: Increase this when the generated schemas change. Clients cache documents by fingerprint.
_FORM = b"2"
_SELECTABLE = "x-kubernetes-selectable-fields"
#: Fields in which an empty value is meaningful.
_FREE = frozenset(("additionalProperties", "default", "example", "items", "not"))
_KIND = "io.k8s.api.core.v1.Pod"


@cache
def _texts(definition: str) -> dict[str, str]:
    """Returns the descriptions of the standard fields, which clients expect on custom resources too."""
    texts = descriptions.of(definition)[1]
    return {name: texts[name] for name in ("apiVersion", "kind", "metadata", "items") if name in texts}


def fingerprint(found: CrdInfo, version: Version) -> str:
    return hashlib.sha256(_FORM + found.fingerprint + version.name.encode()).hexdigest()


def definitions(found: CrdInfo, version: Version, schema: Object) -> dict[str, Object]:
    """The definitions of the kind and of its list, by name."""
    base = ".".join((*reversed(found.group.split(".")), version.name))
    name = f"{base}.{found.kind}"
    own = _published(schema)
    own.setdefault("type", "object")
    _as_resource(own, _KIND, "ObjectMeta")
    own["x-kubernetes-group-version-kind"] = [_kind(found, version, found.kind)]
    listed: Object = {
        "description": f"{found.kind}List is a list of {found.kind}",
        "type": "object",
        "required": ["items"],
        "properties": {
            "items": {
                "description": _texts(f"{_KIND}List")["items"].replace("pods", found.plural),
                "type": "array",
                "items": {"$ref": f"#/components/schemas/{name}"},
            },
        },
        "x-kubernetes-group-version-kind": [_kind(found, version, found.list_kind)],
    }
    _as_resource(listed, f"{_KIND}List", "ListMeta")
    if version.selectable:
        own[_SELECTABLE] = listed[_SELECTABLE] = [{"fieldPath": path} for path in version.selectable]
    return {name: own, f"{base}.{found.list_kind}": listed}


def _kind(found: CrdInfo, version: Version, kind: str) -> Object:
    return {"group": found.group, "version": version.name, "kind": kind}


def _as_resource(schema: Object, described: str, metadata: str) -> None:
    """Adds apiVersion, kind and metadata, with the descriptions of the built-in kind `described`."""
    properties = schema["properties"] = dict(schema.get("properties") or {})
    texts = _texts(described)
    for field in ("apiVersion", "kind"):
        properties[field] = {"description": texts[field], "type": "string"}
    properties["metadata"] = {"description": texts["metadata"], "allOf": [{"$ref": f"{_META}{metadata}"}]}


def _unfold(schema: Object) -> None:
    """Expresses int-or-string in standard OpenAPI."""
    either = [{"type": "integer"}, {"type": "string"}]
    every = schema.get("allOf") or []
    if schema.get("anyOf") == either or (every and every[0].get("anyOf") == either):
        return
    if "anyOf" in schema:
        schema["allOf"] = [{"anyOf": either}, *every]
    else:
        schema["anyOf"] = either


def _published(schema: Object) -> Object:
    """Returns the schema to publish, with standard fields added to embedded resources.

    Empty values are omitted, because Go clients drop them when they re-encode a document.
    """
    result: Object = {}
    for key, value in schema.items():
        if not value and key not in _FREE and (value is False or value != 0):
            continue
        if type(value) is str:
            result[key] = value
        elif key == "properties" and isinstance(value, dict):
            result[key] = {name: _published(field) for name, field in value.items()}
        elif key in ("items", "additionalProperties", "not") and isinstance(value, dict):
            result[key] = _published(value)
        elif key in ("allOf", "anyOf", "oneOf"):
            result[key] = [_published(inner) for inner in value]
        else:
            result[key] = value
    if result.get(schemas.INT_OR_STRING):
        _unfold(result)
    if result.get(schemas.EMBEDDED):
        _as_resource(result, _KIND, "ObjectMeta")
        required = result.get("required") or []
        missing = [field for field in ("kind", "apiVersion") if field not in required]
        result["required"] = [*required, *missing]
    return result
