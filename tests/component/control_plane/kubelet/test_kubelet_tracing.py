"""Kubelet tracing, with a fake runtime built on the gRPC library's server."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.tracing import Spans

trace = pytest.importorskip("opentelemetry.sdk.trace")
export = pytest.importorskip("opentelemetry.sdk.trace.export")
memory = pytest.importorskip("opentelemetry.sdk.trace.export.in_memory_span_exporter")

POD = {"metadata": {"name": "web", "namespace": "shop", "uid": "u1"}, "spec": {}}


class Runtime:
    """A fake runtime that only reports its version."""

    def __init__(self) -> None:
        self.metadata: list[dict[str, Any]] = []

    async def version(self, _: bytes, context: Any) -> bytes:
        self.metadata.append(dict(context.invocation_metadata()))
        return cri.VersionResponse(runtime_name="r").SerializeToString()


@pytest.fixture
def exporter() -> Iterator[Any]:
    span_exporter = memory.InMemorySpanExporter()
    yield span_exporter
    span_exporter.shutdown()


async def test_cri_calls_are_child_spans_of_sync_pod(tmp_path: Path, exporter: Any) -> None:
    provider = trace.TracerProvider()
    provider.add_span_processor(export.SimpleSpanProcessor(exporter))
    runtime, spans = Runtime(), Spans(provider)
    server = grpc.aio.server()
    methods = {"Version": grpc.unary_unary_rpc_method_handler(runtime.version)}
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler("runtime.v1.RuntimeService", methods),)
    )
    server.add_insecure_port(f"unix://{tmp_path}/r.sock")
    await server.start()
    client = RuntimeClient(f"unix://{tmp_path}/r.sock", spans=spans)
    with pytest.raises(RuntimeCallError), spans.pod_span("syncPod", POD, "create"):
        for _ in range(2):
            await client.version()
        await client.status()
    await client.close()
    await server.stop(0)
    provider.shutdown()

    first, second, failed, sync = exporter.get_finished_spans()
    assert (sync.name, sync.status.is_ok) == ("syncPod", False)
    assert sync.attributes == {
        "k8s.pod.uid": "u1",
        "k8s.pod": "shop/web",
        "k8s.pod.name": "web",
        "k8s.pod.update_type": "create",
        "k8s.namespace.name": "shop",
    }
    assert first.name == second.name == "runtime.v1.RuntimeService/Version"
    assert first.attributes["rpc.response.status_code"] == "OK"
    assert failed.attributes["rpc.response.status_code"] == "UNIMPLEMENTED"
    assert {span.parent.span_id for span in (first, second, failed)} == {sync.context.span_id}
    propagated = [metadata["traceparent"].split("-")[1:3] for metadata in runtime.metadata]
    assert propagated == [
        [f"{span.context.trace_id:032x}", f"{span.context.span_id:016x}"] for span in (first, second)
    ]
    assert len(client._channel._header_block_cache) == 2  # what differs from call to call is not kept


async def test_tracing_without_collector_adds_no_metadata() -> None:
    spans = Spans()
    with (
        spans.pod_span("syncPod", POD),
        spans.grpc_call_span("/runtime.v1.RuntimeService/Version") as metadata,
    ):
        assert metadata == ()
    spans.close()
