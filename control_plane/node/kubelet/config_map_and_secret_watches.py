"""Caches and watches the ConfigMaps and Secrets that this node's pods refer to.

Each object has its own informer, because the Node authorizer allows only access by name. It allows that only
while a pod on this node uses the object, so an informer ends with its last pod, and a pod never starts from
an informer whose watch has failed.

Source: kubernetes pkg/kubelet/util/manager/watch_based_manager.go.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from control_plane.api import meta, resources, selectors, v1
from control_plane.client import informer, rest
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.volumes import payload

_RESOURCES: Final = {"ConfigMap": resources.CONFIG_MAPS, "Secret": resources.SECRETS}
_SYNC_SECONDS: Final = 10.0

type Reference = tuple[str, str, str]
"""kind, namespace, name"""


class CacheTimeout(payload.VolumeError):
    """The object could not be read in time."""


class _Entry:
    def __init__(self, source: informer.Informer, task: asyncio.Task[None]) -> None:
        self.informer = source
        self.informer_task = task
        self.pod_uids: set[str] = set()


class ObjectCache:
    """Keeps an informer per object. ``on_change`` receives the UIDs of the pods that use a changed one."""

    def __init__(
        self,
        client: rest.Client,
        group: asyncio.TaskGroup,
        clock: Clock,
        on_change: Callable[[set[str]], None],
    ) -> None:
        self._client = client
        self._task_group = group
        self._clock = clock
        self._on_change = on_change
        self._entries_by_reference: dict[Reference, _Entry] = {}
        self._references_by_pod: dict[str, set[Reference]] = {}

    def register_pod(self, pod: v1.Pod) -> None:
        """Watches the objects that a pod refers to. Call it again when the pod changes."""
        uid, namespace = meta.uid_of(pod), meta.namespace_of(pod)
        references = {(kind, namespace, name) for kind, name in payload.referenced_objects(pod)}
        for reference in references:
            self._entry_for_pod(reference, uid)
        self._release(uid, keep=references)

    def unregister_pod(self, uid: str) -> None:
        self._release(uid, keep=set())

    def _release(self, uid: str, keep: set[Reference]) -> None:
        for reference in self._references_by_pod.get(uid, set()) - keep:
            entry = self._entries_by_reference[reference]
            entry.pod_uids.discard(uid)
            if not entry.pod_uids:
                self._entries_by_reference.pop(reference).informer_task.cancel()
        if keep:
            self._references_by_pod[uid] = keep
        else:
            self._references_by_pod.pop(uid, None)

    def _entry_for_pod(self, reference: Reference, uid: str) -> _Entry:
        entry = self._entries_by_reference.get(reference)
        if entry is None:
            entry = self._entries_by_reference[reference] = _Entry(*self._start_informer(reference))
        elif uid not in entry.pod_uids and entry.informer.has_synced and entry.informer.may_be_stale:
            entry.informer_task.cancel()
            entry.informer, entry.informer_task = self._start_informer(reference)
        if uid:
            entry.pod_uids.add(uid)
            self._references_by_pod.setdefault(uid, set()).add(reference)
        return entry

    def _start_informer(self, reference: Reference) -> tuple[informer.Informer, asyncio.Task[None]]:
        kind, namespace, name = reference
        source: informer.Informer = informer.Informer(
            self._client,
            _RESOURCES[kind],
            namespace=namespace,
            field_selector=f"metadata.name={selectors.escape_field_value(name)}",
            clock=self._clock,
        )
        source.on_change(lambda _: self._notify_pods(reference))
        return source, tasks.start_loop(
            f"watch-{kind}-{namespace}/{name}", source.run, self._clock, self._task_group
        )

    def _notify_pods(self, reference: Reference) -> None:
        entry = self._entries_by_reference.get(reference)
        if entry is not None and entry.pod_uids:
            self._on_change(set(entry.pod_uids))

    async def get(self, kind: str, namespace: str, name: str, uid: str = "") -> meta.Object | None:
        """Returns the object, or None if it does not exist.

        Raises: CacheTimeout.
        """
        source = self._entry_for_pod((kind, namespace, name), uid).informer
        try:
            async with asyncio.timeout(_SYNC_SECONDS):
                await source.wait_for_sync()
        except TimeoutError as error:
            raise CacheTimeout(
                f"failed to sync {kind.lower()} cache: timed out waiting for the condition"
            ) from error
        return source.lister.get(name, namespace)

    def stop_idle_informers(self) -> None:
        """Stops the informers of objects that were read without naming a pod."""
        for reference, entry in list(self._entries_by_reference.items()):
            if not entry.pod_uids:
                self._entries_by_reference.pop(reference).informer_task.cancel()
