"""One scenario's namespace, its requests, and their normalized responses."""

import json
import re
from collections.abc import Iterator
from typing import Any

import httpx

from tests.support.waiting import eventually

type Object = dict[str, Any]
_NAMESPACED_GROUPS = {
    "api/v1": "pods services secrets configmaps serviceaccounts limitranges persistentvolumeclaims bindings"
    " replicationcontrollers",
    "apis/apps/v1": "deployments statefulsets replicasets",
    "apis/autoscaling/v1": "horizontalpodautoscalers",
    "apis/batch/v1": "jobs",
    "apis/policy/v1": "poddisruptionbudgets",
    "apis/rbac.authorization.k8s.io/v1": "roles rolebindings",
}
_CLUSTER_GROUPS = {
    "api/v1": "namespaces nodes persistentvolumes",
    "apis/admissionregistration.k8s.io/v1": "mutatingwebhookconfigurations validatingwebhookconfigurations"
    " validatingadmissionpolicies validatingadmissionpolicybindings",
    "apis/certificates.k8s.io/v1": "certificatesigningrequests",
    "apis/networking.k8s.io/v1": "servicecidrs",
    "apis/node.k8s.io/v1": "runtimeclasses",
    "apis/resource.k8s.io/v1": "resourceslices devicetaintrules",
    "apis/scheduling.k8s.io/v1": "priorityclasses",
    "apis/storage.k8s.io/v1": "storageclasses",
}
_COLLECTIONS = {
    resource: f"/{group}{scope}/{resource}"
    for groups, scope in ((_NAMESPACED_GROUPS, "/namespaces/NS"), (_CLUSTER_GROUPS, ""))
    for group, resources in groups.items()
    for resource in resources.split()
}
_OMITTED = {"uid", "resourceVersion", "creationTimestamp", "managedFields", "token", "request"}
_MASKS = {
    "UID": re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
    "TIME": re.compile(r"\d{4}-\d\d-\d\dT[\d:]{8}Z"),
    "REVISION": re.compile(r"(?<=in record \()\d+|(?<=in object meta: )\d+$"),
    "DIFF": re.compile(r"\n.*", re.DOTALL),
}
#: What the server allocates at random. Scenarios request addresses and ports below these.
_ALLOCATED = re.compile(r"\b(10\.96\.[1-9]\d*\.\d+|10\.97\.\d+\.\d+|fd00::[0-9a-f]{3,4}|3[0-2]\d{3})\b")
_STATIC_PORTS = {str(port) for port in range(30000, 30086)}


class Session:
    """Sends requests to paths such as ``pods/a/status``. ``NS`` stands for the scenario's namespace.

    ``outcome`` collects the responses in order. An object is shown by the fields that have changed since
    the scenario last saw it.
    """

    def __init__(self, client: httpx.Client, namespace: str, webhook_config: Object) -> None:
        self.client, self.namespace, self.webhook_config = client, namespace, webhook_config
        self.outcome: dict[str, Any] = {}
        self._seen: dict[tuple[str, str], Object] = {}
        self._aliases: dict[str, str] = {}
        self._deleted_services: set[str] = set()
        self._released_ports: set[str] = set()
        self.given("namespaces", "NS")
        self.given("serviceaccounts", "default", automountServiceAccountToken=False)

    def request(self, method: str, path: str, body: Any = None, user: str = "") -> httpx.Response:
        """Sends a request without recording it."""
        resource = re.split("[/?]", path)[0]
        url = _COLLECTIONS[resource] + path.removeprefix(resource)
        headers = {"Content-Type": "application/json"} | ({"Impersonate-User": user} if user else {})
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        content = None if body is None else self._expand(json.dumps(body))
        self._released_ports = {port for port in self._unused_ports() if port not in (content or "")}
        response = self.client.request(method, self._expand(url), content=content, headers=headers)
        if resource == "services" and response.is_success and "dryRun" not in f"{path}{content}":
            metadata = response.json().get("metadata", {})
            if method == "DELETE" and not metadata.get("finalizers"):
                self._deleted_services.add(path.split("/")[1])
            elif method == "POST":
                self._deleted_services.discard(metadata["name"])
        return response

    def _unused_ports(self) -> set[str]:
        in_use = {
            value
            for (kind, name), fields in self._seen.items()
            if not (kind == "Service" and name in self._deleted_services)
            for value in fields.values()
        }
        return {text for text, alias in self._aliases.items() if text.isdigit() and alias not in in_use}

    def given(self, resource: str, name: str, meta: Object | None = None, **fields: Any) -> Object:
        """Creates an object that the scenario needs, and sets its status if there is one."""
        response = self.request("POST", resource, {"metadata": {"name": name, **(meta or {})}, **fields})
        if response.is_success and "status" in fields:
            response = self.request("PATCH", f"{resource}/{name}/status", {"status": fields["status"]})
        assert response.is_success, response.text
        self._changes(response.json())
        return response.json()

    def send(self, method: str, path: str, body: Any = None, user: str = "") -> Object:
        """Sends a request, records the response and returns its body."""
        response = self.request(method, path, body, user)
        result = response.json()
        if not response.is_success:
            shown = [result.get("reason", ""), self._mask(result.get("message", ""))]
        else:
            shown = [] if result.get("kind") == "Status" else [self._changes(result)]
        warnings = [self._mask(text) for text in response.headers.get_list("Warning")]
        self.note(f"{method} {path}", [response.status_code, *shown, *warnings])
        return result

    def create(
        self, path: str, name: str, meta: Object | None = None, user: str = "", **fields: Any
    ) -> Object:
        return self.send("POST", path, {"metadata": {"name": name, **(meta or {})}, **fields}, user)

    def patch(self, path: str, user: str = "", **fields: Any) -> Object:
        return self.send("PATCH", path, fields, user)

    def replace(self, path: str, meta: Object | None = None, **fields: Any) -> Object:
        """Sends a PUT with only the given fields, as a client does that has not read the object."""
        return self.send("PUT", path, {"metadata": {"name": path.split("/")[1], **(meta or {})}, **fields})

    def delete(self, path: str, **options: Any) -> Object:
        return self.send("DELETE", path, options)

    def wait_for(self, text: str, resource: str, meta: Object | None = None, **fields: Any) -> None:
        """Waits until the response to a dry run has the text, because upstream's admission reads caches."""
        body = {"metadata": {"name": "probe", **(meta or {})}, **fields}
        eventually(lambda: text in self.request("POST", f"{resource}?dryRun=All", body).text, text, 60)

    def wait_for_permission(self, user: str, resource: str) -> None:
        body = {"metadata": {"name": "probe"}}
        eventually(lambda: self.request("POST", f"{resource}?dryRun=All", body, user).is_success, "RBAC", 60)

    def note(self, label: str, value: Any) -> None:
        self.outcome[f"{len(self.outcome):02} {label}"] = value

    def _expand(self, text: str) -> str:
        return re.sub(r"\bNS\b", self.namespace, text)

    def _changes(self, obj: Object) -> Object:
        key = (obj["kind"], obj["metadata"].get("name", ""))
        if obj["kind"] == "Namespace" and "finalizers" in obj["metadata"]:
            obj["metadata"]["finalizers"].sort()  # Upstream's order is random after a deletion.
        fields, before = dict(self._flatten(obj, "")), self._seen.get(key, {})
        self._seen[key] = fields
        return {path: fields.get(path) for path in fields | before if fields.get(path) != before.get(path)}

    def _flatten(self, value: Any, path: str) -> Iterator[tuple[str, Any]]:
        if isinstance(value, dict | list):
            for key, item in sorted(value.items()) if isinstance(value, dict) else enumerate(value):
                if key not in _OMITTED:
                    yield from self._flatten(item, f"{path}.{key}".lstrip("."))
        elif value is not None:
            yield path, self._mask(str(value))

    def _mask(self, text: str) -> str:
        for name, pattern in _MASKS.items():
            text = pattern.sub(name, text)
        return _ALLOCATED.sub(self._alias, text.replace(self.namespace, "NS"))

    def _alias(self, match: re.Match[str]) -> str:
        if match[0] in _STATIC_PORTS:
            return match[0]
        if match[0] in self._released_ports:  # The server has drawn it again by chance.
            self._released_ports.remove(match[0])
            alias = self._aliases.pop(match[0])
            self._aliases[alias] = alias
        return self._aliases.setdefault(match[0], f"ALLOCATED-{len(self._aliases)}")
