"""Renders objects, lists and watch events as protobuf.

Objects are encoded on demand. Reads share a size-limited cache, and an event keeps its encoding for all its
watchers.

Source: k8s.io/apimachinery/pkg/runtime/serializer/protobuf, k8s.io/apiserver/pkg/endpoints/handlers/watch.go.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import accumulate

from control_plane.api import protobuf, protobuf_encoder, protobuf_transcoder, schema
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints import encoded_cache, representations, responses
from control_plane.apiserver.storage.interface import Entry, Event

#: This kind stands in for PartialObjectMetadata, because metadata is field 1 in both.
_WITH_METADATA = "io.k8s.api.core.v1.ConfigMap"


class ProtobufRenderer(representations.Renderer):
    """The protobuf variant of ``Rendering``."""

    def _output_kind(self) -> GroupVersionKind:
        if self.response_format.transform:
            return GroupVersionKind("meta.k8s.io", self.response_format.version, "PartialObjectMetadata")
        return self.kind

    @cached_property
    def _transcoder(self) -> encoded_cache.Convert:
        if self.response_format.transform:
            return protobuf_transcoder.message_transcoder(_WITH_METADATA, "metadata")
        return protobuf_transcoder.message_transcoder(schema.definition_of(self.kind) or "")

    def _cached_message(self, entry: Entry) -> bytes:
        return encoded_cache.shared_cache.get(self._transcoder, entry)

    @cached_property
    def _envelope_prefix(self) -> bytes:
        kind = self._output_kind()
        return protobuf.envelope_type_prefix(kind.api_version, kind.kind)

    def _wrap_in_envelope(self, message: bytes) -> bytes:
        size = protobuf_encoder.encode_length(len(message))
        return b"".join((self._envelope_prefix, size, message, protobuf.ENVELOPE_TAIL))

    def render_object(self, reply: Entry | Object) -> bytes:
        if isinstance(reply, Entry):
            return self._wrap_in_envelope(self._cached_message(reply))
        if reply.get("kind") == "Status":
            return protobuf.encode(reply)
        if self.response_format.transform:
            return self._wrap_in_envelope(_partial_object_metadata(reply.get("metadata") or {}))
        return self._wrap_in_envelope(protobuf.encode_bare_message(reply, self.kind))

    async def encode_messages(self, entries: Sequence[Entry], user: str = "") -> list[bytes]:
        """The bare messages of a list, encoded in time slices. Large ones are encoded in a worker."""
        result: list[bytes] = []
        pacer, cache, convert = offloading.Pacer(), encoded_cache.shared_cache, self._transcoder
        for group, size in representations.batch_entries(entries):
            if size > responses.CHUNK_BYTES and None in cache.peek_all(convert, group):
                result += await offloading.offload(user, cache.get_all, convert, group)
            else:
                result += cache.get_all(convert, group)
            if pacer.is_pause_due:
                await pacer.pause()
        return result

    def render_list_chunks(self, messages: Sequence[bytes], metadata: Object) -> Iterator[bytes]:
        """The list of ``messages`` in pieces."""
        kind = self._output_kind()
        name = f"{kind.kind}List" if self.response_format.transform else self._resource.list_kind
        parts = protobuf.list_message_parts(kind.api_version, name, metadata, messages)
        offsets, start = [0, *accumulate(map(len, parts))], 0
        while start < len(parts):
            end = bisect_left(offsets, offsets[start] + responses.CHUNK_BYTES, start + 1)
            yield b"".join(parts[start:end])
            start = end

    # -- watches

    def _build_frame(self, event_type: str, envelope: bytes) -> bytes:
        return protobuf.watch_frame_header(event_type, len(envelope)) + envelope

    def initial_event_frame(self, entry: Entry, columns: bool) -> representations.Frame:
        message, envelope_tail = self._cached_message(entry), protobuf.ENVELOPE_TAIL
        envelope_head = self._envelope_prefix + protobuf_encoder.encode_length(len(message))
        return (
            protobuf.watch_frame_header("ADDED", len(envelope_head) + len(message) + len(envelope_tail))
            + envelope_head,
            message,
            envelope_tail,
        )

    def event_frame(self, event: Event, kind: str, columns: bool) -> representations.Frame:
        left_selection = kind == "DELETED" and event.type != "DELETED"
        key = (kind, left_selection, self.kind, self.response_format)
        frame = event.forms.get(key)
        if frame is None:
            entry = event.entry
            if left_selection and event.previous is not None:
                entry = representations.with_resource_version(event.previous, entry.revision)
            frame = event.forms[key] = self._build_frame(
                kind, self._wrap_in_envelope(self._uncached_message(entry))
            )
        return (frame,)

    def _uncached_message(self, entry: Entry) -> bytes:
        """Like ``_cached_message``, but does not add the result to the cache."""
        return encoded_cache.shared_cache.peek(self._transcoder, entry) or self._transcoder(entry.data)

    def bookmark_frame(self, revision: int, initial_end: bool) -> representations.Frame:
        metadata: Object = {"resourceVersion": str(revision)}
        if initial_end:
            metadata["annotations"] = {"k8s.io/initial-events-end": "true"}
        if self.response_format.transform:
            message = _partial_object_metadata(metadata)
        else:
            message = protobuf.encode_bare_message({"metadata": metadata}, self.kind)
        return (self._build_frame("BOOKMARK", self._wrap_in_envelope(message)),)

    def error_frame(self, status: Object) -> representations.Frame:
        return (self._build_frame("ERROR", protobuf.encode(status)),)


def _partial_object_metadata(metadata: Object) -> bytes:
    return b"\x0a" + protobuf_encoder.encode_length_delimited(
        protobuf_encoder.message_encoder(schema.OBJECT_META)(metadata)
    )
