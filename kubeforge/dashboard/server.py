"""Serves the dashboard on loopback only, under an unguessable path.

Other websites cannot read it, because both the path and the Host header must match. Cluster data is sent as
JSON and rendered as text.
"""

import hmac
import secrets
from importlib import resources

from control_plane.lib.http import server as http
from kubeforge.dashboard import cluster

HOST = "127.0.0.1"
_CONTENT_TYPES = {
    "index.html": "text/html; charset=utf-8",
    "page.css": "text/css; charset=utf-8",
    "page.js": "text/javascript; charset=utf-8",
    "plots.js": "text/javascript; charset=utf-8",
    "icon.svg": "image/svg+xml",
}
_HEADERS = (
    ("Cache-Control", "no-store"),
    (
        "Content-Security-Policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "no-referrer"),
    ("X-Content-Type-Options", "nosniff"),
)


class Dashboard:
    """The dashboard's HTTP server. `token` is the secret part of its URL."""

    def __init__(self, cluster_view: cluster.Cluster, token: str = "") -> None:
        self.url_token = token or secrets.token_urlsafe(24)
        self._cluster_view = cluster_view
        self._server = http.Server(self.handle_request)
        self._allowed_hosts: tuple[str, ...] = ()
        self._static_files = {
            name: resources.files("kubeforge.dashboard").joinpath("page", name).read_bytes()
            for name in _CONTENT_TYPES
        }

    async def start(self, port: int) -> str:
        """Listen and return the URL. Raises: OSError."""
        port = await self._server.start(HOST, port, None)
        self._allowed_hosts = (f"{HOST}:{port}", f"localhost:{port}")
        return f"http://{HOST}:{port}/{self.url_token}/"

    async def stop(self) -> None:
        await self._server.stop()

    async def handle_request(self, request: http.Request) -> http.Response:
        """Handle a request. Unknown Host headers are rejected to prevent DNS rebinding."""
        _, token, name = (*request.path.split("/", 2), "", "")[:3]
        is_valid_token = hmac.compare_digest(token.encode(), self.url_token.encode())
        if request.headers.get("Host") not in self._allowed_hosts or not is_valid_token:
            return http.Response(b"There is nothing here.\n", 404, headers=_HEADERS)
        if request.method == "POST" and name == "compare":
            self._cluster_view.start_plan()
            return http.Response(b"", 202, headers=_HEADERS)
        if request.method != "GET":
            return http.Response(b"The page only reads.\n", 405, headers=(*_HEADERS, ("Allow", "GET")))
        if name == "data":
            return self._serve_snapshot(request)
        if name == "load":
            return http.Response(
                self._cluster_view.load(_query_number(request, "after")), 200, _JSON, _HEADERS
            )
        name = name or "index.html"
        if name not in _CONTENT_TYPES:
            return http.Response(b"There is nothing here.\n", 404, headers=_HEADERS)
        return http.Response(self._static_files[name], 200, _CONTENT_TYPES[name], _HEADERS)

    def _serve_snapshot(self, request: http.Request) -> http.Response:
        if _query_number(request, "have") == self._cluster_view.revision:
            return http.Response(b"", 204, headers=_HEADERS)
        return http.Response(self._cluster_view.snapshot_json(), 200, _JSON, _HEADERS)


_JSON = "application/json"


def _query_number(request: http.Request, name: str) -> float:
    try:
        return float(request.query.get(name, ["0"])[0])
    except ValueError:
        return 0.0
