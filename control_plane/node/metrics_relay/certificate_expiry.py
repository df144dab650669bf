"""Reports as metrics when the machine's certificates expire."""

import logging
from collections.abc import Iterator
from pathlib import Path

from cryptography import x509
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from control_plane.lib.tls import certificate_files

log = logging.getLogger(__name__)


class CertificateExpiryCollector(Collector):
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
                if path == self._kubeconfig and (
                    pair := certificate_files.client_pair_from_kubeconfig(pem.decode())
                ):
                    pem = pair.certificate
                gauge.add_metric(
                    (str(path),), x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()
                )
            except (OSError, ValueError) as error:
                log.warning("cannot read a certificate from %s: %s", path, error)
        yield gauge
