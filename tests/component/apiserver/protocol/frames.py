"""Reads watch events in each of their encodings."""

import json
import struct
from typing import Any

from control_plane.api import protobuf, protobuf_decoder
from control_plane.api.meta import GroupVersionKind

PROTOBUF = "application/vnd.kubernetes.protobuf"
PARTIAL = "as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_METADATA = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"


def read_json_event(response: Any) -> tuple[str, dict[str, Any]] | None:
    """The next line; None at the end."""
    line = response.readline()
    if not line:
        return None
    event = json.loads(line)
    return event["type"], event["object"]


def read_protobuf_event(response: Any) -> tuple[str, dict[str, Any]] | None:
    """Reads the next frame (a length, then a WatchEvent with an enveloped object), or None at EOF."""
    head = response.read(4)
    if len(head) < 4:
        return None
    (size,) = struct.unpack(">I", head)
    return decode_watch_event(response.read(size))


def decode_watch_event(data: bytes) -> tuple[str, dict[str, Any]]:
    parts = dict(protobuf_decoder.read_fields(data, 0, len(data)))
    extension = parts[2]
    assert isinstance(extension, bytes) and isinstance(parts[1], bytes)
    ((_, enveloped),) = protobuf_decoder.read_fields(extension, 0, len(extension))
    assert isinstance(enveloped, bytes) and enveloped.startswith(b"k8s\x00")
    return parts[1].decode(), decode(enveloped)


def decode(enveloped: bytes) -> dict[str, Any]:
    fields = dict(protobuf_decoder.read_fields(enveloped, 4, len(enveloped)))
    assert isinstance(fields[1], bytes) and isinstance(fields[2], bytes)
    kind = dict(protobuf_decoder.read_fields(fields[1], 0, len(fields[1])))
    if kind[2] == b"PartialObjectMetadata":
        ((_, metadata),) = protobuf_decoder.read_fields(fields[2], 0, len(fields[2]))
        assert isinstance(metadata, bytes)
        decode_message = protobuf_decoder.message_decoder(_METADATA)
        return {"kind": "PartialObjectMetadata", "metadata": decode_message(metadata, 0, len(metadata), 0)}
    return protobuf.decode(enveloped, GroupVersionKind("", "v1", "ConfigMap"))
