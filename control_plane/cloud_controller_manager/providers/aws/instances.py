"""Maps Nodes to EC2 instances.

Source: github.com/kubernetes/cloud-provider-aws pkg/providers/v1 (instances.go, instances_v2.go).
"""

from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import Address, Machine, NoSuchMachine
from control_plane.cloud_controller_manager.providers.aws.api import Api, cluster_tag, instance_id

_LIVE_STATES = ("pending", "running", "shutting-down", "stopping", "stopped")


class AwsInstances:
    """Finds instances by provider ID, private DNS name or Name tag, in that order."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def _find_instance(self, node: Object) -> Any:
        """Returns the node's EC2 instance.

        Raises: NoSuchMachine, CloudError.
        """
        name = meta.name_of(node)
        ec2_id = instance_id(node)
        if ec2_id:
            matches = await self._api.describe_instances(InstanceIds=[ec2_id])
        else:
            matches = await self._find_instances_by_name(name)
        if not matches:
            raise NoSuchMachine(f"instance not found: {ec2_id or name}")
        return matches[0]

    async def _find_instances_by_name(self, name: str) -> list[Any]:
        state_filter = {"Name": "instance-state-name", "Values": list(_LIVE_STATES)}
        matches = await self._api.describe_instances(
            Filters=[{"Name": "private-dns-name", "Values": [name]}, state_filter]
        )
        if matches:
            return matches
        filters = [{"Name": "tag:Name", "Values": [name]}, state_filter]
        if self._api.config.cluster_id:
            filters.append({"Name": "tag-key", "Values": [cluster_tag(self._api.config.cluster_id)]})
        return await self._api.describe_instances(Filters=filters)

    async def instance_metadata(self, node: Object) -> Machine:
        instance = await self._find_instance(node)
        zone = instance["Placement"]["AvailabilityZone"]
        labels = {}
        zone_id = instance["Placement"].get("AvailabilityZoneId")
        if zone_id:
            labels["topology.k8s.aws/zone-id"] = zone_id
        return Machine(
            provider_id=f"aws:///{zone}/{instance['InstanceId']}",
            addresses=tuple(_instance_addresses(instance, meta.name_of(node))),
            instance_type=instance.get("InstanceType", ""),
            zone=zone,
            region=self._api.region,
            labels=labels,
        )

    async def exists(self, node: Object) -> bool:
        try:
            instance = await self._find_instance(node)
        except NoSuchMachine:
            return False
        return bool(instance["State"]["Name"] != "terminated")

    async def is_shut_down(self, node: Object) -> bool:
        try:
            instance = await self._find_instance(node)
        except NoSuchMachine:
            return False
        return bool(instance["State"]["Name"] == "stopped")


def _instance_addresses(instance: Any, name: str) -> list[Address]:
    private_ips = [
        entry["PrivateIpAddress"]
        for interface in sorted(
            instance.get("NetworkInterfaces") or (),
            key=lambda interface: interface.get("Attachment", {}).get("DeviceIndex", 0),
        )
        if interface.get("Status") == "in-use"
        for entry in interface.get("PrivateIpAddresses") or ()
    ]
    if not private_ips and instance.get("PrivateIpAddress"):
        private_ips = [instance["PrivateIpAddress"]]
    addresses = [Address("InternalIP", text) for text in private_ips]
    if instance.get("PublicIpAddress"):
        addresses.append(Address("ExternalIP", instance["PublicIpAddress"]))
    if instance.get("PrivateDnsName"):
        addresses.append(Address("InternalDNS", instance["PrivateDnsName"]))
        if instance["PrivateDnsName"] == name:
            addresses.append(Address("Hostname", name))
    if instance.get("PublicDnsName"):
        addresses.append(Address("ExternalDNS", instance["PublicDnsName"]))
    return addresses
