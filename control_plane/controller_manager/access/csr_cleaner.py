"""Deletes old CertificateSigningRequests.

Source: kubernetes pkg/controller/certificates/cleaner.
"""

import base64
import datetime as dt
import logging

from cryptography import x509

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import metadata, name_of, parse_time, uid_of
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
)
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.access.csr_rules import conditions_of
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)
_DECIDED_RETENTION = dt.timedelta(hours=1)
_PENDING_RETENTION = dt.timedelta(days=1)


class CsrCleaner:
    """Deletes old CSRs and those whose certificate has expired."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._csr_informer: Informer[v1.CertificateSigningRequest] = context.informers.informer(
            CERTIFICATE_SIGNING_REQUESTS
        )

    async def run(self) -> None:
        await self._csr_informer.wait_for_sync()
        while True:
            for csr in self._csr_informer.lister.list():
                if is_stale(csr, self._clock.now()):
                    try:
                        await self._client.delete(CERTIFICATE_SIGNING_REQUESTS, name_of(csr), uid=uid_of(csr))
                    except (StatusError, Unavailable) as error:
                        if not is_not_found(error):
                            log.warning("CSR %s could not be deleted: %s", name_of(csr), error)
            await self._clock.sleep(3600.0)


def is_stale(csr: v1.CertificateSigningRequest, now: dt.datetime) -> bool:
    """Returns whether a CSR has outlived its retention period or its certificate.

    Source: pkg/controller/certificates/cleaner.
    """
    issued_certificate = (csr.get("status") or {}).get("certificate")
    conditions = conditions_of(csr)

    def is_past_retention(timestamp: str | None, retention: dt.timedelta) -> bool:
        return timestamp is not None and now - parse_time(timestamp) > retention

    if not conditions:
        return is_past_retention(metadata(csr).get("creationTimestamp"), _PENDING_RETENTION)
    retention = {
        "Approved": _DECIDED_RETENTION if issued_certificate else _PENDING_RETENTION,
        "Denied": _DECIDED_RETENTION,
        "Failed": _DECIDED_RETENTION,
    }
    for condition_type in conditions.keys() & retention.keys():
        if is_past_retention(conditions[condition_type].get("lastUpdateTime"), retention[condition_type]):
            return True
    return bool(issued_certificate) and _has_expired(str(issued_certificate), now)


def _has_expired(certificate: str, now: dt.datetime) -> bool:
    try:
        return x509.load_pem_x509_certificate(base64.b64decode(certificate)).not_valid_after_utc < now
    except ValueError:
        return False
