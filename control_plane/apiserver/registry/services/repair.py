"""Repairs cluster IP and node port allocations at startup and periodically.

Missing allocations are restored, and IPAddresses that name the wrong parent are corrected. A leaked
allocation is released only after two runs, because another API server may be about to create its Service.

Source: kubernetes/kubernetes pkg/registry/core/service/{ipallocator,portallocator}/controller,
pkg/controlplane/controller/defaultservicecidr.
"""

import contextlib
import ipaddress
import uuid
from collections.abc import Container, Iterable

from control_plane.api import meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.services import cluster_ips, lifecycle, node_ports, repair_events
from control_plane.apiserver.storage.interface import KeyExists, NotFound

RANGES_PREFIX = node_ports.PREFIX
DEFAULT_CIDR = "kubernetes"
_SERVICES = "services/specs"
_RECREATE = "please recreate service"
_CONFLICT = f"was assigned to multiple services; {_RECREATE}"


class _ServiceChanged(Exception):
    """A Service was updated or deleted during the round."""


class Repairer:
    """Reconciles the allocations and the default ServiceCIDR with the stored Services."""

    def __init__(self, services: lifecycle.ServiceLifecycle, events: GenericRegistry | None = None) -> None:
        self._events = events
        self._findings: list[repair_events.Finding] = []
        self._service_lifecycle = services
        self._store = services.store
        self._suspect_port_bitmap = 0
        self._suspect_addresses: frozenset[str] = frozenset()

    async def run(self) -> None:
        """One round. Cheap when nothing is wrong."""
        await self._store.wait_until_fresh()
        await self._ensure_default_cidr()
        services = [entry.decode() for entry in self._store.scan(_SERVICES)]
        await self._repair_ports(services)
        await self._repair_addresses(services)
        findings, self._findings = self._findings, []
        if self._events is not None:
            await repair_events.record(self._events, findings)

    def _report(self, subject: Object, reason: str, message: str) -> None:
        self._findings.append(repair_events.Finding(subject, reason, message))

    async def _is_unchanged(self, service: Object) -> bool:
        """Whether a Service is still as the round has read it. Otherwise the next round judges it."""
        entry = await self._store.get(_SERVICES, meta.namespace_of(service), meta.name_of(service))
        return entry is not None and str(entry.revision) == service["metadata"]["resourceVersion"]

    async def _ensure_default_cidr(self) -> None:
        cidrs = [
            str(allocator.default_cidr) for allocator in self._service_lifecycle.address_allocators.values()
        ]
        existing_cidr = self._store.peek(cluster_ips.CIDR_PREFIX, "", DEFAULT_CIDR)
        if existing_cidr is not None:
            service_cidr = existing_cidr.decode()
            stored_cidrs = service_cidr["spec"].get("cidrs") or []
            if stored_cidrs == cidrs[:-1]:
                await self._add_secondary_cidr(cidrs)
            elif stored_cidrs != cidrs and not meta.is_deleting(service_cidr):
                self._report(
                    service_cidr,
                    "KubernetesDefaultServiceCIDRInconsistent",
                    f"The default ServiceCIDR [{' '.join(stored_cidrs)}] does not match "
                    f"the controller flag configurations [{' '.join(cidrs)}]",
                )
            return
        now = meta.format_time(self._service_lifecycle.clock.now())
        obj: Object = {
            "kind": "ServiceCIDR",
            "apiVersion": "networking.k8s.io/v1",
            "metadata": {"name": DEFAULT_CIDR, "uid": str(uuid.uuid4()), "creationTimestamp": now},
            "spec": {"cidrs": cidrs},
            "status": {
                "conditions": [
                    {
                        "type": "Ready",
                        "status": "True",
                        "lastTransitionTime": now,
                        "reason": "",
                        "message": "Kubernetes default Service CIDR is ready",
                    }
                ]
            },
        }
        with contextlib.suppress(KeyExists):  # Another API server was faster.
            await self._store.create(cluster_ips.CIDR_PREFIX, "", DEFAULT_CIDR, obj)

    async def _add_secondary_cidr(self, cidrs: list[str]) -> None:
        """Adds the second CIDR after the cluster becomes dual-stack."""

        async def set_cidrs(current_cidr: Object | None, revision: int) -> Object:
            if current_cidr is None:
                raise NotFound(DEFAULT_CIDR)
            return {**current_cidr, "spec": {**current_cidr["spec"], "cidrs": cidrs}}

        with contextlib.suppress(NotFound):  # It was deleted. The next run recreates it.
            await self._store.update(cluster_ips.CIDR_PREFIX, "", DEFAULT_CIDR, set_cidrs)

    async def _repair_ports(self, services: Iterable[Object]) -> None:
        allocator = self._service_lifecycle.port_allocator
        bits = await allocator.read_bitmap()
        expected_bits = 0
        for service in services:
            for port in lifecycle.allocated_node_ports(service.get("spec") or {}):
                if not allocator.first_port <= port <= allocator.last_port:
                    text = f"is not within the port range {allocator.first_port}-{allocator.last_port}"
                    self._report(service, "PortOutOfRange", f"Port {port} {text}; {_RECREATE}")
                    continue
                bit = 1 << (port - allocator.first_port)
                if expected_bits & bit:
                    self._report(service, "PortAlreadyAllocated", f"Port {port} {_CONFLICT}")
                elif not bits & bit and await self._is_unchanged(service):
                    self._report(service, "PortNotAllocated", f"Port {port} is not allocated; repairing")
                expected_bits |= bit
        leaked_bits = bits & ~expected_bits
        confirmed_leaks = leaked_bits & self._suspect_port_bitmap
        self._suspect_port_bitmap = leaked_bits
        entry = self._store.peek(node_ports.PREFIX, "", node_ports.NAME)
        if entry is None or bits & expected_bits != expected_bits or confirmed_leaks:
            await allocator.update(
                lambda current_bits: (current_bits | expected_bits) & ~(confirmed_leaks & ~expected_bits)
            )

    async def _repair_addresses(self, services: Iterable[Object]) -> None:
        users: dict[str, list[Object]] = {}
        for service in services:
            for text in lifecycle.allocated_cluster_ips(service.get("spec") or {}):
                users.setdefault(text, []).append(service)
        networks = [
            ipaddress.ip_network(text, strict=False)
            for entry in self._store.scan(cluster_ips.CIDR_PREFIX)
            for text in entry.decode()["spec"].get("cidrs") or ()
        ]
        for text, address_users in users.items():
            address = validation_names.parse_ip(text)
            if address is None:
                continue
            family = cluster_ips.family_name(address)
            if not any(address in network for network in networks):
                message = (
                    f"Cluster IP [{family}]: {text} is not within any configured Service CIDR; {_RECREATE}"
                )
                for service in address_users:
                    self._report(service, "ClusterIPOutOfRange", message)
            if allocator := self._service_lifecycle.address_allocators.get(family):
                await self._repair_address(allocator, address, address_users)
        await self._release_leaked_addresses(users)

    async def _repair_address(
        self, allocator: cluster_ips.AddressAllocator, address: cluster_ips.Address, users: list[Object]
    ) -> None:
        """Allocates an address to one of the Services that use it, and reports the others."""
        entry = self._store.peek(cluster_ips.PREFIX, "", str(address))
        stored = None if entry is None else entry.decode()
        owner = next((user for user in users if stored and cluster_ips.is_holder(stored, user)), None)
        labels = cluster_ips.labels_for(address)
        if owner is None or entry is None or not labels.items() <= entry.labels.items():
            owner = owner or min(users, key=lambda user: user["metadata"].get("creationTimestamp") or "")
            with contextlib.suppress(_ServiceChanged):  # The next round judges it.
                await self._restore_address(allocator, address, owner)
        for user in users:
            if user is owner or (stored and cluster_ips.is_holder(stored, user)):
                continue
            if not await self._is_unchanged(owner) or not await self._is_unchanged(user):
                continue
            try:
                await allocator.allocate_or_share(address, meta.namespace_of(user), meta.name_of(user))
            except cluster_ips.AllocationError:
                message = f"Cluster IP [{allocator.family}]:{address} {_CONFLICT}"
                self._report(user, "ClusterIPAlreadyAllocated", message)

    async def _restore_address(
        self, allocator: cluster_ips.AddressAllocator, address: cluster_ips.Address, owner: Object
    ) -> None:
        namespace, name = meta.namespace_of(owner), meta.name_of(owner)
        subject, message = f"[{allocator.family}]: {address}", ""

        async def restore(current: Object | None, revision: int) -> Object:
            nonlocal message
            # If the Service is gone, its address may already belong to one that is about to be stored.
            if not await self._is_unchanged(owner):
                raise _ServiceChanged
            if current is not None and cluster_ips.is_holder(current, owner):
                message = ""
                labels = {**meta.labels_of(current), **cluster_ips.labels_for(address)}
                return {**current, "metadata": {**current["metadata"], "labels": labels}}
            restored = allocator.ip_address_object(address, namespace, name)
            if current is None:
                message = f"Cluster IP {subject} is not allocated; repairing"
            else:
                message = (
                    f"the ClusterIP {subject} for Service {namespace}/{name} has a wrong reference; repairing"
                )
                restored["metadata"]["uid"] = meta.uid_of(current)
            return restored

        await self._store.update(cluster_ips.PREFIX, "", str(address), restore, upsert=True)
        if message:
            self._report(owner, "ClusterIPNotAllocated", message)

    async def _release_leaked_addresses(self, used_addresses: Container[str]) -> None:
        leaked_addresses = set()
        for entry in self._store.scan(cluster_ips.PREFIX):
            is_managed = entry.labels.get(cluster_ips.MANAGED_BY) == cluster_ips.CONTROLLER
            if is_managed and entry.name not in used_addresses:
                leaked_addresses.add(entry.name)
        for name in leaked_addresses & self._suspect_addresses:
            with contextlib.suppress(NotFound):  # It is already deleted.
                self._report_release((await self._store.delete(cluster_ips.PREFIX, "", name)).decode())
        self._suspect_addresses = frozenset(leaked_addresses)

    def _report_release(self, ip_address: Object) -> None:
        parent = ip_address["spec"].get("parentRef") or {}
        namespace, name = parent.get("namespace") or "", parent.get("name") or ""
        subject = f"IPAddress: {meta.name_of(ip_address)} for Service {namespace}/{name}"
        if self._store.peek(_SERVICES, namespace, name) is None:
            self._report(
                ip_address, "IPAddressNotAllocated", f"{subject} appears to have leaked: cleaning up"
            )
        else:
            self._report(
                ip_address, "IPAddressWrongReference", f"{subject} has a wrong reference; cleaning up"
            )
