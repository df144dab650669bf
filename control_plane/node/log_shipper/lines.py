"""Parses container logs in the CRI's or Docker's format, which split long lines, and JSON audit logs.

Source: kubernetes pkg/kubelet/kuberuntime/logs (`<time> <stdout|stderr> <P|F>[:tags] <content>`).
"""

import json
import re
from typing import Final, NamedTuple, Protocol

from control_plane.node.log_shipper import records

MAX_LINE_BYTES: Final = 256 << 10
"""The maximum record size in bytes, which is Loki's default limit. Longer lines are split."""
DOCKER_PREFIXES: Final = (b'{"log":', b'{"stream":')
_STAGE: Final = re.compile(rb'"(?:stage|requestReceived)Timestamp":"([^"]+)"')


type LogPosition = tuple[int, int]
"""The number of a file, and an offset in it."""


def character_boundary(data: bytes, end: int) -> int:
    """Returns ``end``, or the start of the UTF-8 character that a cut at ``end`` would break."""
    for start in range(end - 1, max(end - 4, -1), -1):
        if data[start] >= 0xC0:
            length = 2 + (data[start] >= 0xE0) + (data[start] >= 0xF0)
            return start if start + length > end else end
    return end


def split(record: records.Record) -> list[records.Record]:
    """Cuts a record between characters into pieces of at most ``MAX_LINE_BYTES``."""
    if len(record.text) <= MAX_LINE_BYTES // 4:
        return [record]
    data, start = record.text.encode(), 0
    pieces: list[records.Record] = []
    while start < len(data):
        end = character_boundary(data, min(start + MAX_LINE_BYTES, len(data)))
        # Backends would discard pieces with the same key, or with the same time and text.
        key = f"{record.key}+{len(pieces)}" if pieces else record.key
        pieces.append(record._replace(time=record.time + len(pieces), text=data[start:end].decode(), key=key))
        start = end
    return pieces


class Line(NamedTuple):
    """A complete line. ``begin`` is the position of its first part."""

    time: int
    stream: str
    content: bytes
    begin: LogPosition


class Reader(Protocol):
    """Assembles complete lines. ``partial_line_start`` is the position where an unfinished line starts."""

    @property
    def partial_line_start(self) -> LogPosition | None: ...

    def feed(self, raw: bytes, place: LogPosition) -> Line | None: ...

    def flush(self) -> list[Line]:
        """Returns the unfinished lines when no more input will come."""
        ...


class _Parts(NamedTuple):
    time: int
    begin: LogPosition
    parts: list[bytes]
    size: int


def _parse_cri_record(raw: bytes) -> tuple[int, str, bool, bytes]:
    """Returns the time, the stream, whether the line continues, and the content. Raises: ValueError."""
    timestamp, stream, tags, content = raw.split(b" ", 3)
    timestamp_ns = records.parse_rfc3339_nanos(timestamp.decode("ascii"))
    return timestamp_ns, stream.decode("ascii"), tags.split(b":", 1)[0] == b"P", content


def _parse_docker_record(raw: bytes) -> tuple[int, str, bool, bytes]:
    """Like ``_parse_cri_record``, for Docker's json-file driver."""
    try:
        record = json.loads(raw.decode(errors="replace"))
        content = record.get("log", "").encode(errors="replace")
        timestamp_ns = records.parse_rfc3339_nanos(str(record["time"]))
        return timestamp_ns, str(record["stream"]), not content.endswith(b"\n"), content.removesuffix(b"\n")
    except (KeyError, AttributeError, RecursionError) as error:
        raise ValueError("not a record of Docker") from error


class CriLines:
    """Joins the parts of long lines, separately for stdout and stderr."""

    def __init__(self) -> None:
        self._partial_lines: dict[str, _Parts] = {}

    @property
    def partial_line_start(self) -> LogPosition | None:
        return min((parts.begin for parts in self._partial_lines.values()), default=None)

    def feed(self, raw: bytes, place: LogPosition) -> Line | None:
        """Parses a raw line. One in an unknown format is passed through, so that nothing is lost."""
        try:
            parse = _parse_docker_record if raw.startswith(DOCKER_PREFIXES) else _parse_cri_record
            timestamp_ns, name, is_partial, content = parse(raw)
        except ValueError:
            return Line(0, "", raw, place)
        partial_line = self._partial_lines.pop(name, None)
        if partial_line is None:
            if not is_partial:
                return Line(timestamp_ns, name, content, place)
            partial_line = _Parts(timestamp_ns, place, [], 0)
        partial_line.parts.append(content)
        parts = partial_line._replace(size=partial_line.size + len(content))
        if not is_partial:
            return Line(parts.time, name, b"".join(parts.parts), parts.begin)
        # A line's position identifies it, so the rest of a character cannot start where the line did.
        if parts.size >= MAX_LINE_BYTES and parts.begin != place:
            data = b"".join(parts.parts)
            end = character_boundary(data, len(data))
            if end < len(data):
                self._partial_lines[name] = _Parts(timestamp_ns, place, [data[end:]], len(data) - end)
            return Line(parts.time, name, data[:end], parts.begin)
        self._partial_lines[name] = parts
        return None

    def flush(self) -> list[Line]:
        unfinished_lines = [
            Line(partial_line.time, name, b"".join(partial_line.parts), partial_line.begin)
            for name, partial_line in sorted(self._partial_lines.items())
        ]
        self._partial_lines.clear()
        return unfinished_lines


class AuditLines:
    """Parses the API server's audit log, which has one event per line."""

    @property
    def partial_line_start(self) -> LogPosition | None:
        return None

    def feed(self, raw: bytes, place: LogPosition) -> Line | None:
        match = _STAGE.search(raw)
        try:
            timestamp_ns = records.parse_rfc3339_nanos(match[1].decode("ascii")) if match else 0
        except ValueError:
            timestamp_ns = 0
        return Line(timestamp_ns, "", raw, place)

    def flush(self) -> list[Line]:
        return []
