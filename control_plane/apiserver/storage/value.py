"""Values at rest: JSON with the type first and no resourceVersion; and the same JSON with a revision spliced
in.

Objects are encoded as ``{"kind":…,"apiVersion":…,"metadata":{…}, …}``, so that ``metadata``'s opening brace
is found by one anchored match and the resourceVersion goes in (or is exchanged) by joining bytes, without
decoding. Values that other writers left mostly have that shape too; where they have not (upstream's API
server stores built-in kinds as protobuf unless told otherwise), they are decoded and encoded once.

Built-in objects are at rest as upstream's types write them. A line end tells so, which upstream's encoder
leaves as well. Older releases of this server kept empty values as they were sent and ended no line: what they
left is put right when it is read, so that it equals what says the same today.

Measured on a 2.4 KB pod: splice 1 µs, decode and encode 15 µs.

Source: k8s.io/apiserver/pkg/storage/etcd3 (PrepareObjectForStorage), pkg/storage/value (prefix transformers).
"""

from __future__ import annotations

import re
from typing import Any

import msgspec

from control_plane.api import codec, errors, go_json, meta, projection, protobuf, schema, stored_versions
from control_plane.api.meta import Object
from control_plane.api.structured import fieldset

_HEAD = re.compile(
    rb'\{"(?:kind|apiVersion)":"[^"\\]*","(?:kind|apiVersion)":"[^"\\]*","metadata":\{(?:"resourceVersion":"(\d*)",?)?'
)
_REFUSED = ((b"k8s:enc:", "is encrypted at rest; no encryption provider is configured"),)
#: Set by the store or kept by upstream for history only; never at rest.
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
    """The value at rest. ``obj`` is left as it is.

    Raises:
        KeyError: kind, apiVersion or metadata is missing.
    """
    metadata = obj["metadata"]
    if not metadata.keys().isdisjoint(_NOT_STORED):
        metadata = {name: item for name, item in metadata.items() if name not in _NOT_STORED}
    entries = metadata.get("managedFields")
    if entries and len(entries) == 1 and (fields := entries[0].get("fieldsV1")):
        # Half of a new pod's text, and the same for all of one template.
        metadata = {**metadata, "managedFields": [{**entries[0], "fieldsV1": fieldset.prewritten(fields)}]}
    ordered = {"kind": obj["kind"], "apiVersion": obj["apiVersion"], "metadata": metadata, **obj}
    ordered["metadata"] = metadata
    text = _encode(ordered)
    return go_json.escaped(text) if obj["kind"] == "ControllerRevision" else text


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
        for prefix, reason in _REFUSED:
            if value.startswith(prefix):
                raise UnreadableValue(key, reason) from error
        raise UnreadableValue(key, f"is not a JSON object ({error})") from error
    for field in ("kind", "apiVersion"):
        if not isinstance(obj.get(field), str):
            raise UnreadableValue(key, f"has no {field}")
    if not isinstance(obj.get("metadata"), dict):
        raise UnreadableValue(key, "has no metadata")
    return obj


def decode_partly(value: bytes, paths: tuple[str, ...]) -> Object | None:
    """The metadata and the fields at ``paths``, or None unless the value can be served as it is stored.

    This is the common case for the writes of other API servers and workers.
    """
    # Skipped strings are not checked for valid UTF-8.
    if not value.endswith(b"\n") or (head := _HEAD.match(value)) is None or not value.isascii():
        return None
    if b".k8s.io/v1beta1" in head[0]:  # `renewed` may have to convert all of it
        return None
    try:
        obj = projection.of(paths).decode(value)
        return (
            obj
            if isinstance(obj.get("kind"), str) and obj["metadata"].keys().isdisjoint(_NOT_STORED)
            else None
        )
    except (msgspec.DecodeError, AttributeError):
        return None


def at_rest(value: bytes) -> bytes:
    """What ``encode`` made, marked as written by today's types."""
    return value + b"\n"


def renewed(value: bytes, obj: Object) -> Object:
    """The object of a value at rest as today's types write it: the very same one where nothing is to be
    done."""
    if obj.get("apiVersion") in stored_versions.CONVERTED:
        return stored_versions.to_v1(obj)
    if value.endswith(b"\n") or value.startswith(protobuf.MAGIC):
        return obj
    definition = protobuf.stored_definition(meta.gvk_of(obj))
    return codec.as_written(obj, definition) if definition in schema.definitions() else obj


def to_protobuf(value: bytes) -> bytes:
    """A value made by ``encode``, as upstream's servers store built-in kinds by default; the same value
    for kinds (and fields) without a protobuf form."""
    return protobuf.encode_stored(_decode(value)) or value


def splice(value: bytes, revision: int) -> bytes:
    """``value`` (as ``encode`` made it) with its resourceVersion."""
    head = _HEAD.match(value)
    if head is None:
        raise ValueError("the value does not begin with kind, apiVersion and metadata")
    end = head.end()
    comma = b"" if value[end : end + 1] == b"}" else b","
    return b'%b"resourceVersion":"%d"%b%b' % (value[: _cut(head)], revision, comma, value[end:])


#: Exchanging the resourceVersion of ready JSON is the same operation: the match swallows the one that is
#: there.
with_revision = splice


def _cut(head: re.Match[bytes]) -> int:
    """Where ``metadata``'s first field begins."""
    start = head.start(1)
    return head.end() if start < 0 else start - len(b'"resourceVersion":"')


def ready(value: bytes, obj: Object, revision: int) -> bytes:
    """Ready JSON of a value that ``decode`` has read as ``obj``, whoever wrote it."""
    if obj["metadata"].keys().isdisjoint(_NOT_STORED) and _HEAD.match(value) is not None:
        return splice(value.rstrip(), revision)
    return splice(encode(obj), revision)


def same(one: bytes, other: bytes) -> bool:
    """Whether two ready JSON texts of the same encoder say the same, whatever the order of their keys."""
    return one == other or (len(one) == len(other) and bool(_decode(one) == _decode(other)))
