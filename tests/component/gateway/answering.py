"""A fake pod that responds to HTTP requests with its name and the request's details."""

import http.server
import json
from collections.abc import Callable
from typing import NamedTuple


class ReceivedRequest(NamedTuple):
    method: str
    path: str
    headers: dict[str, list[str]]
    body: bytes


class EchoPod(http.server.ThreadingHTTPServer):
    """Records all requests in order in ``received_requests``.

    A request fails if its ``X-Fail`` header names the pod.
    """

    daemon_threads = True

    def __init__(self, pod: str, address: tuple[str, int], *, is_bound: bool = True) -> None:
        self.pod = pod
        self.received_requests: list[ReceivedRequest] = []
        self.respond: Callable[[ReceivedRequest], tuple[int, list[tuple[str, str]]]] = lambda _: (200, [])
        """Returns the status and additional headers of the response."""
        super().__init__(address, _EchoHandler, bind_and_activate=is_bound)

    def handle_error(self, *_: object) -> None:
        """Ignores errors, because HAProxy may reset a connection that it no longer needs."""


class _EchoHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: EchoPod

    def do_GET(self) -> None:
        pod = self.server.pod
        headers = {name.lower(): self.headers.get_all(name, []) for name in self.headers}
        request = ReceivedRequest(self.command, self.path, headers, self._read_body())
        self.server.received_requests.append(request)
        body = json.dumps({"pod": pod, "path": self.path, "headers": dict(self.headers)}).encode()
        status, extra = self.server.respond(request)
        self.send_response(503 if pod in self.headers.get("X-Fail", "") else status)
        for name, value in extra:
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("X-Old", "there")
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_PATCH = do_GET

    def _read_body(self) -> bytes:
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return body

    def log_message(self, *_: object) -> None:
        """Logs nothing."""
