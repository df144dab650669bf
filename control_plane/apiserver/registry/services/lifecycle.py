"""Allocates and releases cluster IPs and node ports as Services change.

Source: kubernetes/kubernetes pkg/registry/core/service/storage/{storage,alloc}.go,
pkg/registry/core/service/strategy.go.
"""

import contextlib
import ipaddress

from control_plane.api import errors, meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.registry.generic import Finish
from control_plane.apiserver.registry.services import families, port_requests
from control_plane.apiserver.registry.services.cluster_ips import AddressAllocator, AllocationError
from control_plane.apiserver.registry.services.node_ports import ALREADY_ALLOCATED, PortAllocator, PortError
from control_plane.apiserver.registry.validation import service_addresses
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import NotFound, Store
from control_plane.lib.clock import Clock

#: Endpoints are deleted with their Service.
ENDPOINTS = "services/endpoints"


def needs_cluster_ip(spec: Object) -> bool:
    return spec.get("type") != "ExternalName" and spec.get("clusterIP") != "None"


def needs_node_ports(spec: Object) -> bool:
    """Whether missing node ports are filled in."""
    service_type = spec.get("type")
    if service_type == "NodePort":
        return True
    return service_type == "LoadBalancer" and spec.get("allocateLoadBalancerNodePorts") is not False


def can_have_node_ports(spec: Object) -> bool:
    return spec.get("type") in ("NodePort", "LoadBalancer")


def needs_health_check_node_port(spec: Object) -> bool:
    return spec.get("type") == "LoadBalancer" and spec.get("externalTrafficPolicy") == "Local"


def allocated_node_ports(spec: Object) -> set[int]:
    """All node ports a service holds."""
    ports = {port["nodePort"] for port in spec.get("ports") or () if port.get("nodePort")}
    if spec.get("healthCheckNodePort"):
        ports.add(spec["healthCheckNodePort"])
    return ports


def allocated_cluster_ips(spec: Object) -> list[str]:
    if spec.get("type") == "ExternalName":
        return []
    addresses = spec.get("clusterIPs") or ([spec["clusterIP"]] if spec.get("clusterIP") else [])
    return [text for text in addresses if text and text != "None"]


class _Allocations:
    """A request's new allocations, and the old ones to release if it succeeds."""

    def __init__(self) -> None:
        self.new_addresses: list[str] = []
        self.new_ports: set[int] = set()
        self.freed_addresses: list[str] = []
        self.freed_ports: set[int] = set()


class ServiceLifecycle:
    """Implements ``generic.Lifecycle`` for Services. The primary family is first in ``cidrs``."""

    def __init__(
        self, store: Store, cidrs: tuple[str, ...], port_range: tuple[int, int], clock: Clock
    ) -> None:
        self.store = store
        self.clock = clock
        networks = [ipaddress.ip_network(text) for text in cidrs]
        self.address_allocators = {
            f"IPv{network.version}": AddressAllocator(store, network, clock) for network in networks
        }
        self.port_allocator = PortAllocator(store, *port_range)
        self._configured_families = tuple(self.address_allocators)

    # ---- the three hooks

    async def begin_create(self, context: RequestContext, obj: Object) -> Finish:
        spec = obj["spec"] = dict(obj.get("spec") or {})
        normalize_cluster_ips(spec, None)
        return await self._allocate_ips_and_ports(context, obj, spec, None)

    async def begin_update(self, context: RequestContext, new: Object, old: Object) -> Finish:
        spec, old_spec = dict(new.get("spec") or {}), old.get("spec") or {}
        new["spec"] = spec
        preserve_allocated_values(spec, old_spec)
        normalize_cluster_ips(spec, old_spec)
        drop_type_dependent_fields(spec, old_spec)
        return await self._allocate_ips_and_ports(context, new, spec, old_spec)

    async def after_delete(self, obj: Object) -> None:
        spec = obj.get("spec") or {}
        namespace, name = meta.key_of(obj)
        for text in allocated_cluster_ips(spec):
            await self._release_address(text, namespace, name)
        await self.port_allocator.release(allocated_node_ports(spec))
        if self.store.peek(ENDPOINTS, namespace, name) is not None:
            with contextlib.suppress(NotFound):  # The endpoints controller was faster.
                await self.store.delete(ENDPOINTS, namespace, name)

    # ---- allocation

    async def _allocate_ips_and_ports(
        self, context: RequestContext, obj: Object, spec: Object, old_spec: Object | None
    ) -> Finish:
        namespace, name = meta.key_of(obj)
        problems: list[errors.FieldError] = []
        if spec != old_spec:
            await offloading.run(service_addresses.validate_cluster_ips, spec, problems)
        # Defaulting on top of invalid addresses or families would add confusing errors.
        problems = problems or await offloading.run(
            families.init_ip_families, spec, old_spec, self._configured_families
        )
        if problems:
            raise errors.invalid("Service", name, problems)
        allocations = _Allocations()
        dry_run = context.dry_run

        async def commit_or_roll_back(succeeded: bool) -> None:
            if dry_run:
                return
            addresses = allocations.freed_addresses if succeeded else allocations.new_addresses
            for text in addresses:
                await self._release_address(text, namespace, name)
            await self.port_allocator.release(allocations.freed_ports if succeeded else allocations.new_ports)

        try:
            await self._allocate_addresses(context, obj, spec, old_spec, allocations)
            await self._allocate_ports(obj, spec, old_spec, allocations, dry_run)
        except BaseException:
            await commit_or_roll_back(False)
            raise
        return commit_or_roll_back

    async def _allocate_addresses(
        self,
        context: RequestContext,
        obj: Object,
        spec: Object,
        old_spec: Object | None,
        allocations: _Allocations,
    ) -> None:
        namespace, name = meta.key_of(obj)
        dry_run, is_reassigned = context.dry_run, context.reassigns_addresses
        old_ips = allocated_cluster_ips(old_spec) if old_spec is not None else []
        if needs_cluster_ip(spec):
            addresses = list(spec.get("clusterIPs") or [])
            for index, family in enumerate(spec.get("ipFamilies") or ()):
                if index >= len(addresses):
                    addresses.append("")
                requested_ip = addresses[index]
                if requested_ip and requested_ip in old_ips:
                    continue
                if index < len(old_ips) and requested_ip and not is_reassigned:
                    continue  # Validation refuses a change of an address with a clear message.
                allocator = self.address_allocators[family]
                try:
                    if requested_ip:
                        address = validation_names.parse_ip(requested_ip)
                        if address is None:
                            continue  # Validation reports this.
                        if not is_reassigned or dry_run:
                            await allocator.allocate(address, namespace, name, dry_run=dry_run)
                        elif not await allocator.allocate_or_share(address, namespace, name):
                            continue  # An earlier request allocated it, so a failure must not release it.
                    else:
                        address = await allocator.allocate_next(namespace, name, dry_run=dry_run)
                except AllocationError as error:
                    if not requested_ip:
                        text = f'failed to allocate a serviceIP for Service "{name}": {error}'
                        raise errors.internal_error(text) from error
                    text = f"failed to allocate IP {requested_ip}: {error}"
                    problem = errors.field_invalid("spec.clusterIPs", addresses, text)
                    raise errors.invalid("Service", name, [problem]) from error
                addresses[index] = str(address)
                allocations.new_addresses.append(str(address))
            spec["clusterIPs"] = addresses
            spec["clusterIP"] = addresses[0] if addresses else ""
        new_ips = allocated_cluster_ips(spec)
        allocations.freed_addresses = [text for text in old_ips if text not in new_ips]

    async def _allocate_ports(
        self, obj: Object, spec: Object, old_spec: Object | None, allocations: _Allocations, dry_run: bool
    ) -> None:
        old_ports = allocated_node_ports(old_spec) if old_spec is not None else set()
        ports = [dict(port) for port in spec.get("ports") or ()]
        requests: list[tuple[int, str]] = []
        # The ports that get one allocated node port together.
        open_slots: list[list[Object]] = []
        if can_have_node_ports(spec):
            fills = needs_node_ports(spec)
            requests, open_slots = (
                port_requests.for_create(ports, fills)
                if old_spec is None
                else port_requests.for_update(ports, old_spec.get("ports") or (), fills)
            )
        health = spec.get("healthCheckNodePort")
        needs_health = needs_health_check_node_port(spec)
        # Validation rejects the change of an existing one.
        if needs_health and health and not (old_spec or {}).get("healthCheckNodePort"):
            requests.append((health, "spec.healthCheckNodePort"))
        requested_ports: dict[int, str] = {}
        for node_port, path in requests:
            if node_port in requested_ports:
                problem = errors.field_invalid(path, node_port, ALREADY_ALLOCATED)
                raise errors.invalid("Service", meta.name_of(obj), [problem])
            requested_ports[node_port] = path
        count = len(open_slots) + (needs_health and not health)
        try:
            allocated_ports = await self.port_allocator.allocate(requested_ports, count, dry_run=dry_run)
        except PortError as error:
            if not error.port:
                raise errors.internal_error(f"failed to allocate a nodePort: {error}") from error
            problem = errors.field_invalid(requested_ports[error.port], error.port, str(error))
            raise errors.invalid("Service", meta.name_of(obj), [problem]) from error
        allocations.new_ports = {*requested_ports, *allocated_ports}
        for slot, node_port in zip(open_slots, allocated_ports, strict=False):
            for port in slot:
                port["nodePort"] = node_port
        if ports:
            spec["ports"] = ports
        if needs_health and not health:
            spec["healthCheckNodePort"] = allocated_ports[-1]
        allocations.freed_ports = old_ports - allocated_node_ports(spec)

    async def _release_address(self, text: str, namespace: str, name: str) -> None:
        address = validation_names.parse_ip(text)
        allocator = self.address_allocators.get(f"IPv{address.version}") if address is not None else None
        if address is not None and allocator is not None:
            await allocator.release(address, namespace, name)


# ---- pure parts


def normalize_cluster_ips(spec: Object, old_spec: Object | None) -> None:
    """Keeps ``clusterIP`` and ``clusterIPs`` in sync for clients that know only one."""
    cluster_ip, cluster_ips = spec.get("clusterIP") or "", spec.get("clusterIPs") or []
    if spec.get("type") == "ExternalName" and old_spec is None:
        return
    if old_spec is None:
        # A client that sets clusterIPs must also set clusterIP, which validation enforces.
        if cluster_ip and not cluster_ips:
            spec["clusterIPs"] = [cluster_ip]
        return
    old_cluster_ip, old_cluster_ips = old_spec.get("clusterIP") or "", old_spec.get("clusterIPs") or []
    if cluster_ip == old_cluster_ip:
        if old_cluster_ips and not cluster_ips:
            spec["clusterIPs"] = old_cluster_ips
    elif cluster_ips == old_cluster_ips:
        if cluster_ip:
            spec["clusterIPs"] = [cluster_ip]
        else:
            spec.pop("clusterIPs", None)


def preserve_allocated_values(spec: Object, old_spec: Object) -> None:
    """Restores allocated values that an update omits, including the cluster IP "None".

    Source: patchAllocatedValues.
    """
    if supports_cluster_ip(spec) and supports_cluster_ip(old_spec):
        for field in ("clusterIP", "clusterIPs"):
            if not spec.get(field) and old_spec.get(field):
                spec[field] = old_spec[field]
    if needs_node_ports(spec) and needs_node_ports(old_spec):
        _preserve_node_ports(spec, old_spec)
    health = old_spec.get("healthCheckNodePort")
    if health and needs_health_check_node_port(spec) and not spec.get("healthCheckNodePort"):
        spec["healthCheckNodePort"] = health


def _preserve_node_ports(spec: Object, old_spec: Object) -> None:
    """Restores omitted node ports by port name, because all other fields can change."""
    old_ports = old_spec.get("ports") or ()
    old_by_name = {port.get("name") or "": port.get("nodePort") for port in old_ports}
    in_use = {port.get("nodePort") for port in spec.get("ports") or ()}
    ports = []
    for port in spec.get("ports") or ():
        node_port = old_by_name.get(port.get("name") or "")
        if not port.get("nodePort") and node_port and node_port not in in_use:
            port = {**port, "nodePort": node_port}
        ports.append(port)
    if ports:
        spec["ports"] = ports


def drop_type_dependent_fields(spec: Object, old_spec: Object) -> None:
    """Clears the fields that a new Service type does not support, unless the user changed them."""
    if supports_cluster_ip(old_spec) and not supports_cluster_ip(spec):
        if all(spec.get(field) == old_spec.get(field) for field in ("clusterIP", "clusterIPs")):
            for field in ("clusterIP", "clusterIPs"):
                spec.pop(field, None)
        for field in ("ipFamilies", "ipFamilyPolicy"):
            if spec.get(field) == old_spec.get(field):
                spec.pop(field, None)
    if can_have_node_ports(old_spec) and not can_have_node_ports(spec):
        old_ports = {port.get("nodePort") or 0 for port in old_spec.get("ports") or ()}
        if old_ports.issuperset(port["nodePort"] for port in spec.get("ports") or () if port.get("nodePort")):
            spec["ports"] = [
                {key: value for key, value in port.items() if key != "nodePort"}
                for port in spec.get("ports") or ()
            ]
    same_health_port = spec.get("healthCheckNodePort") == old_spec.get("healthCheckNodePort")
    if needs_health_check_node_port(old_spec) and not needs_health_check_node_port(spec) and same_health_port:
        spec.pop("healthCheckNodePort", None)
    if old_spec.get("type") == "LoadBalancer" and spec.get("type") != "LoadBalancer":
        for field in ("allocateLoadBalancerNodePorts", "loadBalancerClass"):
            if spec.get(field) == old_spec.get(field):
                spec.pop(field, None)
    is_external = can_have_node_ports(spec) or (supports_cluster_ip(spec) and spec.get("externalIPs"))
    if not is_external and spec.get("externalTrafficPolicy") == old_spec.get("externalTrafficPolicy"):
        spec.pop("externalTrafficPolicy", None)


def supports_cluster_ip(spec: Object) -> bool:
    return spec.get("type") != "ExternalName"
