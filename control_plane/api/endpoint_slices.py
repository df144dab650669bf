"""Reads the ports of EndpointSlices, whose numbers the API server does not check."""

from collections.abc import Mapping
from typing import Any

_MAX_PORT = 65535


def usable_ports(endpoint_slice: Mapping[str, Any]) -> list[Any]:
    """Returns the ports with a valid number. Any other would fail the rules that all Services share."""
    return [port for port in endpoint_slice.get("ports") or () if 0 < (port.get("port") or 0) <= _MAX_PORT]
