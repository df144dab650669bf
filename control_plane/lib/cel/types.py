"""The CEL type system: built-in, library and schema-derived types.

Object types are compared by name. A schema-derived type also has a maximum size for cost estimates
(`max_elements`, in characters, items or entries) and the schema for `schemas.json_converter`.

Source: cel-go common/types/types.go; k8s.io/apiserver/pkg/cel/types.go.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal

type Kind = Literal[
    "bool", "int", "uint", "double", "string", "bytes", "timestamp", "duration", "null", "dyn", "type",
    "error", "list", "map", "struct", "opaque", "param",
]  # fmt: skip


class Type:
    """A CEL type.

    ``parameters`` has a list's element type, a map's key and value types, or the inner type of an optional or
    type(...). ``fields`` has an object's fields by CEL name, and ``names`` the JSON names that differ.
    """

    __slots__ = (
        "fields",
        "json_field_names",
        "kind",
        "max_elements",
        "min_size",
        "name",
        "parameters",
        "schema",
    )

    def __init__(
        self,
        kind: Kind,
        name: str = "",
        parameters: tuple[Type, ...] = (),
        *,
        fields: Mapping[str, Type] | None = None,
        names: Mapping[str, str] | None = None,
        max_elements: int | None = None,
        min_size: int = 0,
        schema: Any = None,
    ) -> None:
        self.kind = kind
        self.name = name or kind
        self.parameters = parameters
        self.fields = fields
        self.json_field_names = names or {}
        self.max_elements = max_elements
        self.min_size = min_size
        self.schema = schema

    def __eq__(self, other: object) -> bool:
        if self is other:
            return True
        return (
            isinstance(other, Type)
            and self.kind == other.kind
            and self.name == other.name
            and self.parameters == other.parameters
        )

    def __hash__(self) -> int:
        return hash((self.kind, self.name))

    def __str__(self) -> str:
        if not self.parameters:
            return "any" if self.name == "google.protobuf.Any" else self.name
        return f"{self.name}({', '.join(map(str, self.parameters))})"

    def __repr__(self) -> str:
        return f"<Type {self}>"

    @property
    def is_dyn(self) -> bool:
        return self.kind == "dyn"

    @property
    def is_optional(self) -> bool:
        return self.kind == "opaque" and self.name == "optional_type"

    @property
    def runtime_name(self) -> str:
        """What `string(type(x))` prints."""
        return _RUNTIME_NAMES.get(self.kind, self.name)


BOOL: Final = Type("bool")
INT: Final = Type("int")
UINT: Final = Type("uint")
DOUBLE: Final = Type("double")
STRING: Final = Type("string")
BYTES: Final = Type("bytes")
TIMESTAMP: Final = Type("timestamp")
DURATION: Final = Type("duration")
NULL: Final = Type("null")
DYN: Final = Type("dyn")
TYPE: Final = Type("type")
ATTRIBUTE: Final = Type("dyn", "google.protobuf.Any", max_elements=64)
"""A device attribute: a string, integer, boolean or version."""
ERROR: Final = Type("error", "!error!")
_RUNTIME_NAMES: Final[dict[str, str]] = {
    "timestamp": "google.protobuf.Timestamp",
    "duration": "google.protobuf.Duration",
    "null": "null_type",
}


def list_of(element: Type) -> Type:
    return Type("list", "list", (element,))


def map_of(key: Type, value: Type) -> Type:
    return Type("map", "map", (key, value))


def optional_of(inner: Type) -> Type:
    return Type("opaque", "optional_type", (inner,))


def type_of(inner: Type) -> Type:
    return Type("type", "type", (inner,))


def type_parameter(name: str) -> Type:
    return Type("param", name)


def opaque_type(name: str, *parameters: Type) -> Type:
    return Type("opaque", name, parameters)


def object_type(name: str, fields: Mapping[str, Type] | None = None) -> Type:
    """Returns an object type whose field names, unlike a schema's, are not escaped."""
    return Type("struct", name, fields=dict(fields or {}))
