"""Lists as sets, and maps that comprehensions build.

Source: cel-go ext/sets.go, ext/comprehensions.go.
"""

from typing import Any, Final

from control_plane.lib.cel import functions, operators
from control_plane.lib.cel.types import BOOL, list_of, map_of, type_parameter

_T: Final = type_parameter("T")
_K: Final = type_parameter("K")
_V: Final = type_parameter("V")


def _contains_all(items: list[Any], part: list[Any]) -> bool:
    hashes = set(map(operators.to_hashable, items))
    return all(operators.to_hashable(item) in hashes for item in part)


def _are_sets_equivalent(left: list[Any], right: list[Any]) -> bool:
    return set(map(operators.to_hashable, left)) == set(map(operators.to_hashable, right))


def _intersects(left: list[Any], right: list[Any]) -> bool:
    return not set(map(operators.to_hashable, left)).isdisjoint(map(operators.to_hashable, right))


def _map_insert_placeholder(*args: Any) -> Any:
    # Comprehensions insert by themselves (planner); the declaration gives the types.
    raise NotImplementedError


def register(registry: functions.Registry) -> None:
    items = list_of(_T)
    registry.add("sets.contains", "list_sets_contains_list", (items, items), BOOL, _contains_all)
    registry.add("sets.equivalent", "list_sets_equivalent_list", (items, items), BOOL, _are_sets_equivalent)
    registry.add("sets.intersects", "list_sets_intersects_list", (items, items), BOOL, _intersects)
    entries = map_of(_K, _V)
    registry.add(
        "cel.@mapInsert", "@mapInsert_map_key_value", (entries, _K, _V), entries, _map_insert_placeholder
    )
    registry.add("cel.@mapInsert", "@mapInsert_map_map", (entries, entries), entries, _map_insert_placeholder)
