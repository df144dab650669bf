import asyncio
import contextlib
import datetime
from unittest import mock

import pytest
from prometheus_client import REGISTRY

from control_plane.api.meta import ObjectKey
from control_plane.client.config import ClientConfig
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.server import stats
from control_plane.services.metrics_server import __main__ as program
from control_plane.services.metrics_server import scraper
from control_plane.services.metrics_server.storage import Batch, Point


def test_kubelet_resource_metrics_output_is_parsed() -> None:
    usage = stats.Usage(
        pod_uid="u",
        pod="web",
        namespace="default",
        name="main",
        id="i",
        started_at=900.5,
        cpu_total=1_500_000_000,
        cpu_rate=0,
        working_set=4096,
        usage=0,
        rss=0,
        page_faults=0,
        layer_bytes=0,
        layer_inodes=0,
    )
    measured = datetime.datetime.fromtimestamp(1000.25, datetime.UTC)
    text = stats.render_resource_metrics([usage], 7_000_000_000, 8192, measured)
    batch = scraper.parse(text, now=5.0)
    assert batch.node == Point(0.0, 1000.25, 7.0, 8192)
    assert batch.pods == {ObjectKey("default", "web"): {"main": Point(900.5, 1000.25, 1.5, 4096)}}


def test_missing_timestamps_default_to_now_and_stopped_containers_are_skipped() -> None:
    text = """
node_cpu_usage_seconds_total 3
node_memory_working_set_bytes 1.5e+09
container_cpu_usage_seconds_total{container="done",namespace="a",pod="b"} 3
container_memory_working_set_bytes{container="done",namespace="a",pod="b"} 0
"""
    batch = scraper.parse(text, now=5.0)
    assert batch.node == Point(0.0, 5.0, 3.0, 1_500_000_000)
    assert batch.pods == {}


def test_scrape_without_node_metrics_is_rejected() -> None:
    with pytest.raises(scraper.NoMetrics, match="node_cpu_usage_seconds_total"):
        scraper.parse("node_memory_working_set_bytes 5", now=5.0)


async def test_series_of_deleted_nodes_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    client = mock.AsyncMock()
    client.raw.return_value = b""
    monkeypatch.setattr(scraper, "Client", lambda *_: client)
    status = {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}]}
    kept, deleted = ({"metadata": {"name": name}, "status": status} for name in ("kept", "deleted"))
    instance = scraper.Scraper(scraper.KubeletSettings(config=ClientConfig(server="")), FakeClock(), 1)
    await instance.scrape([kept, deleted, {"metadata": {"name": "without-address"}}])
    await instance.scrape([kept])
    metric = "metrics_server_kubelet_request_duration_seconds_count"
    assert REGISTRY.get_sample_value(metric, {"node": "kept"})
    assert REGISTRY.get_sample_value(metric, {"node": "deleted"}) is None


NODE_SAMPLES = "node_cpu_usage_seconds_total 3\nnode_memory_working_set_bytes 5\n"


@pytest.mark.parametrize(
    ("labels", "cpu", "memory"),
    [
        ('pod="b"', "1", "1"),
        *(
            ('container="c",namespace="a",pod="b"', *values)
            for values in (("NaN", "1"), ("1e308", "1"), ("1", "+Inf"), ("1", "-1"), (f"1 {'9' * 400}", "1"))
        ),
    ],
    ids=["labels", "nan", "huge", "infinite", "negative", "timestamp"],
)
def test_impossible_samples_are_skipped(labels: str, cpu: str, memory: str) -> None:
    text = (
        f"container_cpu_usage_seconds_total{{{labels}}} {cpu}\n"
        f"container_memory_working_set_bytes{{{labels}}} {memory}\n"
    )
    assert scraper.parse(NODE_SAMPLES + text, now=5.0).pods == {}


@pytest.mark.parametrize(
    "response",
    [
        b"429 Busy\r\nRetry-After: 999999\r\nContent-Length: 0\r\n\r\n",
        b'500 Failed\r\nContent-Length: 28\r\n\r\n{"kind":"Status","code":[1]}',
        b"200 OK\r\nContent-Length: 40000000\r\n\r\n" + NODE_SAMPLES.encode().ljust(40_000_000),
    ],
    ids=["retry-after", "status", "large"],
)
async def test_one_kubelets_response_neither_holds_up_a_scrape_nor_fills_the_memory(
    monkeypatch: pytest.MonkeyPatch, response: bytes
) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 " + response)
            await writer.drain()

    instance = scraper.Scraper(scraper.KubeletSettings(config=ClientConfig(server="")), FakeClock(), 2)
    async with await asyncio.start_server(respond, "127.0.0.1") as server, asyncio.timeout(15):
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        monkeypatch.setattr(instance, "_kubelet_url", lambda _: url)
        assert await instance.scrape([{"metadata": {"name": "a"}}]) == {}
        await instance.close()


def test_kubelet_cannot_report_the_usage_of_another_nodes_pod() -> None:
    key, point = ObjectKey("shop", "web"), Point(0.0, 1.0, 1.0, 1)
    pod = program.strip_unused_fields({"metadata": {"name": "web"}, "spec": {"nodeName": "a"}})
    batches = {name: Batch(point, {key: {"main": point}}) for name in "ab"}
    kept = program.without_foreign_pods(batches, {key: pod}.get)
    assert {name: list(batch.pods) for name, batch in kept.items()} == {"a": [key], "b": []}
