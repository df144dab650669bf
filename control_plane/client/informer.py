"""Informers: a local, indexed, eventually consistent copy of a resource, kept by list and watch.

One ``SharedInformerFactory`` per process; every controller of the process shares its informers. Handlers are
plain functions, called in event order on the loop; they must not change the objects.

Source: k8s.io/client-go/tools/cache (reflector.go, shared_informer.go).
"""

import asyncio
import builtins
import contextlib
import logging
import random
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from control_plane.api.errors import StatusError, is_gone, is_not_found
from control_plane.api.meta import Object, ObjectKey, key_of, resource_version_of, uid_of
from control_plane.api.resources import PODS, GroupVersionResource
from control_plane.client import paused_namespaces
from control_plane.client.pod_sharing import PodSharing
from control_plane.client.rest import Client, Unavailable
from control_plane.lib import tasks
from control_plane.lib.backoff import exponential_delay
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)

_FIRST_BACKOFF = 0.1
_MAX_BACKOFF = 10.0
#: Upstream's older API servers, which may run instead of ours, lack these. They then count as empty, because
#: waiting for them would stop the scheduler and all controllers.
_OPTIONAL_RESOURCES = frozenset(
    (
        *("clustertrustbundles", "podcertificaterequests", "storageversionmigrations"),
        *("mutatingadmissionpolicies", "mutatingadmissionpolicybindings", "volumeattributesclasses"),
        *("deviceclasses", "devicetaintrules", "resourceclaims", "resourceclaimtemplates", "resourceslices"),
    )
)
#: A watch that closes within this many seconds without any event counts as failed.
_SHORT_WATCH_SECONDS = 1.0
_PAGE_SIZE = 500
_UNLISTABLE_SECONDS = 30.0

type IndexFunction[ObjectT = Object] = Callable[[ObjectT], Iterable[str]]
type Transform = Callable[[Any], Any]

#: All informers of this process.
INFORMERS: weakref.WeakSet[Informer[Any]] = weakref.WeakSet()


def is_unserved(error: StatusError, resource: GroupVersionResource) -> bool:
    """Whether an older API server lacks the whole resource. The 404 for a missing object has its name."""
    return is_not_found(error) and resource.resource in _OPTIONAL_RESOURCES and "name" not in error.details


def set_page_size(size: int) -> None:
    """Sets the number of objects that all informers list at a time."""
    global _PAGE_SIZE
    _PAGE_SIZE = size


def drop_managed_fields[ObjectT: Mapping[str, Any] = Object](obj: ObjectT) -> ObjectT:
    """The default transform: managed fields are large and no component of ours reads them."""
    meta = obj.get("metadata")
    if meta and "managedFields" in meta:
        del meta["managedFields"]
    return obj


class Handler(NamedTuple):
    """The event callbacks of one informer subscriber."""

    on_add: Callable[[Any], object] | None
    on_update: Callable[[Any, Any], object] | None
    on_delete: Callable[[Any], object] | None


class Lister[ObjectT: Mapping[str, Any] = Object]:
    """Synchronous reads from the local copy. Objects are shared: do not change them."""

    def __init__(self) -> None:
        self._objects: dict[ObjectKey, ObjectT] = {}
        self._objects_by_namespace: dict[str, dict[str, ObjectT]] = {}
        self._index_functions: dict[str, IndexFunction[ObjectT]] = {}
        self._index_entries: dict[str, dict[str, dict[ObjectKey, ObjectT]]] = {}

    def __len__(self) -> int:
        return len(self._objects)

    def get(self, name: str, namespace: str = "") -> ObjectT | None:
        return self._objects.get(ObjectKey(namespace, name))

    def get_by_key(self, key: ObjectKey) -> ObjectT | None:
        return self._objects.get(key)

    def latest(self, obj: ObjectT) -> ObjectT:
        """Returns the cached version of the same object if it is newer, and never a recreated object."""
        cached_obj = self._objects.get(key_of(obj))
        if cached_obj is None or uid_of(cached_obj) != uid_of(obj):
            return obj
        return obj if _is_newer(resource_version_of(obj), resource_version_of(cached_obj)) else cached_obj

    def list(self, namespace: str = "") -> builtins.list[ObjectT]:
        if namespace:
            return list(self._objects_by_namespace.get(namespace, {}).values())
        return list(self._objects.values())

    def keys(self) -> builtins.list[ObjectKey]:
        return list(self._objects)

    def by_index(self, index: str, value: str) -> builtins.list[ObjectT]:
        """Objects for which the named index function gave ``value``."""
        return list(self._index_entries[index].get(value, {}).values())

    def count_by_index(self, index: str, value: str) -> int:
        """How many ``by_index`` would give."""
        return len(self._index_entries[index].get(value, ()))

    def add_index(self, name: str, function: IndexFunction[ObjectT]) -> None:
        """Adds an index, unless one with that name exists."""
        if name in self._index_functions:
            return
        self._index_functions[name] = function
        self._index_entries[name] = {}
        for key, obj in self._objects.items():
            self._add_to_index(name, key, obj)

    def _add_to_index(self, name: str, key: ObjectKey, obj: ObjectT) -> None:
        for value in self._index_functions[name](obj):
            self._index_entries[name].setdefault(value, {})[key] = obj

    def _remove_from_index(self, name: str, key: ObjectKey, obj: ObjectT) -> None:
        index = self._index_entries[name]
        for value in self._index_functions[name](obj):
            entries = index.get(value)
            if entries is not None:
                entries.pop(key, None)
                if not entries:
                    del index[value]

    def put(self, obj: ObjectT) -> ObjectT | None:
        """Stores an object; returns the one it replaces."""
        key = key_of(obj)
        old_obj = self._objects.get(key)
        for name in self._index_functions:
            if old_obj is not None:
                self._remove_from_index(name, key, old_obj)
            self._add_to_index(name, key, obj)
        self._objects[key] = obj
        self._objects_by_namespace.setdefault(key.namespace, {})[key.name] = obj
        return old_obj

    def remove(self, key: ObjectKey) -> ObjectT | None:
        old_obj = self._objects.pop(key, None)
        if old_obj is not None:
            for name in self._index_functions:
                self._remove_from_index(name, key, old_obj)
            entries = self._objects_by_namespace[key.namespace]
            entries.pop(key.name, None)
            if not entries:
                del self._objects_by_namespace[key.namespace]
        return old_obj


class Informer[ObjectT: Mapping[str, Any] = Object]:
    """Caches one resource through list and watch, optionally filtered by namespace or selectors.

    See ``Client.watch`` for ``skip_routine``, and ``pod_sharing`` for ``share_pod_parts``.
    """

    def __init__(
        self,
        client: Client,
        resource: GroupVersionResource,
        *,
        namespace: str = "",
        label_selector: str = "",
        field_selector: str = "",
        transform: Transform = drop_managed_fields,
        clock: Clock | None = None,
        skip_routine: bool = False,
        share_pod_parts: bool = False,
    ) -> None:
        self.resource = resource
        self._skip_routine_updates = skip_routine
        self.lister: Lister[ObjectT] = Lister()
        self._sharing = PodSharing(self.lister.get_by_key) if share_pod_parts and resource == PODS else None
        self._client = client
        self._namespace = namespace
        self._label_selector = label_selector
        self._field_selector = field_selector
        self._transform = transform
        self._clock: Clock = clock or RealClock()
        self._handlers: list[Handler] = []
        self._synced_event = asyncio.Event()
        self._may_be_stale = False
        self._is_served = True
        self._resource_version = ""
        #: The last version of the watch that has expired, while the cache waits for a new list.
        self._expired_version = ""
        self._progress_callbacks: list[Callable[[ObjectKey | None], None]] = []
        #: The number of lists that have started, and which of them was the last to finish.
        self.started_lists = self.finished_list = 0
        INFORMERS.add(self)

    def add_handler(
        self,
        *,
        on_add: Callable[[ObjectT], object] | None = None,
        on_update: Callable[[ObjectT, ObjectT], object] | None = None,
        on_delete: Callable[[ObjectT], object] | None = None,
    ) -> None:
        """Registers callbacks, and immediately calls ``on_add`` for the cached objects."""
        self._handlers.append(Handler(on_add, on_update, on_delete))
        if on_add is not None:
            for obj in self.lister.list():
                on_add(obj)

    def on_change(self, callback: Callable[[ObjectT], object]) -> None:
        """One callback for add, update (the new object) and delete (the last state)."""
        self.add_handler(on_add=callback, on_update=lambda _, new: callback(new), on_delete=callback)

    def on_progress(self, callback: Callable[[ObjectKey | None], None]) -> None:
        """Calls back with an object's key after its event, and with None after a list.

        Unlike a handler, it runs after ``resource_version`` has moved, and also if the cache is unchanged.
        """
        self._progress_callbacks.append(callback)

    def add_index(self, name: str, function: IndexFunction[ObjectT]) -> None:
        self.lister.add_index(name, function)

    @property
    def is_filtered(self) -> bool:
        return bool(
            self._namespace or self._label_selector or self._field_selector or self._skip_routine_updates
        )

    def has_seen(self, key: ObjectKey, version: str) -> bool:
        """Whether the cache reflects this version of an object, or a later one."""
        cached_version = resource_version_of(self.lister.get_by_key(key) or {})
        return not version or any(
            known and not _is_newer(version, known) for known in (self._resource_version, cached_version)
        )

    @property
    def has_synced(self) -> bool:
        return self._synced_event.is_set()

    @property
    def resource_version(self) -> str:
        """The last resourceVersion that the cache has seen."""
        return self._resource_version

    @property
    def may_be_stale(self) -> bool:
        """Whether a list or watch has failed, and nothing has arrived since."""
        return self._may_be_stale

    @property
    def is_served(self) -> bool:
        """False while the cache is empty only because the API server has never served the resource."""
        return self._is_served

    async def wait_for_sync(self) -> None:
        await self._synced_event.wait()

    async def run(self) -> None:
        failures = 0
        has_relisted = False
        while True:
            try:
                if not self._resource_version:
                    await self._relist()
                    self._may_be_stale = False
                started_at, no_events = self._clock.monotonic(), True
                async for event in self._client.watch(
                    self.resource,
                    self._namespace,
                    resource_version=self._resource_version,
                    label_selector=self._label_selector,
                    field_selector=self._field_selector,
                    skip_routine=self._skip_routine_updates,
                ):
                    failures, has_relisted, no_events, self._may_be_stale = 0, False, False, False
                    self._apply_event(event.type, event.object)
                if not no_events or self._clock.monotonic() - started_at >= _SHORT_WATCH_SECONDS:
                    failures, has_relisted, self._may_be_stale = 0, False, False
                    continue
                log.info("%s: the watch closed immediately; trying again", self.resource.resource)
            except StatusError as error:
                self._may_be_stale = True
                if is_gone(error):
                    log.info("%s: watch is too old, listing again: %s", self.resource.resource, error)
                    self._expired_version = self._resource_version or self._expired_version
                    self._resource_version = ""
                    if not has_relisted:
                        has_relisted = True
                        continue
                elif is_unserved(error, self.resource):
                    if not self.has_synced:
                        log.warning("%s: this API server does not serve them", self.resource.resource)
                        self._is_served = False
                    self._synced_event.set()
                else:
                    log.warning("%s: list or watch was rejected: %s", self.resource.resource, error)
            except Unavailable as error:
                log.info("%s: %s; trying again", self.resource.resource, error)
            self._may_be_stale = True
            delay = exponential_delay(_FIRST_BACKOFF, _MAX_BACKOFF, failures)
            await self._clock.sleep(delay * random.uniform(0.8, 1.2))
            failures += 1

    async def _relist(self) -> None:
        self.started_lists += 1
        seen: set[ObjectKey] = set()
        continue_token = ""
        # The list is newer than these, even if a restore of etcd has lowered their resourceVersions.
        outdated = {key_of(obj): resource_version_of(obj) for obj in self.lister.list()}
        while True:
            page = await self._client.list(
                self.resource,
                self._namespace,
                label_selector=self._label_selector,
                field_selector=self._field_selector,
                limit=_PAGE_SIZE,
                continue_token=continue_token,
                beside_watches=True,
            )
            for item in page.items:
                obj = self._transform(item)
                seen.add(key_of(obj))
                self._store_and_notify(obj, outdated.get(key_of(obj)))
            continue_token = page.continue_token
            if not continue_token:
                break
        for key in set(self.lister.keys()) - seen:
            version = resource_version_of(self.lister.get_by_key(key) or {})
            is_later_write = version != outdated.get(key) and _is_newer(version, page.resource_version)
            if not is_later_write:
                self._remove_and_notify(key)
        self._resource_version = page.resource_version
        self._is_served = True
        self._synced_event.set()
        self.finished_list = self.started_lists
        self._report_progress(None)

    def _report_progress(self, key: ObjectKey | None) -> None:
        for callback in self._progress_callbacks:
            callback(key)

    def _apply_event(self, event_type: str, obj: Any) -> None:
        if event_type != "BOOKMARK":
            obj = self._transform(obj)
            cached_obj = self.lister.get_by_key(key_of(obj))
            if event_type != "DELETED":
                self._store_and_notify(obj)
            elif cached_obj is None or uid_of(cached_obj) == uid_of(obj):
                self._remove_and_notify(key_of(obj), obj)
        self._resource_version = resource_version_of(obj)
        if self._progress_callbacks and event_type != "BOOKMARK":
            self._report_progress(key_of(obj))

    def cache_own_write(self, obj: ObjectT) -> None:
        """Caches the result of our own write before the watch delivers it.

        A version that the watch has already passed is ignored, because the object may have been deleted
        since. A write during a relist is kept unless the list is newer.
        """
        if _is_newer(resource_version_of(obj), self._resource_version or self._expired_version):
            self._store_and_notify(self._transform({**obj, "metadata": dict(obj["metadata"])}))
            self._report_progress(key_of(obj))

    def _store_and_notify(self, obj: ObjectT, outdated_version: str | None = None) -> None:
        if paused_namespaces.reasons:
            visible_part = paused_namespaces.visible_part(self.resource.resource, obj)
            if visible_part is None:
                self._remove_and_notify(key_of(obj))
                return
            obj = visible_part
        cached_obj = self.lister.get_by_key(key_of(obj))
        if cached_obj is not None:
            cached_version, version = resource_version_of(cached_obj), resource_version_of(obj)
            # The watch repeats what ``cache_own_write`` has stored.
            is_older = cached_version != outdated_version and _is_newer(cached_version, version)
            if is_older or (cached_version == version and cached_obj == obj):
                return
        if self._sharing is not None:
            obj = self._sharing.share(obj)
        old_obj = self.lister.put(obj)
        if old_obj is not None and uid_of(old_obj) != uid_of(obj):
            # The object was recreated, and we missed its deletion.
            replaced_obj = old_obj
            self._notify_handlers(lambda handler: handler.on_delete and handler.on_delete(replaced_obj))
            old_obj = None
        if old_obj is None:
            self._notify_handlers(lambda handler: handler.on_add and handler.on_add(obj))
        elif resource_version_of(old_obj) != resource_version_of(obj):
            self._notify_handlers(lambda handler: handler.on_update and handler.on_update(old_obj, obj))

    def _remove_and_notify(self, key: ObjectKey, final_obj: ObjectT | None = None) -> None:
        old_obj = self.lister.remove(key)
        if old_obj is not None:
            last_obj = final_obj or old_obj
            self._notify_handlers(lambda handler: handler.on_delete and handler.on_delete(last_obj))

    def _notify_handlers(self, notify: Callable[[Handler], object]) -> None:
        for handler in self._handlers:
            try:
                notify(handler)
            except Exception:
                log.exception("%s: an event handler failed", self.resource.resource)


def _is_newer(version: str, baseline_version: str) -> bool:
    """Resource versions are comparable as numbers. Source: KEP-5504."""
    return version.isdigit() and baseline_version.isdigit() and int(version) > int(baseline_version)


async def wait_for_listable(informers: Sequence[Informer[Any]], clock: Clock) -> None:
    """Waits for the informers to sync, except for those whose lists still fail after 30 seconds.

    One object that cannot be decrypted or converted fails every list of its resource.
    """
    deadline = clock.monotonic() + _UNLISTABLE_SECONDS
    for informer in informers:
        while not informer.has_synced:
            if informer.may_be_stale and clock.monotonic() >= deadline:
                log.warning("%s cannot be listed, starting without them", informer.resource.resource)
                break
            await tasks.first(informer.wait_for_sync(), clock.sleep(1.0))


class SharedInformerFactory:
    """Creates and runs shared informers. One that is requested later starts immediately.

    ``on_created`` is called with each new informer. With ``share_pod_parts``, cached pods share their equal
    parts, which is worth its CPU time in a service that caches all pods in full.
    """

    def __init__(
        self,
        client: Client,
        clock: Clock | None = None,
        on_created: Callable[[Informer], None] | None = None,
        *,
        share_pod_parts: bool = False,
    ) -> None:
        self._share_pod_parts = share_pod_parts
        self._client = client
        self._on_created = on_created
        self._clock: Clock = clock or RealClock()
        self._informers: dict[tuple[GroupVersionResource, str, str, str], Informer[Any]] = {}
        self._task_group: asyncio.TaskGroup | None = None

    def informer[ObjectT: Mapping[str, Any] = Object](
        self,
        resource: GroupVersionResource,
        *,
        namespace: str = "",
        label_selector: str = "",
        field_selector: str = "",
        transform: Transform = drop_managed_fields,
        skip_routine: bool = False,
    ) -> Informer[ObjectT]:
        """Returns a shared informer, with the first caller's ``transform`` and ``skip_routine``."""
        key = (resource, namespace, label_selector, field_selector)
        existing_informer = self._informers.get(key)
        if existing_informer is None:
            existing_informer = self._informers[key] = Informer(
                self._client,
                resource,
                namespace=namespace,
                label_selector=label_selector,
                field_selector=field_selector,
                transform=transform,
                clock=self._clock,
                skip_routine=skip_routine,
                share_pod_parts=self._share_pod_parts,
            )
            if self._on_created is not None:
                self._on_created(existing_informer)
            if self._task_group is not None:
                self._start_informer(existing_informer)
        return existing_informer

    def _start_informer(self, informer: Informer) -> None:
        assert self._task_group is not None
        self._task_group.create_task(informer.run(), name=f"informer-{informer.resource.resource}")

    async def run(self) -> None:
        """Keeps every informer running until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._task_group = group
                for informer in list(self._informers.values()):
                    self._start_informer(informer)
                await asyncio.Event().wait()
        finally:
            self._task_group = None

    async def wait_for_sync(self, timeout: float | None = None) -> None:
        """Waits for all informers to sync. Raises: TimeoutError, which names those that have not."""
        try:
            async with asyncio.timeout(timeout):
                for informer in list(self._informers.values()):
                    await informer.wait_for_sync()
        except TimeoutError:
            unsynced_resources = [i.resource.resource for i in self._informers.values() if not i.has_synced]
            raise TimeoutError(
                f"informers did not sync in {timeout} s: {', '.join(unsynced_resources)}"
            ) from None


@contextlib.asynccontextmanager
async def run_in_background(
    factory: SharedInformerFactory, timeout: float | None = None
) -> AsyncIterator[SharedInformerFactory]:
    """Runs a factory in the background, synced on entry."""
    task = tasks.start_awaited("informers", factory.run())
    try:
        await factory.wait_for_sync(timeout)
        yield factory
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
