"""Assembles the OpenAPI v2 document from cached, encoded parts.

Every CRD change rebuilds the document, which would take seconds with hundreds of CRDs. Each CRD's part is
therefore kept compressed until that CRD changes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Literal, Protocol

from control_plane.api import codec, meta
from control_plane.apiserver import gzip_codec
from control_plane.apiserver.endpoints import openapi_protobuf

Section = Literal["paths", "definitions"]


class Form(Protocol):
    """An encoding of the document."""

    def entries(self, section: Section, values: meta.Object) -> bytes:
        """Encodes some entries of a section, so that several parts can be joined."""

    def document(self, rest: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]) -> bytes:
        """Joins the encoded parts with the document's remaining fields."""


class Json:
    """Encodes the document as JSON."""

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
    """Encodes the document as protobuf."""

    def entries(self, section: Section, values: meta.Object) -> bytes:
        return openapi_protobuf.entries(section, values)

    def document(self, rest: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]) -> bytes:
        return openapi_protobuf.join(rest, b"".join(paths), b"".join(definitions))


class Parts:
    """A thread-safe cache of encoded parts, keyed by their inputs. A race only builds a part twice."""

    def __init__(self, form: Form) -> None:
        self.form = form
        self._kept: dict[tuple[str, str], bytes] = {}

    def collect(self, section: Section, makers: dict[str, Callable[[], meta.Object]]) -> list[bytes]:
        """Returns a section's parts in order, and evicts those that are no longer needed."""
        parts, kept = [], {}
        for key, make in makers.items():
            packed = self._kept.get((section, key))
            if packed is None:
                part = self.form.entries(section, make())
                packed = gzip_codec.compress(part)
            else:
                part = gzip_codec.decompress(packed)
            parts.append(part)
            kept[section, key] = packed
        others = {key: packed for key, packed in self._kept.items() if key[0] != section}
        self._kept = others | kept
        return parts
