"""Holds back the sync of a key until the caches show the writes of its earlier syncs.

A sync on an older cache repeats work. A Job whose pod is already released, but whose status does not count
that pod yet, would run again. The client reports each write, so a controller only names its informers.

Source: the StaleControllerConsistency feature gates, k8s.io/kubernetes/pkg/controller/util/consistency.
"""

import contextlib
import functools
import logging
from collections.abc import Hashable, Iterator
from typing import Any, Final, NamedTuple

from prometheus_client import Counter

from control_plane.api.meta import ObjectKey, uid_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from control_plane.client.informer import Informer
from control_plane.client.responses import Write
from control_plane.client.workqueue import WorkQueue
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

#: A write that a working watch has not delivered after this many seconds was lost in a restore of etcd.
_EXPIRY: Final = 300.0


def skip_counter(subsystem: str, kind: str) -> Counter:
    """Creates upstream's metric for the skipped syncs of one controller."""
    description = f"Total number of {kind} syncs skipped due to a stale watch cache."
    return Counter(f"{subsystem}_stale_sync_skips", description, ["group", "resource"])


class _Pending(NamedTuple):
    write: Write
    #: The lists that the informer had started by then. Any later list is newer than the write, even if a
    #: restore of etcd has lowered the resourceVersions.
    started_lists: int
    written_at: float


type _Target = tuple[GroupVersionResource, ObjectKey]


class OwnWrites[Key: Hashable]:
    """The writes of one controller that its informers have not seen, by the key whose sync made them."""

    def __init__(self, queue: WorkQueue[Key], clock: Clock) -> None:
        self._queue = queue
        self._clock = clock
        self._informers: dict[GroupVersionResource, Informer[Any]] = {}
        self._skip_counter: Counter | None = None
        self._pending_by_key: dict[Key, dict[_Target, list[_Pending]]] = {}
        self._keys_by_target: dict[_Target, set[Key]] = {}
        self._skipped_keys: set[Key] = set()

    def track(self, *informers: Informer[Any], skips: Counter | None = None) -> None:
        """Makes syncs wait for these informers. Raises: ValueError for one that may never see a write."""
        self._skip_counter = skips or self._skip_counter
        for informer in informers:
            if informer.is_filtered:
                raise ValueError(f"a filtered informer of {informer.resource.resource} misses some writes")
            self._informers[informer.resource] = informer
            informer.on_progress(functools.partial(self._on_progress, informer.resource))

    @contextlib.contextmanager
    def recording(self, key: Key) -> Iterator[None]:
        """Attributes the writes of this task, and of the tasks that it starts, to ``key``."""
        token = rest.write_observer.set(functools.partial(self._record, key) if self._informers else None)
        try:
            yield
        finally:
            rest.write_observer.reset(token)

    def postpone_if_stale(self, key: Key) -> bool:
        """Returns whether the sync must be skipped. The key is queued again once the caches catch up."""
        for target in list(self._pending_by_key.get(key, ())):
            self._drop_finished(key, target)
        if key not in self._pending_by_key:
            self._skipped_keys.discard(key)
            return False
        resource, _ = next(iter(self._pending_by_key[key]))
        if self._skip_counter is not None:
            self._skip_counter.labels(resource.group, resource.resource).inc()
        self._skipped_keys.add(key)
        self._queue.add_after(key, _EXPIRY)
        return True

    def _record(self, key: Key, write: Write) -> None:
        informer = self._informers.get(write.resource)
        if informer is None:
            return
        pending = _Pending(write, informer.started_lists, self._clock.monotonic())
        if not self._is_finished(pending):
            target = write.resource, write.key
            self._pending_by_key.setdefault(key, {}).setdefault(target, []).append(pending)
            self._keys_by_target.setdefault(target, set()).add(key)

    def _on_progress(self, resource: GroupVersionResource, object_key: ObjectKey | None) -> None:
        if not self._keys_by_target:
            return
        for target in list(self._keys_by_target) if object_key is None else [(resource, object_key)]:
            for key in list(self._keys_by_target.get(target, ())):
                self._drop_finished(key, target)
                if key in self._skipped_keys and key not in self._pending_by_key:
                    self._skipped_keys.remove(key)
                    self._queue.add(key)

    def _drop_finished(self, key: Key, target: _Target) -> None:
        by_target = self._pending_by_key[key]
        by_target[target] = [pending for pending in by_target[target] if not self._is_finished(pending)]
        if by_target[target]:
            return
        del by_target[target]
        if not by_target:
            del self._pending_by_key[key]
        self._keys_by_target[target].remove(key)
        if not self._keys_by_target[target]:
            del self._keys_by_target[target]

    def _is_finished(self, pending: _Pending) -> bool:
        write = pending.write
        informer = self._informers[write.resource]
        if informer.finished_list > pending.started_lists:
            return True
        cached_obj = informer.lister.get_by_key(write.key)
        is_still_cached = (
            cached_obj is not None and write.removed_uid and uid_of(cached_obj) == write.removed_uid
        )
        if not is_still_cached and informer.has_seen(write.key, write.resource_version):
            return True
        if self._clock.monotonic() - pending.written_at < _EXPIRY or informer.may_be_stale:
            return False
        log.warning("the watch never showed a write to %s %s, continuing", write.resource.kind, write.key)
        return True
