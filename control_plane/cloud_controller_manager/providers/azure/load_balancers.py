"""Implements LoadBalancer Services with two shared Standard load balancers, public and internal.

The backend pool lists node IPs (upstream's ``nodeIP``), which works for both standalone and scale set VMs.
Shared resources are updated under a lock and with their ETag. A Service's frontend and public IP are deleted
last, because they indicate that cleanup is unfinished.

Source: github.com/kubernetes-sigs/cloud-provider-azure pkg/provider (azure_loadbalancer.go,
azure_loadbalancer_backendpool.go, azure_loadbalancer_accesscontrol.go).
"""

import asyncio
from collections.abc import Sequence
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Ingress
from control_plane.cloud_controller_manager.providers import service_options
from control_plane.cloud_controller_manager.providers.azure import load_balancer_spec
from control_plane.cloud_controller_manager.providers.azure.api import NETWORK_API_VERSION, Api
from control_plane.cloud_controller_manager.providers.azure.load_balancer_spec import LoadBalancerSpec
from control_plane.cloud_controller_manager.providers.azure.routes import internal_address

#: The load balancer properties in which each Service has entries.
_PARTS = ("frontendIPConfigurations", "loadBalancingRules", "probes")
_SERVICE_TAG = "k8s-azure-service"
_CLUSTER_TAG = "k8s-azure-cluster-name"
_CONTROL_PLANE = "node-role.kubernetes.io/control-plane"


class AzureLoadBalancers:
    """Manages each Service's frontend, rules, probes, security rules and public IP."""

    classes: tuple[str, ...] = ()

    def __init__(self, api: Api) -> None:
        self._api = api
        self._config = api.config
        self._lock = asyncio.Lock()

    # -- finding

    async def restore_state(self, cluster: str, services: Sequence[Object]) -> None:
        """Does nothing, because all state is in Azure."""

    def _load_balancer_id(self, cluster: str, *, internal: bool) -> str:
        return self._config.load_balancer_id(self._config.load_balancer_name(cluster, internal=internal))

    def _managed_public_ip_id(self, cluster: str, name: str) -> str:
        return self._config.public_ip_id(f"{cluster}-{name}"[:80])

    async def get_load_balancer(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        name = service_options.load_balancer_name(service)
        for is_internal in (False, True):
            load_balancer = await self._api.get(self._load_balancer_id(cluster, internal=is_internal))
            frontend = _find_entry_by_name(
                (load_balancer or {}).get("properties") or {}, "frontendIPConfigurations", name
            )
            if frontend is not None:
                return (Ingress(ip=await self._frontend_ip(frontend)),)
        return () if await self._api.get(self._managed_public_ip_id(cluster, name)) is not None else None

    async def _frontend_ip(self, frontend: Any) -> str:
        public_ip_ref = frontend["properties"].get("publicIPAddress")
        if public_ip_ref is None:
            return str(frontend["properties"].get("privateIPAddress") or "")
        public_ip = await self._api.get(public_ip_ref["id"])
        return str(((public_ip or {}).get("properties") or {}).get("ipAddress") or "")

    # -- making

    async def ensure_load_balancer(
        self, cluster: str, service: Object, nodes: Sequence[Object]
    ) -> tuple[Ingress, ...]:
        lb_spec = load_balancer_spec.read(service, self._config)
        async with self._lock:
            # The Service may have switched between internal and public.
            await self._remove_service_entries(
                self._load_balancer_id(cluster, internal=not lb_spec.internal), lb_spec.name
            )
            public_ip_id = "" if lb_spec.internal else await self._ensure_public_ip(cluster, lb_spec)
            identity = self._load_balancer_id(cluster, internal=lb_spec.internal)
            load_balancer = await self._write_service_entries(cluster, identity, lb_spec, public_ip_id)
            if public_ip_id != self._managed_public_ip_id(cluster, lb_spec.name):
                await self._api.delete(self._managed_public_ip_id(cluster, lb_spec.name))
            await self._sync_backend_pool(f"{identity}/backendAddressPools/{cluster}", nodes)
            frontend = _find_entry_by_name(
                load_balancer["properties"], "frontendIPConfigurations", lb_spec.name
            )
            address = await self._frontend_ip(frontend)
            if not address:
                raise CloudError(f"frontend {lb_spec.name} has no address yet", retry_after=5.0)
            await self._sync_security_rules(lb_spec.name, lb_spec.security_rules(address))
        return (Ingress(ip=address),)

    async def _ensure_public_ip(self, cluster: str, lb_spec: LoadBalancerSpec) -> str:
        """Returns the ID of the requested public IP, or else of one that we create.

        Raises: CloudError.
        """
        if lb_spec.public_name:
            identity = self._config.public_ip_id(lb_spec.public_name)
            if await self._api.get(identity) is None:
                raise CloudError(f"the public IP address {identity} does not exist")
            return identity
        if lb_spec.address:
            list_path = self._config.public_ip_id("").rstrip("/")
            for public_ip in await self._api.list_all(list_path, NETWORK_API_VERSION):
                if public_ip["properties"].get("ipAddress") == lb_spec.address:
                    return str(public_ip["id"])
            raise CloudError(
                f"user supplied IP Address {lb_spec.address} was not found in resource group "
                f"{self._config.loadBalancerResourceGroup or self._config.resourceGroup}"
            )
        identity = self._managed_public_ip_id(cluster, lb_spec.name)
        settings: dict[str, Any] = {"publicIPAllocationMethod": "Static", "publicIPAddressVersion": "IPv4"}
        if lb_spec.label:
            settings["dnsSettings"] = {"domainNameLabel": lb_spec.label}
        body = {
            "location": self._config.location,
            "sku": {"name": "Standard"},
            "tags": {**self._config.tagsMap, _SERVICE_TAG: lb_spec.service, _CLUSTER_TAG: cluster},
            "properties": settings,
        }
        existing_ip = await self._api.get(identity)
        dns_settings = ((existing_ip or {}).get("properties") or {}).get("dnsSettings")
        if (
            existing_ip is None
            or not _has_desired_fields(existing_ip, body)
            or bool(dns_settings) is not bool(lb_spec.label)
        ):
            await self._api.put(identity, body)
        return identity

    async def _write_service_entries(
        self, cluster: str, identity: str, lb_spec: LoadBalancerSpec, public_ip_id: str
    ) -> Any:
        """Writes the Service's entries to the load balancer and returns it."""
        existing_balancer = await self._api.get(identity)
        load_balancer = existing_balancer or {
            "location": self._config.location,
            "sku": {"name": "Standard"},
            "tags": {**self._config.tagsMap, _CLUSTER_TAG: cluster},
            "properties": {"backendAddressPools": [{"name": cluster}]},
        }
        pool = f"{identity}/backendAddressPools/{cluster}"
        parts = {
            "frontendIPConfigurations": [self._frontend_ip_config(lb_spec, public_ip_id)],
            "loadBalancingRules": lb_spec.load_balancing_rules(identity, pool),
            "probes": list(lb_spec.probes().values()),
        }
        properties = dict(load_balancer["properties"])
        pools = properties.get("backendAddressPools") or []
        is_current = _find_entry_by_name(properties, "backendAddressPools", cluster) is not None
        if not is_current:
            properties["backendAddressPools"] = [*pools, {"name": cluster}]
        for section, own_entries in parts.items():
            entries = properties.get(section) or []
            old_entries = [entry for entry in entries if lb_spec.owns_entry(entry["name"])]
            if len(old_entries) == len(own_entries) and _has_desired_fields(old_entries, own_entries):
                continue
            is_current = False
            other_entries = [entry for entry in entries if not lb_spec.owns_entry(entry["name"])]
            properties[section] = [*other_entries, *own_entries]
        if existing_balancer is not None and is_current:
            return existing_balancer
        return await self._api.put(
            identity, {**load_balancer, "properties": properties}, etag=load_balancer.get("etag", "")
        )

    def _frontend_ip_config(self, lb_spec: LoadBalancerSpec, public_ip_id: str) -> dict[str, Any]:
        if public_ip_id:
            return {"name": lb_spec.name, "properties": {"publicIPAddress": {"id": public_ip_id}}}
        settings: dict[str, Any] = {
            "subnet": {"id": f"{self._config.virtual_network_id}/subnets/{lb_spec.subnet}"},
            "privateIPAllocationMethod": "Static" if lb_spec.address else "Dynamic",
        }
        if lb_spec.address:
            settings["privateIPAddress"] = lb_spec.address
        return {"name": lb_spec.name, "properties": settings}

    # -- nodes

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        lb_spec = load_balancer_spec.read(service, self._config)
        identity = self._load_balancer_id(cluster, internal=lb_spec.internal)
        if await self._api.get(identity) is None:
            await self.ensure_load_balancer(cluster, service, nodes)
            return
        async with self._lock:
            await self._sync_backend_pool(f"{identity}/backendAddressPools/{cluster}", nodes)

    async def _sync_backend_pool(self, identity: str, nodes: Sequence[Object]) -> None:
        members = {
            meta.name_of(node): internal_address(node)
            for node in nodes
            if internal_address(node)
            and not (self._config.excludeMasterFromStandardLB and _CONTROL_PLANE in meta.labels_of(node))
        }
        existing_pool = await self._api.get(identity)
        if existing_pool is None:
            raise CloudError(f"backend pool {identity} no longer exists")
        entries = existing_pool["properties"].get("loadBalancerBackendAddresses") or ()
        if {entry["name"]: entry["properties"].get("ipAddress") for entry in entries} == members:
            return
        network = {"id": self._config.virtual_network_id}
        addresses = [
            {"name": name, "properties": {"ipAddress": address, "virtualNetwork": network}}
            for name, address in sorted(members.items())
        ]
        body = {"properties": {"loadBalancerBackendAddresses": addresses}}
        await self._api.put(identity, body, etag=existing_pool.get("etag", ""))

    async def _sync_security_rules(self, name: str, rules: dict[str, dict[str, Any]]) -> None:
        """Replaces the Service's rules in the nodes' security group."""
        group_id = self._config.security_group_id
        group = await self._api.get(group_id)
        if group is None:
            raise CloudError(f"the network security group {group_id} does not exist")
        existing_rules = {
            rule["name"]: rule["properties"] for rule in group["properties"].get("securityRules") or ()
        }
        for rule_name in existing_rules:
            if rule_name.startswith(f"{name}-") and rule_name not in rules:
                await self._api.delete(f"{group_id}/securityRules/{rule_name}")
        used_priorities = {
            rule: settings["priority"]
            for rule, settings in existing_rules.items()
            if settings.get("direction") == "Inbound"
        }
        for rule_name, priority in load_balancer_spec.assign_priorities(used_priorities, list(rules)).items():
            body = {**rules[rule_name], "priority": priority}
            if rule_name not in existing_rules or not _has_desired_fields(existing_rules[rule_name], body):
                await self._api.put(f"{group_id}/securityRules/{rule_name}", {"properties": body})

    # -- removing

    async def delete(self, cluster: str, service: Object) -> None:
        name = service_options.load_balancer_name(service)
        async with self._lock:
            await self._sync_security_rules(name, {})
            for is_internal in (False, True):
                await self._remove_service_entries(
                    self._load_balancer_id(cluster, internal=is_internal), name
                )
            await self._api.delete(self._managed_public_ip_id(cluster, name))

    async def _remove_service_entries(self, identity: str, name: str) -> None:
        """Removes a Service's entries, and deletes the load balancer if no frontend remains."""
        load_balancer = await self._api.get(identity)
        if (
            load_balancer is None
            or _find_entry_by_name(load_balancer["properties"], "frontendIPConfigurations", name) is None
        ):
            return
        properties = dict(load_balancer["properties"])
        for section in _PARTS:
            properties[section] = [
                entry
                for entry in properties.get(section) or ()
                if entry["name"] != name and not entry["name"].startswith(f"{name}-")
            ]
        if properties["frontendIPConfigurations"]:
            await self._api.put(
                identity, {**load_balancer, "properties": properties}, etag=load_balancer["etag"]
            )
        else:
            await self._api.delete(identity)


def _find_entry_by_name(properties: Any, section: str, name: str) -> Any | None:
    return next((entry for entry in properties.get(section) or () if entry["name"] == name), None)


def _has_desired_fields(existing_value: Any, desired_value: Any) -> bool:
    """Whether a resource has all desired fields, ignoring list order and the case of IDs."""
    if isinstance(desired_value, dict):
        return isinstance(existing_value, dict) and all(
            _has_desired_fields(existing_value.get(key), value) for key, value in desired_value.items()
        )
    if isinstance(desired_value, list):
        unmatched_items = list(existing_value or ())
        for value in desired_value:
            match = next((item for item in unmatched_items if _has_desired_fields(item, value)), None)
            if match is None:
                return False
            unmatched_items.remove(match)
        return not unmatched_items
    if isinstance(desired_value, str) and isinstance(existing_value, str):
        return existing_value.lower() == desired_value.lower()
    return bool(existing_value == desired_value)
