"""Maps Nodes to Compute Engine instances.

Source: github.com/kubernetes/cloud-provider-gcp providers/gce/gce_instances.go.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import Any

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import Address, Machine, NoSuchMachine
from control_plane.cloud_controller_manager.providers.gcp.api import Api, name_from_url

_PROVIDER_ID = re.compile(r"^gce://([^/]+)/([^/]+)/([^/]+)$")
#: In Compute Engine, TERMINATED means that an instance is stopped and can be restarted.
_SHUT_DOWN_STATUSES = frozenset(("TERMINATED", "STOPPED", "SUSPENDED"))


class InstanceRef(msgspec.Struct, frozen=True, kw_only=True):
    """The project, zone and name that identify an instance."""

    project: str
    zone: str
    name: str


def instance_ref_of(node: Object) -> InstanceRef | None:
    """Parses the provider ID ``gce://<project>/<zone>/<name>``."""
    match = _PROVIDER_ID.match(str((node.get("spec") or {}).get("providerID") or ""))
    return InstanceRef(project=match[1], zone=match[2], name=match[3]) if match else None


class GcpInstances:
    """Finds instances by provider ID, or else by name in the region's zones."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def _find_instance(self, node: Object) -> Any:
        """Returns the node's instance.

        Raises: NoSuchMachine, CloudError.
        """
        ref = instance_ref_of(node)
        if ref is not None:
            result = await self._api.get_or_none(
                self._api.compute.instances().get(project=ref.project, zone=ref.zone, instance=ref.name)
            )
            if result is None:
                raise NoSuchMachine(f"instance not found: {node['spec']['providerID']}")
            return result
        # A host name may be the instance's name with a domain.
        name = meta.name_of(node).partition(".")[0]
        instances = await self._api.aggregated_list(
            self._api.compute.instances(), "instances", filter=f'name = "{name}"'
        )
        for instance in instances:
            if name_from_url(instance["zone"]).startswith(f"{self._api.region}-"):
                return instance
        raise NoSuchMachine(f"instance not found: {name} in {self._api.region}")

    async def instance_metadata(self, node: Object) -> Machine:
        instance = await self._find_instance(node)
        ref, zone = instance_ref_of(node), name_from_url(instance["zone"])
        project = ref.project if ref else self._api.project
        return Machine(
            provider_id=f"gce://{project}/{zone}/{instance['name']}",
            addresses=tuple(_node_addresses(instance)),
            instance_type=name_from_url(instance.get("machineType", "")),
            zone=zone,
            region=zone.rpartition("-")[0],
        )

    async def exists(self, node: Object) -> bool:
        try:
            await self._find_instance(node)
        except NoSuchMachine:
            return False
        return True

    async def is_shut_down(self, node: Object) -> bool:
        try:
            instance = await self._find_instance(node)
        except NoSuchMachine:
            return False
        return instance.get("status") in _SHUT_DOWN_STATUSES


def _node_addresses(instance: Any) -> list[Address]:
    addresses: list[Address] = []
    for interface in instance.get("networkInterfaces") or ():
        addresses.append(Address("InternalIP", interface["networkIP"]))
        addresses += [
            Address("ExternalIP", access_config["natIP"])
            for access_config in interface.get("accessConfigs") or ()
            if access_config.get("natIP")
        ]
    return addresses


async def instances_of(api: Api, nodes: Sequence[Object]) -> list[Any]:
    """Returns the nodes' existing instances, with one list call per zone.

    Raises: CloudError.
    """
    refs = [ref for ref in map(instance_ref_of, nodes) if ref is not None and ref.project == api.project]
    names = {(ref.zone, ref.name) for ref in refs}
    zones = sorted({ref.zone for ref in refs})
    listings = await asyncio.gather(
        *(api.list_all_pages(api.compute.instances(), project=api.project, zone=zone) for zone in zones)
    )
    return [
        instance
        for zone, listing in zip(zones, listings, strict=True)
        for instance in listing
        if (zone, instance["name"]) in names
    ]
