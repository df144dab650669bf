"""A simulated Azure Resource Manager, based on the models in Microsoft's published clients.

Every field of a request body is validated against the client's model, and read-only fields must be sent back
unchanged. Invalid requests get an error and are recorded in ``problems``.
"""

import copy
import enum
import functools
import json
import os
import re
import ssl
import threading
import types
import typing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import azure.mgmt.compute.models
import azure.mgmt.network.models

from tests.support import certs

LOCATION = "westeurope"
GROUP = "/subscriptions/0000-1111/resourceGroups/testing"
NETWORK = f"{GROUP}/providers/Microsoft.Network"
COMPUTE = f"{GROUP}/providers/Microsoft.Compute"
TOKEN = "token-of-the-test"
_VERSIONS = {"Microsoft.Network": "2024-05-01", "Microsoft.Compute": "2024-07-01"}
_SCALE_SET_INTERFACES = "2018-10-01"
_SKUS = "2021-07-01"
#: Quota families of some sizes, which all have two vCPUs here.
_FAMILIES = {
    "Standard_B2ats_v2": "standardBasv2Family",
    "Standard_D2ps_v5": "standardDPSv5Family",
    "Standard_D2ps_v6": "StandardDpsv6Family",
    "Standard_D2s_v5": "standardDSv5Family",
    "Standard_NC4as_T4_v3": "Standard NCASv3_T4 Family",
}
_MODELS: dict[str, tuple[Any, str]] = {
    "loadbalancers": (azure.mgmt.network.models, "LoadBalancer"),
    "backendaddresspools": (azure.mgmt.network.models, "BackendAddressPool"),
    "publicipaddresses": (azure.mgmt.network.models, "PublicIPAddress"),
    "networksecuritygroups": (azure.mgmt.network.models, "NetworkSecurityGroup"),
    "securityrules": (azure.mgmt.network.models, "SecurityRule"),
    "routetables": (azure.mgmt.network.models, "RouteTable"),
    "routes": (azure.mgmt.network.models, "Route"),
    "networkinterfaces": (azure.mgmt.network.models, "NetworkInterface"),
    "virtualmachines": (azure.mgmt.compute.models, "VirtualMachine"),
    "virtualnetworks": (azure.mgmt.network.models, "VirtualNetwork"),
    "natgateways": (azure.mgmt.network.models, "NatGateway"),
    "applicationsecuritygroups": (azure.mgmt.network.models, "ApplicationSecurityGroup"),
}
#: Tables that Microsoft has stopped to complete.
_UNFINISHED = ("VirtualMachineSizeTypes",)
#: Parts of resources that have their own identifiers.
_PARTS = ("backendAddressPools", "frontendIPConfigurations", "loadBalancingRules", "probes")
_PARTS_OF_OTHERS = ("securityRules", "routes", "subnets")


class ApiRejection(Exception):
    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


def check(module: Any, expected: Any, value: Any, existing: str, field_path: str) -> None:
    """Raises Refusal if ``value`` does not have the type of the model's field."""

    def refuse(problem: str) -> typing.NoReturn:
        raise ApiRejection(400, "InvalidRequestFormat", f"{field_path}: {value!r} {problem}")

    origin, arguments = typing.get_origin(expected), typing.get_args(expected)
    if origin in (typing.Union, types.UnionType):
        kinds = [argument for argument in arguments if argument is not type(None)]
        # A string that a table goes with is one of the table.
        tables = [
            kind
            for kind in kinds
            if isinstance(kind, type) and issubclass(kind, enum.Enum) and kind.__name__ not in _UNFINISHED
        ]
        check(module, (tables or kinds)[0], value, existing, field_path)
    elif origin is list:
        if not isinstance(value, list):
            refuse("is no list")
        for number, child in enumerate(value):
            check(module, arguments[0], child, existing, f"{field_path}[{number}]")
    elif origin is dict:
        for key, child in value.items():
            check(module, arguments[1], child, existing, f"{field_path}.{key}")
    elif isinstance(expected, type) and issubclass(expected, enum.Enum):
        if str(value).lower() not in {str(member.value).lower() for member in expected}:
            refuse(f"is none of {[member.value for member in expected]}")
    elif expected in (str, int, bool):
        if type(value) is not expected:
            refuse(f"is no {expected.__name__}")
    elif isinstance(expected, type) and hasattr(expected, "_deserialize"):
        _check_model(module, expected, value, existing, field_path)


@functools.cache
def model_fields(module: Any, model: Any) -> dict[str, tuple[Any, Any]]:
    """A model's fields and their types, by wire name."""
    names = {**vars(module), "_models": module, **vars(typing)}
    hints = typing.get_type_hints(model, globalns=names)
    return {
        getattr(field, "_rest_name_input", None) or attribute: (field, hints[attribute])
        for base in model.__mro__
        for attribute, field in vars(base).items()
        if hasattr(field, "_visibility") and attribute in hints
    }


def _check_model(module: Any, model: Any, value: Any, existing: str, field_path: str) -> None:
    fields = model_fields(module, model)
    if not isinstance(value, dict):
        raise ApiRejection(400, "InvalidRequestFormat", f"{field_path}: {value!r} is no object")
    for key, child in value.items():
        if key not in fields:
            raise ApiRejection(
                400, "InvalidRequestFormat", f"{field_path}.{key}: unknown field of {model.__name__}"
            )
        field, expected = fields[key]
        if field._visibility == ["read"] and json.dumps(child) not in existing:
            raise ApiRejection(400, "InvalidRequestFormat", f"{field_path}.{key}: is the server's to set")
        check(module, expected, child, existing, f"{field_path}.{key}")


class SimulatedAzure:
    """A resource group with a network. ``resources`` is keyed by lowercase resource ID."""

    def __init__(self, directory: Path, cluster: str, host: str = "127.0.0.1") -> None:
        self.resources: dict[str, Any] = {}
        self.problems: list[str] = []
        #: The code with which the next operation fails.
        self.failure = ""
        #: Requests that are refused before new rights are known.
        self.unknown_rights = 0
        #: vCPU limits by quota name.
        self.quotas = {"cores": 100, "lowPriorityCores": 100, **dict.fromkeys(_FAMILIES.values(), 100)}
        #: The zones in which this subscription may not use a size.
        self.restricted_zones: dict[str, list[str]] = {}
        self._lock = threading.RLock()
        self._count = 0
        self._polls: dict[str, int] = {}
        certificate = _write_self_signed_certificate(directory, host, "management.azure.com")
        self._servers = [ThreadingHTTPServer((host, 0), _make_handler_class(self)) for _ in range(2)]
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        manager, metadata = self._servers
        manager.socket = context.wrap_socket(manager.socket, server_side=True)
        self._threads = [
            threading.Thread(target=server.serve_forever, args=(0.02,)) for server in self._servers
        ]
        self.url = f"https://{host}:{manager.server_address[1]}"
        resource_id = f"{NETWORK}/networkSecurityGroups/nodes"
        self.put(resource_id, {"location": LOCATION, "properties": {"securityRules": []}})
        self.config = directory / "azure.json"
        self.config.write_text(
            json.dumps(
                {
                    "resourceManagerEndpoint": self.url,
                    "subscriptionId": "0000-1111",
                    "useManagedIdentityExtension": True,
                    "resourceGroup": "testing",
                    "location": LOCATION,
                    "vmType": "vmss",
                    "vnetName": "nodes",
                    "subnetName": "nodes",
                    "securityGroupName": "nodes",
                    "routeTableName": "nodes",
                }
            )
        )
        self.environment = {
            **os.environ,
            "REQUESTS_CA_BUNDLE": str(certificate),
            "AZURE_POD_IDENTITY_AUTHORITY_HOST": f"http://{host}:{metadata.server_address[1]}",
        }

    def __enter__(self) -> SimulatedAzure:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        for server, thread in zip(self._servers, self._threads, strict=True):
            server.shutdown()
            thread.join()
            server.server_close()

    # -- what tests do and see

    def create_vm(self, name: str, zone: int = 1, *, scale_set: str = "") -> str:
        """Creates a VM and returns its ID. A scale set VM has a number as its name."""
        with self._lock:
            self._count += 1
            number = self._count
            home = f"{COMPUTE}/virtualMachines/{name}"
            interface = f"{NETWORK}/networkInterfaces/{name}"
            if scale_set:
                home = f"{COMPUTE}/virtualMachineScaleSets/{scale_set}/virtualMachines/{number}"
                interface = f"{home}/networkInterfaces/nic"
                self.put(f"{COMPUTE}/virtualMachineScaleSets/{scale_set}", {"location": LOCATION})
            public = f"{NETWORK}/publicIPAddresses/{name}"
            self.put(public, {"location": LOCATION, "properties": {"ipAddress": f"198.51.100.{number}"}})
            settings = {
                "primary": True,
                "privateIPAddress": f"10.80.0.{number}",
                "publicIPAddress": {"id": public},
            }
            configurations = [{"name": "first", "properties": settings}]
            self.put(interface, {"properties": {"primary": True, "ipConfigurations": configurations}})
            properties = {
                "hardwareProfile": {"vmSize": "Standard_D2s_v5"},
                "osProfile": {"computerName": name},
                "networkProfile": {"networkInterfaces": [{"id": interface}]},
                "instanceView": {"statuses": [{"code": "PowerState/running"}]},
                "provisioningState": "Succeeded",
            }
            self.put(home, {"location": LOCATION, "zones": [str(zone)], "properties": properties})
            return home

    def stop(self, identity: str) -> None:
        self._set_power_state(identity, "deallocated")

    def _set_power_state(self, identity: str, state: str) -> None:
        view = self.resources[identity.lower()]["properties"].setdefault("instanceView", {})
        view["statuses"] = [{"code": f"PowerState/{state}"}]

    def resources_of(self, kind: str) -> list[Any]:
        with self._lock:
            matches = [value for key, value in self.resources.items() if key.split("/")[-2] == kind.lower()]
            return copy.deepcopy(matches)

    def rules(self) -> dict[str, Any]:
        """The security group's rules, by name."""
        (group,) = self.resources_of("networkSecurityGroups")
        return {rule["name"]: rule["properties"] for rule in group["properties"]["securityRules"]}

    def routes(self) -> dict[str, str]:
        tables = self.resources_of("routeTables")
        return {
            route["properties"]["addressPrefix"]: route["properties"]["nextHopIpAddress"]
            for table in tables
            for route in table["properties"]["routes"]
        }

    # -- the API

    def request(self, verb: str, path: str, body: Any = None, *, etag: str | None = None) -> Any:
        """Sends a request like a client that waits for the operation to finish. Raises Refusal."""
        headers = {"Authorization": f"Bearer {TOKEN}", "If-Match": etag}
        target = f"{path}?api-version={_VERSIONS[path.split('/providers/')[1].split('/')[0]]}"
        status, result, reply_headers = self.answer(verb, target, headers, json.dumps(body).encode())
        poll_path = reply_headers.get("Azure-AsyncOperation", "").removeprefix(self.url)
        response: Any = {"status": "InProgress"} if poll_path else {}
        while response.get("status") == "InProgress":
            _, response, _ = self.answer("GET", poll_path, headers, b"")
        problem = (result or {}).get("error") or response.get("error")
        if problem:
            raise ApiRejection(
                status, problem["code"], f'Code="{problem["code"]}" Message={problem["message"]}'
            )
        return result

    def answer(self, verb: str, target: str, headers: Any, data: bytes) -> tuple[int, Any, dict[str, str]]:
        split = urlsplit(target)
        query = parse_qs(split.query)
        if split.path.startswith("/metadata/"):
            token = {"access_token": TOKEN, "expires_in": "3600", "token_type": "Bearer"}
            return 200, {**token, "resource": query["resource"][0]}, {}
        try:
            if headers.get("Authorization") != f"Bearer {TOKEN}":
                raise ApiRejection(401, "AuthenticationFailed", "credentials")
            if self.unknown_rights:
                self.unknown_rights -= 1
                return 403, {"error": {"code": "AuthorizationFailed", "message": "no right to do it"}}, {}
            if split.path.startswith("/operations/"):
                return self._poll_operation(split.path)
            path = unquote(split.path)
            self._check_api_version(path, query.get("api-version", [""])[0])
            with self._lock:
                if verb == "GET":
                    return 200, self._get(path), {}
                if verb == "DELETE":
                    return self._delete(path)
                if verb == "POST":
                    return self._run_action(path)
                return self._handle_put(path, json.loads(data), headers.get("If-Match"))
        except ApiRejection as refusal:
            if refusal.status != 404:
                self.problems.append(f"{verb} {target}: {refusal}")
            error = {"code": refusal.code, "message": str(refusal)}
            return refusal.status, {"error": error}, {}

    def _check_api_version(self, path: str, version: str) -> None:
        provider = path.split("/providers/")[1].split("/")[0]
        expected = _VERSIONS[provider]
        if "/virtualmachinescalesets/" in path.lower() and "/networkinterfaces/" in path.lower():
            expected = _SCALE_SET_INTERFACES
        if path.endswith("/skus"):
            expected = _SKUS
        if version != expected:
            raise ApiRejection(400, "InvalidApiVersionParameter", f"api-version {version!r}, not {expected}")

    def _poll_operation(self, path: str) -> tuple[int, Any, dict[str, str]]:
        self._polls[path] = self._polls.get(path, 0) + 1
        if self.failure:
            error = {"code": self.failure, "message": "There is no more of it."}
            self.failure = ""
            return 200, {"status": "Failed", "error": error}, {}
        status = "Succeeded" if self._polls[path] > 1 else "InProgress"
        return 200, {"status": status}, {"x-ms-retry-after-ms": "5"}

    def _start_operation(self) -> dict[str, str]:
        """The response headers of an asynchronous operation."""
        self._count += 1
        return {
            "Azure-AsyncOperation": f"{self.url}/operations/{self._count}",
            "x-ms-retry-after-ms": "5",
        }

    def _find_parent_resource(self, path: str) -> tuple[Any, str, str] | None:
        """Returns a child resource's parent, the list that contains it, and its name."""
        home, _, name = path.rpartition("/")
        home, _, kind = home.rpartition("/")
        for collection in (*_PARTS, *_PARTS_OF_OTHERS):
            if kind.lower() == collection.lower():
                if home.lower() not in self.resources:
                    raise ApiRejection(404, "ParentResourceNotFound", f"there is no {home}")
                return self.resources[home.lower()], collection, name
        return None

    def _get(self, path: str) -> Any:
        if re.search(r"/Microsoft\.Compute/locations/\w+/usages$", path):
            limits = self.quotas.items()
            return {"value": [{"name": {"value": name}, "limit": limit} for name, limit in limits]}
        if path.endswith("/Microsoft.Compute/skus"):
            return {"value": [self._sku(size) for size in _FAMILIES]}
        parent = self._find_parent_resource(path)
        if parent is not None:
            resource, kind, name = parent
            for part in resource["properties"].get(kind) or ():
                if part["name"].lower() == name.lower():
                    return part
        elif path.lower() in self.resources:
            return self.resources[path.lower()]
        elif re.search(r"/(virtualMachines|virtualMachineScaleSets|publicIPAddresses)$", path):
            matches = [
                value for key, value in self.resources.items() if key.rpartition("/")[0] == path.lower()
            ]
            return {"value": matches}
        raise ApiRejection(404, "ResourceNotFound", f"The Resource '{path}' was not found.")

    def _sku(self, size: str) -> Any:
        zones = self.restricted_zones.get(size)
        restriction = {"type": "Zone", "reasonCode": "NotAvailableForSubscription"}
        return {
            "name": size,
            "family": _FAMILIES[size],
            "resourceType": "virtualMachines",
            "capabilities": [{"name": "vCPUs", "value": "2"}],
            "locationInfo": [{"location": LOCATION, "zones": ["1", "2", "3"]}],
            "restrictions": [{**restriction, "restrictionInfo": {"zones": zones}}] if zones else [],
        }

    def _delete(self, path: str) -> tuple[int, Any, dict[str, str]]:
        parent = self._find_parent_resource(path)
        if parent is not None:
            resource, kind, name = parent
            parts = resource["properties"][kind]
            resource["properties"][kind] = [part for part in parts if part["name"] != name]
            return 200, None, {}
        if path.lower() not in self.resources:
            return 204, None, {}
        users = json.dumps([value for key, value in self.resources.items() if key != path.lower()])
        if re.search(rf'"{re.escape(path)}["/]', users, re.IGNORECASE):
            raise ApiRejection(400, "InUse", f"{path} is in use")
        del self.resources[path.lower()]
        return 202, None, self._start_operation()

    def _run_action(self, path: str) -> tuple[int, Any, dict[str, str]]:
        machine, _, action = path.rpartition("/")
        self._get(machine)
        if action != "start":
            raise ApiRejection(501, "NotImplemented", f"{action} is not simulated")
        self._set_power_state(machine, "running")
        return 202, None, self._start_operation()

    def _handle_put(self, path: str, body: Any, match: str | None) -> tuple[int, Any, dict[str, str]]:
        parent = self._find_parent_resource(path)
        try:
            existing = self._get(path)
        except ApiRejection:
            existing = None
        module, name = _MODELS[path.lower().split("/")[-2]]
        check(module, getattr(module, name), body, json.dumps(existing), name)
        if "etag" in (existing or {}) and match != existing["etag"]:
            raise ApiRejection(412, "PreconditionFailed", f"If-Match is {match!r}, not {existing['etag']!r}")
        result = self.put(path, body) if parent is None else self._put_child_resource(parent, path, body)
        return 200 if existing else 201, result, self._start_operation()

    def _put_child_resource(self, parent: tuple[Any, str, str], path: str, body: Any) -> Any:
        resource, kind, name = parent
        if kind == "securityRules":
            siblings = [rule for rule in resource["properties"][kind] if rule["name"] != name]
            if body["properties"]["priority"] in {rule["properties"]["priority"] for rule in siblings}:
                raise ApiRejection(400, "SecurityRuleConflict", f"priority of {name} is taken")
        part = {**body, "id": path, "name": name}
        if kind in _PARTS:
            self._count += 1
            resource["etag"] = part["etag"] = f"e{self._count}"
        parts = resource["properties"].setdefault(kind, [])
        siblings = [sibling for sibling in parts if sibling["name"] != name]
        resource["properties"][kind] = [*siblings, part]
        return part

    def put(self, path: str, body: Any) -> Any:
        self._count += 1
        value = {**copy.deepcopy(body), "id": path, "name": path.rpartition("/")[2]}
        value.setdefault("properties", {})
        kind = path.split("/")[-2]
        if kind == "publicIPAddresses":
            value["properties"].setdefault("ipAddress", self._public_address(path))
        for name, part in {"routeTables": "routes", "networkSecurityGroups": "securityRules"}.items():
            if kind == name:
                value["properties"].setdefault(part, [])
        for subnet in value["properties"].get("subnets") or ():
            subnet["id"] = f"{path}/subnets/{subnet['name']}"
        if kind == "loadBalancers":
            value["etag"] = f"e{self._count}"
            self._complete_load_balancer(path, value["properties"])
        self.resources[path.lower()] = value
        return value

    def _public_address(self, path: str) -> str:
        """The address that a public IP already has, or else an unused one."""
        used = {key: value["properties"].get("ipAddress") for key, value in self.resources.items()}
        candidates = (f"203.0.113.{(self._count + offset) % 250}" for offset in range(250))
        return used.get(path.lower()) or next(
            address for address in candidates if address not in used.values()
        )

    def _complete_load_balancer(self, path: str, properties: Any) -> None:
        """Adds the server-set fields to a load balancer's child resources, once they are consistent."""
        known_ids = set()
        for kind in _PARTS:
            for part in properties.get(kind) or ():
                part |= {"id": f"{path}/{kind}/{part['name']}", "etag": f"e{self._count}"}
                part.setdefault("properties", {})
                known_ids.add(part["id"])
        for rule in properties.get("loadBalancingRules") or ():
            for field in ("frontendIPConfiguration", "backendAddressPool", "probe"):
                if rule["properties"][field]["id"] not in known_ids:
                    raise ApiRejection(
                        400, "InvalidResourceReference", f"{field} of {rule['name']} is missing"
                    )
        for part in properties.get("frontendIPConfigurations") or ():
            settings = part["properties"]
            if "publicIPAddress" in settings:
                if settings["publicIPAddress"]["id"].lower() not in self.resources:
                    raise ApiRejection(400, "InvalidResourceReference", settings["publicIPAddress"]["id"])
            else:
                settings.setdefault("privateIPAddress", f"10.80.9.{self._count % 250}")


def _write_self_signed_certificate(directory: Path, *names: str) -> Path:
    """A key and a self-signed certificate for this server, in one file."""
    key, path = certs.new_key(), directory / "azure.pem"
    path.write_bytes(certs.pem(key, certs.certificate("azure", key, ca=True, sans=list(names))))
    return path


def _make_handler_class(world: SimulatedAzure) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def _serve(self) -> None:
            data = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            status, response, headers = world.answer(self.command, self.path, self.headers, data)
            text = b"" if response is None else json.dumps(response).encode()
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

        do_GET = do_PUT = do_POST = do_DELETE = _serve

        def log_message(self, format: str, *args: object) -> None:
            """Logs nothing."""

    return Handler
