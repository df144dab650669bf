"""A test cluster that also has an aggregated API."""

import json
from typing import Any

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from tests.support import builders
from tests.unit.control_plane.controller_manager.world import World

BOOKS = GroupVersionResource("library.example", "v1", "books", "Book")


class WorldWithAggregatedApi(World):
    """An aggregated API server that serves books and can only delete them one by one."""

    async def raw(self, method: str, path: str) -> bytes:
        version = {"groupVersion": "library.example/v1", "version": "v1"}
        if path == "/apis":
            return json.dumps({"groups": [{"name": BOOKS.group, "versions": [version]}]}).encode()
        row = {"name": "books", "kind": "Book", "namespaced": True, "verbs": ["list", "delete"]}
        return json.dumps({"resources": [row]}).encode()

    async def delete_collection(self, resource: GroupVersionResource, *_: Any, **__: Any) -> None:
        raise StatusError(405, "MethodNotAllowed", "the server does not allow this method")


def pod(name: str, node: str = "n1", phase: str = "Running", **meta: Any) -> Object:
    return builders.pod(name, "ns", metadata=meta, nodeName=node, phase=phase)
