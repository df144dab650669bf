"""Converts stored JSON to protobuf without decoding all of it.

Objects of one kind have much in common: the pods of a ReplicaSet have the same labels, environment, probes
and tolerations. Only the outer messages of an object are decoded. The lists, maps and messages in them stay
JSON text, which is the key of a cache of encoded fields. Embedded JSON, such as the field sets of
``managedFields``, is copied. The result is the message that `protobuf_encoder` builds.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, Final, TypedDict

import msgspec

from control_plane.api import protobuf_encoder, protobuf_table, schema
from control_plane.api.protobuf_encoder import Encode, length

#: Messages below the top level that differ from object to object, so that only their fields repeat.
_UNIQUE: Final = frozenset(
    (
        "io.k8s.api.core.v1.Container",
        "io.k8s.api.core.v1.ContainerStatus",
        "io.k8s.api.core.v1.Volume",
        "io.k8s.api.discovery.v1.Endpoint",
        "io.k8s.apimachinery.pkg.apis.meta.v1.ManagedFieldsEntry",
    )
)
#: Bytes of the longest fragment that is cached, and of all fragments together.
_FRAGMENT_BYTES: Final = 8 << 10
CACHE_BYTES: Final = 1 << 20
#: Bytes that a cache entry takes in addition to its key and value.
_OVERHEAD: Final = 120

_decode: Final = msgspec.json.Decoder().decode
_typed_dict: Final[Any] = TypedDict


class _Fragments:
    """The caches of all fields. When they are full, all of them are cleared.

    Threads share them without a lock, so the size can be off by a few fragments.
    """

    def __init__(self) -> None:
        self.caches: list[dict[bytes, bytes]] = []
        self.size = 0

    def cached(self, encode: Encode) -> Encode:
        """`encode` for the JSON text of a value."""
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
                        self.clear()
                    self.size += len(text) + len(data) + _OVERHEAD
                    known[text] = data
            return data

        return put

    def clear(self) -> None:
        self.size = 0
        for known in self.caches:
            known.clear()


fragments: Final = _Fragments()


@cache
def message(definition: str, only: str = "") -> Callable[[bytes], bytes]:
    """Returns the function that converts an object's JSON to its message, or to the field `only` of it."""
    layout = protobuf_table.layout(definition)
    if only:
        layout = protobuf_table.Layout(tuple(row for row in layout.rows if row.name == only), {})
    types, encode = _compile(layout, top=True)
    decode = msgspec.json.Decoder(_typed_dict("Fields", types, total=False)).decode

    def transcode(data: bytes) -> bytes:
        try:
            return encode(decode(data))
        except msgspec.ValidationError:  # For example, base64 with line breaks.
            obj = _decode(data)
            return protobuf_encoder.message(definition)({only: obj.get(only)} if only else obj)

    return transcode


def _compile(layout: protobuf_table.Layout, *, top: bool) -> tuple[dict[str, Any], Encode]:
    """The type that each field is decoded to, and the encoder for a dict of such fields."""
    types: dict[str, Any] = {}
    fields: dict[str, Encode] = {}
    for row in layout.rows:
        types[row.name], fields[row.name] = _field(row.number, row.type, top=top)
    if layout.inlined:
        inlined = []
        for number, inner in layout.inlined.items():
            inner_types, encode_inner = _compile(inner, top=False)
            types |= inner_types
            inlined.append((protobuf_encoder.tag(number), frozenset(inner_types), encode_inner))
        return types, protobuf_encoder.with_inlined(fields, inlined)
    return types, protobuf_encoder.of_fields(fields)


def _field(number: int, type_: schema.Type, *, top: bool) -> tuple[Any, Encode]:
    lead, element = protobuf_encoder.tag(number), type_.element
    if type_.form == "object" and top and protobuf_table.known(type_.definition):
        decoded, put = _nested(lead, type_.definition)
        return decoded | None, put
    if type_.form == "list" and element is not None and element.definition in _UNIQUE:
        decoded, put = _nested(lead, element.definition)
        return list[decoded] | None, lambda items: b"".join(map(put, items))  # type: ignore[valid-type]
    if type_.form == "map" and element is not None and element.form == "bytes":
        return dict[str, bytes] | None, _binary_map(lead)
    if type_.form == "any":
        return msgspec.Raw, _embedded_json(lead)
    encode = protobuf_encoder.field(number, type_, False)
    if type_.form in ("object", "list", "map") and not top:
        return msgspec.Raw, fragments.cached(encode)
    return Any, encode


@cache
def _nested(lead: bytes, definition: str) -> tuple[Any, Encode]:
    types, encode = _compile(protobuf_table.layout(definition), top=False)

    def put(value: Any) -> bytes:
        data = encode(value)
        return lead + length(len(data)) + data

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
