"""Client certificates: the common name is the user, organizations are its groups.

Source: k8s.io/apiserver/pkg/authentication/request/x509/x509.go (CommonNameUserConversion).
"""

import time
from collections.abc import Callable, Iterable

from prometheus_client import REGISTRY, Metric

from control_plane.apiserver import request
from control_plane.apiserver.authentication import interface
from control_plane.lib.metrics.histogram import Histogram, HistogramFamily
from control_plane.lib.tls import chain_verification, client_users

_MINUTE, _HOUR, _DAY = 60, 3_600, 86_400
_BUCKET_BOUNDS = (
    *(0, 30 * _MINUTE, _HOUR, 2 * _HOUR, 6 * _HOUR, 12 * _HOUR),
    *(days * _DAY for days in (1, 2, 4, 7, 30, 90, 180, 365)),
)


class _CertificateExpiryCollector:
    """Collects a histogram of the remaining lifetime of client certificates."""

    def __init__(self) -> None:
        self._histogram = Histogram(tuple(map(float, _BUCKET_BOUNDS)))
        self.observe = self._histogram.observe

    def collect(self) -> Iterable[Metric]:
        family = HistogramFamily(
            "apiserver_client_certificate_expiration_seconds",
            "Distribution of the remaining lifetime on the certificate used to authenticate a request.",
        )
        family.add_histogram((), self._histogram)
        yield family


EXPIRY_COLLECTOR = _CertificateExpiryCollector()
REGISTRY.register(EXPIRY_COLLECTOR)


class ClientCertificateAuthenticator:
    """Authenticates client certificates that chain to the client CA."""

    def __init__(
        self,
        client_cas: chain_verification.CertificateAuthorities,
        now: Callable[[], float] = time.time,
        check_revocation: Callable[[request.UserInfo, float], None] | None = None,
    ) -> None:
        self._check_revocation = check_revocation
        self._client_cas = client_cas
        self._now = now

    async def authenticate(self, credentials: interface.Credentials) -> request.UserInfo | None:
        certificate = credentials.certificate
        if certificate is None:
            return None
        return client_users.certificate_user(
            certificate, self._client_cas, self._observe_expiry, self._check_revocation
        )

    def _observe_expiry(self, expires: float) -> None:
        EXPIRY_COLLECTOR.observe(expires - self._now())
