"""The `tracing` setting: where the API servers and the kubelets send their spans."""

import re
from collections.abc import Iterator
from typing import Annotated, Any

import msgspec

from kubeforge.config import text_formats

_ENDPOINT = re.compile(r"(?:\[([0-9A-Fa-f]*:[0-9A-Fa-f:.]*)\]|([^:/\[\]]+)):([0-9]{1,5})")


class TracingSettings(msgspec.Struct, frozen=True, kw_only=True):
    """OpenTelemetry tracing, which is off without an endpoint."""

    endpoint: str = ""
    """The OTLP gRPC address of a collector, such as `192.0.2.20:4317`. It turns on
    [tracing](metrics.md#tracing) for the API servers and the kubelets."""
    sampling_rate_per_million: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)] = 10_000
    """How many of a million requests and pod syncs are traced."""


def validate_settings(settings: TracingSettings) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each error with its keys below `tracing`."""
    if not settings.endpoint:
        return
    match = _ENDPOINT.fullmatch(settings.endpoint)
    if not match or text_formats.host_error(match[1] or match[2]) or text_formats.port_error(match[3]):
        problem = (
            f"{settings.endpoint!r} is not a host and a port; write it like collector.example.com:4317 or "
            "[2001:db8::20]:4317, without a scheme"
        )
        yield ("endpoint",), problem


def ansible_variables(settings: TracingSettings) -> dict[str, Any]:
    """Return `kubeforge_tracing`, which has the fields of upstream's TracingConfiguration."""
    fields = {"endpoint": settings.endpoint, "samplingRatePerMillion": settings.sampling_rate_per_million}
    return {"kubeforge_tracing": fields} if settings.endpoint else {}
