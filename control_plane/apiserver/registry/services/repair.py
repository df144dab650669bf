"""Repairs cluster IP and node port allocations at startup and periodically.

Missing allocations are restored. A leaked one is released only after two runs, because another API server may
be about to create its Service.

Source: kubernetes/kubernetes pkg/registry/core/service/{ipallocator,portallocator}/controller,
pkg/controlplane/controller/defaultservicecidr.
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Iterable

from control_plane.api import meta, validation_names
from control_plane.api.meta import Object, ObjectKey
from control_plane.apiserver.registry.services import cluster_ips, lifecycle, node_ports
from control_plane.apiserver.storage.interface import KeyExists, NotFound

RANGES_PREFIX = node_ports.PREFIX
DEFAULT_CIDR = "kubernetes"


class Repairer:
    """Reconciles the allocations and the default ServiceCIDR with the stored Services."""

    def __init__(self, services: lifecycle.ServiceLifecycle) -> None:
        self._service_lifecycle = services
        self._store = services.store
        self._suspect_port_bitmap = 0
        self._suspect_addresses: frozenset[str] = frozenset()

    async def run(self) -> None:
        """One round. Cheap when nothing is wrong."""
        await self._store.wait_until_fresh()
        await self._ensure_default_cidr()
        services = [entry.decode() for entry in self._store.scan("services/specs")]
        await self._repair_ports(services)
        await self._repair_addresses(services)

    async def _ensure_default_cidr(self) -> None:
        cidrs = [
            str(allocator.default_cidr) for allocator in self._service_lifecycle.address_allocators.values()
        ]
        existing_cidr = self._store.peek(cluster_ips.CIDR_PREFIX, "", DEFAULT_CIDR)
        if existing_cidr is not None:
            if cidrs[:-1] == existing_cidr.decode()["spec"].get("cidrs"):
                await self._add_secondary_cidr(cidrs)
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
        expected_bits = 0
        for service in services:
            for port in lifecycle.allocated_node_ports(service.get("spec") or {}):
                if allocator.first_port <= port <= allocator.last_port:
                    expected_bits |= 1 << (port - allocator.first_port)
        bits = await allocator.read_bitmap()
        leaked_bits = bits & ~expected_bits
        confirmed_leaks = leaked_bits & self._suspect_port_bitmap
        self._suspect_port_bitmap = leaked_bits
        entry = self._store.peek(node_ports.PREFIX, "", node_ports.NAME)
        if entry is None or bits & expected_bits != expected_bits or confirmed_leaks:
            await allocator.update(
                lambda current_bits: (current_bits | expected_bits) & ~(confirmed_leaks & ~expected_bits)
            )

    async def _repair_addresses(self, services: Iterable[Object]) -> None:
        owners: dict[str, ObjectKey] = {}
        for service in services:
            for text in lifecycle.allocated_cluster_ips(service.get("spec") or {}):
                owners[text] = meta.key_of(service)
        for text, owner in owners.items():
            address = validation_names.parse_ip(text)
            allocator = (
                self._service_lifecycle.address_allocators.get(f"IPv{address.version}") if address else None
            )
            if address is None or allocator is None or self._store.peek(cluster_ips.PREFIX, "", text):
                continue
            obj = allocator.ip_address_object(address, owner.namespace, owner.name)
            with contextlib.suppress(KeyExists):  # Another API server repaired it.
                await self._store.create(cluster_ips.PREFIX, "", text, obj)
        await self._release_leaked_addresses(owners)

    async def _release_leaked_addresses(self, owners: dict[str, ObjectKey]) -> None:
        leaked_addresses = set()
        for entry in self._store.scan(cluster_ips.PREFIX):
            is_managed = entry.labels.get(cluster_ips.MANAGED_BY) == cluster_ips.CONTROLLER
            if is_managed and entry.name not in owners:
                leaked_addresses.add(entry.name)
        for name in leaked_addresses & self._suspect_addresses:
            with contextlib.suppress(NotFound):  # It is already deleted.
                await self._store.delete(cluster_ips.PREFIX, "", name)
        self._suspect_addresses = frozenset(leaked_addresses)
