"""Exports request spans over OTLP. OpenTelemetry is only loaded if tracing is configured.

An incoming W3C ``traceparent`` is continued only for ``system:masters``, because it can force sampling. Other
callers' traces are linked instead.

Source: k8s.io/apiserver/pkg/endpoints/filters/traces.go, pkg/server/options/tracing.go,
k8s.io/component-base/tracing, KEP-647.
"""

import logging
import socket
import time
from typing import Any

import msgspec
lazy from opentelemetry import trace
lazy from opentelemetry.sdk.trace import TracerProvider
lazy from opentelemetry.trace import Span
lazy from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from control_plane import KUBERNETES_VERSION
from control_plane.api import nulls
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.apiserver.request import MASTERS_GROUP
from control_plane.component_base import configfile, tracing
from control_plane.component_base.flags import UsageError, read_file

log = logging.getLogger(__name__)

DEFAULT_ENDPOINT = "localhost:4317"
_VERSIONS = (
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
)
_MILLION = 1_000_000


class TracingConfiguration(
    msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True, kw_only=True
):
    """The tracing configuration file. The sampling rate applies to requests without a parent trace."""

    api_version: str
    kind: str
    endpoint: str = DEFAULT_ENDPOINT
    sampling_rate_per_million: int = 0


def load(path: str) -> TracingConfiguration:
    """Reads and validates ``--tracing-config-file``.

    Raises: UsageError.
    """
    try:
        document = configfile.parse(read_file(path, "tracing-config-file"), path)
        config = msgspec.convert(nulls.drop_null_fields(document, TracingConfiguration), TracingConfiguration)
    except msgspec.ValidationError as error:
        raise UsageError(f"--tracing-config-file {path}: {error}") from error
    if config.api_version not in _VERSIONS or config.kind != "TracingConfiguration":
        raise UsageError(
            f"--tracing-config-file {path}: expected a TracingConfiguration of {_VERSIONS[0]}, "
            f"got {config.api_version} {config.kind}"
        )
    if not 0 <= config.sampling_rate_per_million <= _MILLION:
        raise UsageError(
            f"--tracing-config-file {path}: samplingRatePerMillion: Invalid value: "
            f"{config.sampling_rate_per_million}: sampling rate must be positive and at most one million"
        )
    return config


class Tracing:
    """The filter that starts a request's span after authentication."""

    def __init__(self, provider: TracerProvider) -> None:
        self._tracer_provider = provider
        self._tracer = provider.get_tracer("k8s.io/apiserver", KUBERNETES_VERSION)
        self._propagator = TraceContextTextMapPropagator()
        self._trace_module = trace

    async def __call__(self, exchange: Exchange) -> None:
        trace, request = self._trace_module, exchange.request
        parent_context = (
            self._propagator.extract(request.headers) if "traceparent" in request.headers else None
        )
        links: list[Any] = []
        if parent_context is not None and MASTERS_GROUP not in exchange.user.groups:
            links.append(trace.Link(trace.get_current_span(parent_context).get_span_context()))
            parent_context = None
        # The span covers the request from its first byte on.
        wait_seconds = request.connection.server.clock() - request.started_at
        exchange.span = self._tracer.start_span(
            _span_name(exchange),
            context=parent_context,
            kind=trace.SpanKind.SERVER,
            links=links,
            start_time=time.time_ns() - int(wait_seconds * 1e9),
            attributes={
                "http.request.method": request.method,
                "url.path": request.path,
                "user_agent.original": request.headers.get("user-agent", ""),
                "client.address": request.remote_address,
                "audit-id": exchange.audit_id,
            },
        )

    def finish(self, span: Span, status: int, sent: int) -> None:
        span.set_attributes({"http.response.status_code": status, "http.response.body.size": sent})
        if status >= 500:
            span.set_status(self._trace_module.StatusCode.ERROR)
        span.end()

    def close(self) -> None:
        """Flushes the remaining spans, blocking for a few seconds at most."""
        tracing.close(self._tracer_provider)


def _span_name(exchange: Exchange) -> str:
    """Returns the span name, with placeholders in the path to keep cardinality low."""
    info = exchange.info
    method = exchange.request.method
    if not info.is_resource_request:
        return method
    parts = [info.api_prefix, *([info.group] if info.group else []), info.version]
    if info.namespace and info.resource != "namespaces":
        parts += ["namespaces", "{:namespace}"]
    parts.append(info.resource)
    if info.name:
        parts.append("{:name}")
    if info.subresource:
        parts.append(info.subresource)
    return f"{method} /{'/'.join(parts)}"


def build_tracing_filter(path: str) -> Tracing:
    """Builds the tracing filter from its configuration file.

    Raises: UsageError when the file is wrong or OpenTelemetry is not installed.
    """
    configuration = load(path)
    resource = {"service.name": "apiserver", "service.instance.id": socket.gethostname()}
    rate = configuration.sampling_rate_per_million
    return Tracing(
        tracing.create_tracer_provider("--tracing-config-file", configuration.endpoint, rate, resource)
    )


def build_filter_if_installed(path: str) -> Tracing | None:
    """Like ``build_tracing_filter``, but only logs an error if OpenTelemetry is not installed."""
    try:
        return build_tracing_filter(path)
    except tracing.NotInstalledError as error:
        log.error("tracing is off: %s", error)
        return None
