"""A client's watches share one connection if the server supports it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
import pytest

from control_plane.api import errors
from control_plane.api.resources import CONFIG_MAPS, NAMESPACES, PODS, GroupVersionResource
from control_plane.client import config, informer, rest, streams
from tests.component.apiserver.running_server import RunningServer


def established_connection_count(server: RunningServer) -> int:
    """The established connections on the server side."""
    port = f":{int(server.url.rsplit(':', 1)[1]):04X}"
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    # While others connect, the kernel may tell of one twice.
    return len({row[2] for row in rows if row[1].endswith(port) and row[3] == "01"})


async def start_watches(client: rest.Client, count: int) -> list[AsyncIterator[rest.WatchEvent]]:
    """Start that many single-object watches, and read the first event of each."""
    watches = []
    for number in range(count):
        await client.create(CONFIG_MAPS, {"metadata": {"name": f"c{number}"}, "data": {}}, "default")
    for number in range(count):
        selector = f"metadata.name=c{number}"
        watches.append(client.watch(CONFIG_MAPS, "default", resource_version="0", field_selector=selector))
    firsts = await asyncio.gather(*(anext(watch) for watch in watches))
    assert [first.object["metadata"]["name"] for first in firsts] == [f"c{number}" for number in range(count)]
    return watches


@pytest.fixture
def launched(launch: Callable[..., RunningServer]) -> Callable[..., RunningServer]:
    return launch


@pytest.mark.parametrize(
    ("flags", "expected"), [({}, 2), ({"disable_http2_serving": "true"}, 30)], ids=["http2", "http1"]
)
async def test_watches_share_one_connection_unless_server_lacks_http2(
    launched: Callable[..., RunningServer], flags: dict[str, str], expected: int
) -> None:
    server = launched(**flags)
    async with rest.Client(config.load_kubeconfig(str(server.kubeconfig()))) as client:
        watches = await start_watches(client, 30)
        assert expected <= established_connection_count(server) <= expected + 1
        await client.patch(CONFIG_MAPS, "c7", {"data": {"a": "x" * 900_000}}, "default")
        changed = await anext(watches[7])
        assert (changed.type, len(changed.object["data"]["a"])) == ("MODIFIED", 900_000)


async def test_watches_beyond_http2_stream_limit_open_another_connection(
    launched: Callable[..., RunningServer],
) -> None:
    server = launched(http2_max_streams_per_connection="10")
    async with rest.Client(config.load_kubeconfig(str(server.kubeconfig()))) as client:
        first = client.watch(NAMESPACES, resource_version="0")
        await anext(first)
        await start_watches(client, 25)
        assert 4 <= established_connection_count(server) <= 5


async def test_watch_raises_on_rejected_request_and_stopped_apiserver(
    launched: Callable[..., RunningServer],
) -> None:
    server = launched()
    async with rest.Client(config.load_kubeconfig(str(server.kubeconfig()))) as client:
        unknown = GroupVersionResource("", "v1", "nothings", "Nothing")
        with pytest.raises(errors.StatusError, match="could not find"):
            await anext(client.watch(unknown, resource_version="0"))
        (watch,) = await start_watches(client, 1)
        server.process.kill()
        with pytest.raises(rest.Unavailable):
            await anext(watch)
        with pytest.raises(rest.Unavailable):
            await anext(client.watch(PODS, resource_version="0"))


@contextlib.asynccontextmanager
async def running_informers(*informers: informer.Informer) -> AsyncIterator[None]:
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        tasks = [group.create_task(instance.run()) for instance in informers]
        for instance in informers:
            await instance.wait_for_sync()
        yield
        for task in tasks:
            task.cancel()


async def test_informers_started_together_share_one_connection(
    launched: Callable[..., RunningServer],
) -> None:
    server = launched()
    large = {"metadata": {"name": "large"}, "data": {"a": "x" * 900_000}}
    assert server.admin.post("/api/v1/namespaces/default/configmaps", large).status == 201
    before = established_connection_count(server)
    async with rest.Client(config.load_kubeconfig(str(server.kubeconfig()))) as client:
        informers = [informer.Informer(client, CONFIG_MAPS, namespace="default") for _ in range(30)]
        async with running_informers(*informers):
            assert established_connection_count(server) <= before + 1
            assert all(
                instance.lister.get("large", "default")["data"] == large["data"] for instance in informers
            )


class Balancer:
    """A TCP proxy. After `forget`, its existing connections stay open but forward nothing."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._age = 0

    def forget(self) -> None:
        self._age += 1

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        age = self._age

        async def forward_bytes(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            with contextlib.closing(sink), contextlib.suppress(OSError):
                while data := await source.read(1 << 16):
                    if age == self._age:
                        sink.write(data)

        with contextlib.closing(writer):
            responses, requests = await asyncio.open_connection("127.0.0.1", self._port)
            with contextlib.closing(requests):
                await asyncio.gather(forward_bytes(reader, requests), forward_bytes(responses, writer))


async def test_client_abandons_connection_blackholed_by_load_balancer(
    launched: Callable[..., RunningServer], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = launched()
    balancer = Balancer(int(server.url.rsplit(":", 1)[1]))
    monkeypatch.setattr(rest, "WATCH_SILENCE", 0.2)
    monkeypatch.setattr(rest, "_REQUEST_TIMEOUT", 2.0)
    monkeypatch.setattr(streams, "PING_TIMEOUT", 0.5)
    async with await asyncio.start_server(balancer.serve, "127.0.0.1", 0) as listener:
        address = f"https://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        settings = msgspec.structs.replace(config.load_kubeconfig(str(server.kubeconfig())), server=address)
        async with rest.Client(settings) as client:
            maps = informer.Informer(client, CONFIG_MAPS, field_selector="metadata.name=new")
            received = asyncio.Event()
            maps.on_change(lambda _: received.set())
            async with running_informers(maps):
                balancer.forget()
                server.admin.post("/api/v1/namespaces/default/configmaps", {"metadata": {"name": "new"}})
                await received.wait()
