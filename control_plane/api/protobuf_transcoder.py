"""Converts stored JSON to protobuf without decoding all of it.

Objects of one kind have much in common: the pods of a ReplicaSet have the same labels, environment, probes
and tolerations. Only the outer messages of an object are decoded. The lists, maps and messages in them stay
JSON text, which is the key of a cache of encoded fields. Embedded JSON, such as the field sets of
``managedFields``, is copied. Lists are sorted by name, so an object usually resembles the one before it, and
only the fields that differ are encoded. The result is the message that `protobuf_encoder` builds.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache, partial
from itertools import chain, compress, count, repeat
from operator import ne
from typing import Any, Final, TypedDict

import msgspec

from control_plane.api import memo, projection, protobuf_encoder, protobuf_table, schema
from control_plane.api.protobuf_encoder import Encode, encode_length

#: Messages below the top level that differ from object to object, so that only their fields repeat.
_PER_OBJECT_MESSAGES: Final = frozenset(
    (
        "io.k8s.api.core.v1.Container",
        "io.k8s.api.core.v1.ContainerStatus",
        "io.k8s.api.core.v1.Volume",
        "io.k8s.api.core.v1.VolumeMount",
        "io.k8s.api.discovery.v1.Endpoint",
        "io.k8s.apimachinery.pkg.apis.meta.v1.ManagedFieldsEntry",
    )
)
#: Messages whose lists are the same in all replicas, except for the random name of the token's volume.
_MESSAGES_WITH_TOKEN_VOLUME: Final = frozenset(("io.k8s.api.core.v1.Container", "io.k8s.api.core.v1.Volume"))
_TOKEN_VOLUME_PREFIX: Final = b'"kube-api-access-'
_TOKEN_VOLUME: Final = re.compile(rb'"(kube-api-access-[a-z0-9]{5})"')
#: Bytes of the longest fragment that is cached, and of all fragments together.
_MAX_FRAGMENT_BYTES: Final = 8 << 10
CACHE_BYTES: Final = 1 << 20
#: Bytes of the largest object that is kept for a comparison with the next one.
_MAX_PREVIOUS_OBJECT_BYTES: Final = 64 << 10
#: Bytes that a cache entry takes in addition to its key and value.
_ENTRY_OVERHEAD_BYTES: Final = 120
#: The items of a list that are compared with the same item of the previous list.
_POSITIONS: Final = range(6)

_decode: Final = msgspec.json.Decoder().decode
_typed_dict: Final[Any] = TypedDict


class _FragmentCache:
    """The caches of all fields. When they are full, all of them are cleared.

    Threads share them without a lock, so the size can be off by a few fragments.
    """

    def __init__(self) -> None:
        self.field_caches: list[dict[Any, Any]] = []
        self.size_bytes = 0

    def cached_encoder(self, encode: Encode) -> Encode:
        """Wraps `encode` with a cache that is keyed by the value's JSON text."""
        encoded_by_json: dict[bytes, bytes] = {}
        self.field_caches.append(encoded_by_json)

        def encode_cached(raw: msgspec.Raw) -> bytes:
            text = b"%b" % raw  # Faster than bytes(raw).
            data = encoded_by_json.get(text)
            if data is None:
                value = _decode(text)
                data = b"" if value is None else encode(value)
                if self._reserve(text, data):
                    encoded_by_json[text] = data
            return data

        return encode_cached

    def cached_replica_encoder(self, decode: Callable[[bytes], Any], encode: Encode) -> Encode:
        """Like `cached_encoder`, but caches what surrounds the name of the token's volume.

        All such names have the same length, so another one fits between the same pieces.
        """
        pieces_by_json: dict[tuple[bytes, ...], list[bytes]] = {}
        self.field_caches.append(pieces_by_json)

        def encode_cached(raw: msgspec.Raw) -> bytes:
            text = b"%b" % raw
            match = _TOKEN_VOLUME.match(text, text.rfind(_TOKEN_VOLUME_PREFIX))
            name = match[1] if match else b""
            key = tuple(text.split(name)) if name else (text,)
            pieces = pieces_by_json.get(key)
            if pieces is not None:
                return name.join(pieces)
            data = encode(decode(text) or ())
            pieces = data.split(name) if name else [data]
            if len(pieces) == len(key) and self._reserve(text, data):
                pieces_by_json[key] = pieces
            return data

        return encode_cached

    def _reserve(self, text: bytes, data: bytes) -> bool:
        """Accounts for a new fragment, unless it is too long to be cached."""
        if len(text) > _MAX_FRAGMENT_BYTES:
            return False
        if self.size_bytes > CACHE_BYTES:
            self.cache_clear()
        self.size_bytes += len(text) + len(data) + _ENTRY_OVERHEAD_BYTES
        return True

    def cache_clear(self) -> None:
        self.size_bytes = 0
        for encoded_by_json in self.field_caches:
            encoded_by_json.clear()


fragment_cache: Final = memo.register_cache(_FragmentCache())


@cache
def message_transcoder(definition: str, only_field: str = "") -> Callable[[bytes], bytes]:
    """Returns the function that converts an object's JSON to its message, or to just `only_field`."""
    types, fields = _compile_layout(top_level_layout(definition, only_field), top=True)
    encode = protobuf_encoder.fields_encoder(fields)
    decode_fields = top_level_decoder(types)

    def transcode(data: bytes) -> bytes:
        try:
            return encode(decode_fields(data))
        except msgspec.ValidationError:  # For example, base64 with line breaks.
            obj = _decode(data)
            return protobuf_encoder.message_encoder(definition)(
                {only_field: obj.get(only_field)} if only_field else obj
            )
        finally:
            if len(data) > _MAX_PREVIOUS_OBJECT_BYTES:
                fragment_cache.cache_clear()

    return transcode


def top_level_layout(definition: str, only_field: str) -> protobuf_table.Layout:
    layout = protobuf_table.layout(definition)
    if only_field:
        return protobuf_table.Layout(tuple(row for row in layout.rows if row.name == only_field), {})
    return layout


def top_level_decoder(types: dict[str, Any]) -> Callable[[bytes], dict[str, Any]]:
    """Returns the function that decodes these fields of an object, and skips the others."""
    decode = msgspec.json.Decoder(_typed_dict("Fields", types, total=False)).decode
    return partial(projection.decode_through_metadata, decode) if types.keys() == {"metadata"} else decode


def differs_per_object(definition: str) -> bool:
    return definition in _PER_OBJECT_MESSAGES


def compile_copied_field(prefix: bytes, type_: schema.Type) -> tuple[Any, Encode] | None:
    """The decoded type and the encoder of binary data or embedded JSON, or None for other fields."""
    if type_.form == "map" and type_.element is not None and type_.element.form == "bytes":
        return dict[str, bytes] | None, _binary_map_encoder(prefix)
    if type_.form == "any":
        return msgspec.Raw, _embedded_json_encoder(prefix)
    return None


def _compile_layout(layout: protobuf_table.Layout, *, top: bool) -> tuple[dict[str, Any], dict[str, Encode]]:
    """The type that each field is decoded to, and its encoder."""
    types: dict[str, Any] = {}
    fields: dict[str, Encode] = {}
    for row in layout.rows:
        types[row.name], fields[row.name] = _compile_field(row.number, row.type, top=top)
    for field_number, inner_layout in layout.inlined.items():
        # Protobuf merges a message that occurs several times, so each field can have its own.
        inner_types, inner_fields = _compile_layout(inner_layout, top=False)
        types |= inner_types
        fields |= {
            name: _length_delimited_encoder(protobuf_encoder.encode_tag(field_number), encoder)
            for name, encoder in inner_fields.items()
        }
    return types, fields


def _length_delimited_encoder(prefix: bytes, encoder: Encode) -> Encode:
    return lambda value: prefix + protobuf_encoder.encode_length_delimited(encoder(value))


def _compile_field(field_number: int, type_: schema.Type, *, top: bool) -> tuple[Any, Encode]:
    prefix, element = protobuf_encoder.encode_tag(field_number), type_.element
    if type_.form == "object" and top and protobuf_table.has_layout(type_.definition):
        decoded_type, encoder = _compile_nested_message(prefix, type_.definition)
        return decoded_type | None, encoder
    if type_.form == "list" and element is not None and differs_per_object(element.definition):
        decoded_type, encoder = _compile_nested_message(prefix, element.definition)
        list_type = list[decoded_type] | None  # type: ignore[valid-type]

        def encode_items(items: list[Any]) -> bytes:
            return b"".join(map(encoder, items, chain(_POSITIONS, repeat(-1))))

        if element.definition in _MESSAGES_WITH_TOKEN_VOLUME:
            decode_items = msgspec.json.Decoder(list_type).decode
            return msgspec.Raw, fragment_cache.cached_replica_encoder(decode_items, encode_items)
        return list_type, encode_items
    if copied_field := compile_copied_field(prefix, type_):
        return copied_field
    if type_.form == "string":  # A string that differs from the previous object's is usually unique.
        return Any, protobuf_encoder.string_field_encoder(prefix)
    encode = protobuf_encoder.field_encoder(field_number, type_, False)
    if type_.form in ("object", "list", "map") and not top:
        return msgspec.Raw, fragment_cache.cached_encoder(encode)
    return Any, encode


@cache
def _compile_nested_message(prefix: bytes, definition_name: str) -> tuple[Any, Callable[..., bytes]]:
    types, fields = _compile_layout(protobuf_table.layout(definition_name), top=False)
    #: The last message at each position: its field names, their values, their encodings and the result.
    cache_by_position: dict[int, tuple[list[str], list[Any], list[bytes], bytes]] = {}
    fragment_cache.field_caches.append(cache_by_position)

    def encode_nested(obj: dict[str, Any], position: int = 0) -> bytes:
        names, values, cached_entry = [*obj], [*obj.values()], cache_by_position.get(position)
        if cached_entry is not None and cached_entry[0] == names:
            if cached_entry[1] == values:
                return cached_entry[3]
            parts = cached_entry[2].copy()
            for index in compress(count(), map(ne, values, cached_entry[1])):
                value = values[index]
                parts[index] = b"" if value is None else fields[names[index]](value)
        else:
            parts = [b"" if value is None else fields[name](value) for name, value in obj.items()]
        data = b"".join(parts)
        data = prefix + encode_length(len(data)) + data
        cache_by_position[position] = names, values, parts, data
        return data

    return _typed_dict("Fields", types, total=False), encode_nested


def _embedded_json_encoder(prefix: bytes) -> Encode:
    def encode_raw_json(raw: msgspec.Raw) -> bytes:
        size = len(raw)
        if size == len(b"null") and bytes(raw) == b"null":
            return b""
        size_prefix = encode_length(size)
        return b"".join((prefix, encode_length(1 + len(size_prefix) + size), b"\x0a", size_prefix, raw))

    return encode_raw_json


def _binary_map_encoder(prefix: bytes) -> Encode:
    """The data of a Secret, which is copied only once here."""

    def encode_binary_map(items: dict[str, bytes]) -> bytes:
        parts: list[bytes] = []
        for key, value in items.items():
            entry_prefix = (
                b"\x0a"
                + protobuf_encoder.encode_length_delimited(key.encode())
                + b"\x12"
                + encode_length(len(value))
            )
            parts += (prefix, encode_length(len(entry_prefix) + len(value)), entry_prefix, value)
        return b"".join(parts)

    return encode_binary_map
