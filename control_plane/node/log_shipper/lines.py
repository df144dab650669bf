"""Parses CRI container logs, which split long lines, and JSON audit logs.

Source: kubernetes pkg/kubelet/kuberuntime/logs (`<time> <stdout|stderr> <P|F>[:tags] <content>`).
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple, Protocol

from control_plane.node.log_shipper import records

LONGEST: Final = 256 << 10
"""The maximum record size in bytes, which is Loki's default limit. Longer lines are split."""
_STAGE: Final = re.compile(rb'"(?:stage|requestReceived)Timestamp":"([^"]+)"')


Place = tuple[int, int]
"""The number of a file, and an offset in it."""


class Line(NamedTuple):
    """A complete line. ``begin`` is the position of its first part."""

    time: int
    stream: str
    content: bytes
    begin: Place


class Reader(Protocol):
    """Assembles complete lines. ``waiting`` is the position where an unfinished line starts."""

    @property
    def waiting(self) -> Place | None: ...

    def feed(self, raw: bytes, place: Place) -> Line | None: ...

    def flush(self) -> list[Line]:
        """Returns the unfinished lines when no more input will come."""
        ...


class _Parts(NamedTuple):
    time: int
    begin: Place
    parts: list[bytes]
    size: int


class CriLines:
    """Joins the parts of long lines, separately for stdout and stderr."""

    def __init__(self) -> None:
        self._open: dict[str, _Parts] = {}

    @property
    def waiting(self) -> Place | None:
        return min((parts.begin for parts in self._open.values()), default=None)

    def feed(self, raw: bytes, place: Place) -> Line | None:
        """Parses a raw line. One that is not in CRI format is passed through, so that nothing is lost."""
        try:
            stamp, stream, tags, content = raw.split(b" ", 3)
            time, name = records.nanoseconds(stamp.decode("ascii")), stream.decode("ascii")
        except ValueError:
            return Line(0, "", raw, place)
        is_part = tags.split(b":", 1)[0] == b"P"
        before = self._open.pop(name, None)
        if before is None:
            if not is_part:
                return Line(time, name, content, place)
            before = _Parts(time, place, [], 0)
        before.parts.append(content)
        parts = before._replace(size=before.size + len(content))
        if not is_part or parts.size >= LONGEST:
            return Line(parts.time, name, b"".join(parts.parts), parts.begin)
        self._open[name] = parts
        return None

    def flush(self) -> list[Line]:
        left = [
            Line(one.time, name, b"".join(one.parts), one.begin) for name, one in sorted(self._open.items())
        ]
        self._open.clear()
        return left


class AuditLines:
    """Parses the API server's audit log, which has one event per line."""

    @property
    def waiting(self) -> Place | None:
        return None

    def feed(self, raw: bytes, place: Place) -> Line | None:
        found = _STAGE.search(raw)
        try:
            time = records.nanoseconds(found[1].decode("ascii")) if found else 0
        except ValueError:
            time = 0
        return Line(time, "", raw, place)

    def flush(self) -> list[Line]:
        return []
