"""Watches each Gateway API kind once it is served, because not every cluster has all the CRDs."""

import asyncio
import logging
from collections.abc import Callable, Mapping

import msgspec

from control_plane.api import url_paths
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.clock import Clock
from control_plane.lib.gateway.kinds import ALL, GROUP

log = logging.getLogger(__name__)

_FIRST, _LAST = 1.0, 60.0
"""The bounds of the discovery interval, in seconds."""


class Kinds:
    """The informers for Gateway API kinds. ``changed`` is called with each object that changes."""

    def __init__(
        self,
        client: Client,
        informers: SharedInformerFactory,
        clock: Clock,
        changed: Callable[[Object], object],
    ) -> None:
        self._client = client
        self._informer_factory = informers
        self._clock = clock
        self._on_change = changed
        self._synced_event = asyncio.Event()
        self._informers_by_resource: dict[GroupVersionResource, Informer] = {}

    async def wait_for_sync(self) -> None:
        """Waits until the kinds that are served at startup have synced."""
        await self._synced_event.wait()

    async def run(self) -> None:
        """Polls discovery while a kind is missing, or its watch fails because its CRD may have changed."""
        pause_seconds = _FIRST
        while True:
            informers = self._informers_by_resource.values()
            needs_discovery = len(informers) < len(ALL) or any(source.may_be_stale for source in informers)
            if needs_discovery and await self._discover_served_kinds():
                self._synced_event.set()
                # `up` installs the CRDs after the controller manager has started, so wait closely for them.
                pause_seconds = min(2 * pause_seconds, _LAST) if self._informers_by_resource else _FIRST
            await self._clock.sleep(pause_seconds)

    async def _discover_served_kinds(self) -> bool:
        """Watches each kind in a version that is served, and returns whether that succeeded."""
        try:
            served_resources = {
                (version, resource)
                for version in ("v1", "v1beta1")
                for resource in await self._served_resources(version)
            }
        except (StatusError, Unavailable, msgspec.MsgspecError) as error:
            log.info("API discovery failed: %s; trying again", error)
            return False
        for resource in ALL:
            # Older CRDs serve ReferenceGrants only as v1beta1, and newer ones may stop serving that version.
            version = "v1" if ("v1", resource.resource) in served_resources else resource.version
            is_served, current = (
                (version, resource.resource) in served_resources,
                self._informers_by_resource.get(resource),
            )
            if current is not None and (
                not current.may_be_stale or (current.resource.version, resource.resource) in served_resources
            ):
                continue
            if is_served:
                informer = self._informer_factory.informer(msgspec.structs.replace(resource, version=version))
                await informer.wait_for_sync()
                informer.on_change(self._on_change)
                self._informers_by_resource[resource] = informer
            else:
                self._informers_by_resource.pop(resource, None)
            # A cache whose version is no longer served would keep deleted objects, such as a ReferenceGrant.
            for item in current.lister.list() if current is not None else ():
                self._on_change(item)
        return True

    async def _served_resources(self, version: str) -> set[str]:
        """Returns the resources that are served in a version of the API group.

        Raises: StatusError, Unavailable, msgspec.MsgspecError.
        """
        try:
            resource_list = msgspec.json.decode(
                await self._client.raw("GET", url_paths.group_version(GROUP, version))
            )
        except StatusError as error:
            if is_not_found(error):
                return set()
            raise
        return {str(resource["name"]) for resource in resource_list["resources"]}

    def cache_own_write(self, resource: GroupVersionResource, item: Object) -> None:
        """Updates the cache with the result of a write."""
        if resource in self._informers_by_resource:
            self._informers_by_resource[resource].cache_own_write(item)

    def objects_by_resource(self) -> Mapping[GroupVersionResource, list[Object]]:
        """Returns the cached objects of each served kind."""
        return {
            resource: informer.lister.list() for resource, informer in self._informers_by_resource.items()
        }
