"""A Kubernetes API client for tests: paths, JSON, one persistent connection and watches."""

import base64
import contextlib
import http.client
import json
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import yaml

type Object = dict[str, Any]

_PATCHES = {
    "json": "application/json-patch+json",
    "merge": "application/merge-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    "apply": "application/apply-patch+yaml",
}


class ApiError(AssertionError):
    """A response with status 400 or higher. ``status`` is its code and ``body`` the Status object."""

    def __init__(self, method: str, path: str, status: int, body: Any) -> None:
        message = body.get("message") if isinstance(body, dict) else body
        super().__init__(f"{method} {path}: {status} {message}")
        self.status = status
        self.body = body

    @property
    def reason(self) -> str:
        return self.body.get("reason", "") if isinstance(self.body, dict) else ""


@dataclass(frozen=True)
class Response:
    status: int
    headers: http.client.HTTPMessage
    data: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.data)


def api_path(
    api_version: str, resource: str, namespace: str = "", name: str = "", subresource: str = ""
) -> str:
    """``path("apps/v1", "deployments", "default", "web", "scale")``."""
    parts = ["api" if "/" not in api_version else "apis", api_version]
    if namespace:
        parts += ["namespaces", namespace]
    parts += [part for part in (resource, quote(name), subresource) if part]
    return "/" + "/".join(parts)


class Api:
    """A client for one identity. A status of 400 or higher raises ``ApiError``."""

    def __init__(self, server: str, context: ssl.SSLContext, headers: dict[str, str] | None = None) -> None:
        self.server = server
        self.context = context
        self._headers = headers or {}
        self._connection: http.client.HTTPSConnection | None = None
        self._kinds: dict[tuple[str, str], Object] = {}

    @classmethod
    def from_kubeconfig(cls, file: Path) -> Api:
        """The current context's server and credentials, embedded or in files."""
        config = yaml.safe_load(file.read_text())
        by_name = {
            kind: {entry["name"]: entry for entry in config[kind]}
            for kind in ("clusters", "users", "contexts")
        }
        context_entry = by_name["contexts"][config["current-context"]]["context"]
        cluster = by_name["clusters"][context_entry["cluster"]]["cluster"]
        user = by_name["users"][context_entry["user"]]["user"]

        def value(source: Object, key: str) -> bytes | None:
            if data := source.get(f"{key}-data"):
                return base64.b64decode(data)
            return (file.parent / source[key]).read_bytes() if key in source else None

        ca_pem = value(cluster, "certificate-authority")
        context = ssl.create_default_context(cadata=ca_pem.decode() if ca_pem else None)
        certificate, key = value(user, "client-certificate"), value(user, "client-key")
        if certificate and key:
            with tempfile.NamedTemporaryFile() as cert_and_key:
                cert_and_key.write(certificate + b"\n" + key)
                cert_and_key.flush()
                context.load_cert_chain(cert_and_key.name)
        headers = {"Authorization": f"Bearer {user['token']}"} if "token" in user else {}
        return cls(cluster["server"], context, headers)

    def with_token(self, token: str) -> Api:
        """Another identity on the same server, without the client certificate."""
        context = ssl.create_default_context()
        for certificate in self.context.get_ca_certs(binary_form=True):
            context.load_verify_locations(cadata=certificate)
        return Api(self.server, context, {"Authorization": f"Bearer {token}"})

    def _connect(self, seconds: float) -> http.client.HTTPSConnection:
        address = urlsplit(self.server)
        return http.client.HTTPSConnection(
            address.hostname or "", address.port or 443, context=self.context, timeout=seconds
        )

    def request(
        self, method: str, path: str, body: Any = None, *, headers: dict[str, str] | None = None, **query: Any
    ) -> Response:
        """Returns the raw response for any status. ``query`` has the parameters; ``None`` omits one."""
        params = {key: str(value) for key, value in query.items() if value is not None}
        url = f"{path}?{urlencode(params)}" if params else path
        data = body if isinstance(body, bytes | None) else json.dumps(body).encode()
        all_headers = {"Content-Type": "application/json", **self._headers, **(headers or {})}
        for attempt in (1, 2):
            is_new = self._connection is None
            self._connection = self._connection or self._connect(60)
            try:
                self._connection.request(method, url, body=data, headers=all_headers)
                response = self._connection.getresponse()
                return Response(response.status, response.headers, response.read())
            except http.client.RemoteDisconnected, BrokenPipeError, ConnectionResetError, ssl.SSLEOFError:
                self.close()
                # A kept connection may have been closed meanwhile; a fresh one that fails is an answer.
                if is_new or attempt == 2:
                    raise
            except BaseException:
                self.close()
                raise
        raise AssertionError("unreachable")

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def call(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """The decoded body of a success. Raises: ApiError.

        Like client-go it follows a busy server's Retry-After.
        """
        response = self.request(method, path, body, **options)
        for _ in range(5):
            if response.status < 500 or "Retry-After" not in response.headers:
                break
            time.sleep(float(response.headers["Retry-After"]))
            response = self.request(method, path, body, **options)
        decoded = response.json if response.data[:1] in (b"{", b"[") else response.data.decode()
        if response.status >= 400:
            raise ApiError(method, path, response.status, decoded)
        return decoded

    def get(self, path: str, **query: Any) -> Any:
        return self.call("GET", path, **query)

    def create(self, path: str, body: Object, **query: Any) -> Any:
        return self.call("POST", path, body, **query)

    def replace(self, path: str, body: Object, **query: Any) -> Any:
        return self.call("PUT", path, body, **query)

    def patch(self, path: str, body: Any, kind: str = "merge", **query: Any) -> Any:
        """``kind``: json, merge, strategic or apply (which needs ``fieldManager``)."""
        return self.call("PATCH", path, body, headers={"Content-Type": _PATCHES[kind]}, **query)

    def delete(self, path: str, body: Object | None = None, **query: Any) -> Any:
        return self.call("DELETE", path, body, **query)

    def kind(self, api_version: str, kind: str) -> Object:
        """A kind's discovery entry: name (the plural), namespaced and verbs."""
        if (api_version, kind) not in self._kinds:
            resources = self.get(api_path(api_version, ""))["resources"]
            matches = [entry for entry in resources if entry["kind"] == kind and "/" not in entry["name"]]
            assert matches, f"{api_version} has no {kind}"
            self._kinds[api_version, kind] = matches[0]
        return self._kinds[api_version, kind]

    def path_of(self, obj: Object, namespace: str = "", subresource: str = "") -> str:
        """The path of a named object, or of its collection if it has no name."""
        meta = obj.get("metadata", {})
        resource = self.kind(obj["apiVersion"], obj["kind"])
        scope = (namespace or meta.get("namespace", "")) if resource["namespaced"] else ""
        return api_path(obj["apiVersion"], resource["name"], scope, meta.get("name", ""), subresource)

    def make(self, obj: Object, namespace: str = "", **query: Any) -> Any:
        """Creates an object in the collection of its kind."""
        nameless = {"apiVersion": obj["apiVersion"], "kind": obj["kind"]}
        meta = obj.get("metadata", {})
        return self.create(self.path_of(nameless, namespace or meta.get("namespace", "")), obj, **query)

    def update_with_retry(self, path: str, edit: Callable[[Object], None]) -> Any:
        """Reads, edits and replaces an object, retrying on conflict."""
        for _ in range(20):
            obj = self.get(path)
            edit(obj)
            try:
                return self.replace(path, obj)
            except ApiError as error:
                if error.status != 409:
                    raise
        raise AssertionError(f"{path}: a conflict every time")

    @contextlib.contextmanager
    def watch(self, path: str, *, seconds: float = 60, **query: Any) -> Iterator[Watch]:
        """Watches a collection from the ``resourceVersion`` parameter, on a separate connection."""
        connection = self._connect(seconds)
        query_string = urlencode({"watch": "true", **{key: str(value) for key, value in query.items()}})
        with contextlib.closing(connection):
            connection.request("GET", f"{path}?{query_string}", headers=self._headers)
            response = connection.getresponse()
            if response.status >= 400:
                raise ApiError("WATCH", path, response.status, json.loads(response.read()))
            yield Watch(response, seconds)


class Watch:
    """``events`` keeps all events read so far."""

    def __init__(self, response: http.client.HTTPResponse, seconds: float) -> None:
        self._response = response
        self._seconds = seconds
        self.events: list[Object] = []

    def until(self, accept: Callable[[Object], bool], description: str) -> Object:
        """The next event that is accepted."""
        deadline = time.monotonic() + self._seconds
        while time.monotonic() < deadline:
            try:
                line = self._response.readline()
            except TimeoutError:
                break
            if not line:
                raise AssertionError(f"the watch ended before {description}; seen: {self._event_summaries()}")
            event: Object = json.loads(line)
            self.events.append(event)
            if accept(event):
                return event
        raise AssertionError(f"not seen in time: {description}; seen: {self._event_summaries()}")

    def event(self, kind: str, name: str) -> Object:
        """The object of the next event of that type (ADDED, MODIFIED, DELETED) and name."""

        def accept(event: Object) -> bool:
            return bool(event["type"] == kind and event["object"]["metadata"].get("name") == name)

        obj: Object = self.until(accept, f"{kind} {name}")["object"]
        return obj

    def _event_summaries(self) -> list[str]:
        return [f"{event['type']} {event['object'].get('metadata', {}).get('name')}" for event in self.events]
