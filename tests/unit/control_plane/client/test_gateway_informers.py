"""The caches of Gateway API kinds follow their CRDs."""

import asyncio
import json
from typing import Any

import pytest

from control_plane.api import errors
from control_plane.client import informer
from control_plane.client.gateway_informers import Kinds
from control_plane.lib.clock import FakeClock
from control_plane.lib.gateway.kinds import GRANTS
from tests.unit.control_plane.client.fake_server import FakeServer


class Server(FakeServer):
    """Serves only ReferenceGrants, in one version."""

    served_version = "v1beta1"

    async def raw(self, _: str, path: str) -> bytes:
        names = [{"name": GRANTS.resource}] if path.rpartition("/")[2] == self.served_version else []
        return json.dumps({"resources": names}).encode()

    async def watch(self, resource: Any, *arguments: Any, **options: Any) -> Any:
        if resource.version != self.served_version:
            raise errors.not_found(resource.resource, "")
        async for event in super().watch(resource, *arguments, **options):
            yield event


@pytest.mark.parametrize(
    ("new_version", "remaining"), [("v1", ["kept"]), ("", [])], ids=["upgraded", "removed"]
)
async def test_deleted_reference_grant_is_forgotten_after_its_crd_has_changed(new_version, remaining):
    server, clock, changed = Server(), FakeClock(), []
    for name in ("kept", "deleted"):
        server.store(GRANTS, {"metadata": {"name": name, "namespace": "d"}})
    async with informer.run_in_background(informer.SharedInformerFactory(server, clock)) as factory:
        kinds = Kinds(server, factory, clock, lambda item: changed.append(item["metadata"]["name"]))
        running = asyncio.create_task(kinds.run())
        await kinds.wait_for_sync()
        await clock.settle()
        changed.clear()
        server.served_version = new_version
        server.send_event(errors.not_found(GRANTS.resource, ""))
        server.remove(GRANTS, "deleted", "d")
        await clock.advance(60)
        running.cancel()
    assert [item["metadata"]["name"] for item in kinds.objects_by_resource().get(GRANTS, ())] == remaining
    assert "deleted" in changed


@pytest.mark.parametrize("delay", [3, 31, 200])
async def test_kinds_are_watched_soon_after_up_has_installed_their_crds(delay):
    """The controller manager starts long before that."""
    server, clock = Server(), FakeClock()
    server.served_version = ""
    async with informer.run_in_background(informer.SharedInformerFactory(server, clock)) as factory:
        kinds = Kinds(server, factory, clock, lambda item: None)
        running = asyncio.create_task(kinds.run())
        await kinds.wait_for_sync()
        await clock.advance(delay)
        server.served_version = "v1"
        await clock.advance(2)
        running.cancel()
    assert list(kinds.objects_by_resource()) == [GRANTS]
