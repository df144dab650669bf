"""Recalculates the status of ResourceQuotas from the stored objects.

Admission adds to ``status.used`` before an object is stored. A recount releases the usage of objects that
were deleted or never stored. It waits until the quota has been idle briefly, because a reservation precedes
its object. Every change to a quota is eventually followed by a recount.

A stalled request can still hold a reservation at that point. A recount that lowers the usage therefore first
writes the quota's fence key. The request's write is guarded by that key, so it fails and is admitted again.

Source: kubernetes/pkg/controller/resourcequota.
"""

import asyncio
import functools
import logging
import re
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime

from control_plane.api import errors, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.admission.quota import device_claims, scopes, usage
from control_plane.apiserver.storage.interface import BackendUnavailable, Entry, Event, NotFound, Store
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

PREFIX = "resourcequotas"
#: In seconds: the polling interval, the required idle time of a quota and the longest wait for it.
INTERVAL = 1.0
IDLE_SECONDS = 2.0
MAX_WAIT_SECONDS = 10.0
#: The interval in seconds for rechecking pods that are stuck terminating.
RESYNC = 300.0
#: Resources whose usage can shrink in any update. They change rarely.
_SHRINKING = frozenset(("persistentvolumeclaims", "services/specs"))
_FIRST_GENERATION = re.compile(rb'"generation":1[,}]')


def fence_key(namespace: str, name: str) -> str:
    """The datastore key that invalidates a quota's earlier reservations when it is written."""
    return f"kubeforge/quota-fences/{namespace}/{name}"


def calculate_usage(
    quota: Object,
    store: Store,
    namespace: str,
    names: Iterable[str] | None = None,
    now: datetime | None = None,
) -> usage.Usage:
    """Computes ``status.used`` from the cache for ``names``, by default all of ``spec.hard``.

    A name that counts no served resource is left out, which shows that it has no effect.
    """
    resource_names = set((quota.get("spec") or {}).get("hard") or ()) if names is None else set(names)
    quota_usage: usage.Usage = {}
    for group, resource in usage.counted_resources(resource_names):
        prefix = usage.storage_prefix(store, group, resource)
        if prefix is None or not store.is_registered(prefix):
            continue
        count_key = usage.object_count_quota_name(group, resource)
        entries = store.scan(prefix, namespace)
        has_scopes = bool(scopes.scopes_of(quota))
        relevant_names = {
            name for name in resource_names if (group, resource) in usage.counted_resources((name,))
        }
        quota_usage = dict.fromkeys(relevant_names, "0") | quota_usage
        if not has_scopes and relevant_names <= {count_key}:
            quota_usage[count_key] = str(len(entries))
            continue
        claims_by_owner = device_claims.extended_claims(entries) if resource == "resourceclaims" else None
        for entry in entries:
            obj = entry.decode()
            if scopes.matches_scopes(quota, group, resource, obj):
                object_usage = usage.object_usage(group, resource, obj, now, store, claims_by_owner)
                for name, amount in object_usage.items():
                    if name in relevant_names:
                        quota_usage[name] = quantity.add(quota_usage[name], amount)
    return dict(sorted(quota_usage.items()))


def fill_missing_usage(quota: Object, store: Store) -> usage.Usage:
    """Counts only the new entries of ``status.used``, because the others may hold reservations."""
    hard_limits = (quota.get("spec") or {}).get("hard") or {}
    recorded_usage = (quota.get("status") or {}).get("used") or {}
    quota_usage = {name: amount for name, amount in recorded_usage.items() if name in hard_limits}
    uncounted_names = set(hard_limits) - set(recorded_usage)
    return (
        quota_usage | calculate_usage(quota, store, quota["metadata"]["namespace"], uncounted_names)
        if uncounted_names
        else quota_usage
    )


class QuotaStatusController:
    """Watches quotas and the objects that they count, and updates their status."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._quota_names_by_namespace: dict[str, set[str]] = {}
        self._quota_changed_at: dict[tuple[str, str], float] = {}
        #: Quotas with entries that have not been counted yet.
        self._uncounted_quotas: set[tuple[str, str]] = set()
        self._uncounted_quotas_event = asyncio.Event()
        #: The time since which each namespace has needed a recount.
        self._dirty_since_by_namespace: dict[str, float] = {}
        #: Namespaces to recount once their quotas are idle, however long that takes.
        self._idle_recount_namespaces: set[str] = set()
        self._subscriptions: dict[str, Callable[[], None]] = {}
        #: Terminating pods by namespace, and the time of their last recount.
        self._terminating_pods: dict[str, set[str]] = {}
        self._resynced_at = clock.monotonic()
        #: The (group, resource) pairs that are counted but not watched yet.
        self._unwatched_resources: set[tuple[str, str]] = set()
        store.subscribe(PREFIX, self._on_quota_event)

    def _on_quota_event(self, event: Event) -> None:
        namespace, name = event.entry.namespace, event.entry.name
        now = self._clock.monotonic()
        if event.type == "DELETED":
            names = self._quota_names_by_namespace.get(namespace)
            if names is not None:
                names.discard(name)
                if not names:
                    del self._quota_names_by_namespace[namespace]
            self._quota_changed_at.pop((namespace, name), None)
            self._uncounted_quotas.discard((namespace, name))
            return
        self._quota_names_by_namespace.setdefault(namespace, set()).add(name)
        self._quota_changed_at[namespace, name] = now
        self._idle_recount_namespaces.add(namespace)
        quota = event.entry.decode()
        hard_limits = (quota.get("spec") or {}).get("hard") or {}
        if hard_limits != ((quota.get("status") or {}).get("hard") or {}):
            self._uncounted_quotas.add((namespace, name))
            self._uncounted_quotas_event.set()
            # An object that was admitted before the quota existed may be stored later.
            self._dirty_since_by_namespace.setdefault(namespace, now)
        self._unwatched_resources |= usage.counted_resources(hard_limits)
        self._watch_counted_resources()

    def _watch_counted_resources(self) -> None:
        """Watches the counted resources that are now served. A CRD can be created after its quota."""
        for group_resource in list(self._unwatched_resources):
            prefix = usage.storage_prefix(self._store, *group_resource)
            if prefix is None:
                continue
            self._unwatched_resources.discard(group_resource)
            if prefix not in self._subscriptions:
                on_event = functools.partial(self._on_counted_object_event, prefix)
                self._subscriptions[prefix] = self._store.subscribe(prefix, on_event)
                # Older quotas may have been waiting for this resource to be served.
                self._idle_recount_namespaces.update(self._quota_names_by_namespace)

    def _on_counted_object_event(self, prefix: str, event: Event) -> None:
        namespace = event.entry.namespace
        if prefix == "pods":
            self._track_terminating_pod(event)
        if namespace not in self._quota_names_by_namespace or namespace in self._dirty_since_by_namespace:
            return
        if event.type == "ADDED":
            self._idle_recount_namespaces.add(namespace)
        elif event.type == "DELETED" or _can_change_usage(prefix, event):
            self._dirty_since_by_namespace[namespace] = self._clock.monotonic()

    def _track_terminating_pod(self, event: Event) -> None:
        namespace, name = event.entry.namespace, event.entry.name
        if event.type != "DELETED":
            if b'"deletionTimestamp"' in event.entry.data:
                self._terminating_pods.setdefault(namespace, set()).add(name)
            return
        terminating_pods = self._terminating_pods.get(namespace)
        if terminating_pods is not None:
            terminating_pods.discard(name)
            if not terminating_pods:
                del self._terminating_pods[namespace]

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_new_quota_loop(), name="new-quotas")
            while True:
                await self._clock.sleep(INTERVAL)
                await self.recount_dirty_namespaces()

    async def _run_new_quota_loop(self) -> None:
        """Counts new quotas immediately, because clients usually read them right after creation."""
        while True:
            await self._uncounted_quotas_event.wait()
            self._uncounted_quotas_event.clear()
            await self._count_pending_quotas()

    async def _count_pending_quotas(self) -> None:
        for namespace, name in list(self._uncounted_quotas):
            self._uncounted_quotas.discard((namespace, name))
            if not await self._try_update_status(namespace, name, self._fill_missing_quota_usage):
                self._uncounted_quotas.add((namespace, name))

    async def recount_dirty_namespaces(self) -> None:
        """Recounts the pending namespaces once."""
        if self._unwatched_resources:
            self._watch_counted_resources()
        now = self._clock.monotonic()
        if now - self._resynced_at >= RESYNC:
            self._resynced_at = now
            for namespace in self._terminating_pods.keys() & self._quota_names_by_namespace.keys():
                self._dirty_since_by_namespace.setdefault(namespace, now)
        await self._count_pending_quotas()
        for namespace in self._dirty_since_by_namespace.keys() | self._idle_recount_namespaces:
            names = self._quota_names_by_namespace.get(namespace, set())
            is_changing = any(
                now - self._quota_changed_at.get((namespace, name), 0.0) < IDLE_SECONDS for name in names
            )
            is_overdue = now - self._dirty_since_by_namespace.get(namespace, now) >= MAX_WAIT_SECONDS
            if is_changing and not is_overdue:
                continue
            self._dirty_since_by_namespace.pop(namespace, None)
            self._idle_recount_namespaces.discard(namespace)
            for entry in list(self._store.scan(PREFIX, namespace)):
                recount = functools.partial(self._recount_if_unchanged, entry)
                if not await self._try_update_status(namespace, entry.name, recount):
                    self._dirty_since_by_namespace.setdefault(namespace, now)

    async def _fill_missing_quota_usage(self, quota: Object, revision: int) -> usage.Usage:
        return fill_missing_usage(quota, self._store)

    async def _recount_if_unchanged(self, observed_entry: Entry, quota: Object, revision: int) -> usage.Usage:
        """Recounts a quota, unless it has changed since ``observed_entry`` and may have new reservations."""
        namespace = observed_entry.namespace
        if revision == observed_entry.revision:
            quota_usage = calculate_usage(quota, self._store, namespace, now=self._clock.now())
            reserved_usage = (quota.get("status") or {}).get("used") or {}
            if all(
                quantity.parse(quota_usage[name]) >= quantity.parse(reserved_usage.get(name, "0"))
                for name in quota_usage
            ):
                return quota_usage
            if await self._store.fence(
                fence_key(namespace, observed_entry.name), (observed_entry.key, revision)
            ):
                return calculate_usage(quota, self._store, namespace, now=self._clock.now())
        self._dirty_since_by_namespace.setdefault(namespace, self._clock.monotonic())
        return fill_missing_usage(quota, self._store)

    async def _try_update_status(
        self, namespace: str, name: str, compute_usage: Callable[[Object, int], Awaitable[usage.Usage]]
    ) -> bool:
        """Updates a quota's status. Returns False if the datastore is unavailable, lagging or full."""

        async def with_updated_status(quota: Object | None, revision: int) -> Object:
            assert quota is not None
            hard_limits = (quota.get("spec") or {}).get("hard") or {}
            return {
                **quota,
                "status": {"hard": dict(hard_limits), "used": await compute_usage(quota, revision)},
            }

        try:
            await self._store.update(PREFIX, namespace, name, with_updated_status)
        except NotFound:
            pass  # It was deleted in the meantime.
        except (BackendUnavailable, errors.StatusError) as error:
            log.warning("cannot recount quota %s/%s: %s", namespace, name, error)
            return False
        return True


def _can_change_usage(prefix: str, event: Event) -> bool:
    """Whether an update can change an object's usage without admission, or change its quota scopes."""
    if prefix != "pods":
        return prefix in _SHRINKING
    if event.entry.fields.get("status.phase") in ("Succeeded", "Failed"):
        return True
    if event.previous is None:
        return False
    new, old = event.entry, event.previous
    deadline = b'"activeDeadlineSeconds"'
    if (deadline in new.data) != (deadline in old.data):
        return True
    # Status updates are frequent, so only pods whose spec has changed, as in a resize, are decoded.
    if _FIRST_GENERATION.search(new.data):
        return False
    return usage.object_usage("", "pods", new.decode()) != usage.object_usage("", "pods", old.decode())
