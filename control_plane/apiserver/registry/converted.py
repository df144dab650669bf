"""Serves a built-in resource in a version other than its storage version.

Source: kubernetes/kubernetes pkg/registry/events (events are one storage under two groups),
pkg/apis/autoscaling.
"""

from __future__ import annotations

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

_REMEMBERED = 4096
_REMEMBERED_BYTES = 16 << 20


class _Entries:
    """Converted entries, remembered by key and revision: watchers of one event share the work."""

    def __init__(self, convert: Callable[[Object], Object]) -> None:
        self._convert = convert
        self._known: OrderedDict[tuple[str, int], Entry] = OrderedDict()
        self._size = 0

    def __call__(self, entry: Entry) -> Entry:
        key = (entry.key, entry.revision)
        found = self._known.get(key)
        if found is None:
            data = msgspec.json.encode(self._convert(entry.decode()))
            found = msgspec.structs.replace(entry, data=data)
            self._known[key] = found
            self._size += len(data)
            while len(self._known) > _REMEMBERED or self._size > _REMEMBERED_BYTES:
                self._size -= len(self._known.popitem(last=False)[1].data)
        return found


class _ConvertedWatch:
    def __init__(self, watch: Watch, convert: _Entries) -> None:
        self._watch = watch
        self._converting = 0
        self._convert = convert

    async def next(self, timeout: float | None = None) -> Sequence[Event]:
        events = await self._watch.next(timeout)
        # If the watch is cancelled during the conversion, its last bookmark must not skip these events.
        self._converting = events[0].entry.revision if events else 0
        converted = await offloading.paced_map(self._event, events)
        self._converting = 0
        return converted

    def _event(self, event: Event) -> Event:
        return Event(event.type, self._convert(event.entry), event.previous and self._convert(event.previous))

    @property
    def revision(self) -> int:
        return self._converting - 1 if self._converting else self._watch.revision

    def end(self, error: Exception) -> None:
        self._watch.end(error)

    def close(self) -> None:
        self._watch.close()


class ConvertedRegistry(body_decoding.BuiltinCoding):
    """Implements ``Registry`` for ``resource``'s version over ``inner``, which works in the stored
    version."""

    def __init__(self, inner: Registry, resource: scheme.Resource, default: Callable[[Object], None]) -> None:
        self.inner = inner
        self.kind = GroupVersionKind(resource.group, resource.version, resource.kind)
        self.verbs = inner.verbs
        self.default = default
        self._resource = resource
        self._entry = _Entries(self._from)

    def _to(self, obj: Object) -> Object:
        return conversion.to_storage(obj, self._resource)

    def _from(self, obj: Object) -> Object:
        return conversion.from_storage(obj, self._resource)

    def _reply(self, reply: Reply) -> Reply:
        return self._entry(reply) if isinstance(reply, Entry) else self._from(reply)

    def _validating(self, validating: Validating) -> Validating:
        async def converted(new: Object | None, old: Object | None) -> None:
            await validating(new and self._from(new), old and self._from(old))

        return converted

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        return self._reply(await self.inner.get(context, namespace, name, resource_version))

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult:
        return await self._listed(await self.inner.list(context, namespace, options))

    async def _listed(self, found: ListResult) -> ListResult:
        entries = await offloading.paced_map(self._entry, found.page.entries)
        return ListResult(msgspec.structs.replace(found.page, entries=entries), found.continue_token)

    async def watch(self, context: RequestContext, namespace: str, options: WatchOptions) -> OpenWatch:
        opened = await self.inner.watch(context, namespace, options)
        try:
            initial = await offloading.paced_map(self._entry, opened.initial)
        except BaseException:
            opened.watch.close()
            raise
        return msgspec.structs.replace(
            opened,
            initial=initial,
            watch=_ConvertedWatch(opened.watch, self._entry),
        )

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        converted = self._to(obj)
        return self._reply(
            await self.inner.create(context, namespace, name, converted, self._validating(validating))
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
        async def converted(old: Object | None) -> Object:
            return self._to(await transform(old and self._from(old)))

        reply, created = await self.inner.update(
            context, namespace, name, converted, self._validating(validating), allow_create=allow_create
        )
        return self._reply(reply), created

    async def delete(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        options: DeleteOptions,
        validating: Validating,
    ) -> tuple[Reply, bool]:
        reply, gone = await self.inner.delete(context, namespace, name, options, self._validating(validating))
        # Deleting an unreadable object yields a Status, which has no version to convert.
        return (reply if options.ignore_store_read_error else self._reply(reply)), gone

    async def delete_collection(
        self,
        context: RequestContext,
        namespace: str,
        options: DeleteOptions,
        selection: ListOptions,
        validating: Callable[[Object], Validating],
    ) -> ListResult:
        deleted = await self.inner.delete_collection(
            context, namespace, options, selection, lambda obj: self._validating(validating(self._from(obj)))
        )
        return await self._listed(deleted)
