"""Deletes old PodCertificateRequests.

Source: kubernetes pkg/controller/certificates/cleaner/pcrcleaner.go.
"""

import logging
from typing import Final

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import metadata, name_of, namespace_of, parse_time, uid_of
from control_plane.api.resources import POD_CERTIFICATE_REQUESTS
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)
_RETENTION_SECONDS: Final = 15 * 60.0
_INTERVAL_SECONDS: Final = 5 * 60.0


class PodCertificateRequestCleaner:
    """Deletes requests after 15 minutes, by which time the kubelet has stored any certificate."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._request_informer: Informer[v1.PodCertificateRequest] = context.informers.informer(
            POD_CERTIFICATE_REQUESTS
        )

    async def run(self) -> None:
        await self._request_informer.wait_for_sync()
        while True:
            await self.delete_old_requests()
            await self._clock.sleep(_INTERVAL_SECONDS)

    async def delete_old_requests(self) -> None:
        for request in self._request_informer.lister.list():
            age = self._clock.now() - parse_time(metadata(request)["creationTimestamp"])
            if age.total_seconds() < _RETENTION_SECONDS:
                continue
            name, namespace = name_of(request), namespace_of(request)
            try:
                await self._client.delete(POD_CERTIFICATE_REQUESTS, name, namespace, uid=uid_of(request))
            except (StatusError, Unavailable) as error:
                if not is_not_found(error):
                    log.warning("request %s/%s could not be deleted: %s", namespace, name, error)
