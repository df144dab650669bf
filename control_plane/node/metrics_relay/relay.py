"""Relays ``/metrics?component=NAME`` from a port on loopback."""

import asyncio
from collections.abc import Mapping

from control_plane.lib.http import server as http
from control_plane.lib.http.client import Pool

NAME = "metrics-relay"
_TIMEOUT = 30


class Relay:
    """Fetches metrics from the components' ``ports``. No part of a client's request is forwarded."""

    def __init__(self, ports: Mapping[str, int]) -> None:
        self._pools = {name: Pool("127.0.0.1", port, None) for name, port in ports.items()}

    def close(self) -> None:
        for pool in self._pools.values():
            pool.close()

    async def relay_metrics(self, request: http.Request) -> http.Response | None:
        """Return the component's metrics, or None if the request is for the relay's own."""
        name = request.query.get("component", [NAME])[0]
        if name == NAME:
            return None
        if name not in self._pools:
            return http.text_response(f"unknown component; use one of: {', '.join(self._pools)}\n", 404)
        try:
            async with asyncio.timeout(_TIMEOUT), self._pools[name].exchange("GET", "/metrics", ()) as reply:
                if reply.status != 200:
                    return http.text_response(f"{name} returned status {reply.status}\n", 502)
                return http.Response(
                    await reply.read_body(), content_type=reply.headers.get("content-type", "")
                )
        except OSError as error:
            return http.text_response(f"{name} is unavailable: {str(error) or 'timed out'}\n", 502)
