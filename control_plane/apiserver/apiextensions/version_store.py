"""Converts custom resources between a served version and the storage version.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/customresource_handler.go
(crdConversionRESTOptionsGetter).
"""

import operator
import re
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from typing import Any, cast

import msgspec

from control_plane.api import limits
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.apiextensions.compiled import CompiledSchema
from control_plane.apiserver.apiextensions.conversion import Converter
from control_plane.apiserver.apiextensions.defaulting import copy_json
from control_plane.apiserver.storage.interface import (
    Attributes,
    Entry,
    Event,
    Guard,
    Store,
    Transform,
    Validate,
    Watch,
)

_API_VERSION = re.compile(rb'"apiVersion":"([^"\\]*)"')
_API_VERSION_SEARCH_BYTES = 512
#: The conversion cache's limits, in objects and bytes.
_MAX_CACHED_ENTRIES = 4096
_MAX_CACHED_BYTES = 16 << 20
#: The size of one ConversionReview. It leaves room for objects to grow within the limit on the response.
_BATCH_BYTES = limits.WEBHOOK_RESPONSE_BYTES // 8
_encode = msgspec.json.Encoder().encode


def _batches(indexes: Sequence[int], entries: Sequence[Entry]) -> Iterator[list[int]]:
    batch: list[int] = []
    size = 0
    for index in indexes:
        if batch and size + len(entries[index].data) > _BATCH_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(index)
        size += len(entries[index].data)
    if batch:
        yield batch


class VersionStore:
    """Wraps the store to convert objects on their way in and out.

    Lists and watches use the store directly, and convert their results with ``convert_entries``.
    """

    #: Extracts the labels and selectable fields of a converted object, which a webhook may have changed.
    attributes: Attributes | None = None

    def __init__(
        self,
        store: Store,
        api_version: str,
        stored: str,
        converter: Converter,
        schema: CompiledSchema,
        only_renamed: Callable[[], bool],
    ) -> None:
        """Takes the storage version's ``schema``.

        ``only_renamed`` returns whether the two versions differ only in their apiVersion.
        """
        self._schema = schema
        self._store = store
        self._is_rename_only_fn = only_renamed
        self._is_rename_only: bool | None = None
        self._api_version = api_version.encode()
        self._served_version = api_version.rpartition("/")[2]
        self._storage_version = stored
        self._storage_api_version = f"{api_version.rpartition('/')[0]}/{stored}".encode()
        self._converter = converter
        self._converted_cache: OrderedDict[tuple[str, int], Entry] = OrderedDict()
        self._cache_bytes = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def _has_api_version(self, entry: Entry) -> bool:
        match = _API_VERSION.search(entry.data, 0, _API_VERSION_SEARCH_BYTES)
        return match is not None and match[1] == self._api_version

    async def convert_entries(self, entries: Sequence[Entry]) -> list[Entry]:
        """Converts entries in batches, and caches the results by key and revision."""
        if self._is_rename_only is None:
            self._is_rename_only = self._is_rename_only_fn()
        needs_renaming = self._is_rename_only and self._api_version != self._storage_api_version
        result = (
            await offloading.paced_map(self._rewrite_api_version, entries)
            if needs_renaming
            else list(entries)
        )
        uncached_indexes: list[int] = []
        for index, entry in enumerate(result):
            if self._has_api_version(entry):
                continue
            cached_entry = self._converted_cache.get((entry.key, entry.revision))
            if cached_entry is None:
                uncached_indexes.append(index)
            else:
                result[index] = cached_entry
        for indexes in _batches(uncached_indexes, result):
            objects = await offloading.paced_map(lambda index: result[index].decode(), indexes)
            converted_objects = await self._converter.convert(objects, self._served_version)
            pacer = offloading.Pacer()
            for index, obj in zip(indexes, converted_objects, strict=True):
                if pacer.is_pause_due:
                    await pacer.pause()
                entry = result[index]
                ordered_obj = {"kind": obj["kind"], "apiVersion": obj["apiVersion"], "metadata": None, **obj}
                labels, fields = self.attributes(obj) if self.attributes else (entry.labels, entry.fields)
                result[index] = msgspec.structs.replace(
                    entry, data=_encode(ordered_obj), labels=labels, fields=fields
                )
                self._cache_entry(result[index])
        return result

    def _rewrite_api_version(self, entry: Entry) -> Entry:
        match = _API_VERSION.search(entry.data, 0, _API_VERSION_SEARCH_BYTES)
        assert match is not None
        if match[1] != self._storage_api_version:
            return entry
        data = entry.data[: match.start(1)] + self._api_version + entry.data[match.end(1) :]
        return msgspec.structs.replace(entry, data=data)

    def _cache_entry(self, entry: Entry) -> None:
        key = (entry.key, entry.revision)
        cached_entry = self._converted_cache.pop(key, None)
        self._cache_bytes += len(entry.data) - (len(cached_entry.data) if cached_entry is not None else 0)
        self._converted_cache[key] = entry
        while len(self._converted_cache) > _MAX_CACHED_ENTRIES or self._cache_bytes > _MAX_CACHED_BYTES:
            self._cache_bytes -= len(self._converted_cache.popitem(last=False)[1].data)

    async def convert_entry(self, entry: Entry) -> Entry:
        return entry if self._has_api_version(entry) else (await self.convert_entries((entry,)))[0]

    async def _to_storage_version(self, obj: Object) -> Object:
        copied_obj = {**obj, "metadata": dict(obj["metadata"])}
        stored_obj = (await self._converter.convert([copied_obj], self._storage_version))[0]
        # Readers get these defaults, so the cache must have them after a local write too.
        self._schema.apply_defaults(stored_obj)
        return stored_obj

    async def _from_storage_version(self, obj: Object) -> Object:
        return (await self._converter.convert([obj], self._served_version))[0]

    async def round_trip(self, obj: Object) -> Object:
        """Returns the object as it would be read after it has been stored."""
        return await self._from_storage_version(await self._to_storage_version(copy_json(obj)))

    # -- the store's methods for single objects

    async def get(self, prefix: str, namespace: str, name: str) -> Entry | None:
        entry = await self._store.get(prefix, namespace, name)
        return None if entry is None else await self.convert_entry(entry)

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
        stored_obj = await self._to_storage_version(obj)
        return await self.convert_entry(
            await self._store.create(prefix, namespace, name, stored_obj, ttl=ttl, guards=guards)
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
        async def transform_converted(current_obj: Object | None, revision: int) -> Object:
            served_obj = None if current_obj is None else await self._from_storage_version(current_obj)
            return await self._to_storage_version(await transform(served_obj, revision))

        entry = await self._store.update(
            prefix, namespace, name, transform_converted, ttl=ttl, upsert=upsert, guards=guards
        )
        return await self.convert_entry(entry)

    async def delete(self, prefix: str, namespace: str, name: str, validate: Validate | None = None) -> Entry:
        async def validate_converted(current_obj: Object, revision: int) -> None:
            assert validate is not None
            await validate(await self._from_storage_version(current_obj), revision)

        deleted_entry = await self._store.delete(
            prefix, namespace, name, validate_converted if validate else None
        )
        return await self.convert_entry(deleted_entry)


class ConvertedWatch:
    """A watch whose events are converted to the requested version."""

    def __init__(self, watch: Watch, store: VersionStore) -> None:
        self._watch = watch
        self._store = store
        #: The first revision among the events that are being converted.
        self._converting_revision = 0

    async def next(self, timeout: float | None = None) -> Sequence[Event]:
        events = await self._watch.next(timeout)
        if not events:
            return events
        previous_entries = [event.previous for event in events if event.previous is not None]
        self._converting_revision = events[0].entry.revision
        entries = await self._store.convert_entries([*(event.entry for event in events), *previous_entries])
        self._converting_revision = 0
        if all(map(operator.is_, entries, (*(event.entry for event in events), *previous_entries))):
            return events  # Watchers share an event's encodings.
        converted_previous = iter(entries[len(events) :])
        return [
            Event(event.type, entry, None if event.previous is None else next(converted_previous))
            for event, entry in zip(events, entries, strict=False)
        ]

    @property
    def revision(self) -> int:
        return self._converting_revision - 1 if self._converting_revision else self._watch.revision

    def end_with_error(self, error: Exception) -> None:
        self._watch.end_with_error(error)

    def close(self) -> None:
        self._watch.close()


def as_store(store: VersionStore) -> Store:
    """Casts to ``Store``, to which a ``VersionStore`` delegates its remaining methods."""
    return cast(Store, store)
