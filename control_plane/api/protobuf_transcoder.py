"""Converts stored JSON to protobuf without decoding all of it.

Objects of one kind have much in common: the pods of a ReplicaSet have the same labels, environment, probes
and tolerations. Only the outer messages of an object are decoded. The lists, maps and messages in them stay
JSON text, which is the key of a cache of encoded fields. Embedded JSON, such as the field sets of
``managedFields``, is copied. Lists are sorted by name, so an object usually resembles the one before it, and
only the fields that differ are encoded. The result is the message that `protobuf_encoder` builds.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from itertools import chain, compress, count, repeat
from operator import ne
from typing import Any, Final, TypedDict

import msgspec

from control_plane.api import memo, protobuf_encoder, protobuf_table, schema
from control_plane.api.protobuf_encoder import Encode, length

#: Messages below the top level that differ from object to object, so that only their fields repeat.
_UNIQUE: Final = frozenset(
    (
        "io.k8s.api.core.v1.Container",
        "io.k8s.api.core.v1.ContainerStatus",
        "io.k8s.api.core.v1.Volume",
        "io.k8s.api.core.v1.VolumeMount",
        "io.k8s.api.discovery.v1.Endpoint",
        "io.k8s.apimachinery.pkg.apis.meta.v1.ManagedFieldsEntry",
    )
)
#: Bytes of the longest fragment that is cached, and of all fragments together.
_FRAGMENT_BYTES: Final = 8 << 10
CACHE_BYTES: Final = 1 << 20
#: Bytes of the largest object that is kept for a comparison with the next one.
_REMEMBERED_BYTES: Final = 64 << 10
#: Bytes that a cache entry takes in addition to its key and value.
_OVERHEAD: Final = 120
#: The items of a list that are compared with the same item of the previous list.
_POSITIONS: Final = range(6)

_decode: Final = msgspec.json.Decoder().decode
_typed_dict: Final[Any] = TypedDict


class _Fragments:
    """The caches of all fields. When they are full, all of them are cleared.

    Threads share them without a lock, so the size can be off by a few fragments.
    """

    def __init__(self) -> None:
        self.caches: list[dict[Any, Any]] = []
        self.size = 0

    def cached(self, encode: Encode) -> Encode:
        """Wraps `encode` with a cache that is keyed by the value's JSON text."""
        known: dict[bytes, bytes] = {}
        self.caches.append(known)

        def put(raw: msgspec.Raw) -> bytes:
            text = b"%b" % raw  # Faster than bytes(raw).
            data = known.get(text)
            if data is None:
                value = _decode(text)
                data = b"" if value is None else encode(value)
                if len(text) <= _FRAGMENT_BYTES:
                    if self.size > CACHE_BYTES:
                        self.cache_clear()
                    self.size += len(text) + len(data) + _OVERHEAD
                    known[text] = data
            return data

        return put

    def cache_clear(self) -> None:
        self.size = 0
        for known in self.caches:
            known.clear()


fragments: Final = memo.register(_Fragments())


@cache
def message(definition: str, only: str = "") -> Callable[[bytes], bytes]:
    """Returns the function that converts an object's JSON to its message, or to the field `only` of it."""
    layout = protobuf_table.layout(definition)
    if only:
        layout = protobuf_table.Layout(tuple(row for row in layout.rows if row.name == only), {})
    types, fields = _compile(layout, top=True)
    encode = protobuf_encoder.of_fields(fields)
    decode = msgspec.json.Decoder(_typed_dict("Fields", types, total=False)).decode

    def transcode(data: bytes) -> bytes:
        try:
            return encode(decode(data))
        except msgspec.ValidationError:  # For example, base64 with line breaks.
            obj = _decode(data)
            return protobuf_encoder.message(definition)({only: obj.get(only)} if only else obj)
        finally:
            if len(data) > _REMEMBERED_BYTES:
                fragments.cache_clear()

    return transcode


def _compile(layout: protobuf_table.Layout, *, top: bool) -> tuple[dict[str, Any], dict[str, Encode]]:
    """The type that each field is decoded to, and its encoder."""
    types: dict[str, Any] = {}
    fields: dict[str, Encode] = {}
    for row in layout.rows:
        types[row.name], fields[row.name] = _field(row.number, row.type, top=top)
    for number, inner in layout.inlined.items():
        # Protobuf merges a message that occurs several times, so each field can have its own.
        inner_types, inner_fields = _compile(inner, top=False)
        types |= inner_types
        fields |= {name: _wrapped(protobuf_encoder.tag(number), put) for name, put in inner_fields.items()}
    return types, fields


def _wrapped(lead: bytes, put: Encode) -> Encode:
    return lambda value: lead + protobuf_encoder.sized(put(value))


def _field(number: int, type_: schema.Type, *, top: bool) -> tuple[Any, Encode]:
    lead, element = protobuf_encoder.tag(number), type_.element
    if type_.form == "object" and top and protobuf_table.known(type_.definition):
        decoded, put = _nested(lead, type_.definition)
        return decoded | None, put
    if type_.form == "list" and element is not None and element.definition in _UNIQUE:
        decoded, put = _nested(lead, element.definition)
        return list[decoded] | None, lambda items: b"".join(map(put, items, chain(_POSITIONS, repeat(-1))))  # type: ignore[valid-type]
    if type_.form == "map" and element is not None and element.form == "bytes":
        return dict[str, bytes] | None, _binary_map(lead)
    if type_.form == "any":
        return msgspec.Raw, _embedded_json(lead)
    if type_.form == "string":  # A string that differs from the previous object's is usually unique.
        return Any, protobuf_encoder.string_field(lead)
    encode = protobuf_encoder.field(number, type_, False)
    if type_.form in ("object", "list", "map") and not top:
        return msgspec.Raw, fragments.cached(encode)
    return Any, encode


@cache
def _nested(lead: bytes, definition: str) -> tuple[Any, Callable[..., bytes]]:
    types, fields = _compile(protobuf_table.layout(definition), top=False)
    #: The last message at each position: its field names, their values, their encodings and the result.
    previous: dict[int, tuple[list[str], list[Any], list[bytes], bytes]] = {}
    fragments.caches.append(previous)

    def put(obj: dict[str, Any], position: int = 0) -> bytes:
        names, values, last = [*obj], [*obj.values()], previous.get(position)
        if last is not None and last[0] == names:
            if last[1] == values:
                return last[3]
            parts = last[2].copy()
            for index in compress(count(), map(ne, values, last[1])):
                value = values[index]
                parts[index] = b"" if value is None else fields[names[index]](value)
        else:
            parts = [b"" if value is None else fields[name](value) for name, value in obj.items()]
        data = b"".join(parts)
        data = lead + length(len(data)) + data
        previous[position] = names, values, parts, data
        return data

    return _typed_dict("Fields", types, total=False), put


def _embedded_json(lead: bytes) -> Encode:
    def put(raw: msgspec.Raw) -> bytes:
        size = len(raw)
        if size == len(b"null") and bytes(raw) == b"null":
            return b""
        inner = length(size)
        return b"".join((lead, length(1 + len(inner) + size), b"\x0a", inner, raw))

    return put


def _binary_map(lead: bytes) -> Encode:
    """The data of a Secret, which is copied only once here."""

    def put(items: dict[str, bytes]) -> bytes:
        parts: list[bytes] = []
        for key, value in items.items():
            head = b"\x0a" + protobuf_encoder.sized(key.encode()) + b"\x12" + length(len(value))
            parts += (lead, length(len(head) + len(value)), head, value)
        return b"".join(parts)

    return put
