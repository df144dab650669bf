"""When and how the discovery data of an aggregated API server is fetched."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

from control_plane.apiserver.aggregator import discovery, services
from control_plane.apiserver.endpoints.discovery import aggregated_content_type
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.lib.clock import RealClock
from tests.support.waiting import wait_until
from tests.unit.control_plane.apiserver.fake_store import FakeStore

_GROUP = "shop.example.com"


class FlakyServer:
    """A transport whose first request fails."""

    def __init__(self) -> None:
        self.requests = 0

    async def get(self, *arguments: Any, **options: Any) -> SimpleNamespace:
        self.requests += 1
        if self.requests == 1:
            raise TimeoutError
        resource = {"resource": "carts", "subresources": [{"subresource": "status"}]}
        group = {"metadata": {"name": _GROUP}, "versions": [{"version": "v1", "resources": [resource]}]}
        body = json.dumps({"items": [group]}).encode()
        return SimpleNamespace(status=200, headers={"content-type": aggregated_content_type("v2")}, body=body)


async def test_discovery_is_retried_soon_and_does_not_wait_for_the_available_condition() -> None:
    store: Any = FakeStore()
    transport: Any = FlakyServer()
    documents = discovery.Discovery(Catalog(), services.Services(store), transport, RealClock())
    spec = {"group": _GROUP, "version": "v1", "service": {"namespace": "shop", "name": "api"}}
    store.put(services.PREFIX, {"metadata": {"name": f"v1.{_GROUP}"}, "spec": spec})

    def version() -> dict[str, Any]:
        groups = json.loads(documents.aggregated_document("v2")[0])["items"]
        return next(group["versions"][0] for group in groups if group["metadata"]["name"] == _GROUP)

    running = asyncio.create_task(documents.run())
    try:
        await wait_until(lambda: version()["freshness"] == "Current", 30)
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    # Older clients crash on a missing kind.
    (resource,) = version()["resources"]
    no_kind = {"group": "", "version": "", "kind": ""}
    assert resource["responseKind"] == resource["subresources"][0]["responseKind"] == no_kind
