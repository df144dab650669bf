"""A web server in the test process, which the API server calls through a selectorless Service.

Upstream runs its webhooks in pods. These need no image, but the cluster must be able to reach this computer.
"""

import base64
import http.server
import json
import socket
import ssl
import tempfile
import threading
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.e2e.cluster import eventually
from tests.support import certs

#: From a review's ``request`` to its ``response``, without the uid.
type Answer = Callable[[Object], Object]


def deny(message: str) -> Answer:
    return lambda request: {"allowed": False, "status": {"message": message}}


def mutate(*operations: Object) -> Answer:
    """Responds with a JSON patch."""
    patch = base64.b64encode(json.dumps(operations).encode()).decode()
    return lambda request: {"allowed": True, "patchType": "JSONPatch", "patch": patch}


def self_signed_certificate(*hosts: str, days: int = 1) -> tuple[bytes, bytes]:
    """A self-signed certificate that is its own CA, and its key, in PEM."""
    key, now = certs.new_key(), datetime.now(UTC)
    validity = {"not_before": now - timedelta(hours=1), "not_after": now + timedelta(days=days)}
    return certs.pem(certs.certificate(hosts[0], key, ca=True, sans=hosts, **validity)), certs.pem(key)


class WebhookServer:
    """``handlers`` has the response for each path."""

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        self.handlers: dict[str, Answer] = {}
        self._configurations: list[str] = []
        ca_pem, key = self_signed_certificate(f"hooks.{namespace.name}.svc")
        self.bundle = base64.b64encode(ca_pem).decode()
        self._server = http.server.ThreadingHTTPServer(("", 0), self._make_handler_class())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        with tempfile.NamedTemporaryFile() as file:
            file.write(ca_pem + key)
            file.flush()
            context.load_cert_chain(file.name)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.05,))
        self._thread.start()
        self._create_service()

    def _make_handler_class(hooks) -> type[http.server.BaseHTTPRequestHandler]:
        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                request = review.pop("request")
                path = urlsplit(self.path).path
                # Of several refusals the quickest is told: the marker is to be refused by its own hook alone.
                is_exempt = request.get("name") == "marker" and path != "/marker"
                response = {"allowed": True} if is_exempt else hooks.handlers[path](request)
                data = json.dumps({**review, "response": {"uid": request["uid"], **response}}).encode()
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_: Any) -> None:
                """Logs nothing."""

        return Handler

    def _create_service(self) -> None:
        """Creates a Service that points to the address from which this computer reaches the API server."""
        server = urlsplit(self.namespace.api.server)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((server.hostname, server.port or 443))
            address = probe.getsockname()[0]
        port = self._server.server_address[1]
        service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hooks"}}
        self.namespace.create({**service, "spec": {"ports": [{"port": 443, "targetPort": port}]}})
        self.namespace.create(
            {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {"name": "hooks", "labels": {"kubernetes.io/service-name": "hooks"}},
                "addressType": "IPv4",
                "endpoints": [{"addresses": [address], "conditions": {"ready": True}}],
                "ports": [{"port": port, "protocol": "TCP", "name": ""}],
            }
        )

    def client(self, path: str) -> Object:
        """A ``clientConfig`` for a path."""
        service = {"namespace": self.namespace.name, "name": "hooks", "path": path}
        return {"service": service, "caBundle": self.bundle}

    def webhook_entry(
        self, path: str, respond: Answer, resource: str = "configmaps", **fields: Any
    ) -> Object:
        """A webhook for a resource (``group/version/plural``, or a core one's plural) in the namespace."""
        self.handlers[path] = respond
        group, version, plural = resource.split("/", 2) if resource.count("/") == 2 else ("", "v1", resource)
        operations = fields.pop("operations", ["CREATE", "UPDATE"])
        rule = {
            "apiGroups": [group],
            "apiVersions": [version],
            "resources": [plural],
            "operations": operations,
        }
        return {
            "name": f"{path.strip('/')}.{self.namespace.name}.example.com",
            "clientConfig": self.client(path),
            "rules": [rule],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.namespace.name}},
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "timeoutSeconds": 10,
            **fields,
        }

    def register(self, kind: str, *webhooks: Object, name: str = "", **labels: str) -> str:
        """``kind`` is Mutating or Validating. Returns the configuration's path once it is in effect."""
        meta = {"name": name or f"{self.namespace.name}-{len(self._configurations)}", "labels": labels}
        body = {
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": f"{kind}WebhookConfiguration",
            "metadata": meta,
        }
        path = self.namespace.api.path_of(body)
        self._configurations.append(path)
        # The servers learn of it by their watches: a marker is refused as soon as they did.
        marker = self.webhook_entry(
            "/marker", deny("marker"), objectSelector={"matchLabels": {"marker": meta["name"]}}
        )
        self.namespace.api.make({**body, "webhooks": [*webhooks, marker]})
        marker_metadata = {"name": "marker", "labels": {"marker": meta["name"]}}
        probe = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": marker_metadata,
            "data": {"for": "patches"},
        }
        maps = self.namespace.path("v1", "configmaps")

        def is_marker_denied() -> bool:
            # Not merely an error: until the nodes know the Service, the hooks cannot be reached.
            response = self.namespace.api.request("POST", maps, probe, dryRun="All")
            return b"denied the request: marker" in response.data

        eventually(is_marker_denied, what="the webhooks in force")
        return path

    def close(self) -> None:
        for path in self._configurations:
            self.namespace.api.request("DELETE", path)
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
