"""The functions for optional values.

Source: cel-go cel/library.go.
"""

from typing import Any, Final

from control_plane.lib.cel import functions
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.types import BOOL, DYN, INT, STRING, list_of, map_of, optional_of, type_parameter
from control_plane.lib.cel.values import NONE, Duration, Optional, Timestamp

_V: Final = type_parameter("V")
_K: Final = type_parameter("K")
_OPTIONAL: Final = optional_of(_V)
_LIST: Final = list_of(_V)
_MAP: Final = map_of(_K, _V)


def _is_zero(value: Any) -> bool:
    if isinstance(value, Optional):
        return not value.present
    if isinstance(value, Duration):
        return value.nanoseconds == 0
    if isinstance(value, Timestamp):
        return value.nanoseconds == -62135596800 * 1_000_000_000
    return not value and isinstance(value, str | int | float | bytes | list | dict | type(None))


def _optional_of_non_zero_value(value: Any) -> Optional:
    return NONE if _is_zero(value) else Optional(True, value)


def _unwrap_value(optional_value: Optional) -> Any:
    if not optional_value.present:
        raise EvaluationError("optional.none() dereference")
    return optional_value.value


def _raise_no_such_overload(*args: Any) -> Any:
    raise EvaluationError("no such overload")


def register(registry: functions.Registry) -> None:
    registry.types_by_name["optional_type"] = optional_of(DYN)
    add, add_member = registry.add, registry.add_member_function
    add("optional.of", "optional_of", (_V,), _OPTIONAL, lambda value: Optional(True, value))
    add("optional.ofNonZeroValue", "optional_ofNonZeroValue", (_V,), _OPTIONAL, _optional_of_non_zero_value)
    add("optional.none", "optional_none", (), _OPTIONAL, lambda: NONE)
    add_member("value", "optional_value", (_OPTIONAL,), _V, _unwrap_value)
    add_member(
        "hasValue", "optional_hasValue", (_OPTIONAL,), BOOL, lambda optional_value: optional_value.present
    )
    add_member("or", "optional_or_optional", (_OPTIONAL, _OPTIONAL), _OPTIONAL, _raise_no_such_overload)
    add_member("orValue", "optional_orValue_value", (_OPTIONAL, _V), _V, _raise_no_such_overload)
    add("_?._", "select_optional_field", (DYN, STRING), _OPTIONAL, _raise_no_such_overload)
    add("_[?_]", "list_optindex_optional_int", (_LIST, INT), _OPTIONAL, _raise_no_such_overload)
    add(
        "_[?_]",
        "optional_list_optindex_optional_int",
        (optional_of(_LIST), INT),
        _OPTIONAL,
        _raise_no_such_overload,
    )
    add("_[?_]", "map_optindex_optional_value", (_MAP, _K), _OPTIONAL, _raise_no_such_overload)
    add(
        "_[?_]",
        "optional_map_optindex_optional_value",
        (optional_of(_MAP), _K),
        _OPTIONAL,
        _raise_no_such_overload,
    )
    add("_[_]", "optional_list_index_int", (optional_of(_LIST), INT), _OPTIONAL, _raise_no_such_overload)
    add("_[_]", "optional_map_index_value", (optional_of(_MAP), _K), _OPTIONAL, _raise_no_such_overload)
