"""Published schemas of custom resources, for ``kubectl explain`` and generators.

Source: kubernetes/apiextensions-apiserver pkg/controller/openapi/builder/builder.go.
"""

import hashlib
from functools import cache

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver import published_schemas
from control_plane.apiserver.apiextensions import schemas
from control_plane.apiserver.apiextensions.crd_info import CrdInfo, Version

_META = "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1."
#: Increase this when the generated schemas change. Clients cache documents by fingerprint.
_FORMAT_VERSION = b"2"
_SELECTABLE = "x-kubernetes-selectable-fields"
#: Fields in which an empty value is meaningful.
_FREE_FORM_KEYWORDS = frozenset(("additionalProperties", "default", "example", "items", "not"))
_DESCRIPTION_SOURCE_KIND = "io.k8s.api.core.v1.Pod"


@cache
def _standard_field_descriptions(definition_name: str) -> dict[str, str]:
    """Returns the descriptions of the standard fields, which clients expect on custom resources too."""
    fields = msgspec.json.decode(published_schemas.encoded_schemas()[definition_name])["properties"]
    names = ("apiVersion", "kind", "metadata", "items")
    return {name: fields[name]["description"] for name in names if name in fields}


def fingerprint(crd: CrdInfo, version: Version) -> str:
    return hashlib.sha256(_FORMAT_VERSION + crd.fingerprint + version.name.encode()).hexdigest()


def build_definitions(crd: CrdInfo, version: Version, schema: Object) -> dict[str, Object]:
    """The definitions of the kind and of its list, by name."""
    name_prefix = ".".join((*reversed(crd.group.split(".")), version.name))
    name = f"{name_prefix}.{crd.kind}"
    kind_schema = _published_schema(schema)
    kind_schema.setdefault("type", "object")
    _add_standard_fields(kind_schema, _DESCRIPTION_SOURCE_KIND, "ObjectMeta")
    kind_schema["x-kubernetes-group-version-kind"] = [_group_version_kind(crd, version, crd.kind)]
    list_schema: Object = {
        "description": f"{crd.kind}List is a list of {crd.kind}",
        "type": "object",
        "required": ["items"],
        "properties": {
            "items": {
                "description": _standard_field_descriptions(f"{_DESCRIPTION_SOURCE_KIND}List")[
                    "items"
                ].replace("pods", crd.plural),
                "type": "array",
                "items": {"$ref": f"#/components/schemas/{name}"},
            },
        },
        "x-kubernetes-group-version-kind": [_group_version_kind(crd, version, crd.list_kind)],
    }
    _add_standard_fields(list_schema, f"{_DESCRIPTION_SOURCE_KIND}List", "ListMeta")
    if version.selectable:
        kind_schema[_SELECTABLE] = list_schema[_SELECTABLE] = [
            {"fieldPath": path} for path in version.selectable
        ]
    return {name: kind_schema, f"{name_prefix}.{crd.list_kind}": list_schema}


def _group_version_kind(crd: CrdInfo, version: Version, kind: str) -> Object:
    return {"group": crd.group, "version": version.name, "kind": kind}


def _add_standard_fields(schema: Object, definition_name: str, metadata: str) -> None:
    """Adds apiVersion, kind and metadata, with the descriptions of the built-in kind `definition_name`."""
    properties = schema["properties"] = dict(schema.get("properties") or {})
    field_docs = _standard_field_descriptions(definition_name)
    for field in ("apiVersion", "kind"):
        properties[field] = {"description": field_docs[field], "type": "string"}
    properties["metadata"] = {
        "description": field_docs["metadata"],
        "allOf": [{"$ref": f"{_META}{metadata}"}],
    }


def _unfold_int_or_string(schema: Object) -> None:
    """Expresses int-or-string in standard OpenAPI."""
    any_of = [{"type": "integer"}, {"type": "string"}]
    all_of = schema.get("allOf") or []
    if schema.get("anyOf") == any_of or (all_of and all_of[0].get("anyOf") == any_of):
        return
    if "anyOf" in schema:
        schema["allOf"] = [{"anyOf": any_of}, *all_of]
    else:
        schema["anyOf"] = any_of


def _published_schema(schema: Object) -> Object:
    """Returns the schema to publish, with standard fields added to embedded resources.

    Empty values are omitted, because Go clients drop them when they re-encode a document.
    """
    result: Object = {}
    for key, value in schema.items():
        if not value and key not in _FREE_FORM_KEYWORDS and (value is False or value != 0):
            continue
        if type(value) is str:
            result[key] = value
        elif key == "properties" and isinstance(value, dict):
            result[key] = {name: _published_schema(field) for name, field in value.items()}
        elif key in ("items", "additionalProperties", "not") and isinstance(value, dict):
            result[key] = _published_schema(value)
        elif key in ("allOf", "anyOf", "oneOf"):
            result[key] = [_published_schema(subschema) for subschema in value]
        else:
            result[key] = value
    if result.get(schemas.INT_OR_STRING):
        _unfold_int_or_string(result)
    if result.get(schemas.EMBEDDED):
        _add_standard_fields(result, _DESCRIPTION_SOURCE_KIND, "ObjectMeta")
        required_fields = result.get("required") or []
        missing_fields = [field for field in ("kind", "apiVersion") if field not in required_fields]
        result["required"] = [*required_fields, *missing_fields]
    return result
