"""Watches certificate Secrets and ConfigMaps by name, because a gateway may not read any others."""

import asyncio
from collections.abc import Callable, Iterable

from control_plane.api import selectors
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import GroupVersionResource
from control_plane.client.informer import Informer
from control_plane.client.rest import Client
from control_plane.lib.clock import Clock


class ObjectWatches:
    """Watches named objects of one kind and calls ``changed`` with each one that changes."""

    def __init__(
        self,
        client: Client,
        resource: GroupVersionResource,
        clock: Clock,
        changed: Callable[[Object], object],
    ) -> None:
        self._client = client
        self._resource = resource
        self._clock = clock
        self._on_change = changed
        self._watches_by_key: dict[ObjectKey, tuple[Informer, asyncio.Task[None]]] = {}
        self._task_group: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                self._task_group = group
                await asyncio.Event().wait()
        finally:
            self._task_group = None
            self._watches_by_key.clear()

    def watch(self, keys: Iterable[ObjectKey]) -> None:
        """Replaces the set of watched objects."""
        desired_keys = set(keys)
        for key in self._watches_by_key.keys() - desired_keys:
            self._watches_by_key.pop(key)[1].cancel()
        if self._task_group is None:
            return
        for key in desired_keys - self._watches_by_key.keys():
            informer = Informer(
                self._client,
                self._resource,
                namespace=key.namespace,
                field_selector=f"metadata.name={selectors.escape_field_value(key.name)}",
                clock=self._clock,
            )
            informer.on_change(self._on_change)
            self._watches_by_key[key] = (
                informer,
                self._task_group.create_task(informer.run(), name=f"named-{key.name}"),
            )

    def cached_objects(self) -> dict[ObjectKey, Object]:
        return {
            key: item
            for key, (informer, _) in self._watches_by_key.items()
            if (item := informer.lister.get_by_key(key)) is not None
        }

    async def wait_for_sync(self, seconds: float) -> None:
        """Waits for the watches to sync, with a timeout so that a forbidden object cannot block others."""
        try:
            async with asyncio.timeout(seconds):
                for informer, _ in list(self._watches_by_key.values()):
                    await informer.wait_for_sync()
        except TimeoutError:
            return
