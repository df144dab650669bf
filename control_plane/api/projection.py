"""Decodes only the parts of an object that are needed, for example for a table row or for selectors.

Skipping JSON is several times faster than decoding it. ``managedFields``, which is most of the metadata,
is passed through as text.
"""

import contextlib
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypedDict

import msgspec

from control_plane.api import schema
from control_plane.api.meta import Object

#: As the last part of a path: the keys of a map are needed, but not its values.
KEYS: Final = "*"
#: Bytes in which the end of the metadata is looked for.
_MAX_METADATA_BYTES: Final = 16 << 10
#: Text without quotes is elided if it has twice this many bytes, and possibly if it has this many.
_LONG_STRING_BYTES: Final = 2 << 10
#: This is valid JSON only inside a string, and decoding and encoding do not change it.
_ELIDED: Final = b"(elided)"

_typed_dict: Final[Any] = TypedDict


class Projection:
    """The kind, the metadata and the fields at ``paths``, such as ``spec.containers[].name``."""

    def __init__(self, paths: Sequence[str]) -> None:
        fields = _field_types(path.split(".") for path in ("kind", *paths))
        if not any(path == "metadata" or path.startswith("metadata.managedFields") for path in paths):
            fields["metadata"] = _metadata_type()
        else:
            fields["metadata"] = Any
        self._decode_json = msgspec.json.Decoder(_typed_dict("Fields", fields, total=False)).decode
        self._keys_only_paths = [path.removesuffix(f".{KEYS}") for path in paths if path.endswith(KEYS)]

    def decode(self, data: bytes) -> Object:
        try:
            obj: Object = self._decode_json(data)
        except msgspec.ValidationError:  # A path leads through a value of another type.
            obj = msgspec.json.decode(data)
        return obj

    def project_json(self, data: bytes, shortened: bytes = b"") -> bytes:
        """The object's JSON without the parts that are not needed.

        ``shortened`` is the result of ``elide_long_strings``, if the caller has it.
        """
        shortened = shortened or elide_long_strings(data)
        if shortened is not data:
            with contextlib.suppress(msgspec.DecodeError):  # What was elided was not in a string.
                result = self._project(shortened)
                if _ELIDED not in result:
                    return result
        return self._project(data)

    def _project(self, data: bytes) -> bytes:
        obj = self.decode(data)
        for name in self._keys_only_paths:
            if obj.get(name):
                obj[name] = dict.fromkeys(obj[name])
        return msgspec.json.encode(obj)


def elide_long_strings(data: bytes) -> bytes:
    """Replaces long stretches between two quotes with a marker, or returns ``data`` itself if it has none.

    Searching for a quote is many times faster than the decoder's way of skipping a string.
    """
    parts: list[bytes] = []
    copied, probe = 0, _LONG_STRING_BYTES
    while (end := data.find(b'"', probe)) > 0:
        if end - probe >= _LONG_STRING_BYTES and not data.endswith(b"\\", 0, end):
            parts.append(data[copied : data.rfind(b'"', 0, probe) + 1])
            copied = end
        probe = end + _LONG_STRING_BYTES
    return _ELIDED.join((*parts, data[copied:])) if parts else data


def decode_through_metadata(decode: Callable[[bytes], Object], data: bytes) -> Object:
    """Applies ``decode`` to an object without the fields that follow its metadata, if they are easy to find.

    The text is cut before a key. What remains is a complete object only if that key is at the top level.
    """
    end = data.find(b',"spec":', 0, _MAX_METADATA_BYTES)
    if end < 0:
        end = data.find(b',"data":', 0, _MAX_METADATA_BYTES)
    if end > 0:
        try:
            obj = decode(data[:end] + b"}")
        except msgspec.DecodeError:
            return decode(data)
        if "metadata" in obj:
            return obj
    return decode(data)


@functools.lru_cache(128)
def projection_for_paths(paths: tuple[str, ...]) -> Projection:
    return Projection(paths)


@functools.cache
def _metadata_type() -> Any:
    fields = dict.fromkeys(schema.fields_of_definition(schema.OBJECT_META), Any) | {
        "managedFields": msgspec.Raw
    }
    return _typed_dict("Metadata", fields, total=False)


def _field_types(paths: Iterable[list[str]]) -> dict[str, Any]:
    subpaths: dict[str, list[list[str]]] = {}
    for name, *subpath in paths:
        subpaths.setdefault(name, []).append(subpath)
    fields: dict[str, Any] = {}
    for name, field_subpaths in subpaths.items():
        if [] in field_subpaths:
            fields[name] = Any
        elif field_subpaths == [[KEYS]]:
            fields[name] = dict[str, msgspec.Raw]
        else:
            nested_type = _typed_dict("Fields", _field_types(field_subpaths), total=False)
            fields[name.removesuffix("[]")] = list[nested_type] if name.endswith("[]") else nested_type  # type: ignore[valid-type]
    return fields
