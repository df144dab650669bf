"""Converts the JSON of a workload's pods to protobuf by filling in a template.

Replicas differ only in a few names, IDs, addresses and times. In one pod, these values are replaced with
markers of the same length, and the result is converted. That gives a JSON template and a protobuf template
with the same slots. If another pod's JSON equals the first with other values in its slots, then its message
is the second with those values. Such a pod is compared and copied, but never parsed.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, compress, repeat
from typing import Final

import msgspec

from control_plane.api import memo, protobuf_encoder, schema

#: Fewer pods than this are cheaper to convert one by one.
MIN_REPLICAS: Final = 8
#: Templates that may fit fewer pods than that before the remaining pods are left to the caller.
_MAX_WASTED_TEMPLATES: Final = 2
#: A template is filled for many pods without a pause. A typical pod has about 20 slots.
_MAX_SLOTS: Final = 128

#: The ends of the keys whose values are slots. They also match the annotations of CNI plugins.
_STRING_KEYS: Final = (b"uid", b"resourceVersion", b"nodeName", b'"ip', b"IP", b"IPs", b"ID")
_TIME_KEYS: Final = (b'"time', b'"creationTimestamp', b'"lastTransitionTime', b'"startTime', b'"startedAt')
#: Protobuf's own bytes never have this one twice in a row. As a length it is 127, which no slot has.
_MARKER: Final = b"\x7f"
_MARKER_TIME: Final = b"2987-06-05T04:32:19Z"
#: The first byte of its result is the tag, which is not part of a slot.
_encode_time_field: Final = protobuf_encoder.field_encoder(1, schema.Type("time", "v1.Time"), False)
_ENCODED_MARKER_TIME: Final = _encode_time_field(_MARKER_TIME.decode())[1:]


def _after_any_key(keys: Sequence[bytes]) -> bytes:
    return b"(?:%b)" % b"|".join(b'(?<=%b":")' % key for key in keys)


#: It starts with a literal and looks back for the key, which is several times faster to search for.
_SLOT: Final = re.compile(
    rb'":"(?<!value":")((?<="name":")[a-z0-9.-]{1,120}-[a-z0-9]{5}'
    rb'|(?=....-..-..T)%b(?P<time>[0-9T:-]{19}Z)|%b[^"\\]{2,126})"'
    % (_after_any_key(_TIME_KEYS), _after_any_key(_STRING_KEYS))
)
#: It matches only in a key. A string value may be next to an inlined field, which the conversion moves.
_MANAGED_FIELDS_ADDRESS: Final = re.compile(rb'ip\\":\\"([0-9a-f.:]{2,45})\\"}":')


class _Template:
    """Converts the pods whose JSON starts like `text`.

    Raises: ValueError if the slots cannot be traced through the conversion.
    """

    def __init__(self, text: bytes, convert: Callable[[bytes], bytes]) -> None:
        if _MARKER in text or _MARKER_TIME in text or b"u007" in text:
            raise ValueError("the pod may contain a marker")
        slots = [(*match.span(1), bool(match["time"])) for match in _SLOT.finditer(text)]
        if b'"f:podIPs"' in text:
            slots += [(*match.span(1), False) for match in _MANAGED_FIELDS_ADDRESS.finditer(text)]
            slots.sort()
        if not 0 < len(slots) <= _MAX_SLOTS:
            raise ValueError("the pod has no slots or too many")
        pieces, markers, layout, offset = [], [], "", 0
        for number, (start, end, is_time) in enumerate(slots):
            pieces.append(text[offset:start])
            markers.append(_MARKER_TIME if is_time else _string_marker(number, end - start))
            layout += f"{start - offset}x{end - start}s"
            offset = end
        self._slots = struct.Struct(layout)
        self._time_slots = [index for index, slot in enumerate(slots) if slot[2]]
        self._json_pieces = [*pieces, text[offset:]]
        (marked_text,) = _join_rows(self._json_pieces, list(zip(markers)))
        self._message_pieces = _split_at_markers(convert(marked_text), markers)

    def fill(self, pods: Sequence[bytes]) -> tuple[list[bool], list[bytes]]:
        """Returns whether each pod fits, and the messages of those that do.

        Raises: ValueError if a value cannot be copied into its slot.
        """
        size, read_slots = self._slots.size, self._slots.unpack_from
        rows = [read_slots(pod.ljust(size)) for pod in pods]
        columns = list(zip(*rows, strict=True))
        fits = list(map(bytes.startswith, pods, _join_rows(self._json_pieces, columns)))
        if not all(fits):
            columns = list(zip(*compress(rows, fits), strict=True))
        values = b"".join(chain.from_iterable(columns))
        if b'"' in values or b"\\" in values:
            raise ValueError("a value is not a plain string")
        for index in self._time_slots:
            columns[index] = tuple(map(_encode_time, columns[index]))
        return fits, list(_join_rows(self._message_pieces, columns))


def _string_marker(number: int, length: int) -> bytes:
    """A marker has its slot's number, so that a conversion which moves a field is noticed."""
    return (2 * _MARKER + b"%02x" % number).ljust(length, b"-")[:length]


def _split_at_markers(message: bytes, markers: Sequence[bytes]) -> list[bytes]:
    pieces, offset = [], 0
    for marker in markers:
        encoded_marker = _ENCODED_MARKER_TIME if marker == _MARKER_TIME else marker
        start = message.index(encoded_marker, offset)
        pieces.append(message[offset:start])
        offset = start + len(encoded_marker)
    return [*pieces, message[offset:]]


def _join_rows(pieces: Sequence[bytes], columns: Sequence[Sequence[bytes]]) -> Iterator[bytes]:
    """For each row of `columns`, joins the pieces with the row's values between them."""
    parts: list[Iterable[bytes]] = [()] * (len(pieces) + len(columns))
    parts[::2], parts[1::2] = map(repeat, pieces), columns
    return map(b"".join, zip(*parts, strict=False))


@memo.bounded_cache(1024)
def _encode_time(text: bytes) -> bytes:
    data = _encode_time_field(text.decode())[1:]
    if len(data) != len(_ENCODED_MARKER_TIME):
        raise ValueError("the time has another length")
    return data


def transcode_replicas(
    pods: dict[int, bytes], transcode: Callable[[bytes], bytes], *, metadata_only: bool
) -> Iterator[dict[int, bytes]]:
    """Yields what `transcode` would return for the pods that fit each template. Other pods are left out."""
    wasted_templates = 0
    while len(pods) >= MIN_REPLICAS and wasted_templates < _MAX_WASTED_TEMPLATES:
        texts = list(pods.values())
        try:
            if metadata_only:
                # If this key is not at the top level, then the text before it fails to decode.
                head = texts[0][: texts[0].index(b',"spec":')]
                template = _Template(head, lambda text: transcode(text + b"}"))
            else:
                template = _Template(texts[0], transcode)
            fits, messages = template.fill(texts)
        except (ValueError, msgspec.DecodeError):
            return
        results = dict(zip(compress(pods, fits), messages, strict=True))
        yield results
        wasted_templates += len(results) < MIN_REPLICAS
        pods = {index: pod for index, pod in pods.items() if index not in results}
