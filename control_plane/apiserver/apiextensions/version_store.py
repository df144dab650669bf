"""Converts custom resources between a served version and the storage version.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/customresource_handler.go
(crdConversionRESTOptionsGetter).
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any, cast

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.apiextensions.compiled import Compiled
from control_plane.apiserver.apiextensions.conversion import Converter
from control_plane.apiserver.storage.interface import Entry, Event, Guard, Store, Transform, Validate, Watch

_API_VERSION = re.compile(rb'"apiVersion":"([^"\\]*)"')
_HEAD = 512
#: The conversion cache's limits, in objects and bytes.
_REMEMBERED = 4096
_REMEMBERED_BYTES = 16 << 20
_encode = msgspec.json.Encoder().encode


class VersionStore:
    """Wraps the store to convert objects on their way in and out.

    Lists and watches use the store directly, and convert their results with ``entries``.
    """

    def __init__(
        self,
        store: Store,
        api_version: str,
        stored: str,
        converter: Converter,
        schema: Compiled,
        only_renamed: Callable[[], bool],
    ) -> None:
        """Takes the storage version's ``schema``.

        ``only_renamed`` returns whether the two versions differ only in their apiVersion.
        """
        self._schema = schema
        self._store = store
        self._only_renamed = only_renamed
        self._renames: bool | None = None
        self._api_version = api_version.encode()
        self._version = api_version.rpartition("/")[2]
        self._stored = stored
        self._converter = converter
        self._known: OrderedDict[tuple[str, int], Entry] = OrderedDict()
        self._known_bytes = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def _has_api_version(self, entry: Entry) -> bool:
        match = _API_VERSION.search(entry.data, 0, _HEAD)
        return match is not None and match[1] == self._api_version

    async def entries(self, entries: Sequence[Entry]) -> list[Entry]:
        """Converts entries in one batch, and caches the results by key and revision."""
        if self._renames is None:
            self._renames = self._only_renamed()
        if self._renames:
            return await offloading.paced_map(self._renamed, entries)
        result = list(entries)
        waiting: list[int] = []
        for index, entry in enumerate(result):
            if self._has_api_version(entry):
                continue
            known = self._known.get((entry.key, entry.revision))
            if known is None:
                waiting.append(index)
            else:
                result[index] = known
        if waiting:
            objects = await offloading.paced_map(lambda index: result[index].decode(), waiting)
            converted = await self._converter.convert(objects, self._version)
            pacer = offloading.Pacer()
            for index, obj in zip(waiting, converted, strict=True):
                if pacer.due:
                    await pacer.pause()
                entry = result[index]
                ordered = {"kind": obj["kind"], "apiVersion": obj["apiVersion"], "metadata": None, **obj}
                result[index] = msgspec.structs.replace(entry, data=_encode(ordered))
                self._remember(result[index])
        return result

    def _renamed(self, entry: Entry) -> Entry:
        match = _API_VERSION.search(entry.data, 0, _HEAD)
        assert match is not None
        if match[1] == self._api_version:
            return entry
        data = entry.data[: match.start(1)] + self._api_version + entry.data[match.end(1) :]
        return msgspec.structs.replace(entry, data=data)

    def _remember(self, entry: Entry) -> None:
        key = (entry.key, entry.revision)
        known = self._known.pop(key, None)
        self._known_bytes += len(entry.data) - (len(known.data) if known is not None else 0)
        self._known[key] = entry
        while len(self._known) > _REMEMBERED or self._known_bytes > _REMEMBERED_BYTES:
            self._known_bytes -= len(self._known.popitem(last=False)[1].data)

    async def entry(self, entry: Entry) -> Entry:
        return entry if self._has_api_version(entry) else (await self.entries((entry,)))[0]

    async def _to_stored(self, obj: Object) -> Object:
        copied = {**obj, "metadata": dict(obj["metadata"])}
        stored = (await self._converter.convert([copied], self._stored))[0]
        # Readers get these defaults, so the cache must have them after a local write too.
        self._schema.default(stored)
        return stored

    async def _from_stored(self, obj: Object) -> Object:
        return (await self._converter.convert([obj], self._version))[0]

    # -- the store's methods for single objects

    async def get(self, prefix: str, namespace: str, name: str) -> Entry | None:
        entry = await self._store.get(prefix, namespace, name)
        return None if entry is None else await self.entry(entry)

    async def create(
        self,
        prefix: str,
        namespace: str,
        name: str,
        obj: Object,
        *,
        ttl: int = 0,
        guards: Sequence[Guard] = (),
    ) -> Entry:
        stored = await self._to_stored(obj)
        return await self.entry(
            await self._store.create(prefix, namespace, name, stored, ttl=ttl, guards=guards)
        )

    async def update(
        self,
        prefix: str,
        namespace: str,
        name: str,
        transform: Transform,
        *,
        ttl: int = 0,
        upsert: bool = False,
        guards: Sequence[Guard] = (),
    ) -> Entry:
        async def converted(current: Object | None, revision: int) -> Object:
            seen = None if current is None else await self._from_stored(current)
            return await self._to_stored(await transform(seen, revision))

        entry = await self._store.update(
            prefix, namespace, name, converted, ttl=ttl, upsert=upsert, guards=guards
        )
        return await self.entry(entry)

    async def delete(self, prefix: str, namespace: str, name: str, validate: Validate | None = None) -> Entry:
        async def converted(current: Object, revision: int) -> None:
            assert validate is not None
            await validate(await self._from_stored(current), revision)

        found = await self._store.delete(prefix, namespace, name, converted if validate else None)
        return await self.entry(found)


class ConvertedWatch:
    """A watch whose events are converted to the requested version."""

    def __init__(self, watch: Watch, store: VersionStore) -> None:
        self._watch = watch
        self._store = store
        #: The first revision among the events that are being converted.
        self._converting = 0

    async def next(self, timeout: float | None = None) -> Sequence[Event]:
        events = await self._watch.next(timeout)
        if not events:
            return events
        previous = [event.previous for event in events if event.previous is not None]
        self._converting = events[0].entry.revision
        entries = await self._store.entries([*(event.entry for event in events), *previous])
        self._converting = 0
        before = iter(entries[len(events) :])
        return [
            Event(event.type, entry, None if event.previous is None else next(before))
            for event, entry in zip(events, entries, strict=False)
        ]

    @property
    def revision(self) -> int:
        return self._converting - 1 if self._converting else self._watch.revision

    def end(self, error: Exception) -> None:
        self._watch.end(error)

    def close(self) -> None:
        self._watch.close()


def as_store(store: VersionStore) -> Store:
    """Casts to ``Store``, to which a ``VersionStore`` delegates its remaining methods."""
    return cast(Store, store)
