"""Field metadata from upstream's Go types: protobuf numbers, JSON tags and type names.

Source: `data/protobuf.json.gz` and `data/go_names.json.gz`, made by `control_plane.api.generate_protobuf`.
"""

from __future__ import annotations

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
def numbers() -> dict[str, dict[str, tuple[str, int]]]:
    """Returns each field's JSON name (or inlined definition) and flags, by definition and number."""
    content: dict[str, dict[str, tuple[str, int]]] = _read("protobuf")
    return content


@cache
def type_names() -> dict[str, dict[str, str]]:
    """Returns Go type names such as `v1.PodPhase`, by definition and JSON name."""
    content: dict[str, dict[str, str]] = _read("go_names")
    return content


def _read(name: str) -> Any:
    path = Path(__file__).parent / "data" / f"{name}.json.gz"
    return msgspec.json.decode(gzip.decompress(path.read_bytes()))


@cache
def flags(definition: str) -> dict[str, int]:
    """The flags of a definition's fields, inlined ones among them, by JSON name."""
    found: dict[str, int] = {}
    for name, value in numbers().get(definition, {}).values():
        found.update(flags(name) if value == INLINE else {name: value})
    return found


@cache
def named_types(definition: str) -> dict[str, str]:
    """Returns the Go type names of a definition's fields, including inlined ones."""
    found = dict(type_names().get(definition, {}))
    for name, value in numbers().get(definition, {}).values():
        if value == INLINE:
            found.update(named_types(name))
    return found


@cache
def embedded(definition: str) -> dict[str, str]:
    """By JSON name, the inlined structs that hold a field: `VolumeSource.` for `emptyDir` of a Volume."""
    found: dict[str, str] = {}
    for name, value in numbers().get(definition, {}).values():
        if value == INLINE:
            struct, inner = name.rpartition(".")[2], embedded(name)
            found.update({field: f"{struct}.{inner.get(field, '')}" for field in flags(name)})
    return found
