"""Protobuf message layouts, which join the numbers from `field_tags` with the types from `schema`.

Every field of 1.37 has a number. A field without one would have no protobuf form.
"""

from functools import cache
from typing import Final

import msgspec

from control_plane.api import field_tags, schema


class Row(msgspec.Struct, frozen=True):
    """A message field. A `pointer` keeps its zero value; otherwise `omitempty` drops it from JSON."""

    number: int
    name: str
    type: schema.Type
    pointer: bool = False
    omitempty: bool = False


class Layout(msgspec.Struct, frozen=True):
    """A message's own fields, and its inlined structs by field number."""

    rows: tuple[Row, ...]
    inlined: dict[int, Layout]


RANGE_ALLOCATION: Final = "io.k8s.api.core.v1.RangeAllocation"
#: Kinds that are stored but never served, and so are in no OpenAPI document.
_UNSERVED_LAYOUTS: Final = {
    RANGE_ALLOCATION: Layout(
        (
            Row(1, "metadata", schema.type_of(schema.OBJECT_META)),
            Row(2, "range", schema.Type("string", "string")),
            Row(3, "data", schema.Type("bytes", "[]uint8")),
        ),
        {},
    )
}


def has_layout(definition: str) -> bool:
    """Whether a definition has a protobuf form here."""
    return definition in field_tags.protobuf_field_numbers() or definition in _UNSERVED_LAYOUTS


@cache
def layout(definition: str) -> Layout:
    """Returns a definition's layout.

    Raises: KeyError if `has_layout` is false for the definition.
    """
    if definition in _UNSERVED_LAYOUTS:
        return _UNSERVED_LAYOUTS[definition]
    return _build_layout(definition, schema.fields_of_definition(definition))


def field_names(message: Layout) -> frozenset[str]:
    """Returns the JSON keys of a message, including those of its inlined structs."""
    return frozenset(row.name for row in message.rows).union(*map(field_names, message.inlined.values()))


def _build_layout(definition_name: str, types: dict[str, schema.Field]) -> Layout:
    rows: list[Row] = []
    inlined_layouts: dict[int, Layout] = {}
    for field_number, (name, flags) in field_tags.protobuf_field_numbers()[definition_name].items():
        if flags == field_tags.INLINE:
            inlined_layouts[int(field_number)] = _build_layout(name, types)
        elif name in types:
            rows.append(
                Row(
                    int(field_number),
                    name,
                    types[name].type,
                    bool(flags & field_tags.POINTER),
                    bool(flags & field_tags.OMITEMPTY),
                )
            )
    return Layout(tuple(rows), inlined_layouts)
