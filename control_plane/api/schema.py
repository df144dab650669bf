"""The API's OpenAPI definitions as Go-like types, and the msgspec structs built from them.

`fields_of_definition` gives each field's type, omission rules and merge strategy to the codec, patches,
server-side apply and validation. `struct_type` gives the fast decoder's type. Both are built on first use, so
a process pays only for the kinds that it handles.

Definitions have OpenAPI names such as `io.k8s.api.core.v1.Pod`. As upstream, `required_fields` are checked in
validation, not in decoding.

Source: kubernetes/kubernetes api/openapi-spec; the data files are made by `control_plane.api.generate`.
"""

import gzip
import re
import threading
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import msgspec

from control_plane.api import field_tags, gated_fields, meta, scheme

type Form = Literal[
    "string", "int32", "int64", "bool", "double", "bytes", "time", "micro_time", "quantity", "int_or_string",
    "any", "object", "list", "map",
]  # fmt: skip

_DATA: Final = Path(__file__).parent / "data"
DEFINITIONS_FILE: Final = _DATA / "definitions.json.gz"
#: Two lines for each definition: its name, and its OpenAPI v3 schema in JSON.
PUBLISHED_FILE: Final = _DATA / "published.txt.gz"
ENUMS_FILE: Final = _DATA / "enums.json.gz"
_META: Final = "io.k8s.apimachinery.pkg.apis.meta.v1."
_EXTENSIONS: Final = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1."
_AGGREGATOR: Final = "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1."

OBJECT_META: Final = _META + "ObjectMeta"
LIST_META: Final = _META + "ListMeta"
DELETE_OPTIONS: Final = _META + "DeleteOptions"
STATUS: Final = _META + "Status"
JSON_SCHEMA_PROPS: Final = _EXTENSIONS + "JSONSchemaProps"


class Type(msgspec.Struct, frozen=True):
    """A value's type, with `definition` for objects, `element` for lists and maps, and its `go` name."""

    form: Form
    go: str
    definition: str = ""
    element: Type | None = None


class Field(msgspec.Struct, frozen=True):
    """A field of a definition, with its serialization and merge rules.

    `omitted` means that it is left out when unset, and `keeps_zero` that an explicit zero is kept. `off`
    means that its feature gate is disabled.
    """

    name: str
    type: Type
    pointer: bool = False
    omitted: bool = True
    keeps_zero: bool = False
    off: bool = False
    list_type: str = ""
    list_map_keys: tuple[str, ...] = ()
    map_type: str = ""
    patch_strategies: tuple[str, ...] = ()
    patch_merge_key: str = ""
    enum: tuple[str, ...] = ()


class AnyInstance(type):
    """Makes every value an instance, so that a decoding hook may return a plain string for marker types."""

    def __instancecheck__(cls, instance: object) -> bool:
        return True


class Quantity(metaclass=AnyInstance):
    """Marks a quantity, which is canonicalised when it is decoded."""


class Time(metaclass=AnyInstance):
    """Marks a time in whole seconds."""


class MicroTime(metaclass=AnyInstance):
    """Marks a time in microseconds."""


class Bytes(metaclass=AnyInstance):
    """Marks base64 text."""


class DisabledField(metaclass=AnyInstance):
    """Marks a field of a feature that is off, which only the codec's walker reads."""


_SPECIAL_TYPES: Final[dict[str, Type]] = {
    "io.k8s.apimachinery.pkg.api.resource.Quantity": Type("quantity", "resource.Quantity"),
    "io.k8s.apimachinery.pkg.util.intstr.IntOrString": Type("int_or_string", "intstr.IntOrString"),
    _META + "Time": Type("time", "v1.Time"),
    _META + "MicroTime": Type("micro_time", "v1.MicroTime"),
    _META + "FieldsV1": Type("any", "v1.FieldsV1"),
    _META + "Patch": Type("any", "v1.Patch"),
    "io.k8s.apimachinery.pkg.runtime.RawExtension": Type("any", "runtime.RawExtension"),
    _EXTENSIONS + "JSON": Type("any", "v1.JSON"),
}
# These hold a schema, or else a boolean, a list of schemas or a list of strings; the codec looks at the
# value.
SCHEMA_UNIONS: Final = frozenset(
    _EXTENSIONS + "JSONSchemaPropsOr" + suffix for suffix in ("Bool", "Array", "StringArray")
)
_INT32: Final[Any] = Annotated[int, msgspec.Meta(ge=-(2**31), le=2**31 - 1)]
_PYTHON_TYPES: Final[dict[str, Any]] = {
    "string": str,
    "int32": _INT32,
    "int64": Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)],
    "bool": bool,
    "double": int | float,
    "bytes": Bytes,
    "time": Time,
    "micro_time": MicroTime,
    "quantity": Quantity,
    "int_or_string": _INT32 | str,
    "any": Any,
}


#: The forms that are structs in Go.
_STRUCT_FORMS: Final = frozenset(("object", "time", "micro_time", "quantity", "int_or_string", "any"))
#: The values written for unset fields that are never omitted. Other forms use null.
_ZERO_FACTORIES: Final[dict[str, Callable[[], Any]]] = {
    "string": str, "bytes": lambda: None, "int32": int, "int64": int, "double": int, "bool": bool,
    "quantity": lambda: "0", "int_or_string": int,
}  # fmt: skip


@cache
def definitions() -> dict[str, Any]:
    """All bare OpenAPI definitions: references are names, kinds are `[group, version, kind]`."""
    content: dict[str, Any] = msgspec.json.decode(gzip.decompress(DEFINITIONS_FILE.read_bytes()))
    return content


@cache
def _definitions_by_kind() -> dict[meta.GroupVersionKind, str]:
    result: dict[meta.GroupVersionKind, str] = {}
    for name, schema in definitions().items():
        for group, version, kind in schema.get("x-kubernetes-group-version-kind", ()):
            result[meta.GroupVersionKind(group, version, kind)] = name
    for resource in scheme.OPT_IN_RESOURCES:
        if resource.gvk in result:
            continue
        result[resource.gvk] = result[meta.GroupVersionKind(resource.group, "v1", resource.kind)]
    return result


def definition_of(kind: meta.GroupVersionKind) -> str | None:
    """The name of a kind's definition, or None if the kind is not built in."""
    return _definitions_by_kind().get(kind)


#: Versions that are no longer served but are still accepted in request bodies.
_REQUEST_ONLY_KINDS: Final = {
    "io.k8s.api.policy.v1.Eviction": (meta.GroupVersionKind("policy", "v1beta1", "Eviction"),),
}


def kinds_of(definition: str) -> tuple[meta.GroupVersionKind, ...]:
    """The kinds a definition is served as; none for mere parts of objects."""
    gvks = definitions()[definition].get("x-kubernetes-group-version-kind", ())
    return (*(meta.GroupVersionKind(*item) for item in gvks), *_REQUEST_ONLY_KINDS.get(definition, ()))


def required_fields(definition: str) -> tuple[str, ...]:
    """Fields that an object must have; checked in validation, never in decoding."""
    return tuple(definitions()[definition].get("required", ()))


@cache
def fields_of_definition(definition: str) -> dict[str, Field]:
    """The fields of a definition by their wire name."""
    properties = definitions()[definition].get("properties", {})
    flags = field_tags.field_flags(definition)
    # Only kind and apiVersion have no number.
    return {
        name: _build_field(definition, name, schema, flags.get(name, field_tags.OMITEMPTY))
        for name, schema in properties.items()
    }


def _build_field(definition_name: str, name: str, schema: dict[str, Any], flags: int) -> Field:
    strategies = schema.get("x-kubernetes-patch-strategy", "")
    type_ = _type_from_schema(schema)
    if go_type := field_tags.named_types(definition_name).get(name):
        type_ = _with_go_name(type_, go_type)
    is_pointer = bool(flags & field_tags.POINTER)
    # To `omitempty` a struct is never empty.
    by_value = type_.form in _STRUCT_FORMS and not is_pointer
    omit_empty = bool(flags & (field_tags.OMITZERO if by_value else field_tags.OMITEMPTY))
    # Upstream stores most kinds as protobuf, which knows no difference between an empty list and none.
    drops_empty = type_.form in ("list", "map") and not definition_name.startswith((_EXTENSIONS, _AGGREGATOR))
    return Field(
        name=name,
        type=type_,
        pointer=is_pointer,
        omitted=omit_empty,
        keeps_zero=is_pointer or by_value or not (omit_empty or drops_empty),
        off=gated_fields.is_field_disabled(definition_name, name),
        list_type=schema.get("x-kubernetes-list-type", ""),
        list_map_keys=tuple(schema.get("x-kubernetes-list-map-keys", ())),
        map_type=schema.get("x-kubernetes-map-type", ""),
        patch_strategies=tuple(strategies.split(",")) if strategies else (),
        patch_merge_key=schema.get("x-kubernetes-patch-merge-key", ""),
        enum=tuple(schema.get("enum", ())),
    )


def _with_go_name(type_: Type, go_type: str) -> Type:
    """Returns the type with the Go name that upstream's errors use."""
    element_name = go_type.partition("]")[2]
    element = type_.element and msgspec.structs.replace(type_.element, go=element_name or type_.element.go)
    return msgspec.structs.replace(type_, go=go_type, element=element)


def go_name(definition: str) -> str:
    """Returns the short Go name, such as `v1.Pod` for `io.k8s.api.core.v1.Pod`."""
    return ".".join(definition.rsplit(".", 2)[-2:])


def type_of(definition: str) -> Type:
    """The type that a reference to a definition means."""
    return _SPECIAL_TYPES.get(definition) or Type("object", go_name(definition), definition)


def _type_from_schema(schema: dict[str, Any]) -> Type:
    if "$ref" in schema:
        return type_of(schema["$ref"])
    match schema.get("type"):
        case "string":
            return Type("bytes", "[]uint8") if schema.get("format") == "byte" else Type("string", "string")
        case "integer":
            return Type("int32", "int32") if schema.get("format") == "int32" else Type("int64", "int64")
        case "boolean":
            return Type("bool", "bool")
        case "number":
            return Type("double", "float64")
        case "array":
            element = _type_from_schema(schema["items"])
            return Type("list", f"[]{element.go}", element=element)
        case "object" if "additionalProperties" in schema:
            element = _type_from_schema(schema["additionalProperties"])
            return Type("map", f"map[string]{element.go}", element=element)
        case _:
            return Type("any", "interface {}")


def _referenced_definition(type_: Type) -> str:
    while type_.element is not None:
        type_ = type_.element
    return type_.definition


@cache
def is_recursive(definition: str) -> bool:
    """Whether a definition contains itself somewhere, as JSON schemas do; such have no struct."""
    seen: set[str] = set()
    pending_definitions = [definition]
    while pending_definitions:
        name = pending_definitions.pop()
        if name in SCHEMA_UNIONS or name == JSON_SCHEMA_PROPS:
            return True
        if name not in seen:
            seen.add(name)
            pending_definitions += [
                referenced_name
                for field in fields_of_definition(name).values()
                if (referenced_name := _referenced_definition(field.type))
            ]
    return False


class _ZeroFillCounter(threading.local):
    """Counts, per thread, the missing fields that decoding filled with zero values."""

    count = 0


zero_fill_counter: Final = _ZeroFillCounter()


@cache
def struct_type(definition: str) -> type[msgspec.Struct]:
    """Returns a strict struct for a definition, which serializes like upstream's type.

    `omit_defaults` drops default values, including empty lists and dicts. Other default factories produce the
    fields that are always written, and are counted in `zero_fill_counter`.

    Attributes are named `f0`, `f1` and so on, because JSON names can be keywords or contain dashes. Only
    `msgspec.to_builtins` reads them.
    """
    members: list[tuple[str, Any, Any]] = []
    # Upstream writes these three first; everything else follows by name.
    leading_fields = ("kind", "apiVersion", "metadata")
    ordered_fields = sorted(
        fields_of_definition(definition).values(),
        key=lambda f: (leading_fields.index(f.name) if f.name in leading_fields else 3, f.name),
    )
    for index, field in enumerate(ordered_fields):
        members.append((f"f{index}", *_field_type_and_default(field)))
    return msgspec.defstruct(
        re.sub(r"\W", "_", go_name(definition)),
        members,
        kw_only=True,
        omit_defaults=True,
        forbid_unknown_fields=True,
        gc=False,
    )


def _field_type_and_default(field: Field) -> tuple[Any, Any]:
    """Returns a field's Python type and default.

    The type rejects values that need conversion (null to zero, an empty list to null), which leaves them to
    the walker.
    """
    if field.off:
        return DisabledField | None, msgspec.field(default=None, name=field.name)
    type_, type_form = _python_type(field.type), field.type.form
    if not field.omitted:
        factory = type_ if type_form == "object" and not field.pointer else zero_factory(field)
        if factory() is None:
            if type_form in ("list", "map") and not field.keeps_zero:
                type_ = Annotated[type_, msgspec.Meta(min_length=1)]
            type_ |= None
        return type_, msgspec.field(default_factory=_counting_factory(factory), name=field.name)
    if field.pointer or type_form in _STRUCT_FORMS:
        return type_ | None, msgspec.field(default=None, name=field.name)
    if type_form in ("list", "map"):
        return type_, msgspec.field(default_factory=list if type_form == "list" else dict, name=field.name)
    return type_, msgspec.field(
        default="" if type_form == "bytes" else _ZERO_FACTORIES[type_form](), name=field.name
    )


def _counting_factory(factory: Callable[[], Any]) -> Callable[[], Any]:
    def count_and_create() -> Any:
        zero_fill_counter.count += 1
        return factory()

    return count_and_create


def zero_factory(field: Field) -> Callable[[], Any]:
    """Returns a factory for the zero value of a field that is never omitted."""
    if not field.pointer:
        if field.type.form == "object":
            return lambda: zero_value(field.type.definition)
        if field.type.form in _ZERO_FACTORIES:
            return _ZERO_FACTORIES[field.type.form]
    return lambda: None


@cache
def never_omitted_fields(definition: str) -> tuple[tuple[str, Callable[[], Any]], ...]:
    """Returns the fields that are never omitted, with their zero value factories."""
    return tuple(
        (field.name, zero_factory(field))
        for field in fields_of_definition(definition).values()
        if not field.omitted
    )


def zero_value(definition: str) -> meta.Object:
    """Returns the JSON form of a definition's zero value."""
    return {name: factory() for name, factory in never_omitted_fields(definition)}


def _python_type(type_: Type) -> Any:
    if type_.form == "object":
        return struct_type(type_.definition)
    if type_.form == "list":
        assert type_.element is not None
        return list[_python_type(type_.element)]  # type: ignore[misc]
    if type_.form == "map":
        assert type_.element is not None
        return dict[str, _python_type(type_.element)]  # type: ignore[misc]
    return _PYTHON_TYPES[type_.form]
