"""Pod specs that were looked at before.

Nearly every pod is made from a template, and so equals another one in all but the random name that the
volume of its token gets. What a pure check has found in order once needs no second look: writing a spec as
text costs a tenth of going through it.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from control_plane.api import memo
from control_plane.api.meta import Object

_TOKEN_VOLUME: Final = re.compile("kube-api-access-[a-z0-9]{5}")
_MOST: Final = 8192
_encode: Final = msgspec.json.Encoder().encode
_last: tuple[Object, bytes] = {}, b""


def mark(spec: Object, *more: object) -> int:
    """A number for what a check looks at: the spec, whatever its token's volume is called, and ``more``."""
    global _last
    text = _encode(spec)
    volumes = spec.get("volumes")
    if volumes:
        name = volumes[-1].get("name") or ""
        if _TOKEN_VOLUME.fullmatch(name):
            # JSON holds no bare control characters, so that no other text becomes the same.
            text = text.replace(name.encode(), b"\0")
    _last = spec, text
    return hash((text, *more))


def mark_again(spec: Object, *more: object) -> int:
    """``mark``, for a spec that has not been changed since it got one."""
    marked, text = _last
    return hash((text, *more)) if marked is spec else mark(spec, *more)


class Sound:
    """The marks of what one check had nothing against."""

    def __init__(self) -> None:
        self._marks: set[int] = set()
        memo.register(self)

    def cache_clear(self) -> None:
        self._marks.clear()

    def __contains__(self, found: int) -> bool:
        return found in self._marks

    def add(self, found: int) -> None:
        if len(self._marks) >= _MOST:
            self._marks.clear()
        self._marks.add(found)
