"""Spans of a running server, as a collector receives them over OTLP."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.component.apiserver.running_server import Launcher
from tests.component.span_collector import Collector, running_collector
from tests.support.service_logs import only_line

pytest.importorskip("opentelemetry.proto.collector.trace.v1.trace_service_pb2")

_TRACE = "0af7651916cd43dd8448eb211c80319c"
_PARENT = f"00-{_TRACE}-b7ad6b7169203331-01"


@pytest.fixture
def collector() -> Iterator[Collector]:
    with running_collector() as running:
        yield running


def test_traces_are_continued_for_admins_and_linked_for_other_users(
    launch: Launcher, tmp_path: Path, collector: Collector
) -> None:
    path = tmp_path / "tracing.yaml"
    path.write_text(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n"
        f"endpoint: 127.0.0.1:{collector.port}\nsamplingRatePerMillion: 1000000\n"
    )
    server = launch(tracing_config_file=str(path))
    response = server.admin.get("/api/v1/namespaces/default/pods/x", traceparent=_PARENT)
    assert response.status == 404
    assert server.user("somebody").get("/api/v1/nodes", traceparent=_PARENT).status == 403
    assert server.stop() == 0
    deadline = time.monotonic() + 60
    while len(collector.spans) < 2 and time.monotonic() < deadline:
        time.sleep(0.05)
    continued = [span for span in collector.spans if span.trace_id.hex() == _TRACE]
    assert [span.name for span in continued] == ["GET /api/v1/namespaces/{:namespace}/pods/{:name}"]
    attributes = {item.key: item.value for item in continued[0].attributes}
    assert attributes["audit-id"].string_value == response.headers["Audit-Id"]
    assert attributes["http.response.status_code"].int_value == 404
    (linked,) = [span for span in collector.spans if span.name == "GET /api/v1/nodes"]
    assert linked.trace_id.hex() != _TRACE and linked.links[0].trace_id.hex() == _TRACE
    assert collector.resources[0]["service.name"] == "apiserver"


def test_invalid_tracing_config_fails_startup(launch: Launcher, tmp_path: Path) -> None:
    path = tmp_path / "tracing.yaml"
    path.write_text(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\n"
        "samplingRatePerMillion: 1000001\n"
    )
    server = launch(wait=False, tracing_config_file=str(path))
    assert server.process.wait(60) == 1
    assert "at most one million" in only_line(server.log)
