"""Relays ``/metrics?component=NAME`` from a port on loopback, and reports when certificates expire."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator, Mapping
from pathlib import Path

from cryptography import x509
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from control_plane.lib.http import server as http
from control_plane.lib.http.client import Pool
from control_plane.lib.tls import certificate_files

log = logging.getLogger(__name__)

NAME = "metrics-relay"
_TIMEOUT = 30


class Relay:
    """Fetches metrics from the components' ``ports``. No part of a client's request is forwarded."""

    def __init__(self, ports: Mapping[str, int]) -> None:
        self._pools = {name: Pool("127.0.0.1", port, None) for name, port in ports.items()}

    def close(self) -> None:
        for pool in self._pools.values():
            pool.close()

    async def metrics(self, request: http.Request) -> http.Response | None:
        """Return the component's metrics, or None if the request is for the relay's own."""
        name = request.query.get("component", [NAME])[0]
        if name == NAME:
            return None
        if name not in self._pools:
            return http.text(f"unknown component; use one of: {', '.join(self._pools)}\n", 404)
        try:
            async with asyncio.timeout(_TIMEOUT), self._pools[name].exchange("GET", "/metrics", ()) as reply:
                if reply.status != 200:
                    return http.text(f"{name} returned status {reply.status}\n", 502)
                return http.Response(await reply.body(), content_type=reply.headers.get("content-type", ""))
        except OSError as error:
            return http.text(f"{name} is unavailable: {str(error) or 'timed out'}\n", 502)


class Certificates(Collector):
    """Collects the expiry times of the certificates in a directory and in the relay's kubeconfig.

    That kubeconfig is renewed together with those that the relay cannot read.
    """

    def __init__(self, directory: Path, kubeconfig: Path) -> None:
        self._directory, self._kubeconfig = directory, kubeconfig

    def collect(self) -> Iterator[Metric]:
        gauge = GaugeMetricFamily(
            "kubeforge_certificate_expiration_timestamp_seconds",
            "Time at which a certificate on the node expires.",
            labels=("path",),
        )
        for path in (*sorted(self._directory.glob("**/*.crt")), self._kubeconfig):
            try:
                pem = path.read_bytes()
                if path == self._kubeconfig and (pair := certificate_files.client_pair(pem.decode())):
                    pem = pair.certificate
                gauge.add_metric(
                    (str(path),), x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()
                )
            except (OSError, ValueError) as error:
                log.warning("cannot read a certificate from %s: %s", path, error)
        yield gauge
