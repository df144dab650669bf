"""The base class of merge types, the scalar type, and helpers to compare and format values.

ABSENT marks a missing field, which is different from null.

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,validate}.go.
"""

from typing import Any, Final, NamedTuple

import msgspec

from control_plane.api import go_numbers
from control_plane.api.structured.fieldset import LEAF, FieldSet

_encode: Final = msgspec.json.encode


class _Absent:
    def __repr__(self) -> str:
        return "ABSENT"

    def __bool__(self) -> bool:
        return False


ABSENT: Final = _Absent()


class SchemaMismatchError(Exception):
    """An applied configuration does not match its schema. `check` provides the details."""


class TypeMismatchError(Exception):
    """A value that does not fit its type. `problems` are upstream's sentences, each with its path."""

    def __init__(self, problems: list[str]) -> None:
        text = problems[0] if len(problems) == 1 else "\n  ".join(["errors:", *problems])
        super().__init__(text)
        self.error_messages = problems


class Difference(NamedTuple):
    """Nodes of the fields added, modified and removed; None where there are none."""

    added: FieldSet | None
    modified: FieldSet | None
    removed: FieldSet | None


MODIFIED: Final = Difference(None, LEAF, None)


class Type:
    """The base class of merge types, which treats a value as an indivisible leaf.

    `is_untyped` means that values are untyped, so Python's equality (1 == True) is not enough to compare
    them.
    """

    __slots__ = ()
    is_untyped = False

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        """Appends upstream's messages for the type errors in an applied value."""

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        """Returns the field set of an applied value, including the value itself if `member` is set.

        Raises: Unfit if `strict` is set and the value fails `check`.
        """
        return LEAF

    def added_field_set(self, value: Any) -> FieldSet:
        """Returns the field set of a newly added value, including the value itself."""
        return LEAF

    def compare(self, old: Any, new: Any) -> Difference:
        """How two values that are not equal differ."""
        return MODIFIED

    def merge(self, live: Any, config: Any) -> Any:
        """Merges a configuration into a live value, which may be ABSENT. Returns `live` if unchanged."""
        return live if live == config and (not self.is_untyped or is_json_equal(live, config)) else config

    def remove_fields(self, value: Any, fields: FieldSet) -> Any:
        """Returns the value without the members of its field set node `fields`."""
        return value

    def ensure_named_fields_are_members(self, fields: FieldSet) -> FieldSet:
        """Adds the declared ancestors of all members to the set."""
        return fields

    def reconcile_field_set(self, fields: FieldSet) -> FieldSet:
        """Adapts a field set from an older schema. Values that became atomic are owned as a whole."""
        return fields


def is_empty(value: Any) -> bool:
    return value is None or (not value and isinstance(value, (dict, list)))


_PYTHON_TYPES: Final[dict[str, frozenset[type]]] = {
    "string": frozenset((str, type(None))),
    "numeric": frozenset((int, float, type(None))),
    "boolean": frozenset((bool, type(None))),
    "untyped": frozenset((str, int, float, bool, type(None))),
}


class Scalar(Type):
    """A scalar whose `kind` is numeric, string, boolean or untyped."""

    __slots__ = ("allowed_types", "scalar_type")

    def __init__(self, kind: str) -> None:
        self.scalar_type = kind
        self.allowed_types = _PYTHON_TYPES[kind]

    def to_field_set(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if strict and type(value) not in self.allowed_types:
            raise SchemaMismatchError
        return LEAF

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        if value is None:
            return
        scalar_name = self.scalar_type
        value_type = type(value)
        if scalar_name == "string":
            if value_type is not str:
                problems.append(
                    f"{path}: expected string, "
                    f"got &value.valueUnstructured{{Value:{format_go_syntax(value)}}}"
                )
        elif scalar_name == "numeric":
            if value_type is not int and value_type is not float:
                problems.append(f"{path}: expected numeric (int or float), got {go_type_name(value)}")
        elif scalar_name == "boolean":
            if value_type is not bool:
                problems.append(f"{path}: expected boolean, got &{{{format_go_value(value)}}}")
        elif value_type is dict or value_type is list:
            problems.append(f"{path}: expected any scalar, got &{{{format_go_value(value)}}}")


def go_type_name(value: Any) -> str:
    """How Go names the type of a decoded JSON value."""
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, str):
        return "string"
    if isinstance(value, int):
        return "int64"
    if isinstance(value, float):
        return "float64"
    if isinstance(value, list):
        return "[]interface {}"
    return "map[string]interface {}" if isinstance(value, dict) else "<nil>"


def format_go_syntax(value: Any) -> str:
    """Go's %#v."""
    if isinstance(value, list):
        return "[]interface {}{" + ", ".join(map(format_go_syntax, value)) + "}"
    if isinstance(value, dict):
        members = ", ".join(
            f"{format_go_syntax(key)}:{format_go_syntax(value[key])}" for key in sorted(value)
        )
        return "map[string]interface {}{" + members + "}"
    if value is None:
        return "interface {}(nil)"
    return _encode(value).decode()


def format_go_value(value: Any) -> str:
    """Go's %v."""
    if isinstance(value, list):
        return "[" + " ".join(map(format_go_value, value)) + "]"
    if isinstance(value, dict):
        return "map[" + " ".join(f"{key}:{format_go_value(value[key])}" for key in sorted(value)) + "]"
    if value is None:
        return "<nil>"
    if isinstance(value, float):
        return go_numbers.format_float(value)
    return value if isinstance(value, str) else _encode(value).decode()


def add_field_difference(
    element: str, difference: Difference, added: FieldSet, modified: FieldSet, removed: FieldSet
) -> None:
    """Adds one field's difference to its parent's sets."""
    if difference.added is not None:
        added[element] = difference.added
    if difference.modified is not None:
        modified[element] = difference.modified
    if difference.removed is not None:
        removed[element] = difference.removed


def is_json_equal(left: Any, right: Any) -> bool:
    """Whether two values that Python calls equal are equal in JSON, where true is not 1."""
    return (type(left) in (dict, list) and _encode(left) == _encode(right)) or _has_same_booleans(left, right)


def _has_same_booleans(left: Any, right: Any) -> bool:
    value_type = type(left)
    if value_type is bool or type(right) is bool:
        return left is right
    if value_type is dict:
        return all(
            _has_same_booleans(item, right[name])
            for name, item in left.items()
            if type(item) in _STRICT_COMPARE_TYPES
        )
    if value_type is list:
        return all(
            _has_same_booleans(*pair)
            for pair in zip(left, right, strict=True)
            if type(pair[0]) in _STRICT_COMPARE_TYPES
        )
    return True


_STRICT_COMPARE_TYPES: Final = frozenset((bool, int, float, dict, list))


STRING: Final = Scalar("string")
NUMERIC: Final = Scalar("numeric")
BOOLEAN: Final = Scalar("boolean")
UNTYPED: Final = Scalar("untyped")
