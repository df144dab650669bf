"""Checks type assignability and infers type parameters.

Source: cel-go checker/types.go, checker/mapping.go.
"""

from __future__ import annotations

from control_plane.lib.cel import types
from control_plane.lib.cel.types import Type

#: The inferred types, by parameter name.
Mapping = dict[str, Type]
_NULLABLE = frozenset(("opaque", "struct", "timestamp", "duration"))
_FREE = frozenset(("dyn", "error"))
_STRUCTURED = frozenset(("list", "map", "opaque"))


def assignable(mapping: Mapping, first: list[Type], second: list[Type]) -> Mapping | None:
    """Returns a mapping under which the types are pairwise assignable, or None."""
    copy = dict(mapping)
    return copy if _all_assignable(copy, first, second) else None


def substitute(mapping: Mapping, type_: Type, *, free_to_dyn: bool = False) -> Type:
    """Replaces type parameters with their inferred types."""
    while type_.kind == "param":
        found = mapping.get(type_.name)
        if found is None:
            return types.DYN if free_to_dyn else type_
        type_ = found
    if not type_.parameters:
        return type_
    parameters = tuple(substitute(mapping, p, free_to_dyn=free_to_dyn) for p in type_.parameters)
    if all(new is old for new, old in zip(parameters, type_.parameters, strict=True)):
        return type_
    return Type(type_.kind, type_.name, parameters)


def instantiate(names: dict[str, Type], type_: Type) -> Type:
    """An overload's type with fresh parameters."""
    return substitute(names, type_)


def most_general(first: Type, second: Type) -> Type:
    return first if _equal_or_less_specific(first, second) else second


def _equal_or_less_specific(first: Type, second: Type) -> bool:
    if first.kind in ("dyn", "param"):
        return True
    if second.kind in ("dyn", "param") or first.kind != second.kind:
        return False
    if first.kind in _STRUCTURED:
        return (
            first.name == second.name
            and len(first.parameters) == len(second.parameters)
            and all(map(_equal_or_less_specific, first.parameters, second.parameters))
        )
    return first.kind == "type" or first == second


def _all_assignable(
    mapping: Mapping, first: list[Type] | tuple[Type, ...], second: list[Type] | tuple[Type, ...]
) -> bool:
    if len(first) != len(second):
        return False
    return all(_assignable(mapping, a, b) for a, b in zip(first, second, strict=True))


def _assignable(mapping: Mapping, first: Type, second: Type) -> bool:
    if second.kind == "param":
        valid, has_substitution = _valid_substitution(mapping, first, second)
        if valid:
            return True
        if has_substitution:
            return False
    if first.kind == "param":
        return _valid_substitution(mapping, second, first)[0]
    if first.kind in _FREE or second.kind in _FREE:
        return True
    if first.kind == "null":
        return second.kind in _NULLABLE or second.kind == "null"
    if second.kind == "null":
        return first.kind in _NULLABLE
    if first.kind == "type":
        return second.kind == "type"
    if first.kind in _STRUCTURED:
        return (
            first.kind == second.kind
            and first.name == second.name
            and _all_assignable(mapping, first.parameters, second.parameters)
        )
    return first == second


def _valid_substitution(mapping: Mapping, first: Type, param: Type) -> tuple[bool, bool]:
    if first == param:
        return True, True
    known = mapping.get(param.name)
    if known is not None:
        if first == known:
            return True, True
        if _assignable(mapping, first, known):
            general = most_general(first, known)
            if _not_referenced(mapping, param, general):
                mapping[param.name] = general
            return True, True
        return False, True
    if _not_referenced(mapping, param, first):
        mapping[param.name] = first
        return True, False
    return False, False


def _not_referenced(mapping: Mapping, param: Type, within: Type) -> bool:
    if param == within:
        return False
    if within.kind == "param":
        known = mapping.get(within.name)
        return known is None or _not_referenced(mapping, param, known)
    return all(_not_referenced(mapping, param, inner) for inner in within.parameters)
