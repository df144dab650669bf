"""Encodes objects for storage, and inserts the resourceVersion without decoding them.

Stored JSON starts with kind, apiVersion and metadata and has no resourceVersion, so one anchored match finds
where to insert it. For a 2.4 KB pod that takes 1 µs instead of 15 µs. Other layouts, such as upstream's
protobuf, are decoded and re-encoded once.

A trailing newline, which upstream also writes, marks a built-in object in canonical form. Earlier releases
kept empty values and wrote no newline, so their objects are normalized when read.

Source: k8s.io/apiserver/pkg/storage/etcd3 (PrepareObjectForStorage), pkg/storage/value (prefix transformers).
"""

import re
import zlib
from typing import Any

import msgspec

from control_plane.api import codec, errors, go_json, meta, projection, protobuf, schema, stored_versions
from control_plane.api.meta import Object
from control_plane.api.structured import fieldset

_HEAD = re.compile(
    rb'\{"(?:kind|apiVersion)":"[^"\\]*","(?:kind|apiVersion)":"[^"\\]*","metadata":\{(?:"resourceVersion":"(\d*)",?)?'
)
_UNSUPPORTED_PREFIXES = ((b"k8s:enc:", "is encrypted at rest; no encryption provider is configured"),)
#: Metadata fields that are never stored.
_NOT_STORED = ("resourceVersion", "selfLink")

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(dict[str, Any]).decode


class UnreadableValue(Exception):
    """A stored value that cannot become an object. ``key`` names it, ``reason`` tells why."""

    def __init__(self, key: str, reason: str) -> None:
        super().__init__(f"the value at {key} {reason}")
        self.key = key
        self.reason = reason


def encode(obj: Object) -> bytes:
    """Encodes an object as JSON without its resourceVersion. ``obj`` is not modified.

    Raises:
        KeyError: kind, apiVersion or metadata is missing.
    """
    metadata = obj["metadata"]
    if not metadata.keys().isdisjoint(_NOT_STORED):
        metadata = {name: item for name, item in metadata.items() if name not in _NOT_STORED}
    entries = metadata.get("managedFields")
    if entries and len(entries) == 1 and (fields := entries[0].get("fieldsV1")):
        # This is half of a new pod's JSON, and identical for all pods of a template.
        metadata = {
            **metadata,
            "managedFields": [{**entries[0], "fieldsV1": fieldset.with_cached_json(fields)}],
        }
    ordered_obj = {"kind": obj["kind"], "apiVersion": obj["apiVersion"], "metadata": metadata, **obj}
    ordered_obj["metadata"] = metadata
    text = _encode(ordered_obj)
    return go_json.escape_html(text) if obj["kind"] == "ControllerRevision" else text


def decode(key: str, value: bytes) -> Object:
    """The object in a value at rest.

    Raises:
        UnreadableValue: it is encrypted, or neither a JSON object nor a protobuf message of a known kind.
    """
    try:
        obj = protobuf.decode_stored(value) if value.startswith(protobuf.MAGIC) else _decode(value)
    except errors.StatusError as error:
        raise UnreadableValue(key, f"cannot be read as protobuf ({error.message})") from error
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        for prefix, reason in _UNSUPPORTED_PREFIXES:
            if value.startswith(prefix):
                raise UnreadableValue(key, reason) from error
        raise UnreadableValue(key, f"is not a JSON object ({error})") from error
    for field in ("kind", "apiVersion"):
        if not isinstance(obj.get(field), str):
            raise UnreadableValue(key, f"has no {field}")
    if not isinstance(obj.get("metadata"), dict):
        raise UnreadableValue(key, "has no metadata")
    return obj


def decode_partial(value: bytes, paths: tuple[str, ...]) -> Object | None:
    """The metadata and the fields at ``paths``, or None unless the value can be served as it is stored.

    This is the common case for the writes of other API servers and workers.
    """
    # Skipped strings are not checked for valid UTF-8.
    if not value.endswith(b"\n") or (head_match := _HEAD.match(value)) is None or not value.isascii():
        return None
    if b".k8s.io/v1beta1" in head_match[0]:  # `normalize_stored_object` may have to convert all of it
        return None
    try:
        obj = projection.projection_for_paths(paths).decode(value)
        return (
            obj
            if isinstance(obj.get("kind"), str) and obj["metadata"].keys().isdisjoint(_NOT_STORED)
            else None
        )
    except msgspec.DecodeError, AttributeError:
        return None


def mark_canonical(value: bytes) -> bytes:
    """Appends the newline that marks an encoded value as canonical."""
    return value + b"\n"


def normalize_stored_object(value: bytes, obj: Object) -> Object:
    """Normalizes an object from an earlier release or API version, or returns it unchanged."""
    if obj.get("apiVersion") in stored_versions.CONVERTED_VERSIONS:
        return stored_versions.to_v1(obj)
    if value.endswith(b"\n") or value.startswith(protobuf.MAGIC):
        return obj
    definition_name = protobuf.stored_definition(meta.gvk_of(obj))
    return codec.normalize_stored(obj, definition_name) if definition_name in schema.definitions() else obj


def to_protobuf(value: bytes) -> bytes:
    """A value made by ``encode``, as upstream's servers store built-in kinds by default; the same value
    for kinds (and fields) without a protobuf form."""
    return protobuf.encode_stored(_decode(value)) or value


def splice_resource_version(value: bytes, revision: int) -> bytes:
    """Inserts the resourceVersion into a value from ``encode``."""
    head_match = _HEAD.match(value)
    if head_match is None:
        raise ValueError("the value does not begin with kind, apiVersion and metadata")
    end = head_match.end()
    comma = b"" if value[end : end + 1] == b"}" else b","
    return b'%b"resourceVersion":"%d"%b%b' % (
        value[: _metadata_fields_offset(head_match)],
        revision,
        comma,
        value[end:],
    )


#: ``splice_resource_version`` also replaces an existing resourceVersion.
with_revision = splice_resource_version


def _metadata_fields_offset(head_match: re.Match[bytes]) -> int:
    """Where ``metadata``'s first field begins."""
    start = head_match.start(1)
    return head_match.end() if start < 0 else start - len(b'"resourceVersion":"')


def to_served_json(value: bytes, obj: Object, revision: int) -> bytes:
    """Returns the JSON to serve for a stored value and its decoded ``obj``."""
    if obj["metadata"].keys().isdisjoint(_NOT_STORED) and _HEAD.match(value) is not None:
        return splice_resource_version(value.rstrip(), revision)
    return splice_resource_version(encode(obj), revision)


def is_same_json(left: bytes, right: bytes) -> bool:
    """Whether two JSON texts from the same encoder are equal, ignoring key order."""
    if left == right:
        return True
    # A new timestamp or counter keeps the length, but rarely the sum of the bytes. Reordering keeps both.
    if len(left) != len(right) or _byte_sum(left) != _byte_sum(right):
        return False
    return bool(_decode(left) == _decode(right))


def _byte_sum(data: bytes) -> int:
    return zlib.adler32(data) & 0xFFFF
