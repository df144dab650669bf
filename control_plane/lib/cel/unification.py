"""Checks type assignability and infers type parameters.

Source: cel-go checker/types.go, checker/mapping.go.
"""

from control_plane.lib.cel import types
from control_plane.lib.cel.types import Type

#: The inferred types, by parameter name.
type Mapping = dict[str, Type]
_NULLABLE = frozenset(("opaque", "struct", "timestamp", "duration"))
_WILDCARD_KINDS = frozenset(("dyn", "error"))
_STRUCTURED = frozenset(("list", "map", "opaque"))


def unify(mapping: Mapping, first: list[Type], second: list[Type]) -> Mapping | None:
    """Returns a mapping under which the types are pairwise assignable, or None."""
    mapping_copy = dict(mapping)
    return mapping_copy if _are_all_assignable(mapping_copy, first, second) else None


def substitute(mapping: Mapping, type_: Type, *, free_to_dyn: bool = False) -> Type:
    """Replaces type parameters with their inferred types."""
    while type_.kind == "param":
        inferred_type = mapping.get(type_.name)
        if inferred_type is None:
            return types.DYN if free_to_dyn else type_
        type_ = inferred_type
    if not type_.parameters:
        return type_
    parameters = tuple(
        substitute(mapping, parameter, free_to_dyn=free_to_dyn) for parameter in type_.parameters
    )
    if all(new is old for new, old in zip(parameters, type_.parameters, strict=True)):
        return type_
    return Type(type_.kind, type_.name, parameters)


def instantiate(names: dict[str, Type], type_: Type) -> Type:
    """An overload's type with fresh parameters."""
    return substitute(names, type_)


def most_general(first: Type, second: Type) -> Type:
    return first if _is_equal_or_less_specific(first, second) else second


def _is_equal_or_less_specific(first_type: Type, second_type: Type) -> bool:
    if first_type.kind in ("dyn", "param"):
        return True
    if second_type.kind in ("dyn", "param") or first_type.kind != second_type.kind:
        return False
    if first_type.kind in _STRUCTURED:
        return (
            first_type.name == second_type.name
            and len(first_type.parameters) == len(second_type.parameters)
            and all(map(_is_equal_or_less_specific, first_type.parameters, second_type.parameters))
        )
    return first_type.kind == "type" or first_type == second_type


def _are_all_assignable(
    mapping: Mapping, first_types: list[Type] | tuple[Type, ...], second_types: list[Type] | tuple[Type, ...]
) -> bool:
    if len(first_types) != len(second_types):
        return False
    return all(
        _is_assignable(mapping, left, right) for left, right in zip(first_types, second_types, strict=True)
    )


def _is_assignable(mapping: Mapping, first_type: Type, second_type: Type) -> bool:
    if second_type.kind == "param":
        is_valid, has_substitution = _check_substitution(mapping, first_type, second_type)
        if is_valid:
            return True
        if has_substitution:
            return False
    if first_type.kind == "param":
        return _check_substitution(mapping, second_type, first_type)[0]
    if first_type.kind in _WILDCARD_KINDS or second_type.kind in _WILDCARD_KINDS:
        return True
    if first_type.kind == "null":
        return second_type.kind in _NULLABLE or second_type.kind == "null"
    if second_type.kind == "null":
        return first_type.kind in _NULLABLE
    if first_type.kind == "type":
        return second_type.kind == "type"
    if first_type.kind in _STRUCTURED:
        return (
            first_type.kind == second_type.kind
            and first_type.name == second_type.name
            and _are_all_assignable(mapping, first_type.parameters, second_type.parameters)
        )
    return first_type == second_type


def _check_substitution(mapping: Mapping, first_type: Type, param: Type) -> tuple[bool, bool]:
    if first_type == param:
        return True, True
    inferred_type = mapping.get(param.name)
    if inferred_type is not None:
        if first_type == inferred_type:
            return True, True
        if _is_assignable(mapping, first_type, inferred_type):
            general_type = most_general(first_type, inferred_type)
            if _is_not_referenced_in(mapping, param, general_type):
                mapping[param.name] = general_type
            return True, True
        return False, True
    if _is_not_referenced_in(mapping, param, first_type):
        mapping[param.name] = first_type
        return True, False
    return False, False


def _is_not_referenced_in(mapping: Mapping, param: Type, container: Type) -> bool:
    if param == container:
        return False
    if container.kind == "param":
        inferred_type = mapping.get(container.name)
        return inferred_type is None or _is_not_referenced_in(mapping, param, inferred_type)
    return all(_is_not_referenced_in(mapping, param, parameter) for parameter in container.parameters)
