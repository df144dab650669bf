"""A new pod gets the current ConfigMaps and Secrets, whatever happened to the watches of earlier pods."""

import asyncio
from typing import Any

import pytest

from control_plane.api import errors, resources
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.config_map_and_secret_watches import ObjectCache
from tests.unit.control_plane.client.fake_server import FakeServer, unavailable_error


def pod(uid: str) -> Any:
    return {"metadata": {"namespace": "d", "uid": uid}, "spec": {"imagePullSecrets": [{"name": "s"}]}}


def store_secret(server: FakeServer, value: str) -> None:
    server.store(resources.SECRETS, {"metadata": {"name": "s", "namespace": "d"}, "data": {"key": value}})


@pytest.mark.parametrize("is_first_pod_gone", [True, False])
@pytest.mark.parametrize(
    "failure", [errors.StatusError(403, "Forbidden", "no relationship"), unavailable_error()]
)
async def test_new_pod_is_not_served_from_a_failed_watch(failure: Exception, is_first_pod_gone: bool) -> None:
    server: Any = FakeServer()
    store_secret(server, "old")
    async with asyncio.TaskGroup() as group:
        cache = ObjectCache(server, group, FakeClock(), lambda _: None)
        cache.register_pod(pod("first"))
        await cache.get("Secret", "d", "s", "first")
        if is_first_pod_gone:
            cache.unregister_pod("first")
        server.send_event(failure)
        await FakeClock.settle()
        store_secret(server, "new")
        cache.register_pod(pod("second"))
        secret = await cache.get("Secret", "d", "s", "second")
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
    assert secret["data"] == {"key": "new"}


async def test_pods_share_a_working_watch_which_ends_with_the_last_of_them() -> None:
    server: Any = FakeServer()
    async with asyncio.timeout(20), asyncio.TaskGroup() as group:
        cache = ObjectCache(server, group, FakeClock(), lambda _: None)
        for uid in ("first", "second"):
            cache.register_pod(pod(uid))
            assert await cache.get("Secret", "d", "s", uid) is None
        cache.unregister_pod("first")
        await FakeClock.settle()
        assert (server.lists, len(server.watchers)) == (1, 1)
        cache.unregister_pod("second")
    assert not server.watchers
