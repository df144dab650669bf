"""Builds merge types from built-in OpenAPI definitions and structural schemas.

The types of built-in kinds are built on first use and cached.

Source: k8s.io/kube-openapi pkg/schemaconv/{smd,openapi}.go; which fields objects always have follows from the
tags of upstream's Go types.
"""

from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any, Final

from control_plane.api import meta
from control_plane.api import schema as definitions
from control_plane.api.structured import types

Type = types.Type

_SCALARS: Final[dict[str, Type]] = {
    "string": types.STRING,
    "bytes": types.STRING,
    "int32": types.NUMERIC,
    "int64": types.NUMERIC,
    "double": types.NUMERIC,
    "bool": types.BOOLEAN,
    "time": types.UNTYPED,
    "micro_time": types.UNTYPED,
    "quantity": types.UNTYPED,
    "int_or_string": types.UNTYPED,
}
_UNTYPED_TYPES: Final[dict[str, Type]] = {
    "runtime.RawExtension": types.ATOMIC_ANY,
    "v1.FieldsV1": types.RECORDED_FIELDS,
}
_ZERO: Final[dict[str, Any]] = {"string": "", "bytes": "", "int32": 0, "int64": 0, "double": 0, "bool": False}
#: Defaults of keys of lists, besides the zero values of required fields.
_KEY_DEFAULTS: Final[dict[tuple[str, str], Any]] = {
    ("io.k8s.api.core.v1.ContainerPort", "protocol"): "TCP",
    ("io.k8s.api.core.v1.ServicePort", "protocol"): "TCP",
    ("io.k8s.api.core.v1.LocalObjectReference", "name"): "",
}
#: Types whose values are often identical across objects.
_CACHED_DEFINITIONS: Final = frozenset(("io.k8s.api.core.v1.PodSpec",))
_KEY_CACHED_FIELDS: Final = frozenset(("labels", "annotations"))


# ---- built-in kinds


def builtin_type(kind: meta.GroupVersionKind) -> Type | None:
    """The type of a built-in kind's objects, or None if the kind is not built in."""
    definition_name = definitions.definition_of(kind)
    return None if definition_name is None else type_of_definition(definition_name)


_type_cache: dict[str, Type] = {}


def type_of_definition(name: str) -> Type:
    """The type of an OpenAPI definition."""
    cached_type = _type_cache.get(name)
    if cached_type is not None:
        return cached_type
    api_type = definitions.type_of(name)
    if api_type.form != "object":
        return _type_of_field(definitions.Field("", api_type))
    if name in definitions.SCHEMA_UNIONS:
        return types.DEDUCED
    properties = definitions.fields_of_definition(name)
    if not properties:
        return types.DEDUCED if definitions.definitions()[name].get("type") != "object" else _FREE_OBJECT
    fields: dict[str, types.DeclaredField] = {}
    map_class = types.CachingMap if name in _CACHED_DEFINITIONS else types.GranularMap
    struct = map_class(
        fields,
        None,
        _always_present_zero_values(properties.values()),
        _omitempty_collection_fields(properties.values()),
    )
    is_atomic = definitions.definitions()[name].get("x-kubernetes-map-type") == "atomic"
    result: Type = types.AtomicMap(struct) if is_atomic else struct
    # Register the type before filling it, because schemas can be recursive.
    _type_cache[name] = result
    for field in properties.values():
        fields[field.name] = types.declare_field(field.name, _type_of_field(field))
    return result


_FREE_OBJECT: Final = types.GranularMap({}, types.DEDUCED)


def _always_present_zero_values(properties: Iterable[definitions.Field]) -> dict[str, Any]:
    """Returns the zero values of the fields that upstream's JSON never omits."""
    return {
        field.name: {}
        if field.type.form == "object" and not field.pointer
        else definitions.zero_factory(field)()
        for field in properties
        if not field.omitted
    }


def _omitempty_collection_fields(properties: Iterable[definitions.Field]) -> frozenset[str]:
    return frozenset(
        field.name for field in properties if field.type.form in ("list", "map") and field.omitted
    )


def _type_of_field(field: definitions.Field) -> Type:
    api_type = field.type
    if api_type.form == "list":
        assert api_type.element is not None
        return _list_type(field, api_type.element)
    if api_type.form == "map":
        assert api_type.element is not None
        map_class = types.KeyCachingMap if field.name in _KEY_CACHED_FIELDS else types.GranularMap
        inner_map_type = map_class({}, _type_of_element(api_type.element))
        return types.AtomicMap(inner_map_type) if field.map_type == "atomic" else inner_map_type
    if api_type.form == "object":
        return _override_map_type(type_of_definition(api_type.definition), field.map_type)
    if api_type.form == "any":
        return _UNTYPED_TYPES.get(api_type.go, types.DEDUCED)
    return _SCALARS[api_type.form]


def _type_of_element(api_type: definitions.Type) -> Type:
    """The type of an element of a list or a map."""
    if api_type.form == "list":
        assert api_type.element is not None
        return types.AtomicList(_type_of_element(api_type.element))
    return _type_of_field(definitions.Field("", api_type))


def _override_map_type(merge_type: Type, map_type: str) -> Type:
    """Applies a field's x-kubernetes-map-type, which overrides the definition's."""
    if map_type == "granular" and isinstance(merge_type, types.AtomicMap):
        return merge_type.granular_map
    if map_type == "atomic" and isinstance(merge_type, types.GranularMap):
        return types.AtomicMap(merge_type)
    return merge_type


def _list_type(field: definitions.Field, element: definitions.Type) -> Type:
    list_type, keys = field.list_type, field.list_map_keys
    if not list_type and "merge" in field.patch_strategies:
        list_type, keys = ("map", (field.patch_merge_key,)) if field.patch_merge_key else ("set", ())
    element_type = _type_of_element(element)
    if list_type == "set":
        return types.SetList(element_type)
    if list_type == "map":
        return types.MapList(element_type, keys, _key_defaults(element.definition, keys))
    return types.AtomicList(element_type)


def _key_defaults(definition_name: str, keys: tuple[str, ...]) -> dict[str, Any]:
    properties, required_fields = (
        definitions.fields_of_definition(definition_name),
        definitions.required_fields(definition_name),
    )
    result: dict[str, Any] = {}
    for key in keys:
        if (definition_name, key) in _KEY_DEFAULTS:
            result[key] = _KEY_DEFAULTS[definition_name, key]
        elif key in required_fields and properties[key].type.form in _ZERO:
            result[key] = _ZERO[properties[key].type.form]
    return result


# ---- any structural schema


def from_openapi(schema: Mapping[str, Any], *, root: bool = True) -> Type:
    """The type of a structural schema (OpenAPI v3, as in a CustomResourceDefinition).

    With `root` the schema is that of whole objects: it gets apiVersion, kind and metadata.
    """
    merge_type = _structural_type(schema, bool(schema.get("x-kubernetes-preserve-unknown-fields")))
    return _with_object_fields(merge_type) if root else merge_type


@cache
def _object_fields() -> dict[str, types.DeclaredField]:
    return {
        "apiVersion": types.declare_field("apiVersion", types.STRING),
        "kind": types.declare_field("kind", types.STRING),
        "metadata": types.declare_field("metadata", type_of_definition(definitions.OBJECT_META)),
    }


def _with_object_fields(merge_type: Type) -> Type:
    if isinstance(merge_type, types.AtomicMap):
        merge_type = merge_type.granular_map
    if isinstance(merge_type, types.GranularMap):
        return types.GranularMap({**merge_type.declared_fields, **_object_fields()}, merge_type.element_type)
    return types.GranularMap(_object_fields(), types.DEDUCED)


def _structural_type(schema: Mapping[str, Any], preserve_unknown: bool) -> Type:
    preserve_unknown = preserve_unknown or bool(schema.get("x-kubernetes-preserve-unknown-fields"))
    schema_type = schema.get("type", "")
    if schema_type == "array":
        return _structural_list_type(schema, preserve_unknown)
    if schema_type == "string":
        return types.STRING if schema.get("format", "") in ("", "byte") else types.UNTYPED
    if schema_type in ("integer", "number"):
        return types.NUMERIC
    if schema_type == "boolean":
        return types.BOOLEAN
    if schema.get("x-kubernetes-int-or-string"):
        return types.UNTYPED
    if schema_type != "object":
        return types.DEDUCED
    return _structural_map_type(schema, preserve_unknown)


def _structural_map_type(schema: Mapping[str, Any], preserve_unknown: bool) -> Type:
    properties = schema.get("properties") or {}
    fields = {
        name: types.declare_field(name, _structural_type(child, preserve_unknown))
        for name, child in properties.items()
    }
    additional_schema = schema.get("additionalProperties")
    element: Type | None
    if isinstance(additional_schema, Mapping):
        element = _structural_type(additional_schema, preserve_unknown)
    elif additional_schema is True or (additional_schema is None and (preserve_unknown or not properties)):
        element = types.DEDUCED
    else:
        element = None
    result = types.GranularMap(fields, element)
    if schema.get("x-kubernetes-embedded-resource"):
        result = types.GranularMap({**fields, **_object_fields()}, element)
    return types.AtomicMap(result) if schema.get("x-kubernetes-map-type") == "atomic" else result


def _structural_list_type(schema: Mapping[str, Any], preserve_unknown: bool) -> Type:
    items = schema.get("items")
    list_type = schema.get("x-kubernetes-list-type", "atomic")
    if not isinstance(items, Mapping):
        return types.AtomicList(types.ATOMIC_ANY)
    element = _structural_type(items, preserve_unknown)
    if list_type == "set":
        return types.SetList(element)
    if list_type == "map":
        keys = tuple(schema.get("x-kubernetes-list-map-keys") or ())
        item_properties = items.get("properties") or {}
        defaults = {key: item_properties.get(key, {}).get("default") for key in keys}
        return types.MapList(element, keys, {key: item for key, item in defaults.items() if item is not None})
    return types.AtomicList(element)
