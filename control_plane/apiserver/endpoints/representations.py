"""Objects in the form the client asked for: as stored, metadata only, or rows of a table.

Source: k8s.io/apiserver/pkg/endpoints/handlers/response.go.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import cached_property

import msgspec

from control_plane.api import projection, schema, scheme
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints import encoded_cache, negotiation, pretty_output, responses, table
from control_plane.apiserver.endpoints.negotiation import ResponseFormat
from control_plane.apiserver.registry.catalog import Columns
from control_plane.apiserver.storage.interface import Entry, Event

#: A watch event in parts, so that the stored bytes in it are copied only into the write itself.
type Frame = tuple[bytes, ...]
_EVENT_PREFIXES = {
    kind: b'{"type":"%s","object":' % kind.encode()
    for kind in ("ADDED", "MODIFIED", "DELETED", "BOOKMARK", "ERROR")
}
_TAIL = b"}\n"
#: For objects of at least this many bytes, the part that a table or metadata list needs is cached.
_MIN_REDUCE_BYTES = 16 << 10
_PARTIAL = b'{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/%b","metadata":%b}'
_TYPE_META_FIELDS = ("kind", "apiVersion")


class _MetadataOnly(msgspec.Struct):
    metadata: msgspec.Raw = msgspec.Raw(b"{}")


_metadata = msgspec.json.Decoder(_MetadataOnly)
_encode = msgspec.json.Encoder().encode


def _partial_object_metadata(data: bytes, version: str) -> bytes:
    return _PARTIAL % (version.encode(), _metadata.decode(data).metadata)


class ListLayout(msgspec.Struct, frozen=True):
    """The parts of a list in JSON, pretty JSON or YAML.

    ``head`` is the list without ``field``, which holds the items. ``render`` returns the compact JSON of some
    items, each without ``opening``. ``none`` is the value of ``field`` in an empty list.
    """

    form: ResponseFormat
    head: Object
    field: str
    render: Callable[[Sequence[Entry]], Sequence[bytes | memoryview]]
    none: bytes = b"[]"
    opening: bytes = b""

    def render_empty(self) -> bytes:
        data = b'%b,"%b":%b}' % (_encode(self.head)[:-1], self.field.encode(), self.none)
        if self.form.media == negotiation.YAML:
            return pretty_output.to_yaml(data)
        return pretty_output.to_pretty_json(data) if self.form.pretty else data + b"\n"

    def delimiters(self) -> tuple[bytes, bytes, bytes]:
        """What comes before, between and after the groups of items."""
        if self.form.media == negotiation.YAML:
            opening_bytes, closing_bytes = pretty_output.yaml_list_delimiters(self.head, self.field)
            return opening_bytes, b"", closing_bytes
        if self.form.pretty:
            opening_bytes, closing_bytes = pretty_output.pretty_json_list_delimiters(self.head, self.field)
            return opening_bytes, b",\n", closing_bytes
        return b'%b,"%b":[' % (_encode(self.head)[:-1], self.field.encode()), b",", b"]}\n"

    def render_items(self, lead: bytes, group: Sequence[Entry]) -> bytes:
        """Renders a group of items, prefixed with ``lead``."""
        first_chunk, *remaining_chunks = self.render(group)
        separator = b"," + self.opening
        if self.form.media != negotiation.YAML and not self.form.pretty:
            # A piece is large, so it is copied only once.
            return separator.join((b"".join((lead, self.opening, first_chunk)), *remaining_chunks))
        convert = (
            pretty_output.to_yaml_list_items
            if self.form.media == negotiation.YAML
            else pretty_output.to_pretty_json_items
        )
        return lead + convert(separator.join((self.opening + first_chunk, *remaining_chunks)))


def batch_entries(entries: Sequence[Entry]) -> Iterator[tuple[Sequence[Entry], int]]:
    """Consecutive entries with their size in bytes. Only a single entry can be larger than a piece."""
    start = size = 0
    for index, entry in enumerate(entries):
        length = len(entry.data)
        if size and (size + length > responses.CHUNK_BYTES or index - start == responses.ENTRIES_PER_BATCH):
            yield entries[start:index], size
            start, size = index, 0
        size += length
    if size:
        yield entries[start:], size


class Renderer:
    """Renders the objects of one kind in one negotiated format."""

    def __init__(
        self,
        kind: GroupVersionKind,
        resource: scheme.Resource,
        form: ResponseFormat,
        columns: Columns | None = None,
    ) -> None:
        self.kind = kind
        self._printer_columns = columns if kind.kind == resource.kind else None
        self.response_format = form
        # A subresource such as Scale uses its own kind's printer.
        self._resource = msgspec.structs.replace(resource, group=kind.group, kind=kind.kind)

    def render_object(self, reply: Entry | Object) -> bytes:
        """Renders a single object as JSON. A Status is never transformed."""
        data = reply.data if isinstance(reply, Entry) else _encode(reply)
        if not self.response_format.transform or (
            not isinstance(reply, Entry) and reply.get("kind") == "Status"
        ):
            return data
        if self.response_format.transform == "Table":
            return _encode(
                self._build_table([self._decode_for_row(reply) if isinstance(reply, Entry) else reply], None)
            )
        return _partial_object_metadata(data, self.response_format.version)

    @cached_property
    def _required_fields(self) -> tuple[str, ...] | None:
        """The fields outside the metadata that this form needs, or None if it may need all."""
        if self.response_format.transform != "Table":
            return () if self.response_format.transform else None
        if self.response_format.include == "Object":
            return None
        return (self._printer_columns or table.printer_of(self.kind.group, self.kind.kind)).reads

    @cached_property
    def _field_projection(self) -> projection.Projection | None:
        if self._required_fields is not None:
            return projection.projection_for_paths(self._required_fields)
        definition_name = schema.definition_of(self.kind)
        if (
            definition_name is None
            or self._printer_columns is not None
            or self.response_format.include == "Object"
        ):
            return None
        return projection.projection_for_paths(
            tuple(name for name in schema.fields_of_definition(definition_name) if name != "metadata")
        )

    def _decode_for_row(self, entry: Entry) -> Object:
        """As much of the object as its table row needs."""
        return self._field_projection.decode(entry.data) if self._field_projection else entry.decode()

    async def project_large_entries(self, entries: Sequence[Entry], user: str) -> Sequence[Entry]:
        """Replaces large objects with the part that this form needs, so that they are scanned only once."""
        if self._required_fields is None:
            return entries
        project_json, result, pacer = (
            projection.projection_for_paths(self._required_fields).project_json,
            [*entries],
            offloading.Pacer(),
        )
        for index, entry in enumerate(entries):
            if len(entry.data) < _MIN_REDUCE_BYTES:
                continue
            data = encoded_cache.shared_cache.peek(project_json, entry)
            if data is None:
                shortened = projection.elide_long_strings(entry.data)
                if len(shortened) > responses.CHUNK_BYTES:
                    data = await offloading.offload(user, encoded_cache.shared_cache.get, project_json, entry)
                else:
                    data = project_json(entry.data, shortened)
                    encoded_cache.shared_cache.put(project_json, entry, data)
            result[index] = msgspec.structs.replace(entry, data=data)
            if pacer.is_pause_due:
                await pacer.pause()
        return result

    def _build_table(self, objects: list[Object], metadata: Object | None) -> Object:
        return table.to_table(
            self._resource,
            objects,
            list_meta=metadata,
            include_object=self.response_format.include,
            version=self.response_format.version,
            now=datetime.now(UTC),
            columns=self._printer_columns,
        )

    @property
    def _empty_rows_json(self) -> bytes:
        """The ``rows`` of an empty table. Upstream sends null for kinds without a printer."""
        no_printer = self._printer_columns is None and not table.has_printer(
            self._resource.group, self._resource.kind
        )
        return b"null" if no_printer else b"[]"

    def _render_rows(self, entries: Sequence[Entry]) -> memoryview:
        return memoryview(
            _encode(self._build_table([self._decode_for_row(entry) for entry in entries], {})["rows"])
        )[1:-1]

    def list_layout(self, metadata: Object) -> ListLayout:
        """How a list with this metadata is written."""
        response_format = self.response_format
        if response_format.transform == "Table":
            header_fields = {
                key: value for key, value in self._build_table([], metadata).items() if key != "rows"
            }
            return ListLayout(
                response_format,
                header_fields,
                "rows",
                lambda group: (self._render_rows(group),),
                self._empty_rows_json,
            )
        if response_format.transform:
            header_fields = {
                "kind": "PartialObjectMetadataList",
                "apiVersion": f"meta.k8s.io/{response_format.version}",
                "metadata": metadata,
            }
            return ListLayout(response_format, header_fields, "items", self._render_partial_metadata, b"null")
        header_fields = {
            "kind": self._resource.list_kind,
            "apiVersion": self.kind.api_version,
            "metadata": metadata,
        }
        if self._printer_columns is not None:  # Custom resources keep their kind in list items.
            header_fields["metadata"] = {"continue": "", **metadata}
            return ListLayout(
                response_format, header_fields, "items", lambda group: [item.data for item in group]
            )
        type_meta_prefix = b'{"kind":"%b","apiVersion":"%b",' % (
            self.kind.kind.encode(),
            self.kind.api_version.encode(),
        )
        return ListLayout(
            response_format,
            header_fields,
            "items",
            lambda group: _strip_type_meta(group, type_meta_prefix),
            opening=b"{",
        )

    def _render_partial_metadata(self, entries: Sequence[Entry]) -> Sequence[bytes]:
        return [_partial_object_metadata(entry.data, self.response_format.version) for entry in entries]

    def list(self, entries: Sequence[Entry], metadata: Object) -> Iterator[bytes]:
        """The pieces of a list in the form of this rendering."""
        layout = self.list_layout(metadata)
        if not entries:
            yield layout.render_empty()
            return
        opening_bytes, separator, closing_bytes = layout.delimiters()
        for index, (group, _) in enumerate(batch_entries(entries)):
            yield layout.render_items(separator if index else opening_bytes, group)
        yield closing_bytes

    # -- watches

    def initial_event_frame(self, entry: Entry, columns: bool) -> Frame:
        """The frame of an initial object. ``columns``: the first table of a watch names its columns."""
        return (_EVENT_PREFIXES["ADDED"], self._render_watch_object(entry, columns), _TAIL)

    def event_frame(self, event: Event, kind: str, columns: bool) -> Frame:
        """Renders a watch event as type ``kind``. Conversions are shared by all watchers of a format."""
        left_selection = kind == "DELETED" and event.type != "DELETED"
        if not self.response_format.transform and not left_selection:
            return (_EVENT_PREFIXES[kind], event.entry.data, _TAIL)
        key = (left_selection, self.kind, self.response_format, columns)
        data = event.forms.get(key)
        if data is None:
            entry = event.entry
            if left_selection and event.previous is not None:
                # The object no longer matches the selector. Send its last matching state with this event's
                # revision.
                entry = with_resource_version(event.previous, entry.revision)
            data = event.forms[key] = self._render_watch_object(entry, columns)
        return (_EVENT_PREFIXES[kind], data, _TAIL)

    def _render_watch_object(self, entry: Entry, include_columns: bool) -> bytes:
        if not self.response_format.transform:
            return entry.data
        if self.response_format.transform == "Table":
            row_table = self._build_table(
                [self._decode_for_row(entry)], {"resourceVersion": str(entry.revision)}
            )
            if not include_columns:
                row_table["columnDefinitions"] = None
            return _encode(row_table)
        return _partial_object_metadata(entry.data, self.response_format.version)

    def bookmark_frame(self, revision: int, initial_end: bool) -> Frame:
        metadata: Object = {"resourceVersion": str(revision)}
        if initial_end:
            metadata["annotations"] = {"k8s.io/initial-events-end": "true"}
        if self.response_format.transform == "Table":
            # A table's own metadata has no annotations: its one row carries them.
            obj: Object = self._build_table([], {"resourceVersion": str(revision)})
            obj["columnDefinitions"] = None
            if initial_end:
                partial_object = {
                    "kind": "PartialObjectMetadata",
                    "apiVersion": f"meta.k8s.io/{self.response_format.version}",
                    "metadata": metadata,
                }
                obj["rows"] = [{"cells": [], "object": partial_object}]
        elif self.response_format.transform:
            obj = {
                "kind": "PartialObjectMetadata",
                "apiVersion": f"meta.k8s.io/{self.response_format.version}",
                "metadata": metadata,
            }
        else:
            obj = {"kind": self.kind.kind, "apiVersion": self.kind.api_version, "metadata": metadata}
        return (_EVENT_PREFIXES["BOOKMARK"], _encode(obj), _TAIL)

    def error_frame(self, status: Object) -> Frame:
        return (_EVENT_PREFIXES["ERROR"], _encode(status), _TAIL)


def with_resource_version(entry: Entry, revision: int) -> Entry:
    obj = entry.decode()
    obj["metadata"] = {**(obj.get("metadata") or {}), "resourceVersion": str(revision)}
    return msgspec.structs.replace(entry, revision=revision, data=_encode(obj))


def _strip_type_meta(entries: Sequence[Entry], type_meta_prefix: bytes) -> list[bytes | memoryview]:
    """The JSON of built-in objects without their leading ``kind``, which the list has already named."""
    size = len(type_meta_prefix)
    return [
        memoryview(item.data)[size:]
        if item.data.startswith(type_meta_prefix)
        else _strip_type_meta_slow(item)
        for item in entries
    ]


def _strip_type_meta_slow(entry: Entry) -> bytes:
    """The slow path of ``_strip_type_meta``, for objects stored with another field order."""
    return _encode({name: value for name, value in entry.decode().items() if name not in _TYPE_META_FIELDS})[
        1:
    ]
