"""Objects in the form the client asked for: as stored, metadata only, or rows of a table.

Source: k8s.io/apiserver/pkg/endpoints/handlers/response.go.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime

import msgspec

from control_plane.api import scheme
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.endpoints import responses, table
from control_plane.apiserver.endpoints.negotiation import Form
from control_plane.apiserver.registry.catalog import Columns
from control_plane.apiserver.storage.interface import Entry, Event

#: A watch event in parts, so that the stored bytes in it are copied only into the write itself.
Frame = tuple[bytes, ...]
_LEADS = {
    kind: b'{"type":"%s","object":' % kind.encode()
    for kind in ("ADDED", "MODIFIED", "DELETED", "BOOKMARK", "ERROR")
}
_TAIL = b"}\n"
_KIND = ("kind", "apiVersion")


class _MetadataOnly(msgspec.Struct):
    metadata: msgspec.Raw = msgspec.Raw(b"{}")


_metadata = msgspec.json.Decoder(_MetadataOnly)
_encode = msgspec.json.Encoder().encode


def _partial(data: bytes, version: str) -> bytes:
    head = b'{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/%s","metadata":' % version.encode()
    return head + bytes(_metadata.decode(data).metadata) + b"}"


class Rendering:
    """How objects of one kind look in one form. ``resource`` is the row of the catalog they belong to."""

    def __init__(
        self, kind: GroupVersionKind, resource: scheme.Resource, form: Form, columns: Columns | None = None
    ) -> None:
        self.kind = kind
        self._columns = columns if kind.kind == resource.kind else None
        self.form = form
        # A subresource prints as what it is: the Scale of a Deployment is no Deployment.
        self._resource = msgspec.structs.replace(resource, group=kind.group, kind=kind.kind)

    def one(self, reply: Entry | Object) -> bytes:
        """JSON of a single object. Status objects stay what they are."""
        data = reply.data if isinstance(reply, Entry) else _encode(reply)
        if not self.form.transform or (not isinstance(reply, Entry) and reply.get("kind") == "Status"):
            return data
        if self.form.transform == "Table":
            return _encode(self._table([reply.decode() if isinstance(reply, Entry) else reply], None))
        return _partial(data, self.form.version)

    def _table(self, objects: list[Object], metadata: Object | None) -> Object:
        return table.to_table(
            self._resource,
            objects,
            list_meta=metadata,
            include_object=self.form.include,
            version=self.form.version,
            now=datetime.now(UTC),
            columns=self._columns,
        )

    @property
    def _no_rows(self) -> bytes:
        """Upstream's printers give an empty list, its common one for kinds without a printer nothing."""
        plain = self._columns is None and not table.has_printer(self._resource.group, self._resource.kind)
        return b"null" if plain else b"[]"

    def _rows(self, entries: Sequence[Entry]) -> bytes:
        return _encode(self._table([entry.decode() for entry in entries], {})["rows"])[1:-1]

    def list(self, entries: Sequence[Entry], metadata: Object) -> Iterator[bytes]:
        """JSON of a list in pieces of at most a hundred items."""
        form = self.form
        if form.transform == "Table":
            head = self._table([], metadata)
            yield from _pieces(head, "rows", entries, lambda group: (self._rows(group),), none=self._no_rows)
        elif form.transform:
            head = {
                "kind": "PartialObjectMetadataList",
                "apiVersion": f"meta.k8s.io/{form.version}",
                "metadata": metadata,
            }
            version = form.version
            yield from _pieces(
                head,
                "items",
                entries,
                lambda group: [_partial(item.data, version) for item in group],
                none=b"null",
            )
        else:
            head = {
                "kind": self._resource.list_kind,
                "apiVersion": self.kind.api_version,
                "metadata": metadata,
            }
            if self._columns is not None:  # custom resources say their kind in lists, too
                head["metadata"] = {"continue": "", **metadata}
                yield from _pieces(head, "items", entries, lambda group: [item.data for item in group])
                return
            kind = b'{"kind":"%b","apiVersion":"%b",' % (
                self.kind.kind.encode(),
                self.kind.api_version.encode(),
            )
            yield from _pieces(head, "items", entries, lambda group: _untyped(group, kind), opening=b"{")

    # -- watches

    def added(self, entry: Entry, columns: bool) -> Frame:
        """The frame of an initial object. ``columns``: the first table of a watch names its columns."""
        return (_LEADS["ADDED"], self._watched(entry, columns), _TAIL)

    def event(self, event: Event, kind: str, columns: bool) -> Frame:
        """The frame of an event, sent as ``kind``. What is not simply the stored bytes is made once for all
        watchers of the same form."""
        left = kind == "DELETED" and event.type != "DELETED"
        if not self.form.transform and not left:
            return (_LEADS[kind], event.entry.data, _TAIL)
        key = (left, self.kind, self.form, columns)
        data = event.forms.get(key)
        if data is None:
            entry = event.entry
            if left and event.previous is not None:
                # It has left the selection: the last state that was in it, as of this event's revision.
                entry = as_of(event.previous, entry.revision)
            data = event.forms[key] = self._watched(entry, columns)
        return (_LEADS[kind], data, _TAIL)

    def _watched(self, entry: Entry, columns: bool) -> bytes:
        if not self.form.transform:
            return entry.data
        if self.form.transform == "Table":
            shown = self._table([entry.decode()], {"resourceVersion": str(entry.revision)})
            if not columns:
                shown["columnDefinitions"] = None
            return _encode(shown)
        return _partial(entry.data, self.form.version)

    def bookmark(self, revision: int, initial_end: bool) -> Frame:
        metadata: Object = {"resourceVersion": str(revision)}
        if initial_end:
            metadata["annotations"] = {"k8s.io/initial-events-end": "true"}
        if self.form.transform == "Table":
            # A table's own metadata has no annotations: its one row carries them.
            obj: Object = self._table([], {"resourceVersion": str(revision)})
            obj["columnDefinitions"] = None
            if initial_end:
                partial = {
                    "kind": "PartialObjectMetadata",
                    "apiVersion": f"meta.k8s.io/{self.form.version}",
                    "metadata": metadata,
                }
                obj["rows"] = [{"cells": [], "object": partial}]
        elif self.form.transform:
            obj = {
                "kind": "PartialObjectMetadata",
                "apiVersion": f"meta.k8s.io/{self.form.version}",
                "metadata": metadata,
            }
        else:
            obj = {"kind": self.kind.kind, "apiVersion": self.kind.api_version, "metadata": metadata}
        return (_LEADS["BOOKMARK"], _encode(obj), _TAIL)

    def error(self, status: Object) -> Frame:
        return (_LEADS["ERROR"], _encode(status), _TAIL)


def as_of(entry: Entry, revision: int) -> Entry:
    obj = entry.decode()
    obj["metadata"] = {**(obj.get("metadata") or {}), "resourceVersion": str(revision)}
    return msgspec.structs.replace(entry, revision=revision, data=_encode(obj))


def _untyped(entries: Sequence[Entry], kind: bytes) -> list[bytes | memoryview]:
    """Ready JSON of built-in objects from behind ``kind``, with which it begins: the list has named it."""
    size = len(kind)
    return [
        memoryview(item.data)[size:] if item.data.startswith(kind) else _without_kind(item)
        for item in entries
    ]


def _without_kind(entry: Entry) -> bytes:
    """The same of an object that others wrote with its fields in another order."""
    return _encode({name: value for name, value in entry.decode().items() if name not in _KIND})[1:]


def _pieces(
    head: Object,
    field: str,
    entries: Sequence[Entry],
    render: Callable[[Sequence[Entry]], Sequence[bytes | memoryview]],
    *,
    opening: bytes = b"",
    none: bytes = b"[]",
) -> Iterator[bytes]:
    """``opening``: with what each item begins that ``render`` has left out; ``none``: what no items are."""
    head = {key: value for key, value in head.items() if key != field}
    lead = _encode(head)[:-1] + b',"%s":' % field.encode()
    if not entries:
        yield lead + none + b"}"
        return
    lead += b"["
    separator = b"," + opening
    size = min(responses.GROUP, 1 + responses.PIECE // len(entries[0].data))
    for start in range(0, len(entries), size):
        first, *others = render(entries[start : start + size])
        # Joined once, not copied again for what comes before: a piece is large.
        yield separator.join((b"".join((lead, opening, first)), *others))
        lead = b","
    yield b"]}"
