"""A server for `notifications.webhook_url`."""

import contextlib
import http.server
import json
import threading
from collections.abc import Iterator


class Receiver(http.server.HTTPServer):
    """Responds with `status`, and keeps the messages that it accepts."""

    def __init__(self, address: str) -> None:
        super().__init__((address, 0), _Handler)
        self.status, self.bodies, self.requests = 200, [], []
        self.url = f"http://{address}:{self.server_port}"

    def take(self) -> list[tuple[str, str]]:
        bodies, self.bodies = self.bodies, []
        return [(event["status"], event["subject"]) for body in bodies for event in body["events"]]


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests.append((self.path, self.headers["Authorization"]))
        if self.server.status == 200:
            self.server.bodies.append(body)
        self.send_response(self.server.status)
        self.end_headers()


@contextlib.contextmanager
def receiving(address: str = "127.0.0.1") -> Iterator[Receiver]:
    with Receiver(address) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
