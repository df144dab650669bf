"""Anyone may serve metrics, so an unreadable response only counts as a missing metric."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from control_plane.api.resources import SERVICES
from control_plane.client.config import ClientConfig
from control_plane.client.rest import Client
from control_plane.controller_manager.autoscaling.metrics import MetricsClient
from control_plane.controller_manager.autoscaling.replicas import NoProposal
from control_plane.lib.http import server as http

AT = {"timestamp": "2026-01-01T00:00:00Z"}


async def query_fake_metrics_api(
    body: str, query: Callable[[MetricsClient], Awaitable[Any]], requests: list[http.Request] | None = None
) -> Any:
    async def respond(request: http.Request) -> http.Response:
        if requests is not None:
            requests.append(request)
        return http.text_response(body)

    server = http.Server(respond)
    port = await server.start("127.0.0.1", 0)
    try:
        async with Client(ClientConfig(server=f"http://127.0.0.1:{port}")) as client:
            return await query(MetricsClient(client))
    finally:
        await server.stop()


def query_cpu_metrics(client: MetricsClient) -> Awaitable[Any]:
    return client.get_resource_metric("cpu", "ns", "")


def query_pod_metrics(client: MetricsClient) -> Awaitable[Any]:
    return client.get_pods_metric("m", "ns", "", "")


def query_object_metric(client: MetricsClient) -> Awaitable[Any]:
    return client.get_object_metric("m", "ns", SERVICES, "s", "")


def query_external_metric(client: MetricsClient) -> Awaitable[Any]:
    return client.get_external_metric("m", "ns", "")


@pytest.mark.parametrize(
    "ask", [query_cpu_metrics, query_pod_metrics, query_object_metric, query_external_metric]
)
@pytest.mark.parametrize(
    "items",
    [
        None,
        [1],
        [{**AT, "value": "NaN", "describedObject": {"name": "p"}, "containers": [{"usage": {"cpu": "NaN"}}]}],
        [{**AT, "value": {}, "describedObject": 1, "containers": 1}],
    ],
    ids=["a-page", "no-objects", "no-numbers", "other-fields"],
)
async def test_malformed_metrics_response_is_reported_as_fetch_failure(
    ask: Callable[[MetricsClient], Awaitable[Any]], items: list[Any] | None
) -> None:
    body = "<h1>Sorry</h1>" if items is None else msgspec.json.encode({"items": items}).decode()
    with pytest.raises(NoProposal, match=r"unable to fetch metrics from [a-z]+ metrics API"):
        await query_fake_metrics_api(body, ask)


async def test_metrics_adapter_responses_are_parsed() -> None:
    values = [{**AT, "value": "1500m", "describedObject": {"name": name}} for name in ("a", "b")]
    body = msgspec.json.encode({"items": values}).decode()
    samples = await query_fake_metrics_api(body, query_pod_metrics)
    assert {name: (sample.value, sample.window) for name, sample in samples.items()} == {
        "a": (1500, 60.0),
        "b": (1500, 60.0),
    }
    assert await query_fake_metrics_api(body, query_external_metric) == 3000
    one_value = msgspec.json.encode({"items": values[:1]}).decode()
    assert await query_fake_metrics_api(one_value, query_object_metric) == 1500
    usage = [{"name": "c", "usage": {"cpu": "2", "memory": "1Mi"}}, {"name": "d", "usage": {"cpu": "1"}}]
    pod = {**AT, "metadata": {"name": "p"}, "window": "30s", "containers": usage}
    samples = await query_fake_metrics_api(msgspec.json.encode({"items": [pod]}).decode(), query_cpu_metrics)
    assert (samples["p"].value, samples["p"].window) == (3000, 30.0)


async def test_the_selector_of_an_external_metric_is_sent_as_label_selector() -> None:
    requests: list[http.Request] = []
    await query_fake_metrics_api(
        '{"items": [{"value": "1"}]}',
        lambda client: client.get_external_metric("m", "ns", "queue=a"),
        requests,
    )
    assert [request.query for request in requests] == [{"labelSelector": ["queue=a"]}]
