"""Declares functions as typed overloads, which are resolved at compile time or, for dyn, at run time.

Source: cel-go common/decls.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from control_plane.lib.cel import types, values

type Implementation = Callable[..., Any]


class Overload:
    """One signature of a function, with its implementation."""

    __slots__ = ("args", "id", "implementation", "is_generic", "is_member_function", "result_type")

    def __init__(
        self,
        id_: str,
        args: tuple[types.Type, ...],
        result: types.Type,
        implementation: Implementation,
        member: bool,
    ) -> None:
        self.id = id_
        self.args = args
        self.result_type = result
        self.implementation = implementation
        self.is_member_function = member
        self.is_generic = any(map(_has_type_parameter, (*args, result)))


class Registry:
    """All functions by name, and the types that have names."""

    def __init__(self) -> None:
        self.overloads_by_name: dict[str, list[Overload]] = {}
        self.types_by_name: dict[str, types.Type] = {}

    def add(
        self,
        name: str,
        id_: str,
        args: Iterable[types.Type],
        result: types.Type,
        implementation: Implementation,
    ) -> None:
        """A function called as `name(args)`."""
        overload = Overload(id_, tuple(args), result, implementation, False)
        self.overloads_by_name.setdefault(name, []).append(overload)

    def add_member_function(
        self,
        name: str,
        id_: str,
        args: Iterable[types.Type],
        result: types.Type,
        implementation: Implementation,
    ) -> None:
        """A function called as `args[0].name(args[1:])`."""
        overload = Overload(id_, tuple(args), result, implementation, True)
        self.overloads_by_name.setdefault(name, []).append(overload)


def _has_type_parameter(type_: types.Type) -> bool:
    return type_.kind == "param" or any(map(_has_type_parameter, type_.parameters))


LISTS: Final = frozenset((list, values.SetList, values.MapList))
MAPS: Final = frozenset((dict, values.ObjectValue, values.Domains))
_ANY: Final[frozenset[type]] = frozenset()
_PYTHON: Final[dict[str, frozenset[type]]] = {
    "bool": frozenset((bool,)),
    "int": frozenset((int,)),
    "uint": frozenset((values.Uint,)),
    "double": frozenset((float,)),
    "string": frozenset((str,)),
    "bytes": frozenset((bytes,)),
    "timestamp": frozenset((values.Timestamp,)),
    "duration": frozenset((values.Duration,)),
    "null": frozenset((type(None),)),
    "type": frozenset((types.Type,)),
    "list": LISTS,
    "map": MAPS,
    "dyn": _ANY,
    "param": _ANY,
}
#: Library types by the name of their CEL type; libraries fill this in.
PYTHON_TYPES: Final[dict[str, type]] = {"optional_type": values.Optional}


def python_types(type_: types.Type) -> frozenset[type]:
    """The Python types that hold values of a type; empty for any."""
    builtin_types = _PYTHON.get(type_.kind)
    if builtin_types is not None:
        return builtin_types
    library = PYTHON_TYPES.get(type_.name)
    return MAPS if library is None else frozenset((library,))


_TYPES: Final[dict[type, types.Type]] = {
    bool: types.BOOL,
    int: types.INT,
    values.Uint: types.UINT,
    float: types.DOUBLE,
    str: types.STRING,
    bytes: types.BYTES,
    values.Timestamp: types.TIMESTAMP,
    values.Duration: types.DURATION,
    type(None): types.NULL,
    types.Type: types.TYPE,
    list: types.Type("list"),
    values.SetList: types.Type("list"),
    values.MapList: types.Type("list"),
    dict: types.Type("map"),
    values.Domains: types.Type("map"),
    values.Optional: types.Type("opaque", "optional_type"),
}


def type_of(value: Any) -> types.Type:
    """Returns the result of CEL's type(value)."""
    builtin_type = _TYPES.get(type(value))
    if builtin_type is not None:
        return builtin_type
    if isinstance(value, values.ObjectValue):
        return value.type
    if isinstance(value, values.Opaque):
        return value.cel_type
    raise TypeError(f"{type(value).__name__} is not a value of expressions")
