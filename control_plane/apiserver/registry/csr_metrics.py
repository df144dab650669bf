"""Counts whether signers honor the ``expirationSeconds`` of CertificateSigningRequests.

Source: kubernetes/kubernetes pkg/registry/certificates/certificates/storage/metrics.go.
"""

import base64

from cryptography import x509
from prometheus_client import Counter

from control_plane.api.meta import Object
from control_plane.apiserver.registry.generic import Finish
from control_plane.apiserver.request import RequestContext

_BY_SIGNER = "sliced by signer (only kubernetes.io signer names are specifically identified)"
_REQUESTED = Counter(
    "apiserver_certificates_registry_csr_requested_duration",
    f"Total number of issued CSRs with a requested duration, {_BY_SIGNER}",
    ("signerName",),
)
_HONORED = Counter(
    "apiserver_certificates_registry_csr_honored_duration",
    f"Total number of issued CSRs with a requested duration that was honored, {_BY_SIGNER}",
    ("signerName",),
)
#: Signers backdate certificates by up to this many seconds.
_BACKDATING = 300


class DurationMetrics:
    """The lifecycle hooks of a CSR's status, which count a certificate once it is stored."""

    async def begin_create(self, context: RequestContext, obj: Object) -> Finish:
        """Counts nothing, because a new CSR has no certificate."""
        return await self.begin_update(context, obj, obj)

    async def begin_update(self, context: RequestContext, new: Object, old: Object) -> Finish:
        certificate, old_certificate = ((csr.get("status") or {}).get("certificate") for csr in (new, old))

        async def count_if_stored(was_stored: bool) -> None:
            if was_stored and certificate and not old_certificate and not context.dry_run:
                _count_duration_metrics(old.get("spec") or {}, certificate)

        return count_if_stored

    async def after_delete(self, obj: Object) -> None:
        """There is nothing to release."""


def _count_duration_metrics(spec: Object, encoded_certificate: str) -> None:
    requested_seconds = spec.get("expirationSeconds")
    if requested_seconds is None:
        return
    signer = spec["signerName"] if spec["signerName"].startswith("kubernetes.io/") else "other"
    _REQUESTED.labels(signer).inc()
    try:
        certificate = x509.load_pem_x509_certificate(base64.b64decode(encoded_certificate))
    except ValueError:
        return  # It has no duration that could be the requested one.
    issued_seconds = (certificate.not_valid_after_utc - certificate.not_valid_before_utc).total_seconds()
    if abs(issued_seconds - requested_seconds) < _BACKDATING + requested_seconds / 20:
        _HONORED.labels(signer).inc()
