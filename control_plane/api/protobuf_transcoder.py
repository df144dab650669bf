"""Converts stored JSON to protobuf, with the native encoder where the installation has it.

`protobuf_encoder` is the reference. It converts the objects that the native encoder declines, and all objects
if there is none.
"""

from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final, TypedDict

import msgspec

from control_plane.api import projection, protobuf_encoder, protobuf_native, protobuf_table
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
