"""The types that mutations construct: `JSONPatch{...}` and `Object{...}`.

Types such as `Object.spec.containers` are named after their field path and have dynamic fields.
`check_object_type_names` verifies that each object is at the path in its name.

Source: k8s.io/apiserver/pkg/cel/library/jsonpatch.go, pkg/cel/mutation.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from control_plane.api import memo
from control_plane.lib.cel import functions, values
from control_plane.lib.cel.types import DYN, STRING, Type

JSON_PATCH: Final = Type(
    "struct", "JSONPatch", fields={"op": STRING, "path": STRING, "from": STRING, "value": DYN}
)
OBJECT_NAME: Final = "Object"


class _AnyField(Mapping[str, Type]):
    """Every field, of any type."""

    def __getitem__(self, name: str) -> Type:
        return DYN

    def __iter__(self) -> Iterator[str]:
        return iter(())

    def __len__(self) -> int:
        return 0


@memo.bounded_cache(1024)
def resolve_struct_type(name: str) -> Type | None:
    """The types that expressions of mutations may construct."""
    if name == JSON_PATCH.name:
        return JSON_PATCH
    if name == OBJECT_NAME or name.startswith(OBJECT_NAME + "."):
        return Type("struct", name, fields=_AnyField())
    return None


OBJECT: Final = Type("struct", OBJECT_NAME, fields=_AnyField())


def check_object_type_names(value: Any, path: str = OBJECT_NAME) -> str | None:
    """Returns an error if an object's type name does not match its field path."""
    if isinstance(value, values.ObjectValue) and value.type.name != path:
        return (
            f'unexpected type name "{value.type.name}", expected "{path}", '
            "which matches field name path from root Object type"
        )
    if isinstance(value, dict):
        is_object_value = isinstance(value, values.ObjectValue)
        for name, item in value.items():
            problem = check_object_type_names(item, f"{path}.{name}" if is_object_value else path)
            if problem is not None:
                return problem
    elif isinstance(value, list):
        for item in value:
            problem = check_object_type_names(item, path)
            if problem is not None:
                return problem
    return None


def register(registry: functions.Registry) -> None:
    registry.add(
        "jsonpatch.escapeKey",
        "string_jsonpatch_escapeKey_string",
        (STRING,),
        STRING,
        lambda key: key.replace("~", "~0").replace("/", "~1"),
    )
