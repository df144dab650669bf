"""Keeps the cache in sync with the backend through one initial load and one watch.

The watch delivers all changes in order. A local write's response arrives slightly earlier and needs no
decoding, so it is applied at once if it is the next revision and held otherwise. Changes at or below the
gate's revision are already applied.

If the backend has lost or skipped changes, after compaction or a restore, the cache is reloaded. Subscribers
receive the differences, and watches end with 410. ``cache_consistency`` finds what the watch cannot show.

Applying a change, notifying subscribers and watches, and advancing the gate form one synchronous step.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from control_plane.apiserver.storage import cache_consistency, paging, value
from control_plane.apiserver.storage.cache import ROOT, History, ResourceCache
from control_plane.apiserver.storage.consistent_reads import RevisionGate
from control_plane.apiserver.storage.interface import (
    Attributes,
    Backend,
    BackendEvent,
    BackendUnavailable,
    Default,
    Entry,
    Event,
    KeyValue,
    Normalize,
    RevisionCompacted,
    Transformer,
)
from control_plane.apiserver.storage.watch import Fanout
from control_plane.lib import tasks

log = logging.getLogger(__name__)

type Subscriber = Callable[[Event], None]

_REBUILDING = "the watch cache is being rebuilt"
_PAGE_RETRIES = 3
_RETRY_SECONDS = 0.5
#: History expires after five rounds of a minute, which matches etcd's compaction.
_ROUND_SECONDS = 60.0
_ROUNDS = 5
#: How many path segments a resource's prefix may have ("pods", "services/specs", "example.com/widgets").
_PREFIX_DEPTH = 3


class LocalChange(msgspec.Struct, frozen=True):
    """An acknowledged local write. ``entry`` is None for a deletion."""

    resource: Resource
    namespace: str
    name: str
    revision: int
    entry: Entry | None


class PendingWrite(msgspec.Struct, frozen=True, gc=False):
    """A local write in progress, in encrypted and plain form."""

    sealed: bytes
    stored: bytes
    attributes: tuple[Mapping[str, str], Mapping[str, str]]


class Resource(ResourceCache):
    """A resource's cache and its watchers."""

    def __init__(
        self,
        prefix: str,
        attributes: Attributes,
        *,
        namespaced: bool,
        normalize: Normalize | None = None,
        default: Default | None = None,
    ) -> None:
        super().__init__(prefix, attributes, namespaced=namespaced, normalize=normalize, default=default)
        self.fanout = Fanout()


class Replica:
    """Loads the caches of all resources and applies the backend's changes to them."""

    def __init__(self, backend: Backend, transformer: Transformer | None = None) -> None:
        self._backend = backend
        self._transformer = transformer
        self.resources: dict[str, Resource] = {}
        self.revision_gate = RevisionGate()
        self._history = History()
        #: The revisions at the beginning of the last rounds.
        self._round_revisions: deque[int] = deque(maxlen=_ROUNDS)
        self._subscribers: dict[str, list[Subscriber]] = {}
        #: Values below /registry/ whose resource is not registered (yet), by key.
        self._unregistered_values: dict[str, KeyValue] = {}
        self._pending_local_changes: dict[int, LocalChange] = {}
        #: Writes in progress by key. The watch often reports one before its response, and can then skip
        #: decoding.
        self.pending_writes: dict[str, PendingWrite] = {}
        self._watch_task: asyncio.Task[None] | None = None
        self._history_trim_task: asyncio.Task[None] | None = None
        self._retry_task: asyncio.Task[None] | None = None
        self._retry_requested_event = asyncio.Event()
        self._consistency_checker = cache_consistency.ConsistencyChecker(
            backend, self._snapshot, self._reload
        )
        self._consistency_task: asyncio.Task[None] | None = None
        self.unready_reason = "the watch cache is not loaded yet"

    # -- resources and subscribers

    def register(
        self,
        prefix: str,
        attributes: Attributes,
        *,
        namespaced: bool,
        normalize: Normalize | None = None,
        default: Default | None = None,
    ) -> None:
        existing_resource = self.resources.get(prefix)
        if existing_resource is not None and existing_resource.namespaced is namespaced:
            self._reprocess_objects(existing_resource, attributes, normalize)
            return
        resource = Resource(prefix, attributes, namespaced=namespaced, normalize=normalize, default=default)
        self.resources[prefix] = resource
        resource.restart_history(self.revision_gate.revision)
        if existing_resource is not None:
            existing_resource.fanout.close_all_watches()
            self._history.forget_resource(existing_resource)
            resource.unreadable_reasons.update(existing_resource.unreadable_reasons)
            for entry in existing_resource.scan():
                self._cache_without_event(
                    resource, entry.key, existing_resource.stored_value(entry), entry.revision
                )
        for key in [key for key in self._unregistered_values if key.startswith(resource.key_prefix)]:
            self._adopt_unregistered_value(resource, self._unregistered_values.pop(key))

    def _adopt_unregistered_value(self, resource: Resource, item: KeyValue) -> None:
        """Adopts a value that was stored before its resource was registered, without adding history."""
        try:
            entry = self.read(resource, item)
        except value.UnreadableValue as error:
            self._mark_unreadable(resource, error)
            return
        resource.put(entry)
        self._call_subscribers(resource, Event("ADDED", entry, None))

    def _cache_without_event(
        self, resource: Resource, key: str, stored_value: bytes, revision: int
    ) -> Entry | None:
        """Caches an object without emitting an event."""
        try:
            entry = resource.read(key, stored_value, revision)
        except value.UnreadableValue as error:
            self._mark_unreadable(resource, error)
            return None
        resource.put(entry)
        return entry

    def _reprocess_objects(
        self, resource: Resource, attributes: Attributes, normalize: Normalize | None
    ) -> None:
        """Reprocesses a resource's objects under new rules, and drops its history if any changes."""
        resource.fanout.close_all_watches()
        values = [(entry, resource.stored_value(entry)) for entry in resource.scan()]
        resource.get_attrs, resource.normalize_object = attributes, normalize
        resource.original_values_by_key.clear()
        has_changed = False
        for entry, stored_value in values:
            new_entry = self._cache_without_event(resource, entry.key, stored_value, entry.revision)
            has_changed = (
                has_changed
                or new_entry is None
                or new_entry.data != entry.data
                or new_entry.fields != entry.fields
            )
        if has_changed:
            self._history.forget_resource(resource)
            resource.restart_history(self.revision_gate.revision)

    def unregister(self, prefix: str) -> None:
        resource = self.resources.get(prefix)
        if resource is None:
            return
        resource.fanout.close_all_watches()
        if not resource.object_count and not resource.unreadable_reasons:
            # A non-empty cache is kept up to date in case the resource returns.
            self._history.forget_resource(resource)
            del self.resources[prefix]

    def subscribe(self, prefix: str, callback: Subscriber) -> Callable[[], None]:
        subscribers = self._subscribers.setdefault(prefix, [])
        subscribers.append(callback)
        resource = self.resources.get(prefix)
        if resource is not None:
            for entry in resource.scan():
                callback(Event("ADDED", entry, None))

        def unsubscribe() -> None:
            if callback in subscribers:
                subscribers.remove(callback)

        return unsubscribe

    def resource_for_key(self, key: str) -> Resource | None:
        """The resource a key belongs to."""
        end = len(ROOT) - 1
        for _ in range(_PREFIX_DEPTH):
            end = key.find("/", end + 1)
            if end < 0:
                return None
            resource = self.resources.get(key[len(ROOT) : end])
            if resource is not None:
                return resource
        return None

    # -- lifecycle

    async def start(self) -> None:
        """Starts the backend, loads the cache and begins to watch.

        Raises: BackendUnavailable when the backend cannot be read.
        """
        if self._transformer is not None and self._retry_task is None:
            await self._transformer.start()
            self._transformer.subscribe(self._retry_requested_event.set)
            self._retry_task = tasks.start_loop("storage-unreadable", self._retry_unreadable_values)
        await self._backend.start()
        try:
            revision = await self._initial_load()
        except BaseException:
            await self._backend.close()
            raise
        self._reset_to_revision(revision)
        self._start_watch_task(reload=False)
        if not self._backend.has_local_revision:  # Nothing else can write to an embedded datastore.
            self._consistency_task = tasks.start_loop("storage-consistency", self._consistency_checker.run)
        self._history_trim_task = tasks.start_loop("storage-history", self._trim_history_periodically)

    def _start_watch_task(self, *, reload: bool) -> None:
        async def watch() -> None:
            nonlocal reload
            try:
                await self._watch_backend(reload)
            except Exception as error:
                # A batch may be half applied, so the next attempt loads everything again.
                self.unready_reason, reload = f"the watch of the storage backend has ended: {error!r}", True
                raise
            if self.unready_reason != "the store is closed":
                self.unready_reason = "the watch of the storage backend has ended"
                log.error("%s", self.unready_reason)

        self._watch_task = tasks.start_loop("storage-watch", watch)

    def _snapshot(self) -> cache_consistency.Snapshot | None:
        if self.unready_reason:
            return None
        revisions = {key: item.revision for key, item in self._unregistered_values.items()}
        small = cache_consistency.SMALL_VALUE_BYTES
        sizes = {
            key: size for key, item in self._unregistered_values.items() if (size := len(item.value)) > small
        }
        for resource in self.resources.values():
            for entry in resource.scan():
                revisions[entry.key] = entry.revision
                if len(entry.data) > small:
                    sizes[entry.key] = len(entry.data)
            revisions.update(dict.fromkeys(resource.unreadable_reasons, 0))
        return cache_consistency.Snapshot(self.revision_gate.revision, revisions, sizes)

    async def _reload(self) -> None:
        """Replaces the watch with one that begins by reloading the cache."""
        assert self._watch_task is not None
        self.unready_reason = _REBUILDING
        await tasks.stop(self._watch_task)
        self._start_watch_task(reload=True)

    async def close(self) -> None:
        await tasks.stop(self._consistency_task)
        self.unready_reason = "the store is closed"
        await tasks.stop(self._watch_task)
        await tasks.stop(self._history_trim_task)
        if self._retry_task is not None and self._transformer is not None:
            await tasks.stop(self._retry_task)
            await self._transformer.close()
        for resource in self.resources.values():
            resource.fanout.terminate_all_watches()
        await self._backend.close()

    async def _trim_history_periodically(self) -> None:
        while True:
            await asyncio.sleep(_ROUND_SECONDS)
            self.trim_history()

    def trim_history(self) -> None:
        """Ends a round and drops the history from before the retained rounds."""
        if len(self._round_revisions) == _ROUNDS:
            self._history.forget_until_revision(self._round_revisions[0])
        self._round_revisions.append(self.revision_gate.revision)

    async def _initial_load(self) -> int:
        """Loads the cache page by page, so that values are not held twice."""
        revision = 0
        present_keys: set[str] = set()
        self._unregistered_values.clear()
        try:
            async for page in paging.iter_pages(self._backend, ROOT, retries=_PAGE_RETRIES):
                await self.prefetch_decryption_keys(page.items)
                for item in page.items:
                    self._load_item(item)
                    present_keys.add(item.key)
                revision = page.revision
        except RevisionCompacted as error:
            raise BackendUnavailable(f"revision {revision} was compacted while it was being read") from error
        # An earlier attempt may have loaded objects that have been deleted since.
        self._remove_absent_keys(present_keys, revision)
        return revision

    async def _list_all_key_values(self) -> tuple[list[KeyValue], int]:
        items: list[KeyValue] = []
        revision = 0
        async for page in paging.iter_pages(self._backend, ROOT, retries=_PAGE_RETRIES):
            await self.prefetch_decryption_keys(page.items)
            items += page.items
            revision = page.revision
        return items, revision

    def _remove_absent_keys(self, present_keys: set[str], revision: int) -> None:
        for resource in tuple(self.resources.values()):
            resource.unreadable_reasons = {
                key: reason for key, reason in resource.unreadable_reasons.items() if key in present_keys
            }
            for entry in resource.scan():
                if entry.key not in present_keys:
                    self._remove_entry(resource, entry.namespace, entry.name, revision)

    async def _watch_backend(self, reload: bool) -> None:
        if reload:
            await self._rebuild_cache()
        while True:
            try:
                async with contextlib.aclosing(self._backend.watch(self.revision_gate.revision + 1)) as watch:  # type: ignore[type-var]
                    async for batch in watch:
                        if not batch:
                            self._consistency_checker.request_check()
                        if self._transformer is not None:
                            await self._transformer.prefetch_keys(
                                (change.key, change.value) for change in batch
                            )
                        self.apply(batch)
                return
            except RevisionCompacted as error:
                log.warning(
                    "reloading the watch cache at revision %d: %s", self.revision_gate.revision, error
                )
                self.unready_reason = _REBUILDING
                await self._rebuild_cache()

    async def _rebuild_cache(self) -> None:
        while True:
            try:
                items, revision = await self._list_all_key_values()
                break
            except (BackendUnavailable, RevisionCompacted) as error:
                log.warning("cannot load the watch cache, trying again: %s", error)
                await asyncio.sleep(_RETRY_SECONDS)
        self._remove_absent_keys({item.key for item in items}, revision)
        self._unregistered_values.clear()
        for item in items:
            self._load_item(item)
        for resource in tuple(self.resources.values()):
            resource.fanout.terminate_all_watches()
        self._reset_to_revision(revision)

    def _reset_to_revision(self, revision: int) -> None:
        self._history.clear()
        self._round_revisions.clear()
        for resource in tuple(self.resources.values()):
            resource.restart_history(revision)
        self.unready_reason = ""
        # After a restore of older data, the held changes are obsolete.
        is_rollback = revision < self.revision_gate.revision
        self._pending_local_changes = (
            {}
            if is_rollback
            else {
                rev: local_change
                for rev, local_change in self._pending_local_changes.items()
                if rev > revision
            }
        )
        self.revision_gate.advance_to_revision(revision)
        self._apply_pending_local_changes()

    def _load_item(self, item: KeyValue) -> None:
        resource = self.resource_for_key(item.key)
        if resource is None:
            self._unregistered_values[item.key] = item
        else:
            self._decode_and_cache_item(resource, item)

    # -- changes

    def apply(self, batch: Sequence[BackendEvent]) -> None:
        """Applies a batch of changes from the watch, which holds whole revisions in order."""
        cache_revision = self.revision_gate.revision
        events_by_resource: dict[Resource, list[Event]] = {}
        for change in batch:
            if change.revision <= cache_revision or not change.key.startswith(ROOT):
                continue
            local_change = self._pending_local_changes.pop(change.revision, None)
            resource = local_change.resource if local_change else self.resource_for_key(change.key)
            if resource is None:
                self._track_unregistered_change(change)
                continue
            event = (
                self._apply_local_change(local_change)
                if local_change
                else self._apply_watch_event(resource, change)
            )
            if event is not None:
                events_by_resource.setdefault(resource, []).append(event)
        for resource, events in events_by_resource.items():
            resource.fanout.publish(events)
        if batch and batch[-1].revision > cache_revision:
            self.revision_gate.advance_to_revision(batch[-1].revision)
            self._apply_pending_local_changes()

    def finish_write(self, key: str, pending: PendingWrite) -> None:
        """Forgets a local write that has succeeded or failed."""
        if self.pending_writes.get(key) is pending:
            del self.pending_writes[key]

    async def wait_for_local_change(self, local: LocalChange, timeout: float) -> None:
        """Waits until the cache has a local write, for at most ``timeout`` seconds."""
        cache_revision = self.revision_gate.revision
        if local.revision <= cache_revision:
            return
        self._pending_local_changes[local.revision] = local
        if local.revision == cache_revision + 1 and not self.unready_reason:
            self._apply_pending_local_changes()
        elif not await self.revision_gate.wait_for_revision(local.revision, timeout):
            log.warning("the watch cache has not seen revision %d in %.0f s", local.revision, timeout)

    def _apply_pending_local_changes(self) -> None:
        """Applies the held local changes that directly follow the cache's revision."""
        while (
            local_change := self._pending_local_changes.pop(self.revision_gate.revision + 1, None)
        ) is not None:
            event = self._apply_local_change(local_change)
            if event is not None:
                local_change.resource.fanout.publish([event])
            self.revision_gate.advance_to_revision(local_change.revision)

    def _track_unregistered_change(self, change: BackendEvent) -> None:
        if change.deleted:
            self._unregistered_values.pop(change.key, None)
        else:
            self._unregistered_values[change.key] = KeyValue(change.key, change.value, change.revision)

    def _apply_local_change(self, local_change: LocalChange) -> Event | None:
        if local_change.entry is None:
            return self._remove_entry(
                local_change.resource, local_change.namespace, local_change.name, local_change.revision
            )
        return self._store_entry(local_change.resource, local_change.entry)

    def _apply_watch_event(self, resource: Resource, change: BackendEvent) -> Event | None:
        if not change.deleted:
            pending_write = self.pending_writes.get(change.key)
            if pending_write is not None and pending_write.sealed == change.value:
                data = value.splice_resource_version(pending_write.stored, change.revision)
                namespaced_name = resource.split_key(change.key)
                if namespaced_name is not None:
                    return self._store_entry(
                        resource,
                        Entry(change.key, *namespaced_name, change.revision, data, *pending_write.attributes),
                    )
            return self._decode_and_cache_item(resource, KeyValue(change.key, change.value, change.revision))
        resource.unreadable_reasons.pop(change.key, None)
        namespaced_name = resource.split_key(change.key)
        return self._remove_entry(resource, *namespaced_name, change.revision) if namespaced_name else None

    async def prefetch_decryption_keys(self, items: Iterable[KeyValue]) -> None:
        """Before ``read``: lets the transformer fetch the keys that these values need."""
        if self._transformer is not None:
            await self._transformer.prefetch_keys((item.key, item.value) for item in items)

    async def _retry_unreadable_values(self) -> None:
        """Retries unreadable values whenever the transformer reports a change."""
        while True:
            await self._retry_requested_event.wait()
            self._retry_requested_event.clear()
            for resource in tuple(self.resources.values()):
                for key in tuple(resource.unreadable_reasons):
                    try:
                        await self._reload_key(resource, key)
                    except BackendUnavailable as error:
                        log.warning("cannot read %s again: %s", key, error)
                        self._retry_requested_event.set()
                        await asyncio.sleep(_RETRY_SECONDS)

    async def _reload_key(self, resource: Resource, key: str) -> None:
        item, _ = await self._backend.get(key)
        if item is None:
            return
        await self.prefetch_decryption_keys((item,))
        if item.revision > self.revision_gate.revision or key not in resource.unreadable_reasons:
            return  # The watch delivers the newer change.
        if self.resources.get(resource.prefix) is not resource:
            return
        try:
            entry = self.read(resource, item)
        except value.UnreadableValue as error:
            resource.unreadable_reasons[key] = error.reason
            return
        del resource.unreadable_reasons[key]
        log.info("the value at %s can be read again", key)
        resource.put(entry)
        # This change has no revision to resume from, so watches must restart.
        self._history.forget_resource(resource)
        resource.restart_history(self.revision_gate.revision)
        self._call_subscribers(resource, Event("ADDED", entry, None))
        resource.fanout.terminate_all_watches()

    def read(self, resource: Resource, item: KeyValue) -> Entry:
        """Decrypts and decodes a stored value.

        Raises: UnreadableValue.
        """
        stored_value = item.value
        if self._transformer is not None:
            try:
                stored_value = self._transformer.from_storage(item.key, stored_value)
            except ValueError as error:
                raise value.UnreadableValue(item.key, f"cannot be decrypted ({error})") from error
        return resource.read(item.key, stored_value, item.revision)

    def _decode_and_cache_item(self, resource: Resource, item: KeyValue) -> Event | None:
        try:
            return self._store_entry(resource, self.read(resource, item))
        except value.UnreadableValue as error:
            self._mark_unreadable(resource, error)
            return None

    def _mark_unreadable(self, resource: Resource, error: value.UnreadableValue) -> None:
        """Makes reads of an object fail. It is not reported as deleted, which controllers would act on."""
        log.error("%s; %s cannot be listed until it is removed or rewritten", error, resource.prefix)
        resource.unreadable_reasons[error.key] = error.reason
        namespaced_name = resource.split_key(error.key)
        if namespaced_name:
            resource.remove(*namespaced_name)
        resource.fanout.terminate_all_watches(str(error))

    def _store_entry(self, resource: Resource, entry: Entry) -> Event | None:
        previous_entry = resource.get(entry.namespace, entry.name)
        if previous_entry is not None and previous_entry.data == entry.data:
            return None  # Already seen before the reload.
        resource.put(entry)
        if resource.unreadable_reasons:
            resource.unreadable_reasons.pop(entry.key, None)
        return self._emit_event(
            resource, Event("MODIFIED" if previous_entry else "ADDED", entry, previous_entry)
        )

    def _remove_entry(self, resource: Resource, namespace: str, name: str, revision: int) -> Event | None:
        previous_entry = resource.remove(namespace, name)
        if previous_entry is None:
            return None
        last_entry = msgspec.structs.replace(
            previous_entry, revision=revision, data=value.with_revision(previous_entry.data, revision)
        )
        return self._emit_event(resource, Event("DELETED", last_entry, previous_entry))

    def _emit_event(self, resource: Resource, event: Event) -> Event:
        self._history.record_event(resource, event)
        self._call_subscribers(resource, event)
        return event

    def _call_subscribers(self, resource: Resource, event: Event) -> None:
        for callback in tuple(self._subscribers.get(resource.prefix, ())):
            try:
                callback(event)
            except Exception:
                log.exception("a subscriber to %s failed on %s", resource.prefix, event.entry.key)
