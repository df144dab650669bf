"""Serves a built-in resource in a version other than its storage version.

Source: kubernetes/kubernetes pkg/registry/events (events are one storage under two groups),
pkg/apis/autoscaling.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence

import msgspec

from control_plane.api import conversion, scheme
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver import offloading
from control_plane.apiserver.registry import body_decoding
from control_plane.apiserver.registry.interface import (
    DeleteOptions,
    ListOptions,
    ListResult,
    OpenWatch,
    Registry,
    Reply,
    UpdateTransform,
    Validating,
    WatchOptions,
)
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, Event, Watch

_MAX_CACHED_ENTRIES = 4096
_MAX_CACHED_BYTES = 16 << 20


class _EntryConverter:
    """Converted entries, remembered by key and revision: watchers of one event share the work."""

    def __init__(self, convert: Callable[[Object], Object]) -> None:
        self._convert_object = convert
        self._converted_entry_cache: OrderedDict[tuple[str, int], Entry] = OrderedDict()
        self._cached_bytes = 0

    def __call__(self, entry: Entry) -> Entry:
        key = (entry.key, entry.revision)
        cached_entry = self._converted_entry_cache.get(key)
        if cached_entry is None:
            data = msgspec.json.encode(self._convert_object(entry.decode()))
            cached_entry = msgspec.structs.replace(entry, data=data)
            self._converted_entry_cache[key] = cached_entry
            self._cached_bytes += len(data)
            while (
                len(self._converted_entry_cache) > _MAX_CACHED_ENTRIES
                or self._cached_bytes > _MAX_CACHED_BYTES
            ):
                self._cached_bytes -= len(self._converted_entry_cache.popitem(last=False)[1].data)
        return cached_entry


class _ConvertedWatch:
    def __init__(self, watch: Watch, convert: _EntryConverter) -> None:
        self._watch = watch
        self._converting_revision = 0
        self._entry_converter = convert

    async def next(self, timeout: float | None = None) -> Sequence[Event]:
        events = await self._watch.next(timeout)
        # If the watch is cancelled during the conversion, its last bookmark must not skip these events.
        self._converting_revision = events[0].entry.revision if events else 0
        converted_events = await offloading.paced_map(self._convert_event, events)
        self._converting_revision = 0
        return converted_events

    def _convert_event(self, event: Event) -> Event:
        return Event(
            event.type,
            self._entry_converter(event.entry),
            event.previous and self._entry_converter(event.previous),
        )

    @property
    def revision(self) -> int:
        return self._converting_revision - 1 if self._converting_revision else self._watch.revision

    def end_with_error(self, error: Exception) -> None:
        self._watch.end_with_error(error)

    def close(self) -> None:
        self._watch.close()


class ConvertedRegistry(body_decoding.BuiltinCoding):
    """Implements ``Registry`` for ``resource``'s version over ``inner``, which works in the stored
    version."""

    def __init__(self, inner: Registry, resource: scheme.Resource, default: Callable[[Object], None]) -> None:
        self.storage_registry = inner
        self.kind = GroupVersionKind(resource.group, resource.version, resource.kind)
        self.verbs = inner.verbs
        self.apply_defaults = default
        self._resource = resource
        self._convert_entry = _EntryConverter(self._from_storage)

    def _to_storage(self, obj: Object) -> Object:
        return conversion.to_storage_version(obj, self._resource)

    def _from_storage(self, obj: Object) -> Object:
        return conversion.from_storage_version(obj, self._resource)

    def _convert_reply(self, reply: Reply) -> Reply:
        return self._convert_entry(reply) if isinstance(reply, Entry) else self._from_storage(reply)

    def _wrap_validation(self, validate_admission: Validating) -> Validating:
        async def validate_converted(new: Object | None, old: Object | None) -> None:
            await validate_admission(new and self._from_storage(new), old and self._from_storage(old))

        return validate_converted

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        return self._convert_reply(
            await self.storage_registry.get(context, namespace, name, resource_version)
        )

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult:
        return await self._convert_list(await self.storage_registry.list(context, namespace, options))

    async def _convert_list(self, result: ListResult) -> ListResult:
        entries = await offloading.paced_map(self._convert_entry, result.page.entries)
        return ListResult(msgspec.structs.replace(result.page, entries=entries), result.continue_token)

    async def watch(self, context: RequestContext, namespace: str, options: WatchOptions) -> OpenWatch:
        inner_watch = await self.storage_registry.watch(context, namespace, options)
        try:
            initial_entries = await offloading.paced_map(self._convert_entry, inner_watch.initial)
        except BaseException:
            inner_watch.watch.close()
            raise
        return msgspec.structs.replace(
            inner_watch,
            initial=initial_entries,
            watch=_ConvertedWatch(inner_watch.watch, self._convert_entry),
        )

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        converted_obj = self._to_storage(obj)
        return self._convert_reply(
            await self.storage_registry.create(
                context, namespace, name, converted_obj, self._wrap_validation(validating)
            )
        )

    async def update(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        transform: UpdateTransform,
        validating: Validating,
        *,
        allow_create: bool = False,
    ) -> tuple[Reply, bool]:
        async def transform_converted(old: Object | None) -> Object:
            return self._to_storage(await transform(old and self._from_storage(old)))

        reply, was_created = await self.storage_registry.update(
            context,
            namespace,
            name,
            transform_converted,
            self._wrap_validation(validating),
            allow_create=allow_create,
        )
        return self._convert_reply(reply), was_created

    async def delete(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        options: DeleteOptions,
        validating: Validating,
    ) -> tuple[Reply, bool]:
        reply, is_deleted = await self.storage_registry.delete(
            context, namespace, name, options, self._wrap_validation(validating)
        )
        # Deleting an unreadable object yields a Status, which has no version to convert.
        return (reply if options.ignore_store_read_error else self._convert_reply(reply)), is_deleted

    async def delete_collection(
        self,
        context: RequestContext,
        namespace: str,
        options: DeleteOptions,
        selection: ListOptions,
        validating: Callable[[Object], Validating],
    ) -> ListResult:
        deleted_items = await self.storage_registry.delete_collection(
            context,
            namespace,
            options,
            selection,
            lambda obj: self._wrap_validation(validating(self._from_storage(obj))),
        )
        return await self._convert_list(deleted_items)
