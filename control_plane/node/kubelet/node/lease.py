"""Maintains the node's heartbeat Lease in kube-node-lease.

Source: k8s.io/component-helpers/apimachinery/lease/controller.go.
"""

import asyncio
import logging
import random
from collections.abc import Callable

from control_plane.api import errors, meta, resources
from control_plane.client import rest
from control_plane.lib.backoff import exponential_delays
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

NAMESPACE = "kube-node-lease"
_FIRST_RETRY = 0.2
_MAX_RETRY = 7.0
_MIN_TIMEOUT = 10.0


class LeaseController:
    """Renews the Lease every quarter of its duration. ``node_uid`` returns the owner's UID once known."""

    def __init__(
        self,
        client: rest.Client,
        clock: Clock,
        name: str,
        duration_seconds: int,
        node_uid: Callable[[], str],
        is_node_deleted: Callable[[], bool] = lambda: False,
    ) -> None:
        self._client = client
        self._clock = clock
        self._node_name = name
        self._duration_seconds = duration_seconds
        self._get_node_uid = node_uid
        self._is_node_deleted = is_node_deleted
        self._lease: meta.Object | None = None

    async def run(self) -> None:
        while True:
            await self.renew()
            await self._clock.sleep(self._duration_seconds * 0.25 * random.uniform(1.0, 1.04))

    async def renew(self) -> None:
        """Renews the Lease, retrying until it succeeds."""
        delays = exponential_delays(_FIRST_RETRY, _MAX_RETRY)
        while True:
            try:
                # A request that hangs must leave time for another before the Lease expires.
                async with asyncio.timeout(max(self._duration_seconds * 0.25, _MIN_TIMEOUT)):
                    await self._write_lease()
            except TimeoutError:
                log.info("node lease cannot be renewed: the API server did not respond")
            except errors.StatusError as error:
                if errors.is_conflict(error) or errors.is_not_found(error) or errors.is_already_exists(error):
                    self._lease = None
                else:
                    log.warning("the node lease update was rejected: %s", error)
            except rest.Unavailable as error:
                log.info("node lease cannot be renewed: %s", error)
            else:
                return
            await self._clock.sleep(next(delays))

    async def _write_lease(self) -> None:
        if self._is_node_deleted():
            self._lease = None
            return
        if self._lease is None:
            try:
                self._lease = await self._client.get(resources.LEASES, self._node_name, NAMESPACE)
            except errors.StatusError as error:
                if not errors.is_not_found(error):
                    raise
                self._lease = await self._client.create(
                    resources.LEASES, self._renewed_lease(self._new_lease())
                )
                return
        self._lease = await self._client.update(resources.LEASES, self._renewed_lease(self._lease))

    def _new_lease(self) -> meta.Object:
        return {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": self._node_name, "namespace": NAMESPACE},
            "spec": {"holderIdentity": self._node_name, "leaseDurationSeconds": self._duration_seconds},
        }

    def _renewed_lease(self, lease: meta.Object) -> meta.Object:
        spec = {**(lease.get("spec") or {}), "renewTime": meta.format_micro_time(self._clock.now())}
        spec["holderIdentity"], spec["leaseDurationSeconds"] = self._node_name, self._duration_seconds
        updated_lease = {**lease, "spec": spec}
        uid = self._get_node_uid()
        if uid and not meta.owner_references(lease):
            reference = {"apiVersion": "v1", "kind": "Node", "name": self._node_name, "uid": uid}
            updated_lease = meta.with_metadata(updated_lease, ownerReferences=[reference])
        return updated_lease
