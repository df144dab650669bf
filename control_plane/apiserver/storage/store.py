"""The cached object store that the rest of the API server uses.

Reads come from the replica; writes go to the backend, one call each, and return when the replica has them.

Source: k8s.io/apiserver/pkg/storage/etcd3/store.go (GuaranteedUpdate, Delete), cacher/cacher.go.
"""

import asyncio
import contextlib
import logging
import weakref
from collections.abc import Callable, Mapping, Sequence

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.storage import compaction, paging, value
from control_plane.apiserver.storage.cache_sync import LocalChange, PendingWrite, Replica, Resource
from control_plane.apiserver.storage.consistent_reads import RevisionQueryBatcher
from control_plane.apiserver.storage.interface import (
    Attributes,
    Backend,
    BackendUnavailable,
    Default,
    Entry,
    Event,
    Filter,
    Guard,
    GuardFailed,
    Interest,
    KeyExists,
    KeyValue,
    Normalize,
    NotFound,
    NotRegistered,
    OutcomeUnknown,
    Page,
    RevisionCompacted,
    RevisionMismatch,
    Transform,
    Transformer,
    Validate,
    Watch,
)
from control_plane.apiserver.storage.staleness import StalenessMonitor
from control_plane.apiserver.storage.watch_index import EVERYTHING
from control_plane.lib import tasks

log = logging.getLogger(__name__)

LIST_TOO_OLD = "The resourceVersion for the provided list is too old."
#: How long a write waits for the cache. A lagging watch never makes a committed write fail.
_WRITE_VISIBLE_TIMEOUT_SECONDS = 5.0
_FRESH_SECONDS = 3.0
_BACKEND_PAGE = 64
_COMPACTION_CHECK_TTL_SECONDS = 1.0
#: A fence expires long after every request that it has to stop.
_FENCE_SECONDS = 3600
#: Updates that keep losing take turns. Otherwise n updates of one object would cost n * n / 2 attempts.
_CONFLICTS_BEFORE_QUEUEING = 2


class CachedStore:
    """Implements ``Store`` with a backend and its in-memory replica."""

    def __init__(
        self, backend: Backend, *, transformer: Transformer | None = None, protobuf: bool = False
    ) -> None:
        """Creates the store. ``protobuf`` selects the write format for built-in kinds. Both are read."""
        self._write_protobuf = protobuf
        self._backend = backend
        self._transformer = transformer
        self._cache_replica = Replica(backend, transformer)
        self._revision_batcher = RevisionQueryBatcher(backend.revision)
        self._has_local_revision = backend.has_local_revision
        self._staleness_monitor = StalenessMonitor(self.wait_until_fresh, self._end_watches)
        self._contention_locks = weakref.WeakValueDictionary[str, asyncio.Lock]()
        self._staleness_task: asyncio.Task[None] | None = None
        # A revision that was not compacted at the last check, and when that result expires.
        self._uncompacted_revision, self._uncompacted_until = 0, 0.0

    # -- lifecycle

    def register(
        self,
        prefix: str,
        attributes: Attributes,
        *,
        namespaced: bool,
        normalize: Normalize | None = None,
        default: Default | None = None,
    ) -> None:
        self._cache_replica.register(
            prefix, attributes, namespaced=namespaced, normalize=normalize, default=default
        )

    def unregister(self, prefix: str) -> None:
        self._cache_replica.unregister(prefix)

    def is_registered(self, prefix: str) -> bool:
        return prefix in self._cache_replica.resources

    async def start(self) -> None:
        await self._cache_replica.start()
        if not self._has_local_revision:  # An embedded datastore cannot become unreachable.
            self._staleness_task = tasks.start_loop("storage-staleness", self._staleness_monitor.run)

    async def close(self) -> None:
        await tasks.stop(self._staleness_task)
        await self._revision_batcher.close()
        await self._cache_replica.close()

    def not_ready_reason(self) -> str:
        return self._cache_replica.unready_reason or self._staleness_monitor.unready_reason

    def check_cache_not_stale(self) -> None:
        self._staleness_monitor.check()

    def _end_watches(self) -> None:
        """Ends them without an error, so that clients resume on another server instead of listing again."""
        for resource in tuple(self._cache_replica.resources.values()):
            resource.fanout.close_all_watches()

    async def ping(self) -> None:
        await self._backend.ping()

    # -- freshness

    @property
    def revision(self) -> int:
        return self._cache_replica.revision_gate.revision

    async def wait_until_fresh(self) -> int:
        newest_revision = await (
            self._backend.revision() if self._has_local_revision else self._revision_batcher.revision()
        )
        if newest_revision > self._cache_replica.revision_gate.revision:
            await self.wait_for_revision(newest_revision, _FRESH_SECONDS)
        self._staleness_monitor.mark_caught_up()
        return self._cache_replica.revision_gate.revision

    async def wait_for_revision(self, revision: int, timeout: float = 3.0) -> None:
        if revision > self.revision and not await self._cache_replica.revision_gate.wait_for_revision(
            revision, timeout
        ):
            raise errors.too_large_resource_version(revision, self.revision)

    # -- reads

    def _resource_cache_for(self, prefix: str) -> Resource:
        resource = self._cache_replica.resources.get(prefix)
        if resource is None:
            raise NotRegistered(f"no resource is registered for {prefix!r}")
        return resource

    def peek(self, prefix: str, namespace: str, name: str) -> Entry | None:
        return self._resource_cache_for(prefix).get(namespace, name)

    def scan(self, prefix: str, namespace: str = "", node: str = "") -> Sequence[Entry]:
        return self._resource_cache_for(prefix).scan(namespace, node)

    def count(self, prefix: str) -> int:
        return self._resource_cache_for(prefix).object_count

    def size(self, prefix: str) -> int:
        return self._resource_cache_for(prefix).object_bytes

    async def get(self, prefix: str, namespace: str, name: str) -> Entry | None:
        await self.wait_until_fresh()
        return self._lookup(self._resource_cache_for(prefix), namespace, name)

    def _lookup(self, resource: Resource, namespace: str, name: str) -> Entry | None:
        entry = resource.get(namespace, name)
        if entry is None and resource.unreadable_reasons:
            key = resource.key(namespace, name)
            if key in resource.unreadable_reasons:
                raise errors.internal_error(f"the value at {key} {resource.unreadable_reasons[key]}")
        return entry

    async def list(
        self,
        prefix: str,
        namespace: str = "",
        *,
        matches: Filter | None = None,
        node: str = "",
        limit: int = 0,
        start_key: str = "",
        revision: int = 0,
        exact: bool = False,
    ) -> Page:
        resource = self._resource_cache_for(prefix)
        if resource.unreadable_reasons and (reason := resource.unreadable_reason(namespace)):
            raise errors.internal_error(f"the value at {reason}")
        if not (exact and revision):
            return paginate(resource.scan_from_key(namespace, start_key, node), self.revision, matches, limit)
        await self.wait_for_revision(revision)
        entries = resource.scan_at_revision(namespace, start_key, revision)
        if entries is not None:
            await self._check_not_compacted(revision)
            return paginate(entries, revision, matches, limit)
        return await self._list_from_backend(resource, namespace, matches, limit, start_key, revision)

    async def _check_not_compacted(self, revision: int) -> None:
        """Rejects a compacted revision even if it is cached, so that all servers expire lists alike.

        Raises: StatusError 410.
        """
        now = asyncio.get_running_loop().time()
        if revision >= self._uncompacted_revision and now < self._uncompacted_until:
            return
        try:
            await self._backend.list(compaction.KEY, limit=1, revision=revision)
        except RevisionCompacted as error:
            raise errors.resource_expired(LIST_TOO_OLD) from error
        except BackendUnavailable:
            return
        self._uncompacted_revision, self._uncompacted_until = revision, now + _COMPACTION_CHECK_TTL_SECONDS

    async def _list_from_backend(
        self,
        resource: Resource,
        namespace: str,
        matches: Filter | None,
        limit: int,
        start: str,
        revision: int,
    ) -> Page:
        root = resource.key(namespace, "") if namespace else resource.key_prefix
        entries: list[Entry] = []
        page_size = limit + 1 if limit and matches is None else _BACKEND_PAGE
        try:
            async for page in paging.iter_pages(
                self._backend, root, start=start, revision=revision, first=page_size
            ):
                await self._cache_replica.prefetch_decryption_keys(page.items)
                page_entries = await offloading.paced_map(
                    lambda item: self._cache_replica.read(resource, item), page.items
                )
                entries += page_entries if matches is None else filter(matches, page_entries)
                if limit and len(entries) > limit:
                    break
        except RevisionCompacted as error:
            raise errors.resource_expired(LIST_TOO_OLD) from error
        except value.UnreadableValue as error:
            raise errors.internal_error(str(error)) from error
        next_key = entries[limit - 1].key + "\0" if limit and len(entries) > limit else ""
        return Page(entries[:limit] if next_key else entries, revision, next_key)

    # -- writes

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
        resource = self._resource_cache_for(prefix)
        stored_value = await offloading.run(value.encode, obj)
        attributes = resource.attributes_of(obj)
        key = resource.key(namespace, name)
        encrypted_value = await self._to_storage(key, stored_value)
        pending_write = self._cache_replica.pending_writes[key] = PendingWrite(
            encrypted_value, stored_value, attributes
        )
        try:
            revision = await self._backend.create(key, encrypted_value, ttl=ttl, guards=guards)
        except OutcomeUnknown as error:
            if not (obj.get("metadata") or {}).get("uid"):
                raise
            revision = error.revision  # No other request has this new, random UID.
        finally:
            self._cache_replica.finish_write(key, pending_write)
        return await self._cache_written_entry(resource, namespace, name, revision, stored_value, attributes)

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
        resource = self._resource_cache_for(prefix)
        current_entry = self._lookup(resource, namespace, name)
        is_latest = False  # whether ``current_entry`` is known to be the newest
        if current_entry is None:
            current_entry, is_latest = await self._get_latest_entry(resource, namespace, name), True
        conflicts = 0
        contention_lock: asyncio.Lock | None = None
        try:
            while True:
                if current_entry is None and not upsert:
                    raise NotFound(resource.key(namespace, name))
                try:
                    obj = await transform(
                        await offloading.run(current_entry.decode) if current_entry else None,
                        current_entry.revision if current_entry else 0,
                    )
                except Exception:
                    if is_latest:
                        raise
                    newest_entry = await self._get_latest_entry(resource, namespace, name)
                    if newest_entry is current_entry:
                        raise
                    current_entry, is_latest = newest_entry, True
                    continue
                stored_value = await offloading.run(value.encode, obj)
                attributes = resource.attributes_of(obj)
                if (
                    current_entry is not None
                    and not resource.differs_from_stored_value(current_entry)
                    and await offloading.run(
                        value.is_same_json,
                        value.splice_resource_version(stored_value, current_entry.revision),
                        current_entry.data,
                    )
                ):
                    newest_entry = (
                        current_entry
                        if is_latest
                        else await self._get_latest_entry(resource, namespace, name)
                    )
                    if newest_entry is not current_entry:
                        current_entry, is_latest = newest_entry, True
                        continue
                    if not await self._has_stale_encryption(current_entry):
                        return current_entry
                try:
                    revision = await self._compare_and_swap(
                        resource, namespace, name, current_entry, stored_value, attributes, ttl, guards
                    )
                except RevisionMismatch as mismatch:
                    current_entry, is_latest = (
                        await self._decode_entry(resource, mismatch.current_value),
                        True,
                    )
                    conflicts += 1
                    if conflicts == _CONFLICTS_BEFORE_QUEUEING:
                        lock = self._contention_locks.setdefault(
                            resource.key(namespace, name), asyncio.Lock()
                        )
                        await lock.acquire()
                        contention_lock = lock
                        current_entry = await self._get_latest_entry(resource, namespace, name)
                    continue
                except KeyExists:
                    current_entry, is_latest = await self._get_latest_entry(resource, namespace, name), True
                    continue
                return await self._cache_written_entry(
                    resource, namespace, name, revision, stored_value, attributes
                )
        finally:
            if contention_lock is not None:
                contention_lock.release()

    async def _compare_and_swap(
        self,
        resource: Resource,
        namespace: str,
        name: str,
        current_entry: Entry | None,
        stored_value: bytes,
        attributes: tuple[Mapping[str, str], Mapping[str, str]],
        ttl: int,
        revision_guards: Sequence[Guard],
    ) -> int:
        key = resource.key(namespace, name)
        encrypted_value = await self._to_storage(key, stored_value)
        pending_write = self._cache_replica.pending_writes[key] = PendingWrite(
            encrypted_value, stored_value, attributes
        )
        try:
            if current_entry is None:
                return await self._backend.create(key, encrypted_value, ttl=ttl, guards=revision_guards)
            return await self._backend.update(
                key, encrypted_value, current_entry.revision, ttl=ttl, guards=revision_guards
            )
        finally:
            self._cache_replica.finish_write(key, pending_write)

    async def fence(self, key: str, guard: Guard) -> bool:
        item, _ = await self._backend.get(key)
        try:
            if item is None:
                revision = await self._backend.create(key, b"fence", ttl=_FENCE_SECONDS, guards=[guard])
            else:
                revision = await self._backend.update(
                    key, b"fence", item.revision, ttl=_FENCE_SECONDS, guards=[guard]
                )
        except KeyExists, RevisionMismatch, GuardFailed:
            return False
        await self.wait_for_revision(revision)
        return True

    async def delete(self, prefix: str, namespace: str, name: str, validate: Validate | None = None) -> Entry:
        resource = self._resource_cache_for(prefix)
        current_entry = self._lookup(resource, namespace, name)
        is_latest = False
        if current_entry is None:
            current_entry, is_latest = await self._get_latest_entry(resource, namespace, name), True
        while True:
            if current_entry is None:
                raise NotFound(resource.key(namespace, name))
            try:
                if validate is not None:
                    await validate(current_entry.decode(), current_entry.revision)
            except Exception:
                if is_latest:
                    raise
                newest_entry = await self._get_latest_entry(resource, namespace, name)
                if newest_entry is current_entry:
                    raise
                current_entry, is_latest = newest_entry, True
                continue
            try:
                revision = await self._backend.delete(current_entry.key, current_entry.revision)
            except RevisionMismatch as mismatch:
                current_entry, is_latest = await self._decode_entry(resource, mismatch.current_value), True
                continue
            await self._cache_replica.wait_for_local_change(
                LocalChange(resource, namespace, name, revision, None), _WRITE_VISIBLE_TIMEOUT_SECONDS
            )
            return Entry(
                current_entry.key,
                namespace,
                name,
                revision,
                value.with_revision(current_entry.data, revision),
                current_entry.labels,
                current_entry.fields,
            )

    async def delete_unreadable(
        self, prefix: str, namespace: str, name: str, *, dry_run: bool = False
    ) -> bool:
        resource = self._resource_cache_for(prefix)
        key = resource.key(namespace, name)
        item, _ = await self._backend.get(key)
        while item is not None:
            await self._cache_replica.prefetch_decryption_keys((item,))
            with contextlib.suppress(value.UnreadableValue):
                self._cache_replica.read(resource, item)
                return False
            if dry_run:
                return True
            try:
                revision = await self._backend.delete(key, item.revision)
            except RevisionMismatch as mismatch:
                item = mismatch.current_value
                continue
            log.warning("deleted %s, which could not be read", key)
            await self._cache_replica.revision_gate.wait_for_revision(
                revision, _WRITE_VISIBLE_TIMEOUT_SECONDS
            )
            return True
        return False

    async def _get_latest_entry(self, resource: Resource, namespace: str, name: str) -> Entry | None:
        await self.wait_until_fresh()
        return self._lookup(resource, namespace, name)

    async def _decode_entry(self, resource: Resource, item: KeyValue | None) -> Entry | None:
        if item is None:
            return None
        await self._cache_replica.prefetch_decryption_keys((item,))
        try:
            return self._cache_replica.read(resource, item)
        except value.UnreadableValue as error:
            raise errors.internal_error(str(error)) from error

    async def _to_storage(self, key: str, stored_value: bytes) -> bytes:
        encoded_value = (
            await offloading.run(value.to_protobuf, stored_value) if self._write_protobuf else stored_value
        )
        stored_value = value.mark_canonical(stored_value) if encoded_value is stored_value else encoded_value
        if self._transformer is None:
            return stored_value
        try:
            return self._transformer.to_storage(key, stored_value)
        except ValueError as error:
            raise errors.internal_error(str(error)) from error

    async def _has_stale_encryption(self, current_entry: Entry) -> bool:
        """Whether the stored value uses an outdated encryption provider or key."""
        if self._transformer is None or not self._transformer.has_provider_for(current_entry.key):
            return False
        item, _ = await self._backend.get(current_entry.key)
        if item is None or item.revision != current_entry.revision:
            return True  # The write will detect the conflict.
        await self._cache_replica.prefetch_decryption_keys((item,))
        try:
            return self._transformer.is_stale(item.key, item.value)
        except ValueError:
            # An undecryptable value is rewritten from the cache.
            return True

    async def _cache_written_entry(
        self,
        resource: Resource,
        namespace: str,
        name: str,
        revision: int,
        stored_value: bytes,
        attributes: tuple[Mapping[str, str], Mapping[str, str]],
    ) -> Entry:
        cached_entry = resource.get(namespace, name)
        if cached_entry is not None and cached_entry.revision == revision:
            return cached_entry
        data = value.splice_resource_version(stored_value, revision)
        entry = Entry(resource.key(namespace, name), namespace, name, revision, data, *attributes)
        await self._cache_replica.wait_for_local_change(
            LocalChange(resource, namespace, name, revision, entry), _WRITE_VISIBLE_TIMEOUT_SECONDS
        )
        return entry

    # -- watches and subscribers

    def watch(
        self, prefix: str, namespace: str = "", *, start: int = 0, interest: Interest | None = None
    ) -> Watch:
        self._staleness_monitor.check()
        resource = self._resource_cache_for(prefix)
        start = start or self.revision
        if start < resource.history_floor_revision:
            raise errors.resource_expired(
                f"too old resource version: {start} ({resource.history_floor_revision})"
            )
        gate = self._cache_replica.revision_gate
        backlog = resource.events_since(start, namespace)
        return resource.fanout.open_watch(
            namespace, backlog, start, lambda: gate.revision, interest or EVERYTHING
        )

    def subscribe(self, prefix: str, callback: Callable[[Event], None]) -> Callable[[], None]:
        return self._cache_replica.subscribe(prefix, callback)


def paginate(entries: list[Entry], revision: int, matches: Filter | None, limit: int) -> Page:
    """The first ``limit`` entries that match (0: all), and the key of the next page."""
    if matches is None:
        if not limit or len(entries) <= limit:
            return Page(entries, revision)
        page_entries = entries[:limit]
        return Page(page_entries, revision, page_entries[-1].key + "\0", len(entries) - limit)
    if not limit:
        return Page([entry for entry in entries if matches(entry)], revision)
    selected_entries: list[Entry] = []
    for entry in entries:
        if matches(entry):
            if len(selected_entries) == limit:
                return Page(selected_entries, revision, selected_entries[-1].key + "\0")
            selected_entries.append(entry)
    return Page(selected_entries, revision)
