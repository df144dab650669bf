"""Converts CRD schemas to OpenAPI v2.

Constructs that v2 or kubectl cannot handle, such as oneOf and nullable, are dropped so that old clients do
not reject valid objects.

Source: kubernetes/apiextensions-apiserver pkg/controller/openapi/v2/conversion.go, pkg/controller/openapi/
builder (buildKubeNative).
"""

from typing import Any

from control_plane.api.meta import Object

_COMPONENTS = "#/components/schemas/"
_DEFINITIONS = "#/definitions/"
_JUNCTORS = frozenset(("allOf", "oneOf", "anyOf", "not"))
_KIND = "x-kubernetes-group-version-kind"
_REQUIRED_RESOURCE_FIELDS = ["kind", "apiVersion"]
_PRESERVE = "x-kubernetes-preserve-unknown-fields"


def convert_v3_schema(schema: Object) -> Object:
    """Converts a published schema. A kind that preserves unknown fields becomes a plain object."""
    if schema.get(_PRESERVE) and _KIND in schema:
        return {"type": "object", _KIND: schema[_KIND]}
    return _convert_schema(schema)


def _convert_schema(schema: Object) -> Object:
    reference = _reference_target(schema)
    if reference:
        description = schema.get("description")
        return {"description": description, "$ref": reference} if description else {"$ref": reference}
    result: Object = {}
    dropped_keys = set(_JUNCTORS)
    if schema.get("nullable"):
        # A value without a type must have neither items nor properties, else kubectl breaks.
        dropped_keys |= {"nullable", "type", "items", "properties"}
    if schema.get(_PRESERVE):
        dropped_keys |= {"items", "properties"}
        if schema.get("type") == "object":
            dropped_keys.add("type")
    if schema.get("type") == "array" and ("items" in dropped_keys or not schema.get("items")):
        dropped_keys.add("type")
    for key, value in schema.items():
        if key in dropped_keys:
            continue
        if key == "properties":
            result[key] = {name: _convert_schema(field) for name, field in value.items()}
        elif key in ("items", "additionalProperties") and isinstance(value, dict):
            result[key] = _convert_schema(value)
        else:
            result[key] = value
    if schema.get(_PRESERVE) and (result.get("required") or [])[-2:] == _REQUIRED_RESOURCE_FIELDS:
        # These were added for v3, but such an object has no properties in v2.
        result["required"] = result["required"][:-2]
    _make_nullable_fields_optional(result, schema)
    return result


def _reference_target(schema: Object) -> str:
    """Returns the target of a reference, even if it is wrapped in allOf."""
    all_of: Any = schema.get("allOf")
    target = schema.get("$ref") or (all_of[0].get("$ref") if all_of and len(all_of) == 1 else "")
    return str(target or "").replace(_COMPONENTS, _DEFINITIONS)


def _make_nullable_fields_optional(result: Object, schema: Object) -> None:
    """Makes nullable fields optional, because v2 treats null as absent."""
    values = schema.get("additionalProperties")
    if isinstance(values, dict) and values.get("nullable"):
        result.pop("required", None)
        return
    fields = schema.get("properties") or {}
    required_fields = [
        name for name in result.get("required") or () if not fields.get(name, {}).get("nullable")
    ]
    if required_fields:
        result["required"] = required_fields
    else:
        result.pop("required", None)
