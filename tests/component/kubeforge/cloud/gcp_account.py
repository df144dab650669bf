"""A Google Cloud project behind Pulumi's provider protocol. Each resource becomes the real provider's request
to the controller tests' simulated Compute Engine or to a small IAM.

As in a new project, services are off until they are enabled, and a deleted role keeps its ID. Every input of
a resource is translated, and an unknown input is an error.
"""

import contextlib
import re
import threading
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any

from kubeforge.config import cloud
from tests.component.cloud_controller_manager.gcp_world import PROJECT, SimulatedGcp
from tests.component.cloud_controller_manager.google_description import DiscoveryDocument

type Properties = dict[str, Any]
_IAM, _DNS = DiscoveryDocument("iam.v1"), DiscoveryDocument("dns.v1")
_ACCOUNT = re.compile(r"[a-z]([-a-z0-9]{4,28}[a-z0-9])")
_ROLE = re.compile(r"[a-zA-Z0-9_.]{3,64}")
_LABEL = re.compile(r"[a-z][-_a-z0-9]{0,62}=[-_a-z0-9]{0,63}")
#: Series of machines by the disks that they take: only Hyperdisk, and none of it.
#: Source: cloud.google.com/compute/docs/disks/hyperdisks#machine-type-support.
_ONLY_HYPERDISK = ("c4", "c4a", "c4d", "m4", "n4", "n4a", "n4d", "x4")
_NO_HYPERDISK = ("e2", "f1", "g1", "n1", "n2d", "t2a", "t2d")
#: What changes in place; all other inputs make the resource anew.
_IN_PLACE = {
    "Firewall": {"description", "allows", "sourceRanges", "sourceTags", "targetTags", "destinationRanges"},
    "IAMCustomRole": {"title", "permissions", "description"},
    "Instance": {"machineType", "desiredStatus", "labels", "metadata", "tags", "allowStoppingForUpdate"}
    | {"attachedDisks", "bootDisk"},
    "InstanceGroup": {"instances"},
    "RegionBackendService": {"backends", "healthChecks", "connectionDrainingTimeoutSec"},
    "RegionHealthCheck": {"checkIntervalSec", "timeoutSec", "httpsHealthCheck"},
    "Address": {"labels"},
    "ForwardingRule": {"labels"},
    "RouterNat": {"natIps", "minPortsPerVm", "maxPortsPerVm", "logConfig", "subnetworks"},
    "Service": {"disableOnDestroy"},
}


class CloudRejection(Exception):
    """Google Cloud rejected the request."""


@contextlib.contextmanager
def empty_project(directory: Path) -> Iterator[GcpAccount]:
    """A new project. Any malformed request fails the test, even if its error was ignored."""
    with SimulatedGcp(directory, "prod") as world:
        yield GcpAccount(world)
        assert world.problems == []


class GcpAccount:
    """The project of a `SimulatedGcp`, with its enabled `services` and its `deleted_roles`."""

    #: Interfaces come back with their addresses, also after an update.
    RESHAPED_INPUTS = frozenset(("networkInterfaces",))

    def __init__(self, world: SimulatedGcp) -> None:
        self.world = world
        world.resources.clear()
        self.services: set[str] = set()
        self.other_resources: dict[str, Properties] = {}
        self.deleted_roles: set[str] = set()
        self._lock = threading.Lock()
        self._count = 0
        self._attached: dict[str, list[Properties]] = {}

    @property
    def remaining_resources(self) -> set[str]:
        """All remaining resources that cost money or block a name."""
        return {*self.world.resources, *self.other_resources}

    def add_network(self) -> cloud.ExistingNetwork:
        """A Shared VPC of another project."""
        network = "projects/host-1/global/networks/shared"
        self.world.put(network, {"name": "shared"})
        subnetwork = {"name": "nodes", "network": network}
        self.world.put("projects/host-1/regions/europe-west3/subnetworks/nodes", subnetwork)
        return cloud.ExistingNetwork(network=network, private=("nodes",), security_groups=("office",))

    def add_disk(self) -> set[str]:
        """Adds a disk as the CSI driver does, and returns the resources that remain if the disk is kept."""
        disk = f"projects/{PROJECT}/zones/europe-west3-a/disks/pvc-1"
        self.world.put(disk, {"name": "pvc-1"})
        return {disk}

    def attach_disk(self, machine: str) -> None:
        """Attach a volume's disk, as the CSI driver does."""
        self._attached[self._machine(machine)["name"]] = [{"source": "pvc-1", "deviceName": "pvc-1"}]

    def attached_disks(self, machine: str) -> list[str]:
        return [entry["source"] for entry in self._attached.get(f"prod-{machine}", ())]

    def boot_script(self, machine: str) -> str:
        items = self._machine(machine)["metadata"]["items"]
        return next((entry["value"] for entry in items if entry["key"] == "startup-script"), "")

    def delete_machine(self, machine: str) -> None:
        self.world.delete_instance(f"prod-{machine}")

    def _machine(self, name: str) -> Properties:
        return next(
            entry for entry in self.world.resources_of("instances") if entry["name"] == f"prod-{name}"
        )

    def stop(self, machine: str) -> None:
        self._machine(machine)["status"] = "TERMINATED"

    def is_running(self, machine: str) -> bool:
        return bool(self._machine(machine)["status"] == "RUNNING")

    # -- what the engine asks

    def check(self, kind: str, name: str, inputs: Properties) -> Properties:
        return inputs

    def replaces(self, kind: str, changed: Collection[str]) -> Collection[str]:
        return set(changed) - _IN_PLACE.get(kind.rpartition(":")[2], set())

    def create(self, kind: str, name: str, inputs: Properties) -> tuple[str, Properties]:
        type_name = kind.rpartition(":")[2]
        if kind.startswith("gcp:compute/"):
            return self._compute(type_name, inputs)
        with self._lock:
            self._count += 1
            make: Callable[[Properties], tuple[str, Properties]] = getattr(self, f"_make_{type_name}")
            identity, outputs = make(inputs)
            # A member is added to a role's others: once more changes nothing.
            if identity in self.other_resources and type_name not in ("IAMMember", "RepositoryIamMember"):
                raise CloudRejection(f"Error 409: {identity} already exists")
            if type_name != "Service":
                self.other_resources[identity] = {**inputs, **outputs}
            return identity, outputs

    def read(self, kind: str, identity: str, last_outputs: Properties) -> Properties | None:
        if not kind.startswith("gcp:compute/"):
            if kind.endswith(":Service"):
                return last_outputs if identity.partition("/")[2] in self.services else None
            return self.other_resources.get(identity)
        existing = self.world.resources.get(identity.partition("#")[0])
        if existing is None:
            return None
        if kind.endswith(":Instance"):
            return {**last_outputs, **_instance_outputs(existing), "desiredStatus": existing["status"]}
        return {**last_outputs, **_resource_outputs(existing)}

    def imported(self, kind: str, identity: str, inputs: Properties) -> Properties:
        """The inputs after a refresh, which include every disk that is attached to an instance."""
        disks = self._attached.get(identity.rpartition("/")[2]) if kind.endswith(":Instance") else None
        return {**inputs, "attachedDisks": disks} if disks else inputs

    def update(self, kind: str, identity: str, old: Properties, new: Properties) -> Properties:
        type_name = kind.rpartition(":")[2]
        if not kind.startswith("gcp:compute/"):
            if type_name != "Service":
                self.other_resources[identity] |= new
            return {}
        path, _, part = identity.partition("#")
        existing = self.world.resources[path]
        if part:
            existing["nats"] = [entry for entry in existing["nats"] if entry["name"] != part]
            self._compute(type_name, new)
            return {}
        body = _BODIES[type_name][1](dict(new))
        changes = {key: value for key, value in body.items() if key not in _MADE}
        if type_name == "Instance":
            changes["status"] = new["desiredStatus"]
            # The provider detaches every disk that the inputs do not list.
            self._attached[new["name"]] = new.get("attachedDisks", [])
            changes["disks"] = body["disks"]
            disks = [disk["disks"][0]["initializeParams"] | {"labels": None} for disk in (existing, body)]
            assert disks[0] == disks[1], "only the labels of a boot disk change in place"
        elif type_name == "InstanceGroup":
            changes["members"] = new["instances"]
        self.world.put(path, {**existing, **changes})
        return _resource_outputs(self.world.resources[path])

    def delete(self, kind: str, identity: str, last_outputs: Properties) -> None:
        if kind.endswith(":Service"):
            assert last_outputs["disableOnDestroy"] is False, "others in the project use it"
        elif not kind.startswith("gcp:compute/"):
            self.other_resources.pop(identity, None)
            if kind.endswith(":IAMCustomRole"):
                self.deleted_roles.add(identity)
        elif "#" in identity:
            path, _, name = identity.partition("#")
            router = self.world.resources[path]
            router["nats"] = [entry for entry in router["nats"] if entry["name"] != name]
        elif identity in self.world.resources:
            self.world.request("DELETE", identity)

    def invoke(self, token: str, arguments: Properties) -> Properties:
        self._require_service("compute")
        assert (token, arguments["project"]) == ("gcp:compute/getImage:getImage", "debian-cloud")
        return {"selfLink": f"projects/debian-cloud/global/images/{arguments['family']}-v20261201"}

    def _check_address(self, rule: Properties) -> None:
        addresses = [
            entry for entry in self.world.resources_of("addresses") if entry["selfLink"] == rule["IPAddress"]
        ]
        if [entry["addressType"] for entry in addresses] != [rule["loadBalancingScheme"]]:
            raise CloudRejection(f"Error 400: {rule['IPAddress']} does not fit {rule['loadBalancingScheme']}")

    # -- services and rights

    def _require_service(self, service: str) -> None:
        if f"{service}.googleapis.com" not in self.services:
            raise CloudRejection(
                f"googleapi: Error 403: {service} API has not been used in project {PROJECT} before or it is "
                "disabled, accessNotConfigured"
            )

    def _make_RecordSet(self, inputs: Properties) -> tuple[str, Properties]:
        self._require_service("dns")
        _DNS.check(
            {"$ref": "ResourceRecordSet"},
            {key: inputs[key] for key in ("name", "type", "ttl", "rrdatas")},
            "record",
        )
        if not inputs["name"].endswith("."):
            raise CloudRejection(
                f"Error 400: Invalid value for 'entity.change.additions[0].name': '{inputs['name']}'"
            )
        return f"projects/{PROJECT}/managedZones/{inputs['managedZone']}/rrsets/{inputs['name']}/A", {}

    def _make_Service(self, inputs: Properties) -> tuple[str, Properties]:
        # The real provider looks at the project after each.
        self.services |= {inputs["service"]} & {"cloudresourcemanager.googleapis.com"}
        self._require_service("cloudresourcemanager")
        self.services.add(inputs["service"])
        return f"{PROJECT}/{inputs['service']}", {"project": PROJECT}

    def _make_Account(self, inputs: Properties) -> tuple[str, Properties]:
        self._require_service("iam")
        if not _ACCOUNT.fullmatch(inputs["accountId"]):
            raise CloudRejection(f"Error 400: accountId {inputs['accountId']}")
        email = f"{inputs['accountId']}@{PROJECT}.iam.gserviceaccount.com"
        name = f"projects/{PROJECT}/serviceAccounts/{email}"
        number = f"1{self._count:020}"
        return name, {"email": email, "name": name, "uniqueId": number, "project": PROJECT}

    def _make_IAMCustomRole(self, inputs: Properties) -> tuple[str, Properties]:
        self._require_service("iam")
        role, project = inputs["roleId"], inputs.get("project", PROJECT)
        name = f"projects/{project}/roles/{role}"
        requested = {"title": inputs["title"], "includedPermissions": inputs["permissions"], "stage": "GA"}
        _IAM.check({"$ref": "CreateRoleRequest"}, {"roleId": role, "role": requested}, "role")
        if not _ROLE.fullmatch(role):
            raise CloudRejection(f"Error 400: The role_id ({role}) is not valid, badRequest")
        if name in self.deleted_roles:
            raise CloudRejection(
                f"Error 400: You can't create a role with role_id ({role}) where there is an existing role "
                "with that role_id in a deleted state., failedPrecondition"
            )
        return name, {"name": name}

    def _make_IAMMember(self, inputs: Properties) -> tuple[str, Properties]:
        self._require_service("cloudresourcemanager")
        email, role = inputs["member"].removeprefix("serviceAccount:"), inputs["role"]
        if f"projects/{PROJECT}/serviceAccounts/{email}" not in self.other_resources:
            raise CloudRejection(f"Error 400: Service account {email} does not exist., badRequest")
        if role.startswith("projects/") and role not in self.other_resources:
            raise CloudRejection(f"Error 400: Role {role} does not exist., badRequest")
        scope = inputs.get("serviceAccountId") or inputs["project"]
        if role.startswith("projects/") and not role.startswith(f"projects/{scope}/"):
            raise CloudRejection(f"Error 400: Role {role} is not supported for this resource., badRequest")
        return f"{scope}/{role}/{inputs['member']}", {}

    def _make_RepositoryIamMember(self, inputs: Properties) -> tuple[str, Properties]:
        email = inputs["member"].removeprefix("serviceAccount:")
        if f"projects/{PROJECT}/serviceAccounts/{email}" not in self.other_resources:
            raise CloudRejection(f"Error 400: Service account {email} does not exist., badRequest")
        path = "projects/{project}/locations/{location}/repositories/{repository}/{role}/{member}"
        return path.format_map(inputs), {}

    # -- Compute Engine

    def _compute(self, type_name: str, inputs: Properties) -> tuple[str, Properties]:
        self._require_service("compute")
        path_template, translate = _BODIES[type_name]
        requested = dict(inputs)
        collection_path = path_template.format(
            region=requested.pop("region", ""), zone=requested.pop("zone", "")
        )
        project = requested.pop("project", PROJECT)
        collection = f"projects/{project}/{collection_path}"
        for key, value in requested.get("labels", {}).items():
            if not _LABEL.fullmatch(f"{key}={value}"):
                raise CloudRejection(f"Error 400: Invalid value for field 'resource.labels': '{key}={value}'")
        if type_name == "RouterNat":
            path = f"{collection}/{requested.pop('router')}"
            nats = [*self.world.resources[path].get("nats", ()), translate(requested)]
            self.world.request("PATCH", path, {"nats": nats})
            identity = f"{path}#{inputs['name']}"
        else:
            members = requested.pop("instances", None)
            body = translate(requested)
            if type_name == "Instance":
                _check_disks(body)
                _check_maintenance(body)
            elif type_name == "ForwardingRule":
                self._check_address(body)
            self.world.request("POST", collection, body)
            identity = f"{collection}/{inputs['name']}"
            if members is not None:
                self.world.resources[identity]["members"] = members
        assert not requested, f"nobody translates {sorted(requested)} of {type_name}"
        existing = self.world.resources[identity.partition("#")[0]]
        extra = _instance_outputs(existing) if type_name == "Instance" else _resource_outputs(existing)
        return identity, {**extra, "project": project, "name": inputs["name"]}


def _resource_outputs(existing: Properties) -> Properties:
    outputs = {"selfLink": existing["selfLink"]}
    return {**outputs, "address": existing["address"]} if "address" in existing else outputs


def _instance_outputs(existing: Properties) -> Properties:
    interfaces = [
        {
            "subnetwork": entry["subnetwork"],
            "networkIp": entry["networkIP"],
            "accessConfigs": [{"natIp": access["natIP"]} for access in entry.get("accessConfigs", ())],
        }
        for entry in existing["networkInterfaces"]
    ]
    return {**_resource_outputs(existing), "instanceId": existing["id"], "networkInterfaces": interfaces}


def _check_disks(instance: Properties) -> None:
    size = instance["machineType"].rpartition("/")[2]
    series = size.partition("-")[0]
    for disk in instance["disks"]:
        kind = disk["initializeParams"]["diskType"].rpartition("/")[2]
        hyperdisk = kind.startswith("hyperdisk")
        if series in (_NO_HYPERDISK if hyperdisk else _ONLY_HYPERDISK):
            raise CloudRejection(f"Error 400: {kind} disk type cannot be used by {size} machine type.")


def _check_maintenance(instance: Properties) -> None:
    has_gpu = instance["machineType"].rpartition("/")[2].partition("-")[0] in ("a2", "a3", "a4", "g2", "g4")
    if has_gpu and instance.get("scheduling", {}).get("onHostMaintenance") != "TERMINATE":
        raise CloudRejection("Error 400: Instances with guest accelerators do not support live migration.")


# -- translations: from Pulumi's names to the API's; what is translated is taken out of the inputs


def _pop_fields(inputs: Properties, *names: str) -> Properties:
    return {name: inputs.pop(name) for name in names if name in inputs}


def _network_body(inputs: Properties) -> Properties:
    mode = {"routingMode": inputs.pop("routingMode")}
    return {**_pop_fields(inputs, "name", "autoCreateSubnetworks"), "routingConfig": mode}


def _subnetwork_body(inputs: Properties) -> Properties:
    return _pop_fields(inputs, "name", "network", "ipCidrRange", "privateIpGoogleAccess")


def _address_body(inputs: Properties) -> Properties:
    return _pop_fields(inputs, "name", "addressType", "labels", "subnetwork")


def _router_body(inputs: Properties) -> Properties:
    return _pop_fields(inputs, "name", "network")


def _nat_body(inputs: Properties) -> Properties:
    subnetworks = [
        {"name": entry["name"], "sourceIpRangesToNat": entry["sourceIpRangesToNats"]}
        for entry in inputs.pop("subnetworks")
    ]
    names = ("name", "natIpAllocateOption", "natIps", "enableDynamicPortAllocation", "minPortsPerVm")
    extra_keys = ("maxPortsPerVm", "enableEndpointIndependentMapping", "logConfig")
    ranges = inputs.pop("sourceSubnetworkIpRangesToNat")
    return {
        **_pop_fields(inputs, *names, *extra_keys),
        "subnetworks": subnetworks,
        "sourceSubnetworkIpRangesToNat": ranges,
    }


def _firewall_body(inputs: Properties) -> Properties:
    allowed = [{"IPProtocol": entry["protocol"], "ports": entry["ports"]} for entry in inputs.pop("allows")]
    names = ("name", "network", "direction", "description", "targetTags", "destinationRanges", "sourceRanges")
    return {**_pop_fields(inputs, *names, "sourceTags"), "allowed": allowed}


def _health_check_body(inputs: Properties) -> Properties:
    names = ("name", "checkIntervalSec", "timeoutSec", "healthyThreshold", "unhealthyThreshold")
    return {**_pop_fields(inputs, *names, "httpsHealthCheck"), "type": "HTTPS"}


def _instance_group_body(inputs: Properties) -> Properties:
    del inputs["network"]  # told by its machines
    return _pop_fields(inputs, "name")


def _backend_service_body(inputs: Properties) -> Properties:
    seconds = {"drainingTimeoutSec": inputs.pop("connectionDrainingTimeoutSec")}
    check = {"healthChecks": [inputs.pop("healthChecks")], "connectionDraining": seconds}
    return {**_pop_fields(inputs, "name", "protocol", "loadBalancingScheme", "backends"), **check}


def _forwarding_rule_body(inputs: Properties) -> Properties:
    address = {"IPAddress": inputs.pop("ipAddress"), "IPProtocol": inputs.pop("ipProtocol")}
    names = ("name", "loadBalancingScheme", "ports", "backendService", "labels")
    return {**_pop_fields(inputs, *names, "network", "subnetwork", "allowGlobalAccess"), **address}


def _instance_body(inputs: Properties) -> Properties:
    disk = inputs.pop("bootDisk")
    first = disk["initializeParams"]
    parameters = {
        "sourceImage": first["image"],
        "diskSizeGb": str(first["size"]),
        "diskType": f"zones/z/diskTypes/{first['type']}",
        "labels": first.get("labels", {}),
    }
    interfaces = [
        {
            "subnetwork": entry["subnetwork"],
            "accessConfigs": [
                {"type": "ONE_TO_ONE_NAT"} | ({"natIP": access["natIp"]} if "natIp" in access else {})
                for access in entry["accessConfigs"]
            ],
        }
        for entry in inputs.pop("networkInterfaces")
    ]
    metadata = [{"key": key, "value": value} for key, value in inputs.pop("metadata").items()]
    account = inputs.pop("serviceAccount", None)
    assert inputs.pop("allowStoppingForUpdate") and inputs.pop("desiredStatus") == "RUNNING"
    return {
        **_pop_fields(inputs, "name", "canIpForward", "shieldedInstanceConfig", "scheduling"),
        "labels": inputs.pop("labels", {}),
        "machineType": f"zones/z/machineTypes/{inputs.pop('machineType')}",
        "disks": [{"boot": True, "autoDelete": disk["autoDelete"], "initializeParams": parameters}],
        "networkInterfaces": interfaces,
        "tags": {"items": inputs.pop("tags")},
        "metadata": {"items": metadata},
        "serviceAccounts": [account] if account else [],
    }


#: What an update does not touch: it was made with the resource.
_MADE = ("name", "networkInterfaces", "disks")
_BODIES: dict[str, tuple[str, Callable[[Properties], Properties]]] = {
    "Address": ("regions/{region}/addresses", _address_body),
    "Firewall": ("global/firewalls", _firewall_body),
    "ForwardingRule": ("regions/{region}/forwardingRules", _forwarding_rule_body),
    "Instance": ("zones/{zone}/instances", _instance_body),
    "InstanceGroup": ("zones/{zone}/instanceGroups", _instance_group_body),
    "Network": ("global/networks", _network_body),
    "RegionBackendService": ("regions/{region}/backendServices", _backend_service_body),
    "RegionHealthCheck": ("regions/{region}/healthChecks", _health_check_body),
    "Router": ("regions/{region}/routers", _router_body),
    "RouterNat": ("regions/{region}/routers", _nat_body),
    "Subnetwork": ("regions/{region}/subnetworks", _subnetwork_body),
}
