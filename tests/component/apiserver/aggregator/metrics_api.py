"""A small aggregated API server process that serves ``metrics.k8s.io/v1beta1`` nodes and pods.

It trusts only front proxies with a certificate from the given CA, and reads the user from their headers.
``metrics_api.py certificate key proxy-ca`` prints its port. ``GET /~seen`` needs no certificate.
"""

import base64
import hashlib
import http.server
import json
import socketserver
import ssl
import sys
import threading
from typing import Any
from urllib.parse import parse_qs, urlsplit

GROUP, VERSION = "metrics.k8s.io", "v1beta1"
ROOT = f"/apis/{GROUP}/{VERSION}"
_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_seen: list[dict[str, Any]] = []
_settings: dict[str, Any] = {}
_lock = threading.Lock()

RESOURCES = [
    {
        "name": "nodes",
        "singularName": "",
        "namespaced": False,
        "kind": "NodeMetrics",
        "verbs": ["get", "list"],
    },
    {"name": "pods", "singularName": "", "namespaced": True, "kind": "PodMetrics", "verbs": ["get", "list"]},
]
_USAGE = {"cpu": "125m", "memory": "64Mi"}
_DEFINITION = "io.k8s.metrics.pkg.apis.metrics.v1beta1.NodeMetrics"


def node_metrics(name: str) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "creationTimestamp": "2026-01-01T00:00:00Z"},
        "timestamp": "2026-01-01T00:00:00Z",
        "window": "10s",
        "usage": _USAGE,
    }


def pod_metrics(namespace: str, name: str) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "namespace": namespace, "creationTimestamp": "2026-01-01T00:00:00Z"},
        "timestamp": "2026-01-01T00:00:00Z",
        "window": "10s",
        "containers": [{"name": "c", "usage": _USAGE}],
    }


def make_list(kind: str, items: list[dict[str, Any]]) -> dict[str, Any]:
    return {"kind": f"{kind}List", "apiVersion": f"{GROUP}/{VERSION}", "metadata": {}, "items": items}


def openapi_v2() -> dict[str, Any]:
    response = {"200": {"description": "OK", "schema": {"$ref": f"#/definitions/{_DEFINITION}"}}}
    return {
        "swagger": "2.0",
        "info": {"title": "metrics", "version": "v0"},
        "paths": {
            f"{ROOT}/nodes/{{name}}": {"get": {"responses": response}},
            "/apis/": {"get": {"responses": {}}},
        },
        "definitions": {
            _DEFINITION: {
                "type": "object",
                "properties": {
                    "metadata": {"$ref": "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"}
                },
            },
            "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta": {"type": "object", "description": "another"},
        },
    }


def openapi_v3() -> dict[str, Any]:
    schema = {
        "type": "object",
        "description": "NodeMetrics sets resource usage metrics of a node.",
        "properties": {"usage": {"type": "object", "description": "The memory and CPU usage."}},
        "x-kubernetes-group-version-kind": [{"group": GROUP, "version": VERSION, "kind": "NodeMetrics"}],
    }
    reference = {"schema": {"$ref": f"#/components/schemas/{_DEFINITION}"}}
    response = {"200": {"description": "OK", "content": {"application/json": reference}}}
    return {
        "openapi": "3.0.0",
        "info": {"title": "metrics", "version": "v0"},
        "paths": {
            f"{ROOT}/nodes/{{name}}": {
                "get": {
                    "responses": response,
                    "x-kubernetes-action": "get",
                    "x-kubernetes-group-version-kind": {
                        "group": GROUP,
                        "version": VERSION,
                        "kind": "NodeMetrics",
                    },
                }
            }
        },
        "components": {"schemas": {_DEFINITION: schema}},
    }


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing."""

    def _send(self, status: int, body: Any, headers: dict[str, str] | None = None) -> None:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        for name, value in ({"Content-Type": "application/json"} | (headers or {})).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_DELETE(self) -> None:
        self._serve()

    def do_POST(self) -> None:
        self._serve()

    def do_GET(self) -> None:
        if self.path == "/~seen":
            with _lock:
                self._send(200, _seen)
            return
        self._serve()

    def _serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        if self.path == "/~set":
            with _lock:
                _settings.clear()
                _settings.update(json.loads(body))
                _seen.clear()
            self._send(200, {})
            return
        certificate = self.connection.getpeercert() or {}
        client = [part[0][1] for part in certificate.get("subject", ())]
        with _lock:
            _seen.append(
                {
                    "method": self.command,
                    "path": self.path,
                    "client": client,
                    "headers": list(self.headers.items()),
                    "body": body.decode("latin-1"),
                }
            )
            settings = dict(_settings)
        if client != ["front-proxy-client"]:
            self._send(401, {"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 401})
            return
        url = urlsplit(self.path)
        if "garbage" in settings:
            self._send(200, settings["garbage"].encode() * settings.get("times", 1), settings.get("headers"))
        elif settings.get("down"):
            self._send(503, b"down")
        elif self.headers.get("Upgrade"):
            self._serve_echo_upgrade()
        else:
            self._serve_document(url.path.rstrip("/"), parse_qs(url.query))

    def _serve_document(self, path: str, query: dict[str, list[str]]) -> None:
        parts = path.removeprefix(ROOT).strip("/").split("/")
        if path == ROOT:
            self._send(
                200,
                {
                    "kind": "APIResourceList",
                    "apiVersion": "v1",
                    "groupVersion": f"{GROUP}/{VERSION}",
                    "resources": RESOURCES,
                },
            )
        elif path == "/openapi/v2":
            self._send(200, openapi_v2())
        elif path.startswith("/openapi/v3") and _settings.get("only_v2"):
            self._send(404, b"404 page not found")
        elif path == "/openapi/v3":
            url = f"/openapi/v3{ROOT}?hash=ABC"
            self._send(200, {"paths": {ROOT[1:]: {"serverRelativeURL": url}}})
        elif path == f"/openapi/v3{ROOT}":
            self._send(200, openapi_v3())
        elif path == f"{ROOT}/away":
            self._send(302, b"", {"Location": "https://elsewhere.example.com/"})
        elif not path.startswith(ROOT):
            self._send(404, b"404 page not found")
        elif query.get("watch"):
            self._serve_watch()
        else:
            match parts:
                case ["nodes"]:
                    self._send(200, make_list("NodeMetrics", [node_metrics("n1"), node_metrics("n2")]))
                case ["nodes", name]:
                    self._send(
                        200, {"kind": "NodeMetrics", "apiVersion": f"{GROUP}/{VERSION}", **node_metrics(name)}
                    )
                case ["pods"]:
                    self._send(200, make_list("PodMetrics", [pod_metrics("a", "p1"), pod_metrics("b", "p2")]))
                case ["namespaces", namespace, "pods"]:
                    self._send(200, make_list("PodMetrics", [pod_metrics(namespace, "p1")]))
                case _:
                    self._send(404, {"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 404})

    def _serve_watch(self) -> None:
        """Sends three events, then continues until the client disconnects."""
        self.send_response(200)
        self.send_header("Content-Type", "application/json;stream=watch")
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        for number in range(3):
            line = json.dumps({"type": "ADDED", "object": node_metrics(f"n{number}")}).encode() + b"\n"
            self.wfile.write(b"%x\r\n%b\r\n" % (len(line), line))
            self.wfile.flush()
        self.connection.recv(1)
        self.close_connection = True

    def _serve_echo_upgrade(self) -> None:
        """Upgrades the connection to WebSocket or any other protocol, and echoes what it receives."""
        self.close_connection = True
        key = self.headers.get("Sec-WebSocket-Key")
        head = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n"
        head += f"Upgrade: {self.headers['Upgrade']}\r\n"
        if key:
            accept = base64.b64encode(hashlib.sha1((key + _GUID).encode()).digest()).decode()
            head += f"Sec-WebSocket-Accept: {accept}\r\n"
        self.wfile.write((head + "\r\n").encode())
        while data := self.rfile.read1(4096):
            self.wfile.write(data)


class Server(socketserver.ThreadingMixIn, http.server.HTTPServer):
    daemon_threads = True
    request_queue_size = 64


def main(certificate: str, key: str, proxy_ca: str, port: str = "0") -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    context.load_verify_locations(proxy_ca)
    context.verify_mode = ssl.CERT_OPTIONAL
    server = Server(("127.0.0.1", int(port)), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    print(server.server_address[1], flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
