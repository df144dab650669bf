"""Assembles the OpenAPI v2 document from cached, encoded parts.

Every CRD change rebuilds the document, which would take seconds with hundreds of CRDs. Each CRD's part is
therefore kept compressed until that CRD changes.
"""

from collections.abc import Callable, Sequence
from typing import Literal, Protocol

from control_plane.api import codec, meta
from control_plane.apiserver import gzip_codec
from control_plane.apiserver.endpoints import openapi_protobuf

type Section = Literal["paths", "definitions"]


class DocumentEncoding(Protocol):
    """An encoding of the document."""

    def encode_entries(self, section: Section, values: meta.Object) -> bytes:
        """Encodes some entries of a section, so that several parts can be joined."""

    def join_document(
        self, top_level: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]
    ) -> bytes:
        """Joins the encoded parts with the document's remaining fields."""


class Json:
    """Encodes the document as JSON."""

    def encode_entries(self, section: Section, values: meta.Object) -> bytes:
        return codec.encode(values)[1:-1]

    def join_document(
        self, top_level: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]
    ) -> bytes:
        return b"".join(
            (
                codec.encode(top_level)[:-1],
                b',"paths":{',
                b",".join(filter(None, paths)),
                b'},"definitions":{',
                b",".join(filter(None, definitions)),
                b"}}",
            )
        )


class Protobuf:
    """Encodes the document as protobuf."""

    def encode_entries(self, section: Section, values: meta.Object) -> bytes:
        return openapi_protobuf.encode_entries(section, values)

    def join_document(
        self, top_level: meta.Object, paths: Sequence[bytes], definitions: Sequence[bytes]
    ) -> bytes:
        return openapi_protobuf.join_document(top_level, b"".join(paths), b"".join(definitions))


class Parts:
    """A thread-safe cache of encoded parts, keyed by their inputs. A race only builds a part twice."""

    def __init__(self, form: DocumentEncoding) -> None:
        self.encoding = form
        self._encoded_parts: dict[tuple[str, str], bytes] = {}

    def encode_section_parts(
        self, section: Section, makers: dict[str, Callable[[], meta.Object]]
    ) -> list[bytes]:
        """Returns a section's parts in order, and evicts those that are no longer needed."""
        parts, current_parts = [], {}
        for key, build in makers.items():
            cached_part = self._encoded_parts.get((section, key))
            if cached_part is None:
                encoded_part = self.encoding.encode_entries(section, build())
                cached_part = gzip_codec.compress(encoded_part)
            else:
                encoded_part = gzip_codec.decompress(cached_part)
            parts.append(encoded_part)
            current_parts[section, key] = cached_part
        other_sections = {
            key: encoded_part for key, encoded_part in self._encoded_parts.items() if key[0] != section
        }
        self._encoded_parts = other_sections | current_parts
        return parts
