"""Deletes old CertificateSigningRequests.

Source: kubernetes pkg/controller/certificates/cleaner.
"""

from __future__ import annotations

import base64
import datetime as dt
import logging

from cryptography import x509

from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, metadata, name_of, parse_time
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
)
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.access.csr_rules import conditions_of
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)
_RETENTION_SECONDS = {"Approved": 3600.0, "Denied": 3600.0, "": 24 * 3600.0}


class CsrCleaner:
    """Deletes old CSRs and those whose certificate has expired."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._requests = context.informers.informer(CERTIFICATE_SIGNING_REQUESTS)

    async def run(self) -> None:
        await self._requests.wait_for_sync()
        while True:
            for csr in self._requests.lister.list():
                if is_stale(csr, self._clock.now()):
                    try:
                        await self._client.delete(CERTIFICATE_SIGNING_REQUESTS, name_of(csr))
                    except (StatusError, Unavailable) as error:
                        if not is_not_found(error):
                            log.warning("CSR %s could not be deleted: %s", name_of(csr), error)
            await self._clock.sleep(3600.0)


def is_stale(csr: Object, now: dt.datetime) -> bool:
    """Returns whether a CSR has outlived its retention period or its certificate.

    Source: pkg/controller/certificates/cleaner.
    """
    issued = (csr.get("status") or {}).get("certificate")
    if issued:
        try:
            certificate = x509.load_pem_x509_certificate(base64.b64decode(issued))
        except ValueError:
            return False
        if certificate.not_valid_after_utc < now:
            return True
    found = conditions_of(csr)
    state = "Denied" if "Denied" in found else "Approved" if "Approved" in found else ""
    if state == "Approved" and not issued and "Failed" not in found:
        state = ""
    since = str(
        (found.get(state) or {}).get("lastUpdateTime") or metadata(csr).get("creationTimestamp") or ""
    )
    return bool(since) and (now - parse_time(since)).total_seconds() > _RETENTION_SECONDS[state]
