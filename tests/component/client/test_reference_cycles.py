"""Ended watches and closed connections are freed at once.

They live long enough to reach the oldest generation, which a busy service rarely collects.
"""

import asyncio
import contextlib
import gc
import re
import ssl

from control_plane.api.resources import NAMESPACES
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)

COUNT = 50


async def test_cancelled_watches_leave_no_cycles_in_the_api_server(launcher) -> None:  # noqa: F811
    server = launcher()
    async with Client(load_kubeconfig(str(server.kubeconfig("admin", "system:masters")))) as api:

        async def collected() -> int:
            report = await api.raw("GET", "/debug/pprof/heap", params={"gc": "1"})
            return sum(map(int, re.findall(rb"'collected': (\d+)", report)))

        async def cancel_watches() -> None:
            for _ in range(COUNT):
                async with contextlib.aclosing(api.watch(NAMESPACES, resource_version="")) as events:
                    await anext(events)

        await cancel_watches()
        before = await collected()
        await cancel_watches()
        # A cycle has about 70 objects.
        assert await collected() - before < 10 * COUNT
    server.stop()


async def test_closed_client_frees_its_tls_buffers(launcher) -> None:  # noqa: F811
    server = launcher()
    config = load_kubeconfig(str(server.kubeconfig("admin", "system:masters")))

    def tls_connections() -> int:
        return sum(type(item) is ssl.SSLObject for item in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = tls_connections()
        for _ in range(10):
            async with Client(config) as api:
                await api.list(NAMESPACES)
        for _ in range(100):
            if (left := tls_connections() - before) <= 1:
                break
            await asyncio.sleep(0.05)
        assert left <= 1
    finally:
        gc.enable()
        server.stop()
