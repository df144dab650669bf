"""No name changes the endpoint that a request reaches, and no response is read without a limit."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.resources import CONFIG_MAPS, PODS, GroupVersionResource
from control_plane.client import limits, rest
from control_plane.client.config import ClientConfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.controller_manager import discovery
from control_plane.controller_manager.autoscaling import metrics, references
from control_plane.controller_manager.autoscaling.replicas import NoProposal
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.controller_manager.lifecycle.garbage_collector import GarbageCollector
from control_plane.lib.clock import FakeClock

INVALID = ["a/log", "../secrets/a", "..", ".", "%2e%2e", "a%2Flog"]


@contextlib.asynccontextmanager
async def serving(body: bytes = b"{}", status: int = 200) -> AsyncIterator[tuple[rest.Client, list[str]]]:
    """Yields a client, and the method and target of each request that its server gets."""
    requests = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        requests.append(head.decode().partition(" HTTP/")[0])
        writer.write(b"HTTP/1.1 %d X\r\nConnection: close\r\n\r\n%s" % (status, body))
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        config = ClientConfig(server=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        async with rest.Client(config) as client:
            yield client, requests


@pytest.mark.parametrize(
    ("name", "escaped"),
    [
        ("?watch=true", "%3Fwatch=true"),
        ("a#b", "a%23b"),
        ("a b\r\n", "a%20b%0D%0A"),
        ("a\n", "a%0A"),
        ("ü", "%C3%BC"),
        ("system:node", "system:node"),
    ],
)
async def test_client_escapes_names(name, escaped):
    async with serving() as (client, requests):
        await client.get(PODS, name, name)
    assert requests == [f"GET /api/v1/namespaces/{escaped}/pods/{escaped}"]


@pytest.mark.parametrize("name", ["", *INVALID])
async def test_client_sends_no_request_for_an_impossible_name(name):
    async with serving() as (client, requests):
        for request in (
            client.get(PODS, name, "team"),
            client.delete(PODS, name, "team"),
            client.patch(PODS, name, {}, "team"),
            client.update(PODS, {"metadata": {"name": name, "namespace": "team"}}),
            client.create(PODS, {}, "team", name=name, subresource="eviction"),
            client.list(GroupVersionResource("example.com", name, "widgets", "Widget")),
            client.list(GroupVersionResource("example.com", "v1", name, "Widget")),
            client.list(GroupVersionResource(name or "/", "v1", "widgets", "Widget")),
            client.delete_collection(PODS, name or "/"),
            client.get(PODS, "a", "team", subresource="../b"),
            anext(client.watch(PODS, name or "/", resource_version="1")),
        ):
            with pytest.raises(StatusError, match="may not") as raised:
                await request
            assert not is_not_found(raised.value)
    assert requests == []


async def test_references_to_kinds_and_metrics_reach_no_other_endpoint():
    async with serving() as (client, requests):
        assert await discovery.resource_for_kind(client, "apps/v1", "deployments", "Widget") is None
        assert await discovery.discover_kinds(client, "..", "metrics") == frozenset()
        assert await references.served_versions(client, "apps/v1/deployments") == []
        with pytest.raises(NoProposal, match="may not"):
            await metrics.MetricsClient(client).get_external_metric("..", "team", "")
        await discovery.resource_for_kind(client, "example.com", "v1?watch=1", "Widget")
    assert requests == ["GET /apis/example.com/v1%3Fwatch=1"]


@pytest.mark.parametrize("name", ["?watch=true", *INVALID])
async def test_gc_looks_up_an_odd_owner_by_name_or_keeps_the_dependent(name):
    async with serving(status=404) as (client, requests):
        clock = FakeClock()
        context = ControllerContext(client, SharedInformerFactory(client, clock), clock, Options())
        collector = GarbageCollector(context)
        owner = {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": "gone"}
        metadata = {"name": "child", "namespace": "team", "uid": "child", "ownerReferences": [owner]}
        collector._on_object(CONFIG_MAPS, {"metadata": metadata})
        with pytest.raises(StatusError) if name in INVALID else contextlib.nullcontext():
            await collector.reconcile("child")
    assert requests[:1] == ([] if name in INVALID else ["GET /api/v1/namespaces/team/pods/%3Fwatch=true"])


@pytest.mark.parametrize("status", [200, 500])
async def test_client_stops_reading_at_its_limits(monkeypatch, status):
    monkeypatch.setattr(limits, "OBJECT_RESPONSE_BYTES", 1000)
    monkeypatch.setattr(limits, "LIST_RESPONSE_BYTES", 1500)
    async with serving(b" " * 2000, status) as (client, _):
        for request in (
            client.get(PODS, "a", "team"),
            client.list(PODS),
            client.raw("GET", "/metrics", max_bytes=1000, timeout=5),
            anext(client.watch(PODS, resource_version="1")),
        ):
            with pytest.raises(rest.Unavailable, match="larger than"):
                await request


async def test_watch_limits_each_event_and_not_their_sum(monkeypatch):
    monkeypatch.setattr(limits, "OBJECT_RESPONSE_BYTES", 1000)
    async with serving(b'{"type":"ADDED","object":{}}\n' * 100) as (client, _):
        assert len([event async for event in client.watch(PODS, resource_version="1")]) == 100
