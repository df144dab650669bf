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

from collections.abc import Mapping, Sequence
from typing import Any

from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import CloudError, Ingress
from control_plane.cloud_controller_manager.providers import service_options
from control_plane.cloud_controller_manager.providers.gcp import load_balancer_spec
from control_plane.cloud_controller_manager.providers.gcp.api import Api, name_from_url
from control_plane.cloud_controller_manager.providers.gcp.instances import instances_of
from control_plane.cloud_controller_manager.providers.gcp.load_balancer_spec import LoadBalancerSpec

#: The maximum number of endpoints per attach or detach call.
_BATCH = 500


class GcpLoadBalancers:
    """Creates, updates and deletes the resources of each Service's load balancer."""

    classes: tuple[str, ...] = (load_balancer_spec.EXTERNAL_CLASS, load_balancer_spec.INTERNAL_CLASS)

    def __init__(self, api: Api) -> None:
        self._api = api
        self._region_params: Mapping[str, str] = {"project": api.project, "region": api.region}

    # -- finding

    async def restore_state(self, cluster: str, services: Sequence[Object]) -> None:
        """Does nothing, because all state is in Google Cloud."""

    async def _find_forwarding_rules(self, name: str) -> list[Any]:
        rules = []
        for rule in (name, f"{name}-tcp", f"{name}-udp"):
            request = self._api.compute.forwardingRules().get(**self._region_params, forwardingRule=rule)
            rules.append(await self._api.get_or_none(request))
        return [rule for rule in rules if rule is not None]

    async def _find_endpoint_groups(self, name: str) -> list[Any]:
        groups = await self._api.aggregated_list(
            self._api.compute.networkEndpointGroups(), "networkEndpointGroups", filter=f'name eq "{name}-.*"'
        )
        return [group for group in groups if group["name"].startswith(f"{name}-")]

    async def get_load_balancer(self, cluster: str, service: Object) -> tuple[Ingress, ...] | None:
        name = service_options.load_balancer_name(service)
        check = self._api.compute.regionHealthChecks().get(**self._region_params, healthCheck=name)
        if await self._api.get_or_none(check) is None:
            return None
        addresses = dict.fromkeys(rule["IPAddress"] for rule in await self._find_forwarding_rules(name))
        return tuple(Ingress(ip=address) for address in addresses)

    # -- making

    async def ensure_load_balancer(
        self, cluster: str, service: Object, nodes: Sequence[Object]
    ) -> tuple[Ingress, ...]:
        lb_spec = load_balancer_spec.read(service)
        instances = await instances_of(self._api, nodes)
        rules = await self._find_forwarding_rules(lb_spec.name)
        if any(
            rule["loadBalancingScheme"] != lb_spec.scheme
            or (lb_spec.scheme == "EXTERNAL" and rule.get("networkTier", lb_spec.tier) != lb_spec.tier)
            for rule in rules
        ):
            await self._delete_resources(lb_spec.name)
            rules = []
        check = await self._ensure_health_check(lb_spec)
        interface = self._resolve_network(instances)
        address = await self._ensure_address(lb_spec, interface)
        await self._ensure_firewalls(lb_spec, interface, address, instances)
        group_urls = await self._ensure_endpoint_groups(lb_spec, instances)
        backend = await self._ensure_backend_service(lb_spec, check, group_urls)
        await self._ensure_forwarding_rules(lb_spec, rules, address, backend, interface)
        await self._delete_endpoint_groups(lb_spec.name, group_urls)
        return (Ingress(ip=address),)

    def _resolve_network(self, instances: list[Any]) -> dict[str, str]:
        """URLs of the network and subnetwork: as configured, else the first instance's. Raises CloudError."""
        config, api = self._api.config, self._api
        network = f"projects/{api.network_project}/global/networks/{config.network}" if config.network else ""
        subnetwork = (
            f"projects/{api.network_project}/regions/{api.region}/subnetworks/{config.subnetwork}"
            if config.subnetwork
            else ""
        )
        if instances:
            first_interface = instances[0]["networkInterfaces"][0]
            network, subnetwork = (
                network or first_interface["network"],
                subnetwork or first_interface.get("subnetwork", ""),
            )
        if not network:
            raise CloudError("there are no nodes yet, and network-name is not set in the cloud configuration")
        return {"network": network, "subnetwork": subnetwork}

    async def _ensure_health_check(self, lb_spec: LoadBalancerSpec) -> str:
        checks, body = self._api.compute.regionHealthChecks(), lb_spec.health_check()
        existing_check = await self._api.get_or_none(
            checks.get(**self._region_params, healthCheck=lb_spec.name)
        )
        if existing_check is None:
            await self._api.call_and_wait(checks.insert(**self._region_params, body=body))
            existing_check = await self._api.call(checks.get(**self._region_params, healthCheck=lb_spec.name))
        elif not _matches_desired(existing_check, body):
            await self._api.call_and_wait(
                checks.update(**self._region_params, healthCheck=lb_spec.name, body=body)
            )
        return str(existing_check["selfLink"])

    async def _ensure_address(self, lb_spec: LoadBalancerSpec, interface: dict[str, str]) -> str:
        """Returns the requested reserved address, or else reserves one.

        Raises: CloudError.
        """
        addresses = self._api.compute.addresses()
        own_address = await self._api.get_or_none(addresses.get(**self._region_params, address=lb_spec.name))
        if lb_spec.address:
            reserved_addresses = await self._api.list_all_pages(
                addresses, **self._region_params, filter=f'address = "{lb_spec.address}"'
            )
            user_reserved = [entry for entry in reserved_addresses if entry["name"] != lb_spec.name]
            if user_reserved:
                if user_reserved[0]["addressType"] != lb_spec.scheme:
                    raise CloudError(f"requested ip {lb_spec.address} is not {lb_spec.scheme.lower()}")
                return lb_spec.address
            if lb_spec.scheme == "EXTERNAL" and (
                own_address is None or own_address["address"] != lb_spec.address
            ):
                raise CloudError(f'requested ip "{lb_spec.address}" is neither static nor assigned to the LB')
        if own_address is not None:
            is_reusable = own_address["addressType"] == lb_spec.scheme and lb_spec.address in (
                "",
                own_address["address"],
            )
            if is_reusable and (
                lb_spec.scheme == "INTERNAL" or own_address.get("networkTier", lb_spec.tier) == lb_spec.tier
            ):
                return str(own_address["address"])
            await self._release_address(lb_spec.name)
        body = {"name": lb_spec.name, "description": lb_spec.description, "addressType": lb_spec.scheme}
        if lb_spec.scheme == "INTERNAL":
            # The TCP and UDP forwarding rules must be able to share the address.
            body |= {
                "purpose": "SHARED_LOADBALANCER_VIP",
                "subnetwork": self._subnetwork_url(lb_spec, interface),
            }
            if lb_spec.address:
                body["address"] = lb_spec.address
        else:
            body["networkTier"] = lb_spec.tier
        await self._api.call_and_wait(addresses.insert(**self._region_params, body=body))
        own_address = await self._api.call(addresses.get(**self._region_params, address=lb_spec.name))
        return str(own_address["address"])

    async def _release_address(self, name: str) -> None:
        """Releases our address after deleting the forwarding rules that use it."""
        for rule in await self._find_forwarding_rules(name):
            await self._api.remove(
                self._api.compute.forwardingRules().delete(**self._region_params, forwardingRule=rule["name"])
            )
        await self._api.remove(self._api.compute.addresses().delete(**self._region_params, address=name))

    def _subnetwork_url(self, lb_spec: LoadBalancerSpec, interface: dict[str, str]) -> str:
        if lb_spec.subnet:
            region_path = f"projects/{self._api.network_project}/regions/{self._api.region}"
            return f"{region_path}/subnetworks/{lb_spec.subnet}"
        if not interface["subnetwork"]:
            raise CloudError("an internal load balancer needs subnetwork-name in the cloud configuration")
        return interface["subnetwork"]

    async def _ensure_backend_service(self, lb_spec: LoadBalancerSpec, check: str, groups: list[str]) -> str:
        services, body = self._api.compute.regionBackendServices(), lb_spec.backend_service(check, groups)
        existing_service = await self._api.get_or_none(
            services.get(**self._region_params, backendService=lb_spec.name)
        )
        if existing_service is None:
            await self._api.call_and_wait(services.insert(**self._region_params, body=body))
            existing_service = await self._api.call(
                services.get(**self._region_params, backendService=lb_spec.name)
            )
        elif not _matches_desired(existing_service, body):
            body["fingerprint"] = existing_service["fingerprint"]
            request = services.patch(**self._region_params, backendService=lb_spec.name, body=body)
            await self._api.call_and_wait(request)
        return str(existing_service["selfLink"])

    async def _ensure_forwarding_rules(
        self,
        lb_spec: LoadBalancerSpec,
        existing_rules: list[Any],
        address: str,
        backend: str,
        interface: dict[str, str],
    ) -> None:
        """Syncs the forwarding rules. They are immutable, so changed ones are recreated."""
        rules = self._api.compute.forwardingRules()
        missing_rules = {}
        for protocol in lb_spec.protocols:
            body = lb_spec.forwarding_rule(protocol, address, backend)
            missing_rules[body["name"]] = body
        for rule in existing_rules:
            match = missing_rules.get(rule["name"])
            if match is not None and _matches_desired(rule, match):
                del missing_rules[rule["name"]]
                continue
            await self._api.remove(rules.delete(**self._region_params, forwardingRule=rule["name"]))
        for body in missing_rules.values():
            if lb_spec.scheme == "INTERNAL":
                network_fields = {
                    "network": interface["network"],
                    "subnetwork": self._subnetwork_url(lb_spec, interface),
                }
                body = {**body, **network_fields}
            await self._api.call_and_wait(rules.insert(**self._region_params, body=body))
            if self._api.config.labels:
                # Labels can be set only after creation.
                created_rule = await self._api.call(
                    rules.get(**self._region_params, forwardingRule=body["name"])
                )
                labels = {
                    "labels": self._api.config.labels,
                    "labelFingerprint": created_rule["labelFingerprint"],
                }
                request = rules.setLabels(**self._region_params, resource=body["name"], body=labels)
                await self._api.call_and_wait(request)

    async def _ensure_firewalls(
        self, lb_spec: LoadBalancerSpec, interface: dict[str, str], address: str, instances: list[Any]
    ) -> None:
        config, project = self._api.config, self._api.network_project
        firewalls = self._api.compute.firewalls()
        tags = load_balancer_spec.node_network_tags(instances, config.node_tags, config.node_prefix)
        for body in lb_spec.firewall_rules(interface["network"], address, tags):
            existing_firewall = await self._api.get_or_none(
                firewalls.get(project=project, firewall=body["name"])
            )
            if existing_firewall is None:
                await self._api.call_and_wait(firewalls.insert(project=project, body=body), project)
            elif not _matches_desired(existing_firewall, body):
                request = firewalls.update(project=project, firewall=body["name"], body=body)
                await self._api.call_and_wait(request, project)

    # -- nodes

    async def update_nodes(self, cluster: str, service: Object, nodes: Sequence[Object]) -> None:
        lb_spec = load_balancer_spec.read(service)
        instances = await instances_of(self._api, nodes)
        if instances:
            await self.ensure_load_balancer(cluster, service, nodes)
            return
        # The network is unknown without a node. Keep the other resources until there is one.
        checks = self._api.compute.regionHealthChecks()
        check = await self._api.get_or_none(checks.get(**self._region_params, healthCheck=lb_spec.name))
        if check is not None:
            await self._ensure_backend_service(lb_spec, check["selfLink"], [])
        await self._delete_endpoint_groups(lb_spec.name)

    async def _ensure_endpoint_groups(self, lb_spec: LoadBalancerSpec, instances: list[Any]) -> list[str]:
        """Puts each instance in its zone's endpoint group and returns the groups' URLs."""
        members: dict[tuple[str, str], dict[str, str]] = {}
        networks: dict[tuple[str, str], dict[str, str]] = {}
        for instance in instances:
            interface = instance["networkInterfaces"][0]
            key = (name_from_url(instance["zone"]), lb_spec.endpoint_group_name(interface["subnetwork"]))
            members.setdefault(key, {})[instance["name"]] = interface["networkIP"]
            networks[key] = {"network": interface["network"], "subnetwork": interface["subnetwork"]}
        existing_groups = {
            (name_from_url(group["zone"]), group["name"]): group
            for group in await self._find_endpoint_groups(lb_spec.name)
        }
        groups = self._api.compute.networkEndpointGroups()
        for key, network in networks.items():
            zone, name = key
            if key not in existing_groups:
                body = {"name": name, "networkEndpointType": "GCE_VM_IP", "description": lb_spec.description}
                params = {"project": self._api.project, "zone": zone}
                await self._api.call_and_wait(groups.insert(**params, body={**body, **network}))
                request = groups.get(**params, networkEndpointGroup=name)
                existing_groups[key] = await self._api.call(request)
            await self._sync_group_endpoints(zone, name, members[key])
        return [existing_groups[key]["selfLink"] for key in sorted(networks)]

    async def _sync_group_endpoints(self, zone: str, name: str, desired_members: dict[str, str]) -> None:
        groups = self._api.compute.networkEndpointGroups()
        params = {"project": self._api.project, "zone": zone, "networkEndpointGroup": name}
        existing_endpoints: set[tuple[str, str]] = set()
        request = groups.listNetworkEndpoints(**params, body={"healthStatus": "SKIP"})
        while request is not None:
            response = await self._api.call(request)
            for item in response.get("items") or ():
                endpoint = item["networkEndpoint"]
                existing_endpoints.add((name_from_url(endpoint["instance"]), endpoint["ipAddress"]))
            request = groups.listNetworkEndpoints_next(request, response)
        desired_endpoints = set(desired_members.items())
        for method, changed_endpoints in (
            (groups.detachNetworkEndpoints, sorted(existing_endpoints - desired_endpoints)),
            (groups.attachNetworkEndpoints, sorted(desired_endpoints - existing_endpoints)),
        ):
            for start in range(0, len(changed_endpoints), _BATCH):
                endpoints = [
                    {"instance": instance, "ipAddress": address}
                    for instance, address in changed_endpoints[start : start + _BATCH]
                ]
                await self._api.call_and_wait(method(**params, body={"networkEndpoints": endpoints}))

    async def _delete_endpoint_groups(self, name: str, group_urls: Sequence[str] = ()) -> None:
        groups = self._api.compute.networkEndpointGroups()
        for group in await self._find_endpoint_groups(name):
            if group["selfLink"] not in group_urls:
                request = groups.delete(
                    project=self._api.project,
                    zone=name_from_url(group["zone"]),
                    networkEndpointGroup=group["name"],
                )
                await self._api.remove(request)

    # -- removing

    async def delete(self, cluster: str, service: Object) -> None:
        await self._delete_resources(service_options.load_balancer_name(service))

    async def _delete_resources(self, name: str) -> None:
        """Deletes the load balancer's resources in dependency order."""
        compute, region, project = self._api.compute, self._region_params, self._api.network_project
        for rule in await self._find_forwarding_rules(name):
            request = compute.forwardingRules().delete(**region, forwardingRule=rule["name"])
            await self._api.remove(request)
        await self._api.remove(compute.regionBackendServices().delete(**region, backendService=name))
        await self._delete_endpoint_groups(name)
        for firewall in (f"k8s-fw-{name}", f"k8s-{name}-http-hc"):
            await self._api.remove(compute.firewalls().delete(project=project, firewall=firewall), project)
        await self._api.remove(compute.addresses().delete(**region, address=name))
        await self._api.remove(compute.regionHealthChecks().delete(**region, healthCheck=name))


def _matches_desired(existing_value: Any, desired_value: Any) -> bool:
    """Whether a resource has all desired fields, ignoring list order and URL prefixes."""
    if isinstance(desired_value, dict):
        return isinstance(existing_value, dict) and all(
            _matches_desired(existing_value.get(key, False if value is False else None), value)
            for key, value in desired_value.items()
        )
    if isinstance(desired_value, list):
        unmatched_items = list(existing_value or ())
        if len(unmatched_items) != len(desired_value):
            return False
        for value in desired_value:
            match = next(
                (candidate for candidate in unmatched_items if _matches_desired(candidate, value)), None
            )
            if match is None:
                return False
            unmatched_items.remove(match)
        return True
    if isinstance(desired_value, str) and isinstance(existing_value, str):
        return _relative_resource_url(existing_value) == _relative_resource_url(desired_value)
    return bool(existing_value == desired_value)


def _relative_resource_url(text: str) -> str:
    """Strips the API prefix, which varies, from a resource URL."""
    return text[text.index("/projects/") + 1 :] if text.startswith("http") and "/projects/" in text else text
