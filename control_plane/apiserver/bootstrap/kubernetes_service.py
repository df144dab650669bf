"""Maintains the ``kubernetes`` Service, whose endpoints are the live API servers.

Each server stores its address in a key with a TTL and builds the endpoints from all such leases. A server is
removed when its lease expires, or immediately on graceful shutdown. The only server of a cluster has a long
lease, until it sees another one.

Source: kubernetes/pkg/controlplane/controller/kubernetesservice, reconcilers/lease.go.
"""

import asyncio
import contextlib
import ipaddress
import logging
import math
from collections.abc import Callable
from typing import Final

import msgspec

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.storage.interface import BackendUnavailable, Event, NotFound, Store
from control_plane.component_base import sole_instance
from control_plane.lib import tasks
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

LEASES: Final = "masterleases"
NAMESPACE: Final = "default"
NAME: Final = "kubernetes"
#: In seconds. These are below upstream's 15 and 10, because pods reach a dead server until its lease expires.
LEASE_TTL: Final = 12
INTERVAL: Final = 5.0
_SOLE_ANNOTATION: Final = "kubeforge.io/sole-control-plane"


class ServiceOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The Service's settings. The first of ``service_cidrs`` determines its IP family."""

    advertise_address: str
    secure_port: int
    service_cidrs: tuple[str, ...]
    lease: bool = True
    is_sole: bool = False


class KubernetesService:
    """Reconciles the Service, its Endpoints and its EndpointSlice."""

    def __init__(self, options: ServiceOptions, store: Store, write: writer.Writer, clock: Clock) -> None:
        self._options = options
        self._store = store
        self._writer = write
        self._clock = clock
        self._lease_changed_event = asyncio.Event()
        self._is_stopped = False
        self._next_renewal_at = -math.inf
        self._unsubscribe: Callable[[], None] | None = None
        if options.lease:
            store.register(LEASES, lambda obj: ({}, {}), namespaced=False)

    async def start(self) -> None:
        """Creates the Service. As upstream, readiness does not wait for the endpoints."""
        await self._writer.create_or_update(
            writer.SERVICES,
            kubernetes_service(self._options),
            lambda existing_service: _with_desired_port(existing_service, self._options),
        )
        if self._options.lease:
            if self._options.is_sole:
                await self._delete_long_leases()
            self._unsubscribe = self._unsubscribe or self._store.subscribe(LEASES, self._on_lease)

    async def _delete_long_leases(self) -> None:
        """Such a lease is left over from a crash of this server, which may have had another address."""
        for entry in self._store.scan(LEASES):
            if _SOLE_ANNOTATION in meta.annotations_of(entry.decode()):
                with contextlib.suppress(NotFound):
                    await self._store.delete(LEASES, "", entry.name)

    def _on_lease(self, event: Event) -> None:
        if event.type != "MODIFIED":
            self._lease_changed_event.set()

    async def run(self) -> None:
        """Renews the lease, and updates the endpoints as soon as a server joins or leaves."""
        if not self._options.lease:
            return
        last_error = ""
        while not self._is_stopped:
            self._lease_changed_event.clear()
            try:
                await self.reconcile()
                last_error = ""
            except (BackendUnavailable, errors.StatusError, TimeoutError) as error:
                if str(error) != last_error:
                    last_error = str(error)
                    log.error("unable to reconcile the kubernetes endpoints: %s", error)
            has_long_lease = self._next_renewal_at > self._clock.monotonic()
            interval = 2 * INTERVAL if has_long_lease else INTERVAL
            await tasks.wait_for_event(self._lease_changed_event, interval, self._clock)

    async def reconcile(self) -> None:
        if self._is_stopped:
            return
        await self._renew_lease()
        await self._write_endpoints([entry.name for entry in self._store.scan(LEASES)])

    async def stop(self) -> None:
        """Takes this server out of the endpoints. Once only."""
        if self._is_stopped or not self._options.lease:
            return
        self._is_stopped = True
        self._lease_changed_event.set()
        if self._unsubscribe is not None:
            self._unsubscribe()
        own_address = self._options.advertise_address
        try:
            await self._store.delete(LEASES, "", own_address)
        except NotFound:
            return
        peer_addresses = [entry.name for entry in self._store.scan(LEASES) if entry.name != own_address]
        if peer_addresses:
            await self._write_endpoints(peer_addresses)

    async def _renew_lease(self) -> None:
        address, now = self._options.advertise_address, self._clock.monotonic()
        addresses = [entry.name for entry in self._store.scan(LEASES)]
        is_alone = self._options.is_sole and addresses == [address]
        if is_alone and now < self._next_renewal_at:
            return
        annotations = {"annotations": {_SOLE_ANNOTATION: "true"}} if is_alone else {}

        async def build_lease(lease: Object | None, revision: int) -> Object:
            # The generation changes with every renewal, as an unchanged object would not be written.
            generation = int(((lease or {}).get("metadata") or {}).get("generation") or 0) + 1
            return {
                "kind": "Endpoints",
                "apiVersion": "v1",
                "metadata": {"name": address, "generation": generation, **annotations},
                "subsets": [{"addresses": [{"ip": address}]}],
            }

        ttl = sole_instance.LEASE_SECONDS if is_alone else LEASE_TTL
        await self._store.update(LEASES, "", address, build_lease, ttl=ttl, upsert=True)
        self._next_renewal_at = now + sole_instance.RENEW_SECONDS if is_alone else now

    async def _write_endpoints(self, addresses: list[str]) -> None:
        if not addresses:
            raise errors.internal_error(
                "no API server IP addresses were listed in storage, refusing to erase all endpoints for the "
                "kubernetes Service"
            )
        sorted_addresses = sorted(addresses, key=ipaddress.ip_address)
        port = self._options.secure_port
        endpoints, endpoint_slice = (
            kubernetes_endpoints(sorted_addresses, port),
            kubernetes_endpoint_slice(sorted_addresses, port),
        )
        await self._writer.create_or_update(
            writer.ENDPOINTS,
            endpoints,
            lambda existing_endpoints: _with_desired_fields(existing_endpoints, endpoints, ("subsets",)),
        )
        await self._writer.create_or_update(
            writer.ENDPOINT_SLICES,
            endpoint_slice,
            lambda existing_slice: _with_desired_fields(
                existing_slice, endpoint_slice, ("endpoints", "ports")
            ),
        )


def kubernetes_service(options: ServiceOptions) -> Object:
    network = ipaddress.ip_network(options.service_cidrs[0])
    address = str(network[1])
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": NAME,
            "namespace": NAMESPACE,
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "type": "ClusterIP",
            "clusterIP": address,
            "clusterIPs": [address],
            "ipFamilies": [f"IPv{network.version}"],
            "ipFamilyPolicy": "SingleStack",
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": options.secure_port}],
            "sessionAffinity": "None",
        },
    }


def kubernetes_endpoints(addresses: list[str], port: int) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Endpoints",
        "metadata": {
            "name": NAME,
            "namespace": NAMESPACE,
            "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
        },
        "subsets": [
            {
                "addresses": [{"ip": address} for address in addresses],
                "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
            }
        ],
    }


def kubernetes_endpoint_slice(addresses: list[str], port: int) -> Object:
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "name": NAME,
            "namespace": NAMESPACE,
            "labels": {"kubernetes.io/service-name": NAME},
        },
        "addressType": f"IPv{ipaddress.ip_address(addresses[0]).version}",
        "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
        "endpoints": [{"addresses": [address], "conditions": {"ready": True}} for address in addresses],
    }


def _with_desired_fields(existing_obj: Object, desired_obj: Object, fields: tuple[str, ...]) -> Object | None:
    labels = {**(existing_obj["metadata"].get("labels") or {}), **desired_obj["metadata"]["labels"]}
    updated_obj = {**existing_obj, **{field: desired_obj[field] for field in fields}}
    updated_obj["metadata"] = {**existing_obj["metadata"], "labels": labels}
    return None if updated_obj == existing_obj else updated_obj


def _with_desired_port(existing_service: Object, options: ServiceOptions) -> Object | None:
    desired_port = kubernetes_service(options)["spec"]["ports"][0]
    ports = existing_service["spec"].get("ports") or []
    if len(ports) == 1 and all(ports[0].get(key) == value for key, value in desired_port.items()):
        return None
    return {**existing_service, "spec": {**existing_service["spec"], "ports": [desired_port]}}
