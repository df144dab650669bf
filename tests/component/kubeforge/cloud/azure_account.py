"""An Azure subscription behind Pulumi's provider protocol. Each resource becomes the real provider's request
to the controller tests' simulated Resource Manager, which uses Microsoft's models.

A new role takes a while to propagate, and deleting a resource group deletes everything in it.
"""

import base64
import contextlib
import enum
import itertools
import re
import threading
import types
import typing
import uuid
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from kubeforge.config import cloud
from tests.component.cloud_controller_manager.azure_world import (
    _MODELS,
    TOKEN,
    ApiRejection,
    SimulatedAzure,
    model_fields,
)

type Properties = dict[str, Any]
SUBSCRIPTION = "/subscriptions/00000000-0000-0000-0000-000000000001"
#: Kinds of resources, with the input that names them.
_NAMED = {
    "ApplicationSecurityGroup": "Microsoft.Network/applicationSecurityGroups applicationSecurityGroupName",
    "LoadBalancer": "Microsoft.Network/loadBalancers loadBalancerName",
    "NatGateway": "Microsoft.Network/natGateways natGatewayName",
    "NetworkInterface": "Microsoft.Network/networkInterfaces networkInterfaceName",
    "NetworkSecurityGroup": "Microsoft.Network/networkSecurityGroups networkSecurityGroupName",
    "PublicIPAddress": "Microsoft.Network/publicIPAddresses publicIpAddressName",
    "RouteTable": "Microsoft.Network/routeTables routeTableName",
    "VirtualMachine": "Microsoft.Compute/virtualMachines vmName",
    "VirtualNetwork": "Microsoft.Network/virtualNetworks virtualNetworkName",
}
_NAME = re.compile(r"[a-zA-Z0-9]([-\w.]{0,78}[a-zA-Z0-9_])?")
_GROUP = re.compile(r"[-\w.()]{0,89}[-\w()]")
_ARM = re.compile(r"Standard_[A-Z]\d+p\w*", re.IGNORECASE)
#: So many others are made before a new role is known everywhere.
_LATE = 3
#: AcrPull, and Container Registry Repository Reader.
_BUILT_IN_ROLES = ("/7f951dda-4ed3-4680-a7ca-43fe172d538d", "/b93aa761-3e63-49ed-ac28-beffa264f7ac")
#: The size of Debian's images in GiB.
_DEBIAN_DISK = 30
#: What makes a resource anew, besides names and place. Source: the provider's schema (willReplaceOnChanges).
_ANEW = {
    "VirtualMachine": {"osProfile", "zones", "priority", "evictionPolicy"},
    "PublicIPAddress": {"zones"},
    "NatGateway": {"zones"},
    "RoleAssignment": {"principalId", "roleDefinitionId", "principalType"},
}


class CloudRejection(Exception):
    """Azure rejected the request."""


@contextlib.contextmanager
def empty_subscription(directory: Path) -> Iterator[AzureAccount]:
    """A new subscription. Any malformed request fails the test, even if its error was ignored."""
    with SimulatedAzure(directory, "prod") as world:
        yield AzureAccount(world)
        assert world.problems == []


class AzureAccount:
    """The subscription of a `SimulatedAzure`. It keeps what that does not simulate in `other_resources`."""

    #: A list of identities comes back as a mapping.
    RESHAPED_INPUTS = frozenset(("identity",))

    def __init__(self, world: SimulatedAzure) -> None:
        self.world = world
        world.resources.clear()
        self.other_resources: dict[str, Properties] = {}
        self._outputs: dict[str, Properties] = {}
        self._addresses: dict[str, str] = {}
        self._interface_numbers = itertools.count(1)
        self._roles: dict[str, int] = {}
        self._lock = threading.Lock()
        self._created_count = 0
        #: Regions that reject this subscription, as they do new ones.
        self.closed_regions: set[str] = set()

    @property
    def remaining_resources(self) -> set[str]:
        return {*self.world.resources, *self.other_resources}

    def add_network(self) -> cloud.ExistingNetwork:
        """Adds a virtual network in another resource group, with a security group for its machines."""
        hub = f"{SUBSCRIPTION}/resourceGroups/hub/providers/Microsoft.Network"
        network, group = f"{hub}/virtualNetworks/shared", f"{hub}/applicationSecurityGroups/office"
        subnets = [{"name": name, "properties": {}} for name in ("nodes", "edge")]
        self.world.put(network, {"location": "westeurope", "properties": {"subnets": subnets}})
        self.world.put(group, {"location": "westeurope"})
        return cloud.ExistingNetwork(
            network=network, private=("nodes",), public=("edge",), security_groups=(group,)
        )

    def add_disk(self) -> set[str]:
        """Adds a disk as the CSI driver does, and returns the resources that remain if the disk is kept."""
        (group,) = [entry for entry in self.other_resources if entry.count("/") == 4]
        disk = f"{group}/providers/Microsoft.Compute/disks/pvc-1"
        self.world.put(disk, {"location": "westeurope"})
        return {group, disk.lower()}

    def _machine(self, name: str) -> str:
        return next(key for key in self.world.resources if key.endswith(f"/virtualmachines/{name}"))

    def _storage(self, machine: str) -> Properties:
        profile: Properties = self.world.resources[self._machine(machine)]["properties"]["storageProfile"]
        return profile

    def attach_disk(self, machine: str) -> None:
        """Attach a volume's disk, as the CSI driver does."""
        self._storage(machine)["dataDisks"] = [{"lun": 0, "name": "pvc-1", "createOption": "Attach"}]

    def attached_disks(self, machine: str) -> list[str]:
        return [disk["name"] for disk in self._storage(machine).get("dataDisks", ())]

    def boot_script(self, machine: str) -> str:
        profile = self.world.resources[self._machine(machine)]["properties"]["osProfile"]
        return base64.b64decode(profile.get("customData", "")).decode()

    def delete_machine(self, machine: str) -> None:
        del self.world.resources[self._machine(machine)]

    def stop(self, machine: str) -> None:
        self.world.stop(self._machine(machine))

    def is_running(self, machine: str) -> bool:
        return self._power(self.world.resources[self._machine(machine)]) == "PowerState/running"

    def _power(self, machine: Properties) -> str:
        view = machine["properties"].get("instanceView") or {"statuses": [{"code": "PowerState/running"}]}
        return str(view["statuses"][0]["code"])

    # -- what the engine asks

    def check(self, kind: str, name: str, inputs: Properties) -> Properties:
        return inputs

    def replaces(self, kind: str, changed: Collection[str]) -> Collection[str]:
        type_name = kind.rpartition(":")[2]
        immutable = _ANEW.get(type_name, set())
        return {key for key in changed if key in immutable or key == "location" or key.endswith("Name")}

    def create(self, kind: str, name: str, inputs: Properties) -> tuple[str, Properties]:
        type_name, requested = kind.rpartition(":")[2], dict(inputs)
        with self._lock:
            self._created_count += 1
            if make := getattr(self, f"_make_{type_name}", None):
                identity, outputs = make(requested)
                if identity in self.other_resources:
                    raise CloudRejection(f"cannot create already existing resource '{identity}'")
                self.other_resources[identity] = {**inputs, **outputs}
                return identity, outputs
        identity = self._identity(type_name, requested)
        if identity.lower() in self.world.resources:
            raise CloudRejection(f"cannot create already existing resource '{identity}'")
        self._outputs[identity] = self._put(type_name, identity, requested)
        return identity, self._outputs[identity]

    def read(self, kind: str, identity: str, last_outputs: Properties) -> Properties | None:
        if identity in self.other_resources:
            return self.other_resources[identity]
        if hasattr(self, f"_make_{kind.rpartition(':')[2]}"):
            return None
        try:
            self.world.request("GET", identity)
        except ApiRejection, IndexError:
            return None
        return last_outputs | self._outputs[identity]

    def imported(self, kind: str, identity: str, inputs: Properties) -> Properties:
        """The inputs after a refresh, which include every disk that is attached to a machine."""
        if not kind.endswith(":VirtualMachine"):
            return inputs
        disks = self._storage(identity.rpartition("/")[2]).get("dataDisks")
        if not disks:
            return inputs
        return {**inputs, "storageProfile": {**inputs["storageProfile"], "dataDisks": disks}}

    def update(self, kind: str, identity: str, old: Properties, new: Properties) -> Properties:
        if identity in self.other_resources:
            self.other_resources[identity].pop("tags", None)
            self.other_resources[identity] |= new
            return {}
        type_name, requested = kind.rpartition(":")[2], dict(new)
        self._identity(type_name, requested)
        self._outputs[identity] = self._put(type_name, identity, requested)
        return self._outputs[identity]

    def delete(self, kind: str, identity: str, last_outputs: Properties) -> None:
        if kind.endswith(":ResourceGroup"):
            prefix = f"{identity}/".lower()
            for key in [resource for resource in self.world.resources if resource.startswith(prefix)]:
                del self.world.resources[key]
        if self.other_resources.pop(identity, None) is None:
            self.world.request("DELETE", identity)

    def invoke(self, token: str, arguments: Properties) -> Properties:
        if token.endswith(":getClientConfig"):
            return {"subscriptionId": SUBSCRIPTION.rpartition("/")[2]}
        if token.endswith(":getClientToken"):
            return {"token": TOKEN}
        assert (token, arguments["expand"]) == ("azure-native:compute:getVirtualMachine", "instanceView")
        group = f"{SUBSCRIPTION}/resourceGroups/{arguments['resourceGroupName']}"
        path = f"{group}/providers/Microsoft.Compute/virtualMachines/{arguments['vmName']}"
        machine = self.world.request("GET", path)
        return {"id": path, "instanceView": {"statuses": [{"code": self._power(machine)}]}}

    # -- the resource manager's

    def _identity(self, type_name: str, requested: Properties) -> str:
        """Builds the resource ID, removing the names from the inputs."""
        group = f"{SUBSCRIPTION}/resourceGroups/{requested.pop('resourceGroupName')}"
        if group not in self.other_resources:
            raise CloudRejection(f'Code="ResourceGroupNotFound" {group}')
        if type_name == "SecurityRule":
            owner = f"Microsoft.Network/networkSecurityGroups/{requested.pop('networkSecurityGroupName')}"
            return f"{group}/providers/{owner}/securityRules/{requested.pop('securityRuleName')}"
        collection, _, field = _NAMED[type_name].partition(" ")
        name = requested.pop(field)
        if not _NAME.fullmatch(name) or (type_name == "VirtualMachine" and len(name) > 64):
            raise CloudRejection(f'Code="InvalidResourceName" {name}')
        return f"{group}/providers/{collection}/{name}"

    def _put(self, type_name: str, identity: str, requested: Properties) -> Properties:
        module, model = _MODELS[identity.lower().split("/")[-2]]
        if isinstance(identities := (requested.get("identity") or {}).get("userAssignedIdentities"), list):
            requested["identity"] = {
                **requested["identity"],
                "userAssignedIdentities": {entry: {} for entry in identities},
            }
        body = _to_wire_format(module, getattr(module, model), requested)
        for reference in _referenced_ids(body):
            if reference not in self.other_resources and not reference.lower().startswith(identity.lower()):
                self.world.request("GET", reference)
        if type_name == "VirtualMachine":
            _check_machine(requested)
        if len(requested.get("description", "")) > 140:
            raise CloudRejection(f'Code="SecurityRuleInvalidDescription" {requested["description"]}')
        current = self.world.resources.get(identity.lower(), {})
        for children in ("securityRules", "routes"):
            # The provider keeps the children that are resources of their own.
            if existing := current.get("properties", {}).get(children):
                body.setdefault("properties", {}).setdefault(children, existing)
        created = self.world.request("PUT", identity, body, etag=current.get("etag"))
        outputs: Properties = {"name": identity.rpartition("/")[2]}
        if type_name == "PublicIPAddress":
            outputs["ipAddress"] = created["properties"]["ipAddress"]
        elif type_name == "NetworkInterface":
            number = next(self._interface_numbers)
            address = f"10.80.{number // 250}.{number % 250 + 4}"
            address = self._addresses.setdefault(identity, address)
            outputs["ipConfigurations"] = [{**requested["ipConfigurations"][0], "privateIPAddress": address}]
        elif type_name == "VirtualMachine":
            outputs["vmId"] = self._outputs[identity]["vmId"] if current else str(uuid.uuid4())
            if "identity" in requested:
                outputs["identity"] = requested["identity"]
        return outputs

    # -- all else

    def _make_ResourceGroup(self, requested: Properties) -> tuple[str, Properties]:
        if not _GROUP.fullmatch(requested["resourceGroupName"]):
            raise CloudRejection('Code="InvalidResourceGroup"')
        if requested["location"] in self.closed_regions:
            raise CloudRejection(
                'Code="RequestDisallowedByAzure" The selected region is currently not accepting new customers'
            )
        name = requested["resourceGroupName"]
        return f"{SUBSCRIPTION}/resourceGroups/{name}", {"name": name}

    def _make_UserAssignedIdentity(self, requested: Properties) -> tuple[str, Properties]:
        group = f"{SUBSCRIPTION}/resourceGroups/{requested['resourceGroupName']}"
        name = requested["resourceName"]
        outputs = {
            "principalId": f"p{self._created_count}",
            "clientId": f"c{self._created_count}",
            "tenantId": "t",
        }
        identity = f"{group}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/{name}"
        return identity, {"name": name, **outputs}

    def _make_RecordSet(self, requested: Properties) -> tuple[str, Properties]:
        zone = (
            f"{SUBSCRIPTION}/resourceGroups/{requested['resourceGroupName']}"
            "/providers/Microsoft.Network/dnsZones"
        )
        assert all(entry["ipv4Address"] for entry in requested["aRecords"])
        name = requested["relativeRecordSetName"]
        return f"{zone}/{requested['zoneName']}/{requested['recordType']}/{name}", {"name": name}

    def _make_RoleDefinition(self, requested: Properties) -> tuple[str, Properties]:
        collection = f"{requested['scope']}/providers/Microsoft.Authorization/roleDefinitions"
        identity = f"{collection}/{requested['roleDefinitionId']}"
        self._roles[identity] = self._created_count
        return identity, {"name": requested["roleDefinitionId"]}

    def _make_RoleAssignment(self, requested: Properties) -> tuple[str, Properties]:
        role = requested["roleDefinitionId"]
        is_known = role in self.other_resources and self._created_count >= self._roles[role] + _LATE
        if not is_known and not role.endswith(_BUILT_IN_ROLES):
            raise CloudRejection(
                f'Code="RoleDefinitionDoesNotExist" The role definition {role} does not exist.'
            )
        name = requested["roleAssignmentName"]
        return f"{requested['scope']}/providers/Microsoft.Authorization/roleAssignments/{name}", {
            "name": name
        }


def _to_wire_format(module: Any, expected: Any, value: Any) -> Any:
    """Converts to wire format. Pulumi flattens the `properties` level that most Azure models have."""
    origin, arguments = typing.get_origin(expected), typing.get_args(expected)
    if origin in (typing.Union, types.UnionType):
        return _to_wire_format(
            module, next(argument for argument in arguments if argument is not type(None)), value
        )
    if origin is list:
        return [_to_wire_format(module, arguments[0], item) for item in value]
    is_scalar = not isinstance(expected, type) or issubclass(expected, enum.Enum | str | int)
    if is_scalar or not isinstance(value, dict) or not hasattr(expected, "_deserialize"):
        return value
    fields = {name.lower(): (name, hint) for name, (_, hint) in model_fields(module, expected).items()}
    result: Properties = {}
    nested: Properties = {}
    for key, item in value.items():
        if key.lower() in fields:
            name, hint = fields[key.lower()]
            result[name] = _to_wire_format(module, hint, item)
        else:
            nested[key] = item
    if nested and "properties" not in fields:
        raise CloudRejection(f"{expected.__name__} has no {', '.join(nested)}")
    return (
        {**result, "properties": _to_wire_format(module, fields["properties"][1], nested)}
        if nested
        else result
    )


def _referenced_ids(value: Any) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _referenced_ids(item)
    elif isinstance(value, dict):
        for key, item in value.items():
            if key == "id" and isinstance(item, str):
                yield item
            else:
                yield from _referenced_ids(item)


def _check_machine(requested: Properties) -> None:
    """VM sizes with a p have Arm CPUs, whose first generation has no boot verification."""
    size, image = requested["hardwareProfile"]["vmSize"], requested["storageProfile"]["imageReference"]
    arm = _ARM.fullmatch(size) is not None
    if "sku" in image and arm is not ("arm64" in image["sku"]):
        raise CloudRejection(f'Code="BadRequest" {size} cannot boot {image["sku"]}: another architecture')
    disk = requested["storageProfile"]["osDisk"].get("diskSizeGB", _DEBIAN_DISK)
    if image.get("publisher") == "Debian" and disk < _DEBIAN_DISK:
        raise CloudRejection(
            f'Code="OperationNotAllowed" The specified disk size {disk} GB is smaller than the size of the '
            f"corresponding disk in the VM image: {_DEBIAN_DISK} GB. This is not allowed."
        )
    if arm and size.endswith("_v5") and "securityProfile" in requested:
        raise CloudRejection(f'Code="BadRequest" TrustedLaunch is not supported for {size}')
