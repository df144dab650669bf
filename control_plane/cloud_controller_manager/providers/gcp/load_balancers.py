"""Implements LoadBalancer Services with Google Cloud passthrough Network Load Balancers.

Each has an address, a forwarding rule per protocol, a regional backend service, an endpoint group per zone
and subnetwork, a health check and firewall rules.

This follows GKE's controller. Upstream's older one uses target pools, which support only legacy health
checks, and instance groups. An instance can be in only one load-balanced group, which the API server's load
balancer may need.

All resources are named after the load balancer. The health check is created first and deleted last, because
it indicates that other resources may exist.

Source: github.com/kubernetes/cloud-provider-gcp providers/gce/gce_loadbalancer*.go;
github.com/kubernetes/ingress-gce pkg/l4.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Ingress
from control_plane.cloud_controller_manager.providers import service_options
from control_plane.cloud_controller_manager.providers.gcp import load_balancer_spec
from control_plane.cloud_controller_manager.providers.gcp.api import Api, last
from control_plane.cloud_controller_manager.providers.gcp.instances import instances_of
from control_plane.cloud_controller_manager.providers.gcp.load_balancer_spec import LoadBalancerSpec

#: The maximum number of endpoints per attach or detach call.
_BATCH = 500


class GcpLoadBalancers:
    """Creates, updates and deletes the resources of each Service's load balancer."""

    classes: tuple[str, ...] = (load_balancer_spec.EXTERNAL_CLASS, load_balancer_spec.INTERNAL_CLASS)

    def __init__(self, api: Api) -> None:
        self._api = api
        self._here: Mapping[str, str] = {"project": api.project, "region": api.region}

    # -- finding

    async def adopt(self, cluster: str, services: Sequence[Object]) -> None:
        """Does nothing, because all state is in Google Cloud."""

    async def _rules(self, name: str) -> list[Any]:
        found = []
        for rule in (name, f"{name}-tcp", f"{name}-udp"):
            request = self._api.compute.forwardingRules().get(**self._here, forwardingRule=rule)
            found.append(await self._api.find(request))
        return [rule for rule in found if rule is not None]

    async def _groups(self, name: str) -> list[Any]:
        groups = await self._api.everywhere(
            self._api.compute.networkEndpointGroups(), "networkEndpointGroups", filter=f'name eq "{name}-.*"'
        )
        return [group for group in groups if group["name"].startswith(f"{name}-")]

    async def find(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        name = service_options.name_of(service)
        check = self._api.compute.regionHealthChecks().get(**self._here, healthCheck=name)
        if await self._api.find(check) is None:
            return None
        addresses = dict.fromkeys(rule["IPAddress"] for rule in await self._rules(name))
        return tuple(Ingress(ip=address) for address in addresses)

    # -- making

    async def ensure(self, cluster: str, service: Object, nodes: Sequence[Object]) -> tuple[Ingress, ...]:
        asked = load_balancer_spec.read(service)
        instances = await instances_of(self._api, nodes)
        rules = await self._rules(asked.name)
        if any(
            rule["loadBalancingScheme"] != asked.scheme
            or (asked.scheme == "EXTERNAL" and rule.get("networkTier", asked.tier) != asked.tier)
            for rule in rules
        ):
            await self._delete(asked.name)
            rules = []
        check = await self._health_check(asked)
        interface = self._interface(instances)
        address = await self._address(asked, interface)
        await self._firewalls(asked, interface, address, instances)
        kept = await self._fill_groups(asked, instances)
        backend = await self._backend_service(asked, check, kept)
        await self._forward(asked, rules, address, backend, interface)
        await self._drop_groups(asked.name, kept)
        return (Ingress(ip=address),)

    def _interface(self, instances: list[Any]) -> dict[str, str]:
        """URLs of the network and subnetwork: as configured, else the first instance's. Raises CloudError."""
        config, api = self._api.config, self._api
        network = f"projects/{api.network_project}/global/networks/{config.network}" if config.network else ""
        subnetwork = (
            f"projects/{api.network_project}/regions/{api.region}/subnetworks/{config.subnetwork}"
            if config.subnetwork
            else ""
        )
        if instances:
            first = instances[0]["networkInterfaces"][0]
            network, subnetwork = network or first["network"], subnetwork or first.get("subnetwork", "")
        if not network:
            raise CloudError("there are no nodes yet, and network-name is not set in the cloud configuration")
        return {"network": network, "subnetwork": subnetwork}

    async def _health_check(self, asked: LoadBalancerSpec) -> str:
        checks, body = self._api.compute.regionHealthChecks(), asked.health_check()
        present = await self._api.find(checks.get(**self._here, healthCheck=asked.name))
        if present is None:
            await self._api.change(checks.insert(**self._here, body=body))
            present = await self._api.call(checks.get(**self._here, healthCheck=asked.name))
        elif not _satisfies(present, body):
            await self._api.change(checks.update(**self._here, healthCheck=asked.name, body=body))
        return str(present["selfLink"])

    async def _address(self, asked: LoadBalancerSpec, interface: dict[str, str]) -> str:
        """Returns the requested reserved address, or else reserves one.

        Raises: CloudError.
        """
        addresses = self._api.compute.addresses()
        own = await self._api.find(addresses.get(**self._here, address=asked.name))
        if asked.address:
            reserved = await self._api.all(addresses, **self._here, filter=f'address = "{asked.address}"')
            others = [one for one in reserved if one["name"] != asked.name]
            if others:
                if others[0]["addressType"] != asked.scheme:
                    raise CloudError(f"requested ip {asked.address} is not {asked.scheme.lower()}")
                return asked.address
            if asked.scheme == "EXTERNAL" and (own is None or own["address"] != asked.address):
                raise CloudError(f'requested ip "{asked.address}" is neither static nor assigned to the LB')
        if own is not None:
            suits = own["addressType"] == asked.scheme and asked.address in ("", own["address"])
            if suits and (asked.scheme == "INTERNAL" or own.get("networkTier", asked.tier) == asked.tier):
                return str(own["address"])
            await self._release(asked.name)
        body = {"name": asked.name, "description": asked.description, "addressType": asked.scheme}
        if asked.scheme == "INTERNAL":
            # The TCP and UDP forwarding rules must be able to share the address.
            body |= {"purpose": "SHARED_LOADBALANCER_VIP", "subnetwork": self._subnetwork(asked, interface)}
            if asked.address:
                body["address"] = asked.address
        else:
            body["networkTier"] = asked.tier
        await self._api.change(addresses.insert(**self._here, body=body))
        own = await self._api.call(addresses.get(**self._here, address=asked.name))
        return str(own["address"])

    async def _release(self, name: str) -> None:
        """Releases our address after deleting the forwarding rules that use it."""
        for rule in await self._rules(name):
            await self._api.remove(
                self._api.compute.forwardingRules().delete(**self._here, forwardingRule=rule["name"])
            )
        await self._api.remove(self._api.compute.addresses().delete(**self._here, address=name))

    def _subnetwork(self, asked: LoadBalancerSpec, interface: dict[str, str]) -> str:
        if asked.subnet:
            place = f"projects/{self._api.network_project}/regions/{self._api.region}"
            return f"{place}/subnetworks/{asked.subnet}"
        if not interface["subnetwork"]:
            raise CloudError("an internal load balancer needs subnetwork-name in the cloud configuration")
        return interface["subnetwork"]

    async def _backend_service(self, asked: LoadBalancerSpec, check: str, groups: list[str]) -> str:
        services, body = self._api.compute.regionBackendServices(), asked.backend_service(check, groups)
        present = await self._api.find(services.get(**self._here, backendService=asked.name))
        if present is None:
            await self._api.change(services.insert(**self._here, body=body))
            present = await self._api.call(services.get(**self._here, backendService=asked.name))
        elif not _satisfies(present, body):
            body["fingerprint"] = present["fingerprint"]
            request = services.patch(**self._here, backendService=asked.name, body=body)
            await self._api.change(request)
        return str(present["selfLink"])

    async def _forward(
        self,
        asked: LoadBalancerSpec,
        present: list[Any],
        address: str,
        backend: str,
        interface: dict[str, str],
    ) -> None:
        """Syncs the forwarding rules. They are immutable, so changed ones are recreated."""
        rules = self._api.compute.forwardingRules()
        missing = {}
        for protocol in asked.protocols:
            body = asked.forwarding_rule(protocol, address, backend)
            missing[body["name"]] = body
        for rule in present:
            match = missing.get(rule["name"])
            if match is not None and _satisfies(rule, match):
                del missing[rule["name"]]
                continue
            await self._api.remove(rules.delete(**self._here, forwardingRule=rule["name"]))
        for body in missing.values():
            if asked.scheme == "INTERNAL":
                place = {
                    "network": interface["network"],
                    "subnetwork": self._subnetwork(asked, interface),
                }
                body = {**body, **place}
            await self._api.change(rules.insert(**self._here, body=body))
            if self._api.config.labels:
                # Labels can be set only after creation.
                made = await self._api.call(rules.get(**self._here, forwardingRule=body["name"]))
                labels = {"labels": self._api.config.labels, "labelFingerprint": made["labelFingerprint"]}
                request = rules.setLabels(**self._here, resource=body["name"], body=labels)
                await self._api.change(request)

    async def _firewalls(
        self, asked: LoadBalancerSpec, interface: dict[str, str], address: str, instances: list[Any]
    ) -> None:
        config, project = self._api.config, self._api.network_project
        firewalls = self._api.compute.firewalls()
        tags = load_balancer_spec.node_tags(instances, config.node_tags, config.node_prefix)
        for body in asked.firewalls(interface["network"], address, tags):
            present = await self._api.find(firewalls.get(project=project, firewall=body["name"]))
            if present is None:
                await self._api.change(firewalls.insert(project=project, body=body), project)
            elif not _satisfies(present, body):
                request = firewalls.update(project=project, firewall=body["name"], body=body)
                await self._api.change(request, project)

    # -- nodes

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        asked = load_balancer_spec.read(service)
        instances = await instances_of(self._api, nodes)
        if instances:
            await self.ensure(cluster, service, nodes)
            return
        # The network is unknown without a node. Keep the other resources until there is one.
        checks = self._api.compute.regionHealthChecks()
        check = await self._api.find(checks.get(**self._here, healthCheck=asked.name))
        if check is not None:
            await self._backend_service(asked, check["selfLink"], [])
        await self._drop_groups(asked.name)

    async def _fill_groups(self, asked: LoadBalancerSpec, instances: list[Any]) -> list[str]:
        """Puts each instance in its zone's endpoint group and returns the groups' URLs."""
        members: dict[tuple[str, str], dict[str, str]] = {}
        networks: dict[tuple[str, str], dict[str, str]] = {}
        for instance in instances:
            interface = instance["networkInterfaces"][0]
            key = (last(instance["zone"]), asked.group_name(interface["subnetwork"]))
            members.setdefault(key, {})[instance["name"]] = interface["networkIP"]
            networks[key] = {"network": interface["network"], "subnetwork": interface["subnetwork"]}
        present = {(last(group["zone"]), group["name"]): group for group in await self._groups(asked.name)}
        groups = self._api.compute.networkEndpointGroups()
        for key, network in networks.items():
            zone, name = key
            if key not in present:
                body = {"name": name, "networkEndpointType": "GCE_VM_IP", "description": asked.description}
                place = {"project": self._api.project, "zone": zone}
                await self._api.change(groups.insert(**place, body={**body, **network}))
                request = groups.get(**place, networkEndpointGroup=name)
                present[key] = await self._api.call(request)
            await self._set_members(zone, name, members[key])
        return [present[key]["selfLink"] for key in sorted(networks)]

    async def _set_members(self, zone: str, name: str, wanted_members: dict[str, str]) -> None:
        groups = self._api.compute.networkEndpointGroups()
        place = {"project": self._api.project, "zone": zone, "networkEndpointGroup": name}
        present: set[tuple[str, str]] = set()
        request = groups.listNetworkEndpoints(**place, body={"healthStatus": "SKIP"})
        while request is not None:
            answer = await self._api.call(request)
            for item in answer.get("items") or ():
                endpoint = item["networkEndpoint"]
                present.add((last(endpoint["instance"]), endpoint["ipAddress"]))
            request = groups.listNetworkEndpoints_next(request, answer)
        want = set(wanted_members.items())
        for method, changed in (
            (groups.detachNetworkEndpoints, sorted(present - want)),
            (groups.attachNetworkEndpoints, sorted(want - present)),
        ):
            for start in range(0, len(changed), _BATCH):
                endpoints = [
                    {"instance": instance, "ipAddress": address}
                    for instance, address in changed[start : start + _BATCH]
                ]
                await self._api.change(method(**place, body={"networkEndpoints": endpoints}))

    async def _drop_groups(self, name: str, kept: Sequence[str] = ()) -> None:
        groups = self._api.compute.networkEndpointGroups()
        for group in await self._groups(name):
            if group["selfLink"] not in kept:
                request = groups.delete(
                    project=self._api.project, zone=last(group["zone"]), networkEndpointGroup=group["name"]
                )
                await self._api.remove(request)

    # -- removing

    async def delete(self, cluster: str, service: Object) -> None:
        await self._delete(service_options.name_of(service))

    async def _delete(self, name: str) -> None:
        """Deletes the load balancer's resources in dependency order."""
        compute, here, project = self._api.compute, self._here, self._api.network_project
        for rule in await self._rules(name):
            request = compute.forwardingRules().delete(**here, forwardingRule=rule["name"])
            await self._api.remove(request)
        await self._api.remove(compute.regionBackendServices().delete(**here, backendService=name))
        await self._drop_groups(name)
        for firewall in (f"k8s-fw-{name}", f"k8s-{name}-http-hc"):
            await self._api.remove(compute.firewalls().delete(project=project, firewall=firewall), project)
        await self._api.remove(compute.addresses().delete(**here, address=name))
        await self._api.remove(compute.regionHealthChecks().delete(**here, healthCheck=name))


def _satisfies(present: Any, asked: Any) -> bool:
    """Whether a resource has all desired fields, ignoring list order and URL prefixes."""
    if isinstance(asked, dict):
        return isinstance(present, dict) and all(
            _satisfies(present.get(key, False if value is False else None), value)
            for key, value in asked.items()
        )
    if isinstance(asked, list):
        rest = list(present or ())
        if len(rest) != len(asked):
            return False
        for value in asked:
            match = next((one for one in rest if _satisfies(one, value)), None)
            if match is None:
                return False
            rest.remove(match)
        return True
    if isinstance(asked, str) and isinstance(present, str):
        return _relative(present) == _relative(asked)
    return bool(present == asked)


def _relative(text: str) -> str:
    """Strips the API prefix, which varies, from a resource URL."""
    return text[text.index("/projects/") + 1 :] if text.startswith("http") and "/projects/" in text else text
