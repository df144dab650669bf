"""The Kubernetes protobuf envelope for built-in objects, lists and watch events.

Objects are plain dicts. `protobuf_encoder` and `protobuf_decoder` convert them with the field numbers from
`protobuf_table`. As upstream, unknown fields are skipped in both directions.

Source: k8s.io/apimachinery/pkg/runtime/serializer/protobuf, protobuf.dev/programming-guides/encoding.
"""

import struct
from collections.abc import Callable, Iterable
from functools import cache, lru_cache
from itertools import chain
from typing import Any, Final

import msgspec

from control_plane.api import (
    errors,
    limits,
    meta,
    nesting,
    protobuf_decoder,
    protobuf_encoder,
    protobuf_table,
    schema,
    scheme,
)

MEDIA_TYPE: Final = "application/vnd.kubernetes.protobuf"
MAGIC: Final = b"k8s\x00"
#: An empty content encoding and content type, which mean protobuf.
ENVELOPE_TAIL: Final = b"\x1a\x00\x22\x00"
_EVENT_TYPES: Final = ("ADDED", "MODIFIED", "DELETED", "BOOKMARK", "ERROR")


def supports_kind(kind: meta.GroupVersionKind) -> bool:
    """Whether objects of a kind have a protobuf form."""
    definition_name = schema.definition_of(kind)
    return definition_name is not None and protobuf_table.has_layout(definition_name)


# -- encoding


def encode(obj: meta.Object) -> bytes:
    """Encodes an object in its envelope. Raises: KeyError if its kind has no protobuf form."""
    group, _, version = str(obj["apiVersion"]).rpartition("/")
    kind = meta.GroupVersionKind(group, version, obj["kind"])
    return wrap_in_envelope(kind.api_version, kind.kind, encode_bare_message(obj, kind))


def encode_bare_message(obj: meta.Object, kind: meta.GroupVersionKind) -> bytes:
    """The object without an envelope, as lists hold it. Raises KeyError."""
    definition_name = schema.definition_of(kind)
    if definition_name is None:
        raise KeyError(kind)
    return protobuf_encoder.message_encoder(definition_name)(obj)


def wrap_in_envelope(api_version: str, kind: str, raw: bytes) -> bytes:
    return b"".join((envelope_head(api_version, kind, len(raw)), raw, ENVELOPE_TAIL))


def envelope_head(api_version: str, kind: str, size: int) -> bytes:
    """Returns the bytes before a message of `size` bytes. `ENVELOPE_TAIL` follows the message."""
    return envelope_type_prefix(api_version, kind) + protobuf_encoder.encode_length(size)


@lru_cache(256)
def envelope_type_prefix(api_version: str, kind: str) -> bytes:
    """The start of an envelope, up to the size of its message."""
    length_delimited = protobuf_encoder.encode_length_delimited
    type_meta = b"\x0a" + length_delimited(api_version.encode()) + b"\x12" + length_delimited(kind.encode())
    return MAGIC + b"\x0a" + length_delimited(type_meta) + b"\x12"


def list_message_parts(
    api_version: str, kind: str, metadata: meta.Object, items: Iterable[bytes]
) -> list[bytes]:
    """A list's parts, to be joined or written one after the other; items are bare messages."""
    metadata_tag, items_tag = b"\x0a", b"\x12"
    if api_version == "meta.k8s.io/v1beta1":  # numbered the other way round
        metadata_tag, items_tag = items_tag, metadata_tag
    messages = list(items)
    sizes = list(map(len, messages))
    # The items of a list have few distinct sizes, so no Python code runs for each item.
    prefixes = {size: items_tag + protobuf_encoder.encode_length(size) for size in set(sizes)}
    parts = [
        metadata_tag
        + protobuf_encoder.encode_length_delimited(
            protobuf_encoder.message_encoder(schema.LIST_META)(metadata)
        )
    ]
    parts += chain.from_iterable(zip(map(prefixes.__getitem__, sizes), messages, strict=True))
    envelope_prefix = envelope_head(api_version, kind, sum(map(len, parts)))
    return [envelope_prefix, *parts, ENVELOPE_TAIL]


_EVENT_PREFIXES: Final = {
    event_type: b"\x0a" + protobuf_encoder.encode_length_delimited(event_type.encode()) + b"\x12"
    for event_type in _EVENT_TYPES
}


def watch_frame_header(event_type: str, size: int) -> bytes:
    """Returns the start of a watch frame for an enveloped object of `size` bytes."""
    extension = b"\x0a" + protobuf_encoder.encode_length(size)
    prefix = _EVENT_PREFIXES[event_type] + protobuf_encoder.encode_length(len(extension) + size)
    return struct.pack(">I", len(prefix) + len(extension) + size) + prefix + extension


def encode_stored(obj: meta.Object) -> bytes | None:
    """The object as upstream's servers store it by default; None if that would lose something or the kind
    has no protobuf form."""
    group, _, version = str(obj["apiVersion"]).rpartition("/")
    kind = meta.GroupVersionKind(group, version, obj["kind"])
    definition_name = stored_definition(kind)
    if definition_name is None:
        return None
    body = {name: value for name, value in obj.items() if name not in ("kind", "apiVersion")}
    try:
        raw = protobuf_encoder.message_encoder(definition_name, strict=True)(body)
    except protobuf_encoder.MissingFieldNumber:
        return None
    return wrap_in_envelope(kind.api_version, kind.kind, raw)


# -- decoding


def decode(data: bytes, kind: meta.GroupVersionKind) -> meta.Object:
    """The object in a `runtime.Unknown` envelope; `kind` is what it has to be if it does not say.

    Raises: StatusError 400 for malformed bytes, 415 for kinds without a protobuf form here.
    """

    def find_definition(declared_gvk: meta.GroupVersionKind) -> str | None:
        # DeleteOptions exists in every group, including meta.k8s.io.
        is_delete_options = declared_gvk.kind == kind.kind == "DeleteOptions"
        return schema.definition_of(kind if is_delete_options else declared_gvk)

    obj = _decode_enveloped_object(data, kind, find_definition, protobuf_decoder.read_body)
    if len(data) > limits.NESTING_DEPTH:
        # The limits apply to the JSON form, in which lists, maps and embedded JSON add levels.
        nesting.check(msgspec.json.encode(obj))
    return obj


def decode_stored(data: bytes) -> meta.Object:
    """The object in a stored value, in the version that it is stored in. Raises: StatusError as `decode`."""
    return _decode_enveloped_object(
        data, meta.GroupVersionKind("", "v1", "Object"), stored_definition, _decode_stored_message
    )


def _decode_stored_message(definition_name: str, raw: bytes) -> Any:
    return protobuf_decoder.message_decoder(definition_name)(raw, 0, len(raw), 0)


@cache
def stored_kind(data: bytes) -> meta.GroupVersionKind:
    """Return the kind and version in a stored message's envelope, without decoding the object."""
    return _parse_envelope(data, meta.GroupVersionKind("", "", ""))[0]


def stored_definition(kind: meta.GroupVersionKind) -> str | None:
    """Returns a kind's definition. An unserved version uses another's, as field numbers are stable."""
    if kind == meta.GroupVersionKind("", "v1", "RangeAllocation"):
        return protobuf_table.RANGE_ALLOCATION
    definition_name = schema.definition_of(kind)
    if definition_name is None:
        served_resource = next(
            (
                resource
                for resource in scheme.RESOURCES
                if (resource.group, resource.kind) == (kind[0], kind[2])
            ),
            None,
        )
        if served_resource is not None:
            definition_name = schema.definition_of(
                meta.GroupVersionKind(served_resource.group, served_resource.version, served_resource.kind)
            )
    return (
        definition_name
        if definition_name is not None and protobuf_table.has_layout(definition_name)
        else None
    )


def _decode_enveloped_object(
    data: bytes,
    kind: meta.GroupVersionKind,
    find_definition: Callable[[meta.GroupVersionKind], str | None],
    read_value: Callable[[str, bytes], Any],
) -> meta.Object:
    if not data.startswith(MAGIC):
        raise errors.bad_request(
            "provided data does not appear to be a protobuf message, expected prefix k8s"
        )
    try:
        declared_gvk, raw = _parse_envelope(data, kind)
        definition_name = find_definition(declared_gvk)
        if definition_name is None or not protobuf_table.has_layout(definition_name):
            raise errors.unsupported_media_type(("application/json", "application/yaml"))
        obj = read_value(definition_name, raw)
    except RecursionError as error:
        raise nesting.too_deep_error() from error
    except (
        protobuf_decoder.Malformed,
        IndexError,
        struct.error,
        UnicodeDecodeError,
        ValueError,
        OverflowError,
        msgspec.DecodeError,
    ) as error:
        raise errors.bad_request(
            f"unable to decode {kind.kind} from protobuf: {str(error) or type(error).__name__}"
        ) from error
    return {"kind": declared_gvk.kind, "apiVersion": declared_gvk.api_version, **obj}


def _parse_envelope(data: bytes, kind: meta.GroupVersionKind) -> tuple[meta.GroupVersionKind, bytes]:
    raw, api_version, name = b"", "", ""
    for field_number, value in protobuf_decoder.iter_fields(data, len(MAGIC), len(data)):
        if field_number == 1 and isinstance(value, bytes):
            for subfield, text in protobuf_decoder.iter_fields(value, 0, len(value)):
                if subfield == 1 and isinstance(text, bytes):
                    api_version = text.decode()
                elif subfield == 2 and isinstance(text, bytes):
                    name = text.decode()
        elif field_number == 2 and isinstance(value, bytes):
            raw = value
        elif field_number == 3 and value:
            raise protobuf_decoder.Malformed("content encodings are not supported")
    if not api_version and not name:
        return kind, raw
    group, _, version = api_version.rpartition("/")
    return meta.GroupVersionKind(group, version, name), raw
