"""Version 2 of the OpenAPI document, put together out of encoded parts.

It holds everything that is served, and is made anew whenever a definition comes, changes or goes: with some
hundred definitions that takes seconds. So the part of each definition is kept, compressed, until the
definition changes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Literal, Protocol

from control_plane.api import codec, meta
from control_plane.apiserver import compression
from control_plane.apiserver.endpoints import openapi_protobuf

Section = Literal["paths", "definitions"]


class Form(Protocol):
    """A way to write the document."""

    def entries(self, section: Section, values: meta.Object) -> bytes:
        """Named values of a section; several such parts may follow each other in it."""

    def document(self, rest: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]) -> bytes:
        """``rest``: all that is not in parts."""


class Json:
    def entries(self, section: Section, values: meta.Object) -> bytes:
        return codec.encode(values)[1:-1]

    def document(self, rest: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]) -> bytes:
        return b"".join(
            (
                codec.encode(rest)[:-1],
                b',"paths":{',
                b",".join(filter(None, paths)),
                b'},"definitions":{',
                b",".join(filter(None, definitions)),
                b"}}",
            )
        )


class Protobuf:
    def entries(self, section: Section, values: meta.Object) -> bytes:
        return openapi_protobuf.entries(section, values)

    def document(self, rest: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]) -> bytes:
        return openapi_protobuf.join(rest, b"".join(paths), b"".join(definitions))


class Parts:
    """Encoded parts by section and by a key that changes with what they are made of. Safe to use in several
    threads: at worst something is made twice."""

    def __init__(self, form: Form) -> None:
        self.form = form
        self._kept: dict[tuple[str, str], bytes] = {}

    def collect(self, section: Section, makers: dict[str, Callable[[], meta.Object]]) -> list[bytes]:
        """All of a section, in order. What is no longer asked for is forgotten."""
        parts, kept = [], {}
        for key, make in makers.items():
            packed = self._kept.get((section, key))
            if packed is None:
                part = self.form.entries(section, make())
                packed = compression.compress(part)
            else:
                part = compression.decompress(packed)
            parts.append(part)
            kept[section, key] = packed
        others = {key: packed for key, packed in self._kept.items() if key[0] != section}
        self._kept = others | kept
        return parts
