"""Traces pod syncs and CRI calls, and propagates the trace context to the runtime.

Source: kubernetes pkg/kubelet/kubelet.go (SyncPod, SyncTerminatingPod, SyncTerminatedPod),
k8s.io/cri-client/pkg/remote_runtime.go, OpenTelemetry's conventions for gRPC.
"""

import contextlib
import logging
from collections.abc import Iterator

lazy from opentelemetry.sdk.trace import TracerProvider
lazy from opentelemetry.trace import SpanKind
lazy from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from control_plane.api import meta, v1
from control_plane.component_base import tracing
from control_plane.component_base.kubelet_configuration import Tracing
from control_plane.lib.grpc.channel import Metadata
from control_plane.lib.grpc.status import RpcError

log = logging.getLogger(__name__)

_STATUS = "rpc.response.status_code"


class Spans:
    """Creates OpenTelemetry spans. Without a provider, it does nothing."""

    def __init__(self, provider: TracerProvider | None = None) -> None:
        self._provider = provider
        self._tracer = provider.get_tracer("k8s.io/kubernetes/pkg/kubelet") if provider else None

    @contextlib.contextmanager
    def pod_span(self, name: str, pod: v1.Pod, update_type: str = "") -> Iterator[None]:
        """Wraps an operation on a pod in a span."""
        if self._tracer is None:
            yield
            return
        attributes = {
            "k8s.pod.uid": meta.uid_of(pod),
            "k8s.pod": f"{meta.namespace_of(pod)}/{meta.name_of(pod)}",
            "k8s.pod.name": meta.name_of(pod),
            "k8s.namespace.name": meta.namespace_of(pod),
            **({"k8s.pod.update_type": update_type} if update_type else {}),
        }
        with self._tracer.start_as_current_span(name, attributes=attributes):
            yield

    @contextlib.contextmanager
    def grpc_call_span(self, path: str) -> Iterator[Metadata]:
        """Wraps a gRPC call in a span, and yields the metadata to send with it."""
        if self._tracer is None:
            yield ()
            return
        name = path.removeprefix("/")
        attributes = {"rpc.method": name, "rpc.system.name": "grpc"}
        with self._tracer.start_as_current_span(name, kind=SpanKind.CLIENT, attributes=attributes) as span:
            trace_headers: dict[str, str] = {}
            TraceContextTextMapPropagator().inject(trace_headers)
            try:
                yield tuple(trace_headers.items())
            except RpcError as error:
                span.set_attribute(_STATUS, error.code.name)
                raise
            span.set_attribute(_STATUS, "OK")

    def close(self) -> None:
        """Flushes pending spans. It blocks for a few seconds at most."""
        if self._provider is not None:
            tracing.close(self._provider)


def build_spans(config: Tracing | None, host_name: str) -> Spans:
    """Sets up tracing if it is configured. It only logs an error if OpenTelemetry is not installed."""
    if config is None:
        return Spans()
    setting, rate = "tracing in the kubelet's configuration", config.sampling_rate_per_million
    resource = {"service.name": "kubelet", "host.name": host_name}
    try:
        return Spans(tracing.create_tracer_provider(setting, config.endpoint, rate, resource))
    except tracing.NotInstalledError as error:
        log.error("tracing is off: %s", error)
        return Spans()
