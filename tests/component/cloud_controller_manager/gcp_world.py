"""A simulated Compute Engine with linked resources, based on Google's discovery document.

The path, parameters and every body field of a request are validated against the document shipped with
Google's client. Invalid requests get an error and are recorded in ``problems``.
"""

import functools
import json
import os
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from cryptography.hazmat.primitives.asymmetric import rsa

from tests.component.cloud_controller_manager.google_description import ApiRejection, DiscoveryDocument
from tests.support import certs

PROJECT, REGION = "testing-1", "europe-west3"
ZONES = tuple(f"{REGION}-{letter}" for letter in "abc")
TOKEN = "token-of-the-test"
_BASE = "/compute/v1/"
#: Fields that refer to other resources, which must be there; and forbid deleting those.
_REFERENCES = (
    "IPAddress",
    "backendService",
    "group",
    "healthChecks",
    "natIps",
    "network",
    "nextHopInstance",
    "subnetwork",
)


DESCRIPTION = DiscoveryDocument("compute.v1")


class SimulatedGcp:
    """One project with a network; ``resources`` by path, such as ``projects/p/zones/z/instances/i``."""

    def __init__(self, directory: Path, cluster: str) -> None:
        self.resources: dict[str, dict[str, Any]] = {}
        self.members: dict[str, list[dict[str, str]]] = {}
        self.problems: list[str] = []
        #: The code with which the next operation fails.
        self.failure = ""
        #: Requests that are refused before new rights are known.
        self.unknown_rights = 0
        self._lock = threading.Lock()
        self._count = 0
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), make_handler_class(self))
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.02,))
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}"
        project_path = f"projects/{PROJECT}"
        self.put(f"{project_path}/regions/{REGION}", {"name": REGION})
        self.network = self.put(f"{project_path}/global/networks/nodes", {"name": "nodes"})["selfLink"]
        subnetwork = {"name": "nodes", "network": self.network}
        path = f"{project_path}/regions/{REGION}/subnetworks/nodes"
        self.subnetwork = self.put(path, subnetwork)["selfLink"]
        self.config = directory / "gce.conf"
        self.config.write_text(
            f"[global]\nproject-id = {PROJECT}\nlocal-zone = {ZONES[0]}\nnode-tags = {cluster}-node\n"
            f'api-endpoint = {self.url}{_BASE}\nlabels = {{"team": "one"}}\n'
        )
        key = directory / "account.json"
        key.write_text(json.dumps(self._service_account_key()))
        self.environment = {**os.environ, "GOOGLE_APPLICATION_CREDENTIALS": str(key)}

    def _service_account_key(self) -> dict[str, str]:
        return {
            "type": "service_account",
            "project_id": PROJECT,
            "private_key_id": "1",
            "private_key": _generate_private_key(),
            "client_email": f"ccm@{PROJECT}.iam.gserviceaccount.com",
            "token_uri": f"{self.url}/token",
        }

    def __enter__(self) -> SimulatedGcp:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    # -- what tests do and see

    def run_instance(self, name: str, zone: int = 0, *, forward: bool = True) -> dict[str, Any]:
        self._count += 1
        zone_path = f"projects/{PROJECT}/zones/{ZONES[zone]}"
        return self.put(
            f"{zone_path}/instances/{name}",
            {
                "name": name,
                "status": "RUNNING",
                "canIpForward": forward,
                "machineType": f"{self.url}{_BASE}{zone_path}/machineTypes/e2-medium",
                "networkInterfaces": [
                    {
                        "network": self.network,
                        "subnetwork": self.subnetwork,
                        "networkIP": f"10.80.0.{self._count}",
                        "accessConfigs": [{"natIP": f"198.51.100.{self._count}"}],
                    }
                ],
            },
        )

    def delete_instance(self, name: str) -> None:
        path = next(path for path in self.resources if path.endswith(f"/instances/{name}"))
        del self.resources[path]

    def resources_of(self, collection: str) -> list[dict[str, Any]]:
        return [value for path, value in self.resources.copy().items() if path.split("/")[-2] == collection]

    def targets(self) -> set[tuple[str, str]]:
        """Zones and names of the instances behind all backend services."""
        groups = [
            entry["group"]
            for backend_service in self.resources_of("backendServices")
            for entry in backend_service.get("backends", ())
        ]
        return {
            (group.split("/")[-3], member["instance"].rpartition("/")[2])
            for group in groups
            for member in self.members[self._reference_to_path(group)]
        }

    # -- the API

    def request(self, verb: str, path: str, body: Any = None) -> Any:
        """Sends a request like a client that waits for the operation to finish. Raises Refusal."""
        target, token = f"{_BASE}{path}", f"Bearer {TOKEN}"
        code, response = self.answer(verb, target, token, json.dumps(body).encode() if body else b"")
        if code == 200 and str(response.get("name", "")).startswith("operation-"):
            scope = re.match(r"projects/[^/]+/(global|(zone|region)s/[^/]+)", path)
            assert scope is not None
            target = f"{_BASE}{scope[0]}/operations/{response['name']}/wait"
            code, response = self.answer("POST", target, token, b"")
            for error in (response.get("error") or {}).get("errors") or ():
                raise ApiRejection(400, error["message"])
        if code != 200:
            raise ApiRejection(code, f"googleapi: Error {code}: {response['error']['message']}")
        return response

    def answer(self, verb: str, target: str, token: str, data: bytes) -> tuple[int, Any]:
        split = urlsplit(target)
        if split.path == "/token":
            return 200, {"access_token": TOKEN, "expires_in": 3600, "token_type": "Bearer"}
        try:
            if token != f"Bearer {TOKEN}":
                raise ApiRejection(401, f"credentials: {token!r}")
            if self.unknown_rights:
                self.unknown_rights -= 1
                return 403, {"error": {"code": 403, "message": "Required 'compute.regions.get' permission"}}
            if not split.path.startswith(_BASE):
                raise ApiRejection(404, f"no such path: {split.path}")
            path = split.path.removeprefix(_BASE)
            name, action, path_params, method = DESCRIPTION.method(verb, path)
            query = dict(parse_qsl(split.query))
            DESCRIPTION.check_parameters(method, path_params, query)
            body = json.loads(data) if data else None
            DESCRIPTION.check_body(method, body)
            with self._lock:
                return 200, self._run_action(name, action, path_params, query, path, body)
        except ApiRejection as refusal:
            if refusal.code not in (404, 409):
                self.problems.append(f"{verb} {target}: {refusal}")
            error = {"code": refusal.code, "message": str(refusal), "errors": [{"reason": "test"}]}
            return refusal.code, {"error": error}

    def _run_action(
        self, name: str, action: str, path_params: dict[str, str], query: dict[str, str], path: str, body: Any
    ) -> Any:
        if action == "wait":
            operation: dict[str, Any] = {"name": path_params["operation"], "status": "DONE"}
            if self.failure:
                error = {"code": self.failure, "message": f"{self.failure}: there is no more of it."}
                operation |= {"httpErrorStatusCode": 403, "error": {"errors": [error]}}
                self.failure = ""
            return operation
        if action == "aggregatedList":
            return {"items": self._aggregated_list(path.rpartition("/")[2], query.get("filter", ""))}
        if action == "list":
            matches = [value for key, value in self.resources.items() if key.rpartition("/")[0] == path]
            return {"items": [item for item in matches if _matches_filter(item, query.get("filter", ""))]}
        if action == "insert":
            self._insert(f"{path}/{body['name']}", body)
            return self._start_operation(path)
        if action in ("listNetworkEndpoints", "attachNetworkEndpoints", "detachNetworkEndpoints"):
            return self._handle_network_endpoints(action, path.rpartition("/")[0], body)
        if action == "setLabels":
            path = path.rpartition("/")[0]
        if path not in self.resources:
            raise ApiRejection(404, f"The resource '{path}' was not found")
        if action == "get":
            return self.resources[path]
        if action == "delete":
            self._delete(path)
        elif action == "setLabels":
            existing = self.resources[path]
            if body["labelFingerprint"] != existing["labelFingerprint"]:
                raise ApiRejection(412, "Labels fingerprint either invalid or resource labels have changed")
            self.put(path, {**existing, "labels": body["labels"]})
        elif action in ("patch", "update"):
            existing = self.resources[path]
            if "fingerprint" in existing and body.get("fingerprint") != existing["fingerprint"]:
                raise ApiRejection(412, "Invalid fingerprint.")
            self._check_references(body)
            self.put(path, {**existing, **body} if action == "patch" else body)
        else:
            raise ApiRejection(501, f"{name}.{action} is not simulated")
        return self._start_operation(path)

    def _start_operation(self, path: str) -> dict[str, Any]:
        """The response for an asynchronous operation."""
        self._count += 1
        operation = {"name": f"operation-{self._count}", "status": "RUNNING"}
        match = re.match(r"projects/[^/]+/(zone|region)s/([^/]+)", path)
        if match:
            operation[match[1]] = f"{self.url}{_BASE}{match[0]}"
        return operation

    def put(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        self._count += 1
        value = {**body, "selfLink": f"{self.url}{_BASE}{path}"}
        for kind in ("zone", "region"):
            match = re.match(rf"projects/[^/]+/{kind}s/[^/]+(?=/)", path)
            if match:
                value[kind] = f"{self.url}{_BASE}{match[0]}"
        if "/forwardingRules/" in path:
            value["labelFingerprint"] = f"l{self._count}"
        if "/backendServices/" in path:
            value["fingerprint"] = f"f{self._count}"
        self.resources[path] = value
        return value

    def _reference_to_path(self, reference: str) -> str:
        return reference.partition(_BASE)[2] or reference

    def _check_references(self, body: Any) -> None:
        for reference in _referenced_resources(body):
            if "/" in reference and self._reference_to_path(reference) not in self.resources:
                raise ApiRejection(400, f"The referenced resource '{reference}' was not found")

    def _insert(self, path: str, body: dict[str, Any]) -> None:
        if path in self.resources:
            raise ApiRejection(409, f"The resource '{path}' already exists")
        self._check_references(body)
        if "/addresses/" in path and "address" not in body:
            self._count += 1
            start = "10.80.9" if body["addressType"] == "INTERNAL" else "203.0.113"
            body["address"] = self._unused_address(start)
        if "/networkEndpointGroups/" in path:
            self.members[path] = []
        if "/instances/" in path:
            self._assign_addresses(body)
        if "/forwardingRules/" in path and not {
            body["IPAddress"],
            self._reference_to_path(body["IPAddress"]),
        } & {text for key, item in self.resources.items() for text in (key, item.get("address"))}:
            raise ApiRejection(400, f"address {body['IPAddress']} is nobody's")
        self.put(path, body)

    def _assign_addresses(self, instance: dict[str, Any]) -> None:
        """Marks an instance as running and assigns its IP addresses."""
        self._count += 1
        instance |= {"status": "RUNNING", "id": str(10**18 + self._count)}
        for interface in instance["networkInterfaces"]:
            interface["networkIP"] = f"10.80.{self._count // 250}.{self._count % 250 + 1}"
            for access in interface.get("accessConfigs", ()):
                access.setdefault("natIP", self._unused_address("198.51.100"))

    def _unused_address(self, prefix: str) -> str:
        used = json.dumps(self.resources)
        candidates = (f"{prefix}.{(self._count + offset) % 250 + 1}" for offset in range(250))
        return next(address for address in candidates if f'"{address}"' not in used)

    def _delete(self, path: str) -> None:
        names = {path, self.resources[path].get("address", path)}
        for other_path, body in self.resources.items():
            if other_path != path and names & {*map(self._reference_to_path, _referenced_resources(body))}:
                raise ApiRejection(400, f"The resource '{path}' is already being used by '{other_path}'")
        del self.resources[path]

    def _aggregated_list(self, collection: str, filter_text: str) -> dict[str, Any]:
        by_scope: dict[str, Any] = {}
        for path, value in self.resources.items():
            parts = path.split("/")
            if parts[-2] == collection:
                scope = by_scope.setdefault("/".join(parts[2:4]), {collection: []})
                if _matches_filter(value, filter_text):
                    scope[collection].append(value)
        return by_scope

    def _handle_network_endpoints(self, action: str, path: str, body: Any) -> Any:
        if path not in self.resources:
            raise ApiRejection(404, f"The resource '{path}' was not found")
        existing = self.members[path]
        if action == "listNetworkEndpoints":
            return {"items": [{"networkEndpoint": endpoint} for endpoint in existing]}
        for endpoint in body["networkEndpoints"]:
            if action == "detachNetworkEndpoints":
                existing.remove(endpoint)
                continue
            instance = self.resources.get(
                f"{path.rpartition('/network')[0]}/instances/{endpoint['instance']}"
            )
            if instance is None or instance["networkInterfaces"][0]["networkIP"] != endpoint["ipAddress"]:
                raise ApiRejection(400, f"no such endpoint: {endpoint}")
            existing.append(endpoint)
        return self._start_operation(path)


@functools.cache
def _generate_private_key() -> str:
    return certs.pem(rsa.generate_private_key(public_exponent=65537, key_size=2048)).decode()


def _referenced_resources(body: Any) -> list[str]:
    parts = [part for key in ("backends", "networkInterfaces", "nats") for part in body.get(key) or ()]
    return [value for item in (body, *parts) for key in _REFERENCES for value in _as_list(item.get(key))]


def _as_list(value: Any) -> list[str]:
    return value if isinstance(value, list) else [value] if value else []


def _matches_filter(value: dict[str, Any], text: str) -> bool:
    """Applies a filter with one comparison: ``name eq "<expression>"`` or ``name = "<text>"``."""
    if not text:
        return True
    match = re.fullmatch(r'(\w+) (eq|=) "([^"]*)"', text)
    if match is None:
        raise ApiRejection(400, f"filter {text!r} is not simulated")
    actual = str(value.get(match[1], ""))
    return bool(re.fullmatch(match[3], actual)) if match[2] == "eq" else actual == match[3]


def make_handler_class(world: SimulatedGcp) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def _serve(self) -> None:
            data = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            status, response = world.answer(
                self.command, self.path, self.headers.get("Authorization", ""), data
            )
            text = json.dumps(response).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

        do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = _serve

        def log_message(self, format: str, *args: object) -> None:
            """Logs nothing."""

    return Handler
