"""Maps a kind to its resource through API discovery."""

import asyncio
import logging
from typing import Final

import msgspec

from control_plane.api import errors, url_paths
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest

log = logging.getLogger(__name__)

_POLL_SECONDS: Final = 1.0


async def wait_for_resource(client: rest.Client, api_version: str, kind: str) -> GroupVersionResource:
    """Waits until the kind is served and returns its resource."""
    group, _, version = api_version.rpartition("/")
    path = url_paths.group_version(group, version)
    has_waited = False
    while True:
        try:
            resource_list = msgspec.json.decode(await client.raw("GET", path))
        except (errors.StatusError, rest.Unavailable) as error:
            log.debug("%s: %s", path, error)
            resource_list = {}
        for item in resource_list.get("resources") or ():
            if item["kind"] == kind and "/" not in item["name"]:
                return GroupVersionResource(group, version, item["name"], kind, item["namespaced"])
        if not has_waited:
            log.info("waiting for %s %s to be served", api_version, kind)
        has_waited = True
        await asyncio.sleep(_POLL_SECONDS)
