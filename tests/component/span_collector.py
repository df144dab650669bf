"""A trace collector. Tests that use it are skipped if OpenTelemetry is not installed."""

import contextlib
from collections.abc import Iterator
from concurrent import futures
from typing import Any

import grpc


class Collector:
    def __init__(self) -> None:
        self.port = 0
        self.spans: list[Any] = []
        self.resources: list[dict[str, str]] = []


@contextlib.contextmanager
def running_collector(address: str = "127.0.0.1:0") -> Iterator[Collector]:
    from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as service

    collector = Collector()

    def export(request: Any, context: grpc.ServicerContext) -> Any:
        for group in request.resource_spans:
            collector.resources.append(
                {item.key: item.value.string_value for item in group.resource.attributes}
            )
            for scope in group.scope_spans:
                collector.spans.extend(scope.spans)
        return service.ExportTraceServiceResponse()

    server = grpc.server(futures.ThreadPoolExecutor(2))
    handler = grpc.unary_unary_rpc_method_handler(
        export,
        request_deserializer=service.ExportTraceServiceRequest.FromString,
        response_serializer=service.ExportTraceServiceResponse.SerializeToString,
    )
    name = "opentelemetry.proto.collector.trace.v1.TraceService"
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(name, {"Export": handler}),))
    collector.port = server.add_insecure_port(address)
    server.start()
    try:
        yield collector
    finally:
        server.stop(None).wait()
