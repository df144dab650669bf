"""API server identity: each server holds a Lease named ``apiserver-<hash>`` in kube-system.

Source: kubernetes/pkg/controlplane/{instance.go, controller/apiserverleasegc}, KEP-1965.
"""

import base64
import hashlib
import logging
import socket
import uuid
from datetime import timedelta
from typing import Final

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.storage.interface import BackendUnavailable, Store
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

NAMESPACE: Final = "kube-system"
LEASES: Final = writer.ResourceId("coordination.k8s.io", "v1", "leases")
IDENTITY_LABEL: Final = "apiserver.kubernetes.io/identity"
IDENTITY: Final = "kube-apiserver"
_PREFIX: Final = "leases"
#: Seconds.
LEASE_DURATION_SECONDS: Final = 3600
RENEW_INTERVAL: Final = 10.0
COLLECT_INTERVAL: Final = 3600.0


def lease_name(host: str) -> str:
    digest = hashlib.sha256(host.encode()).digest()[:16]
    return "apiserver-" + base64.b32encode(digest).decode().rstrip("=").lower()


class Identity:
    """Renews this server's identity Lease and garbage-collects expired ones."""

    def __init__(self, store: Store, write: writer.Writer, clock: Clock, host: str = "") -> None:
        self._store = store
        self._writer = write
        self._clock = clock
        self._hostname = host or socket.gethostname()
        self.name = lease_name(self._hostname)
        self._holder_identity = f"{self.name}_{uuid.uuid4()}"

    def build_lease(self) -> Object:
        return {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {
                "name": self.name,
                "namespace": NAMESPACE,
                "labels": {IDENTITY_LABEL: IDENTITY, "kubernetes.io/hostname": self._hostname[:63]},
            },
            "spec": {
                "holderIdentity": self._holder_identity,
                "leaseDurationSeconds": LEASE_DURATION_SECONDS,
                "renewTime": meta.format_micro_time(self._clock.now()),
            },
        }

    async def renew_lease(self) -> None:
        desired_lease = self.build_lease()

        def update_lease(existing_lease: Object) -> Object:
            metadata = existing_lease["metadata"]
            labels = {**(metadata.get("labels") or {}), **desired_lease["metadata"]["labels"]}
            return {
                **existing_lease,
                "metadata": {**metadata, "labels": labels},
                "spec": {**(existing_lease.get("spec") or {}), **desired_lease["spec"]},
            }

        await self._writer.create_or_update(LEASES, desired_lease, update_lease)

    async def run(self, interval: float = RENEW_INTERVAL) -> None:
        collected_at = self._clock.monotonic()
        while True:
            await self._clock.sleep(interval)
            try:
                await self.renew_lease()
                if self._clock.monotonic() - collected_at >= COLLECT_INTERVAL:
                    collected_at = self._clock.monotonic()
                    await self.delete_expired_leases()
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("failed to update lease: %s", error)

    async def delete_expired_leases(self) -> None:
        """Deletes the expired Leases of other API servers."""
        now = self._clock.now()
        for entry in self._store.scan(_PREFIX, NAMESPACE):
            if entry.labels.get(IDENTITY_LABEL) != IDENTITY or entry.name == self.name:
                continue
            spec = entry.decode().get("spec") or {}
            renewed_at, seconds = spec.get("renewTime"), spec.get("leaseDurationSeconds")
            if renewed_at and seconds and meta.parse_time(renewed_at) + timedelta(seconds=seconds) > now:
                continue
            log.info("the lease %s has expired, its API server is gone", entry.name)
            await self._writer.delete(LEASES, NAMESPACE, entry.name)
