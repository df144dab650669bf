"""A leader that resumes after a pause sends no more writes."""

import asyncio
import json

import pytest

from control_plane.api.resources import CONFIG_MAPS, LEASES
from control_plane.client.config import ClientConfig
from control_plane.client.leaderelection import LeaderElectionConfig, LeaderElector
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.clock import FakeClock


class PausedClock(FakeClock):
    """Time can pass without waking any sleeper, as it does for a stopped process."""

    paused = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.paused


class Tokens:
    async def get(self) -> str:
        return "token"


@pytest.mark.parametrize("as_service_account", [False, True])
async def test_leader_sends_no_write_after_its_lease_has_expired(as_service_account: bool) -> None:
    requests: list[str] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Responds to everything with a Lease that nobody holds."""
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        await reader.readexactly(int(head.partition("content-length:")[2].partition("\r")[0] or 0))
        requests.append(" ".join(head.split()[:2]))
        body = json.dumps({"metadata": {"name": "lock", "namespace": "kube-system"}}).encode()
        writer.write(
            b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
        )
        writer.close()

    clock = PausedClock()
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with Client(ClientConfig(server=url)) as client:
            controller = client.with_token_source(Tokens(), "controller") if as_service_account else client

            async def work() -> None:
                clock.paused = 14
                await controller.delete(CONFIG_MAPS, "in-time", "default")
                clock.paused = 16
                with pytest.raises(Unavailable, match="the lease lock has expired"):
                    await controller.delete(CONFIG_MAPS, "late", "default")
                await client.update(LEASES, {"metadata": {"name": "lock", "namespace": "kube-system"}})

            await LeaderElector(client, LeaderElectionConfig(name="lock", identity="a"), clock=clock).run(
                work
            )
    assert [request.rpartition("/")[2] for request in requests if "configmaps" in request] == ["in-time"]
