"""Exports spans over OTLP. OpenTelemetry is imported only if tracing is enabled.

Source: k8s.io/component-base/tracing, KEP-647.
"""

import importlib
import threading
from collections.abc import Mapping
from typing import Final

lazy from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
lazy from opentelemetry.sdk.resources import Resource
lazy from opentelemetry.sdk.trace import TracerProvider
lazy from opentelemetry.sdk.trace.export import BatchSpanProcessor
lazy from opentelemetry.sdk.trace.sampling import ALWAYS_OFF, ParentBased, TraceIdRatioBased

from control_plane.component_base.flags import UsageError

_MILLION: Final = 1_000_000
_FLUSH_SECONDS: Final = 3.0


class NotInstalledError(UsageError):
    """OpenTelemetry is not installed.

    Services log this and run without tracing. When tracing is turned off, a machine loses the libraries
    before its services get their new configuration, and a rollout may stop or be reverted in between.
    """


def create_tracer_provider(
    setting: str, endpoint: str, rate: int, resource: Mapping[str, str]
) -> TracerProvider:
    """Creates a tracer provider with the OpenTelemetry attributes in ``resource``.

    ``rate`` is the sampling rate per million for spans without a parent. ``setting`` names the tracing option
    in errors.

    Raises: NotInstalledError.
    """
    try:
        importlib.import_module("opentelemetry.sdk.trace")
        exporter = OTLPSpanExporter(endpoint=endpoint, insecure=True)
    except ImportError as error:
        raise NotInstalledError(
            f"{setting} needs the Python packages opentelemetry-sdk and "
            f"opentelemetry-exporter-otlp-proto-grpc, which are not installed ({error.name})"
        ) from error
    root = TraceIdRatioBased(rate / _MILLION) if rate else ALWAYS_OFF
    tracer_provider = TracerProvider(
        sampler=ParentBased(root), resource=Resource.create(resource), shutdown_on_exit=False
    )
    tracer_provider.add_span_processor(BatchSpanProcessor(exporter))
    return tracer_provider


def close(tracer_provider: TracerProvider) -> None:
    """Flushes pending spans and shuts down, blocking for a few seconds at most."""
    # The SDK ignores its own timeout, and retries an unavailable collector for half a minute.
    flush = threading.Thread(target=tracer_provider.shutdown, name="flush spans", daemon=True)
    flush.start()
    flush.join(_FLUSH_SECONDS)
