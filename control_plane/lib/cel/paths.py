"""Tracks field paths during cost estimation and looks up their maximum sizes in the schema.

Source: cel-go checker/cost.go (coster's paths), k8s.io/apiextensions-apiserver
pkg/apiserver/schema/cel/compilation.go (sizeEstimator), k8s.io/dynamic-resource-allocation/cel/compile.go.
"""

from typing import Final

from control_plane.lib.cel.ranges import Range
from control_plane.lib.cel.types import ATTRIBUTE, Type

ITEMS: Final = "@items"
KEYS: Final = "@keys"
VALUES: Final = "@values"
INDICES: Final = "@indices"


class Path:
    """A variable name followed by fields and ITEMS, KEYS or VALUES.

    Upstream's paths are Go slices. Two appends to the same path can share a backing array, so the second
    overwrites the first and the wrong field's size is used. That affects which CRDs are accepted, so the
    aliasing is reproduced here.
    """

    __slots__ = ("_segment_buffer", "_segment_count")

    def __init__(self, buffer: list[str], length: int) -> None:
        self._segment_buffer = buffer
        self._segment_count = length

    def child(self, name: str) -> Path:
        buffer, length = self._segment_buffer, self._segment_count
        if length == len(buffer):
            buffer = [*buffer, *[""] * max(length, 1)]
        buffer[length] = name
        return Path(buffer, length + 1)

    @property
    def parts(self) -> list[str]:
        return self._segment_buffer[: self._segment_count]


EMPTY_PATH: Final = Path([], 0)


def variable_path(name: str) -> Path:
    return Path([name], 1)


def size_at(root: Type | None, path: Path) -> Range | None:
    """Returns the size range at a path: None if it is undeclared, and 0 for values without a length.

    The variable name is ignored, so type names and the elements of literals also get the root's size.
    """
    parts = path.parts
    if root is None or not parts:
        return None
    declared_type = root
    for name in parts[1:]:
        if name in (ITEMS, VALUES):
            if declared_type.kind not in ("list", "map"):
                return None
            declared_type = declared_type.parameters[-1]
        elif name == KEYS:
            if declared_type.kind != "map":
                return None
            declared_type = declared_type.parameters[0]
        elif declared_type.kind == "map" and declared_type.parameters[1] is ATTRIBUTE:
            # All attributes have the same maximum size.
            declared_type = ATTRIBUTE
        else:
            field = None if declared_type.fields is None else declared_type.fields.get(name)
            if field is None:
                return None
            declared_type = field
    return Range(0, declared_type.max_elements or 0)
