"""Converts stored JSON to protobuf, with the native encoder where the installation has it.

`protobuf_encoder` is the reference. It converts the objects that the native encoder declines, and all objects
if there is none.
"""

from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final, TypedDict

import msgspec

from control_plane.api import memo, projection, protobuf_encoder, protobuf_native, protobuf_table, schema
from control_plane.api.protobuf_encoder import Encode

type Transcode = Callable[[bytes], bytes]

_typed_dict: Final[Any] = TypedDict


@cache
def message_transcoder(definition: str, only_field: str = "") -> Transcode:
    """Returns the function that converts an object's JSON to its message, or to just `only_field`."""
    layout = top_level_layout(definition, only_field)
    transcode_in_python = python_transcoder(layout)
    library = protobuf_native.load_library()
    if library is None:
        return transcode_in_python
    table = protobuf_native.compile_table(layout)

    def transcode(text: bytes) -> bytes:
        message = library.transcode(table, text)
        return transcode_in_python(text) if message is None else message

    return transcode


def top_level_layout(definition: str, only_field: str) -> protobuf_table.Layout:
    layout = protobuf_table.layout(definition)
    if only_field:
        return protobuf_table.Layout(tuple(row for row in layout.rows if row.name == only_field), {})
    return layout


def python_transcoder(layout: protobuf_table.Layout) -> Transcode:
    """Returns a function that decodes only the fields of `layout`, and encodes them."""
    types, encode = _compile_layout(layout)
    decode = msgspec.json.Decoder(_typed_dict("Fields", types, total=False)).decode
    if types.keys() == {"metadata"}:
        decode = partial(projection.decode_through_metadata, decode)
    return lambda text: encode(decode(text))


def _compile_layout(layout: protobuf_table.Layout) -> tuple[dict[str, Any], Encode]:
    """The type that each field is decoded to, and the message's encoder."""
    return dict.fromkeys(protobuf_table.field_names(layout), Any), protobuf_encoder.layout_encoder(
        layout, False
    )


# -- names of 0.4.0 that KubeForge no longer uses

CACHE_BYTES: Final = 1 << 20


def _compile_field(field_number: int, type_: schema.Type) -> tuple[Any, Encode]:
    return Any, protobuf_encoder.field_encoder(field_number, type_, False)


class _FragmentCache:
    """Caches encoded fields by their JSON text, up to `CACHE_BYTES`."""

    def __init__(self) -> None:
        self.field_caches: list[dict[bytes, bytes]] = []
        self.size_bytes = 0

    def cached_encoder(self, encode: Encode) -> Encode:
        encoded_by_json: dict[bytes, bytes] = {}
        self.field_caches.append(encoded_by_json)

        def encode_cached(raw: msgspec.Raw) -> bytes:
            if (data := encoded_by_json.get(text := bytes(raw))) is None:
                if self.size_bytes > CACHE_BYTES:
                    self.cache_clear()
                value = msgspec.json.decode(text)
                data = encoded_by_json[text] = b"" if value is None else encode(value)
                self.size_bytes += len(text) + len(data)
            return data

        return encode_cached

    def cache_clear(self) -> None:
        self.size_bytes = 0
        for encoded_by_json in self.field_caches:
            encoded_by_json.clear()


fragment_cache: Final = memo.register_cache(_FragmentCache())
