"""Maps Nodes to Azure virtual machines.

Source: github.com/kubernetes-sigs/cloud-provider-azure pkg/provider (azure_standard.go, azure_vmss.go,
azure_instances_v2.go).
"""

import re
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.cloud_controller_manager.interface import Address, CloudError, Machine, NoSuchMachine
from control_plane.cloud_controller_manager.providers.azure.api import (
    COMPUTE_API_VERSION,
    SCALE_SET_NETWORK_API_VERSION,
    Api,
)

_PROVIDER_ID = re.compile(
    r"^azure://(/subscriptions/[^/]+/resourceGroups/[^/]+/providers/Microsoft\.Compute/"
    r"(?:virtualMachines/[^/]+|virtualMachineScaleSets/[^/]+/virtualMachines/[^/]+))$",
    re.IGNORECASE,
)
_SHUT_DOWN = frozenset(("PowerState/stopped", "PowerState/deallocated", "PowerState/deallocating"))


def vm_resource_id(node: Object) -> str:
    """Returns the VM's resource ID from the provider ID, or an empty string."""
    match = _PROVIDER_ID.match(str((node.get("spec") or {}).get("providerID") or ""))
    return match[1] if match else ""


def lowercase_resource_group(identity: str) -> str:
    """Lower-cases the resource group, as upstream's provider IDs do. Azure returns it in any case."""
    return re.sub(
        r"(?<=/resourcegroups/)[^/]+", lambda match: match[0].lower(), identity, flags=re.IGNORECASE
    )


class AzureInstances:
    """Finds standalone and scale set VMs by provider ID, or else by name."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def _find_vm(self, node: Object) -> Any:
        """Returns the node's VM with its instance view.

        Raises: NoSuchMachine, CloudError.
        """
        identity, name = vm_resource_id(node), meta.name_of(node)
        if identity:
            vm = await self._api.get(identity, COMPUTE_API_VERSION, expand="instanceView")
        else:
            vm_id = (
                f"{self._api.config.resource_group_id()}/providers/Microsoft.Compute/virtualMachines/{name}"
            )
            vm = await self._api.get(vm_id, COMPUTE_API_VERSION, expand="instanceView")
            if vm is None and self._api.config.vmType.lower() == "vmss":
                vm = await self._find_vm_in_scale_sets(name)
        if vm is None or vm["properties"].get("provisioningState") == "Deleting":
            raise NoSuchMachine(f"instance not found: {identity or name}")
        return vm

    async def _find_vm_in_scale_sets(self, name: str) -> Any | None:
        list_path = (
            f"{self._api.config.resource_group_id()}/providers/Microsoft.Compute/virtualMachineScaleSets"
        )
        for scale_set in await self._api.list_all(list_path, COMPUTE_API_VERSION):
            members = f"{scale_set['id']}/virtualMachines"
            for machine in await self._api.list_all(members, COMPUTE_API_VERSION, expand="instanceView"):
                profile = machine["properties"].get("osProfile") or {}
                if profile.get("computerName", "").lower() == name.lower():
                    return machine
        return None

    async def instance_metadata(self, node: Object) -> Machine:
        vm = await self._find_vm(node)
        properties, location = vm["properties"], vm["location"].lower()
        zones = vm.get("zones") or ()
        domain = (properties.get("instanceView") or {}).get("platformFaultDomain")
        # Where there are no zones, upstream's zone is the fault domain.
        zone = f"{location}-{zones[0]}" if zones else str(domain if domain is not None else "")
        size = (properties.get("hardwareProfile") or {}).get("vmSize") or (vm.get("sku") or {}).get("name")
        return Machine(
            provider_id=f"azure://{lowercase_resource_group(vm['id'])}",
            addresses=tuple(await self._vm_addresses(vm, meta.name_of(node))),
            instance_type=size or "",
            zone=zone,
            region=location,
        )

    async def _vm_addresses(self, machine: Any, name: str) -> list[Address]:
        """Returns the addresses of the primary network interface.

        Raises: CloudError.
        """
        interfaces = machine["properties"]["networkProfile"]["networkInterfaces"]
        primary_interface = next(
            (interface for interface in interfaces if (interface.get("properties") or {}).get("primary")),
            interfaces[0] if len(interfaces) == 1 else None,
        )
        if primary_interface is None:
            raise CloudError(f"failed to find a primary nic for the vm. vmname={machine['name']!r}")
        if "/virtualmachinescalesets/" in primary_interface["id"].lower():
            interface = await self._api.get(primary_interface["id"], SCALE_SET_NETWORK_API_VERSION)
        else:
            interface = await self._api.get(primary_interface["id"])
        if interface is None:
            raise CloudError(f"network interface {primary_interface['id']} no longer exists")
        addresses = [Address("Hostname", name)]
        for entry in interface["properties"].get("ipConfigurations") or ():
            settings = entry["properties"]
            if settings.get("privateIPAddress"):
                addresses.append(Address("InternalIP", settings["privateIPAddress"]))
            if settings.get("publicIPAddress"):
                public_ip_id = settings["publicIPAddress"]["id"]
                scale_set = "/virtualmachinescalesets/" in public_ip_id.lower()
                address = await (
                    self._api.get(public_ip_id, SCALE_SET_NETWORK_API_VERSION)
                    if scale_set
                    else self._api.get(public_ip_id)
                )
                text = ((address or {}).get("properties") or {}).get("ipAddress")
                if text:
                    addresses.append(Address("ExternalIP", text))
        return addresses

    async def exists(self, node: Object) -> bool:
        try:
            await self._find_vm(node)
        except NoSuchMachine:
            return False
        return True

    async def is_shut_down(self, node: Object) -> bool:
        try:
            machine = await self._find_vm(node)
        except NoSuchMachine:
            return False
        instance_view = machine["properties"].get("instanceView") or {}
        return any(status.get("code") in _SHUT_DOWN for status in instance_view.get("statuses") or ())
