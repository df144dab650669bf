"""The base class of merge types, the scalar type, and helpers to compare and format values.

ABSENT marks a missing field, which is different from null.

Source: sigs.k8s.io/structured-merge-diff typed/{helpers,validate}.go.
"""

from __future__ import annotations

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


class Unfit(Exception):
    """An applied configuration does not match its schema. `check` provides the details."""


class Mismatch(Exception):
    """A value that does not fit its type. `problems` are upstream's sentences, each with its path."""

    def __init__(self, problems: list[str]) -> None:
        text = problems[0] if len(problems) == 1 else "\n  ".join(["errors:", *problems])
        super().__init__(text)
        self.problems = problems


class Difference(NamedTuple):
    """Nodes of the fields added, modified and removed; None where there are none."""

    added: FieldSet | None
    modified: FieldSet | None
    removed: FieldSet | None


MODIFIED: Final = Difference(None, LEAF, None)


class Type:
    """The base class of merge types, which treats a value as an indivisible leaf.

    `loose` means that values are untyped, so Python's equality (1 == True) is not enough to compare them.
    """

    __slots__ = ()
    loose = False

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        """Appends upstream's messages for the type errors in an applied value."""

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        """Returns the field set of an applied value, including the value itself if `member` is set.

        Raises: Unfit if `strict` is set and the value fails `check`.
        """
        return LEAF

    def added(self, value: Any) -> FieldSet:
        """Returns the field set of a newly added value, including the value itself."""
        return LEAF

    def compare(self, old: Any, new: Any) -> Difference:
        """How two values that are not equal differ."""
        return MODIFIED

    def merged(self, live: Any, config: Any) -> Any:
        """Merges a configuration into a live value, which may be ABSENT. Returns `live` if unchanged."""
        return live if live == config and (not self.loose or same(live, config)) else config

    def without(self, value: Any, fields: FieldSet) -> Any:
        """Returns the value without the members of its field set node `fields`."""
        return value

    def named_members(self, fields: FieldSet) -> FieldSet:
        """Adds the declared ancestors of all members to the set."""
        return fields

    def reconciled(self, fields: FieldSet) -> FieldSet:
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

    __slots__ = ("fitting", "kind")

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.fitting = _PYTHON_TYPES[kind]

    def stated(self, value: Any, member: bool, strict: bool = False) -> FieldSet | None:
        if strict and type(value) not in self.fitting:
            raise Unfit
        return LEAF

    def check(self, value: Any, path: str, problems: list[str]) -> None:
        if value is None:
            return
        kind = self.kind
        of = type(value)
        if kind == "string":
            if of is not str:
                problems.append(
                    f"{path}: expected string, got &value.valueUnstructured{{Value:{go_syntax(value)}}}"
                )
        elif kind == "numeric":
            if of is not int and of is not float:
                problems.append(f"{path}: expected numeric (int or float), got {go_type(value)}")
        elif kind == "boolean":
            if of is not bool:
                problems.append(f"{path}: expected boolean, got &{{{go_plain(value)}}}")
        elif of is dict or of is list:
            problems.append(f"{path}: expected any scalar, got &{{{go_plain(value)}}}")


def go_type(value: Any) -> str:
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


def go_syntax(value: Any) -> str:
    """Go's %#v."""
    if isinstance(value, list):
        return "[]interface {}{" + ", ".join(map(go_syntax, value)) + "}"
    if isinstance(value, dict):
        shown = ", ".join(f"{go_syntax(key)}:{go_syntax(value[key])}" for key in sorted(value))
        return "map[string]interface {}{" + shown + "}"
    if value is None:
        return "interface {}(nil)"
    return _encode(value).decode()


def go_plain(value: Any) -> str:
    """Go's %v."""
    if isinstance(value, list):
        return "[" + " ".join(map(go_plain, value)) + "]"
    if isinstance(value, dict):
        return "map[" + " ".join(f"{key}:{go_plain(value[key])}" for key in sorted(value)) + "]"
    if value is None:
        return "<nil>"
    if isinstance(value, float):
        return go_numbers.format_float(value)
    return value if isinstance(value, str) else _encode(value).decode()


def gather(element: str, found: Difference, added: FieldSet, modified: FieldSet, removed: FieldSet) -> None:
    """Adds one field's difference to its parent's sets."""
    if found.added is not None:
        added[element] = found.added
    if found.modified is not None:
        modified[element] = found.modified
    if found.removed is not None:
        removed[element] = found.removed


def same(one: Any, other: Any) -> bool:
    """Whether two values that Python calls equal are equal in JSON, where true is not 1."""
    kind = type(one)
    if kind is bool or type(other) is bool:
        return one is other
    if kind is dict:
        return all(same(item, other[name]) for name, item in one.items() if type(item) in _MAY_HIDE)
    if kind is list:
        return all(same(*pair) for pair in zip(one, other, strict=True) if type(pair[0]) in _MAY_HIDE)
    return True


_MAY_HIDE: Final = frozenset((bool, int, float, dict, list))


STRING: Final = Scalar("string")
NUMERIC: Final = Scalar("numeric")
BOOLEAN: Final = Scalar("boolean")
UNTYPED: Final = Scalar("untyped")
