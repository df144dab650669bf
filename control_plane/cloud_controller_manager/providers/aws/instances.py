"""Maps Nodes to EC2 instances.

Source: github.com/kubernetes/cloud-provider-aws pkg/providers/v1 (instances.go, instances_v2.go).
"""

from __future__ import annotations

from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import Address, Machine, NoSuchMachine
from control_plane.cloud_controller_manager.providers.aws.api import Api, cluster_tag, instance_id

_ALIVE = ("pending", "running", "shutting-down", "stopping", "stopped")


class AwsInstances:
    """Finds instances by provider ID, private DNS name or Name tag, in that order."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def _find(self, node: Object) -> Any:
        """Returns the node's EC2 instance.

        Raises: NoSuchMachine, CloudError.
        """
        name = meta.name_of(node)
        known = instance_id(node)
        if known:
            found = await self._api.instances(InstanceIds=[known])
        else:
            found = await self._by_name(name)
        if not found:
            raise NoSuchMachine(f"instance not found: {known or name}")
        return found[0]

    async def _by_name(self, name: str) -> list[Any]:
        alive = {"Name": "instance-state-name", "Values": list(_ALIVE)}
        found = await self._api.instances(Filters=[{"Name": "private-dns-name", "Values": [name]}, alive])
        if found:
            return found
        filters = [{"Name": "tag:Name", "Values": [name]}, alive]
        if self._api.config.cluster_id:
            filters.append({"Name": "tag-key", "Values": [cluster_tag(self._api.config.cluster_id)]})
        return await self._api.instances(Filters=filters)

    async def machine(self, node: Object) -> Machine:
        instance = await self._find(node)
        zone = instance["Placement"]["AvailabilityZone"]
        labels = {}
        zone_id = instance["Placement"].get("AvailabilityZoneId")
        if zone_id:
            labels["topology.k8s.aws/zone-id"] = zone_id
        return Machine(
            provider_id=f"aws:///{zone}/{instance['InstanceId']}",
            addresses=tuple(_addresses(instance, meta.name_of(node))),
            instance_type=instance.get("InstanceType", ""),
            zone=zone,
            region=self._api.region,
            labels=labels,
        )

    async def exists(self, node: Object) -> bool:
        try:
            instance = await self._find(node)
        except NoSuchMachine:
            return False
        return bool(instance["State"]["Name"] != "terminated")

    async def is_shut_down(self, node: Object) -> bool:
        try:
            instance = await self._find(node)
        except NoSuchMachine:
            return False
        return bool(instance["State"]["Name"] == "stopped")


def _addresses(instance: Any, name: str) -> list[Address]:
    private = [
        entry["PrivateIpAddress"]
        for interface in sorted(
            instance.get("NetworkInterfaces") or (),
            key=lambda one: one.get("Attachment", {}).get("DeviceIndex", 0),
        )
        if interface.get("Status") == "in-use"
        for entry in interface.get("PrivateIpAddresses") or ()
    ]
    if not private and instance.get("PrivateIpAddress"):
        private = [instance["PrivateIpAddress"]]
    found = [Address("InternalIP", text) for text in private]
    if instance.get("PublicIpAddress"):
        found.append(Address("ExternalIP", instance["PublicIpAddress"]))
    if instance.get("PrivateDnsName"):
        found.append(Address("InternalDNS", instance["PrivateDnsName"]))
        if instance["PrivateDnsName"] == name:
            found.append(Address("Hostname", name))
    if instance.get("PublicDnsName"):
        found.append(Address("ExternalDNS", instance["PublicDnsName"]))
    return found
