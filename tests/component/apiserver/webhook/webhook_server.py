"""A TLS webhook server process. Tests set its responses and read its requests over HTTP.

``POST /~behave`` sets a path's response, ``GET /~seen`` lists the received bodies, and ``DELETE`` clears
them. Usage: ``webhook_server.py certificate key [client-ca]``. It prints its port.
"""

import base64
import http.server
import json
import socketserver
import ssl
import sys
import threading
import time
from typing import Any

_behaviours: dict[str, dict[str, Any]] = {}
_seen: list[dict[str, Any]] = []
_lock = threading.Lock()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing."""

    def _read_json_body(self) -> Any:
        data = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        return json.loads(data) if data else None

    def _send(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in ({"Content-Type": "application/json"} | (headers or {})).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        with _lock:
            self._send(200, json.dumps(_seen).encode())

    def do_DELETE(self) -> None:
        with _lock:
            _seen.clear()
            _behaviours.clear()
        self._send(200, b"{}")

    def do_POST(self) -> None:
        body = self._read_json_body()
        path, _, query = self.path.partition("?")
        if path == "/~behave":
            with _lock:
                _behaviours[body["path"]] = body
            self._send(200, b"{}")
            return
        certificate = self.connection.getpeercert() or {}
        with _lock:
            behaviour = _behaviours.get(path, {})
            _seen.append(
                {
                    "path": path,
                    "query": query,
                    "body": body,
                    "authorization": self.headers.get("Authorization") or "",
                    "client": [part[0][1] for part in certificate.get("subject", ())],
                    "connection": id(self.connection),
                    "headers": dict(self.headers.items()),
                }
            )
        if behaviour.get("delay"):
            time.sleep(behaviour["delay"])
        if behaviour.get("hang_up"):
            self.close_connection = True
            return
        if "raw" in behaviour:
            data = behaviour["raw"].encode() * behaviour.get("times", 1)
            self._send(behaviour.get("status", 200), data, behaviour.get("headers"))
            return
        self._send(200, json.dumps(build_admission_response(body, behaviour)).encode())


def build_admission_response(review: dict[str, Any], behaviour: dict[str, Any]) -> dict[str, Any]:
    response: dict[str, Any] = {"uid": review["request"]["uid"], "allowed": True}
    if "patch" in behaviour:
        response["patch"] = base64.b64encode(json.dumps(behaviour["patch"]).encode()).decode()
        response["patchType"] = "JSONPatch"
    response |= behaviour.get("response", {})
    result = {"apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response}
    result.update(behaviour.get("review", {}))
    return result


class Server(socketserver.ThreadingMixIn, http.server.HTTPServer):
    daemon_threads = True
    request_queue_size = 64


def main(certificate: str, key: str, client_ca: str = "") -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    if client_ca:
        context.load_verify_locations(client_ca)
        context.verify_mode = ssl.CERT_OPTIONAL
    server = Server(("127.0.0.1", 0), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    print(server.server_address[1], flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
