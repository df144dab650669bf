"""Field metadata from upstream's Go types: protobuf numbers, JSON tags and type names.

Source: `data/protobuf.json.gz` and `data/go_names.json.gz`, made by `control_plane.api.generate_protobuf`.
"""

import gzip
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec

POINTER: Final = 1
OMITEMPTY: Final = 2
OMITZERO: Final = 4
INLINE: Final = -1


@cache
def protobuf_field_numbers() -> dict[str, dict[str, tuple[str, int]]]:
    """Returns each field's JSON name (or inlined definition) and flags, by definition and number."""
    content: dict[str, dict[str, tuple[str, int]]] = _read_data_file("protobuf")
    return content


@cache
def type_names() -> dict[str, dict[str, str]]:
    """Returns Go type names such as `v1.PodPhase`, by definition and JSON name."""
    content: dict[str, dict[str, str]] = _read_data_file("go_names")
    return content


def _read_data_file(name: str) -> Any:
    path = Path(__file__).parent / "data" / f"{name}.json.gz"
    return msgspec.json.decode(gzip.decompress(path.read_bytes()))


@cache
def field_flags(definition: str) -> dict[str, int]:
    """The flags of a definition's fields, inlined ones among them, by JSON name."""
    flags_by_name: dict[str, int] = {}
    for name, value in protobuf_field_numbers().get(definition, {}).values():
        flags_by_name.update(field_flags(name) if value == INLINE else {name: value})
    return flags_by_name


@cache
def named_types(definition: str) -> dict[str, str]:
    """Returns the Go type names of a definition's fields, including inlined ones."""
    types_by_field = dict(type_names().get(definition, {}))
    for name, value in protobuf_field_numbers().get(definition, {}).values():
        if value == INLINE:
            types_by_field.update(named_types(name))
    return types_by_field


@cache
def embedded_prefixes(definition: str) -> dict[str, str]:
    """By JSON name, the inlined structs that hold a field: `VolumeSource.` for `emptyDir` of a Volume."""
    prefixes: dict[str, str] = {}
    for name, value in protobuf_field_numbers().get(definition, {}).values():
        if value == INLINE:
            struct, inner_prefixes = name.rpartition(".")[2], embedded_prefixes(name)
            prefixes.update(
                {field: f"{struct}.{inner_prefixes.get(field, '')}" for field in field_flags(name)}
            )
    return prefixes
