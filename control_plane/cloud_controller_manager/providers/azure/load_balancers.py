"""Implements LoadBalancer Services with two shared Standard load balancers, public and internal.

The backend pool lists node IPs (upstream's ``nodeIP``), which works for both standalone and scale set VMs.
Shared resources are updated under a lock and with their ETag. A Service's frontend and public IP are deleted
last, because they indicate that cleanup is unfinished.

Source: github.com/kubernetes-sigs/cloud-provider-azure pkg/provider (azure_loadbalancer.go,
azure_loadbalancer_backendpool.go, azure_loadbalancer_accesscontrol.go).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Ingress
from control_plane.cloud_controller_manager.providers import service_options
from control_plane.cloud_controller_manager.providers.azure import load_balancer_spec
from control_plane.cloud_controller_manager.providers.azure.api import NETWORK, Api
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

    async def adopt(self, cluster: str, services: Sequence[Object]) -> None:
        """Does nothing, because all state is in Azure."""

    def _balancer(self, cluster: str, *, internal: bool) -> str:
        return self._config.balancer(self._config.balancer_name(cluster, internal=internal))

    def _own_address(self, cluster: str, name: str) -> str:
        return self._config.public_address(f"{cluster}-{name}"[:80])

    async def find(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        name = service_options.name_of(service)
        for internal in (False, True):
            balancer = await self._api.get(self._balancer(cluster, internal=internal))
            frontend = _named((balancer or {}).get("properties") or {}, "frontendIPConfigurations", name)
            if frontend is not None:
                return (Ingress(ip=await self._address_of(frontend)),)
        return () if await self._api.get(self._own_address(cluster, name)) is not None else None

    async def _address_of(self, frontend: Any) -> str:
        public = frontend["properties"].get("publicIPAddress")
        if public is None:
            return str(frontend["properties"].get("privateIPAddress") or "")
        found = await self._api.get(public["id"])
        return str(((found or {}).get("properties") or {}).get("ipAddress") or "")

    # -- making

    async def ensure(self, cluster: str, service: Object, nodes: Sequence[Object]) -> tuple[Ingress, ...]:
        asked = load_balancer_spec.read(service, self._config)
        async with self._lock:
            # The Service may have switched between internal and public.
            await self._withdraw(self._balancer(cluster, internal=not asked.internal), asked.name)
            public = "" if asked.internal else await self._public_address(cluster, asked)
            identity = self._balancer(cluster, internal=asked.internal)
            balancer = await self._place(cluster, identity, asked, public)
            if public != self._own_address(cluster, asked.name):
                await self._api.delete(self._own_address(cluster, asked.name))
            await self._fill_pool(f"{identity}/backendAddressPools/{cluster}", nodes)
            frontend = _named(balancer["properties"], "frontendIPConfigurations", asked.name)
            address = await self._address_of(frontend)
            if not address:
                raise CloudError(f"frontend {asked.name} has no address yet", retry_after=5.0)
            await self._security_rules(asked.name, asked.security_rules(address))
        return (Ingress(ip=address),)

    async def _public_address(self, cluster: str, asked: LoadBalancerSpec) -> str:
        """Returns the ID of the requested public IP, or else of one that we create.

        Raises: CloudError.
        """
        if asked.public_name:
            identity = self._config.public_address(asked.public_name)
            if await self._api.get(identity) is None:
                raise CloudError(f"the public IP address {identity} does not exist")
            return identity
        if asked.address:
            place = self._config.public_address("").rstrip("/")
            for found in await self._api.all(place, NETWORK):
                if found["properties"].get("ipAddress") == asked.address:
                    return str(found["id"])
            raise CloudError(
                f"user supplied IP Address {asked.address} was not found in resource group "
                f"{self._config.loadBalancerResourceGroup or self._config.resourceGroup}"
            )
        identity = self._own_address(cluster, asked.name)
        settings: dict[str, Any] = {"publicIPAllocationMethod": "Static", "publicIPAddressVersion": "IPv4"}
        if asked.label:
            settings["dnsSettings"] = {"domainNameLabel": asked.label}
        body = {
            "location": self._config.location,
            "sku": {"name": "Standard"},
            "tags": {**self._config.tagsMap, _SERVICE_TAG: asked.service, _CLUSTER_TAG: cluster},
            "properties": settings,
        }
        present = await self._api.get(identity)
        label = ((present or {}).get("properties") or {}).get("dnsSettings")
        if present is None or not _satisfies(present, body) or bool(label) is not bool(asked.label):
            await self._api.put(identity, body)
        return identity

    async def _place(self, cluster: str, identity: str, asked: LoadBalancerSpec, public: str) -> Any:
        """Writes the Service's entries to the load balancer and returns it."""
        present = await self._api.get(identity)
        balancer = present or {
            "location": self._config.location,
            "sku": {"name": "Standard"},
            "tags": {**self._config.tagsMap, _CLUSTER_TAG: cluster},
            "properties": {"backendAddressPools": [{"name": cluster}]},
        }
        pool = f"{identity}/backendAddressPools/{cluster}"
        parts = {
            "frontendIPConfigurations": [self._frontend(asked, public)],
            "loadBalancingRules": asked.rules(identity, pool),
            "probes": list(asked.probes().values()),
        }
        properties = dict(balancer["properties"])
        pools = properties.get("backendAddressPools") or []
        same = _named(properties, "backendAddressPools", cluster) is not None
        if not same:
            properties["backendAddressPools"] = [*pools, {"name": cluster}]
        for kind, own in parts.items():
            entries = properties.get(kind) or []
            before = [entry for entry in entries if asked.owns(entry["name"])]
            if len(before) == len(own) and _satisfies(before, own):
                continue
            same = False
            others = [entry for entry in entries if not asked.owns(entry["name"])]
            properties[kind] = [*others, *own]
        if present is not None and same:
            return present
        return await self._api.put(
            identity, {**balancer, "properties": properties}, etag=balancer.get("etag", "")
        )

    def _frontend(self, asked: LoadBalancerSpec, public: str) -> dict[str, Any]:
        if public:
            return {"name": asked.name, "properties": {"publicIPAddress": {"id": public}}}
        settings: dict[str, Any] = {
            "subnet": {"id": f"{self._config.virtual_network}/subnets/{asked.subnet}"},
            "privateIPAllocationMethod": "Static" if asked.address else "Dynamic",
        }
        if asked.address:
            settings["privateIPAddress"] = asked.address
        return {"name": asked.name, "properties": settings}

    # -- nodes

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        asked = load_balancer_spec.read(service, self._config)
        identity = self._balancer(cluster, internal=asked.internal)
        if await self._api.get(identity) is None:
            await self.ensure(cluster, service, nodes)
            return
        async with self._lock:
            await self._fill_pool(f"{identity}/backendAddressPools/{cluster}", nodes)

    async def _fill_pool(self, identity: str, nodes: Sequence[Object]) -> None:
        members = {
            meta.name_of(node): internal_address(node)
            for node in nodes
            if internal_address(node)
            and not (self._config.excludeMasterFromStandardLB and _CONTROL_PLANE in meta.labels_of(node))
        }
        present = await self._api.get(identity)
        if present is None:
            raise CloudError(f"backend pool {identity} no longer exists")
        entries = present["properties"].get("loadBalancerBackendAddresses") or ()
        if {entry["name"]: entry["properties"].get("ipAddress") for entry in entries} == members:
            return
        network = {"id": self._config.virtual_network}
        addresses = [
            {"name": name, "properties": {"ipAddress": address, "virtualNetwork": network}}
            for name, address in sorted(members.items())
        ]
        body = {"properties": {"loadBalancerBackendAddresses": addresses}}
        await self._api.put(identity, body, etag=present.get("etag", ""))

    async def _security_rules(self, name: str, rules: dict[str, dict[str, Any]]) -> None:
        """Replaces the Service's rules in the nodes' security group."""
        place = self._config.security_group
        group = await self._api.get(place)
        if group is None:
            raise CloudError(f"the network security group {place} does not exist")
        present = {
            rule["name"]: rule["properties"] for rule in group["properties"].get("securityRules") or ()
        }
        for own in present:
            if own.startswith(f"{name}-") and own not in rules:
                await self._api.delete(f"{place}/securityRules/{own}")
        taken = {
            rule: settings["priority"]
            for rule, settings in present.items()
            if settings.get("direction") == "Inbound"
        }
        for own, priority in load_balancer_spec.priorities(taken, list(rules)).items():
            body = {**rules[own], "priority": priority}
            if own not in present or not _satisfies(present[own], body):
                await self._api.put(f"{place}/securityRules/{own}", {"properties": body})

    # -- removing

    async def delete(self, cluster: str, service: Object) -> None:
        name = service_options.name_of(service)
        async with self._lock:
            await self._security_rules(name, {})
            for internal in (False, True):
                await self._withdraw(self._balancer(cluster, internal=internal), name)
            await self._api.delete(self._own_address(cluster, name))

    async def _withdraw(self, identity: str, name: str) -> None:
        """Removes a Service's entries, and deletes the load balancer if no frontend remains."""
        balancer = await self._api.get(identity)
        if balancer is None or _named(balancer["properties"], "frontendIPConfigurations", name) is None:
            return
        properties = dict(balancer["properties"])
        for kind in _PARTS:
            properties[kind] = [
                entry
                for entry in properties.get(kind) or ()
                if entry["name"] != name and not entry["name"].startswith(f"{name}-")
            ]
        if properties["frontendIPConfigurations"]:
            await self._api.put(identity, {**balancer, "properties": properties}, etag=balancer["etag"])
        else:
            await self._api.delete(identity)


def _named(properties: Any, kind: str, name: str) -> Any | None:
    return next((entry for entry in properties.get(kind) or () if entry["name"] == name), None)


def _satisfies(present: Any, asked: Any) -> bool:
    """Whether a resource has all desired fields, ignoring list order and the case of IDs."""
    if isinstance(asked, dict):
        return isinstance(present, dict) and all(
            _satisfies(present.get(key), value) for key, value in asked.items()
        )
    if isinstance(asked, list):
        rest = list(present or ())
        for value in asked:
            match = next((one for one in rest if _satisfies(one, value)), None)
            if match is None:
                return False
            rest.remove(match)
        return not rest
    if isinstance(asked, str) and isinstance(present, str):
        return present.lower() == asked.lower()
    return bool(present == asked)
