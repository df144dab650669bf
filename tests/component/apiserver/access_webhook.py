"""A TokenReview and SubjectAccessReview webhook over TLS, whose responses the test controls."""

import json
import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.component.apiserver.running_server import Authority

#: The review → its status, or an HTTP status code to fail with.
type Answer = Callable[[dict[str, Any]], dict[str, Any] | int]


class AccessWebhook:
    """``reviews`` holds the reviews it was sent."""

    def __init__(self, ca: Authority, directory: Path, respond: Answer) -> None:
        self.reviews: list[dict[str, Any]] = []
        self.answer = respond
        webhook = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                webhook.reviews.append(review)
                result = webhook.answer(review)
                if isinstance(result, int):
                    self.send_response(result)
                    body = b"no"
                else:
                    self.send_response(200)
                    body = json.dumps({**review, "status": result}).encode()
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format: str, *arguments: Any) -> None:
                """Logs nothing."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*ca.issue("webhook", usage="server"))
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True)
        self._thread.start()
        self.kubeconfig = directory / f"webhook-{self._server.server_port}.conf"
        cluster = {
            "server": f"https://127.0.0.1:{self._server.server_port}/ask",
            "certificate-authority": str(ca.cafile),
        }
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "webhook",
            "clusters": [{"name": "webhook", "cluster": cluster}],
            "users": [{"name": "apiserver", "user": {}}],
            "contexts": [{"name": "webhook", "context": {"cluster": "webhook", "user": "apiserver"}}],
        }
        self.kubeconfig.write_text(json.dumps(config))

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
