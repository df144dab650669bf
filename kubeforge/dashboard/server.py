"""Serves the dashboard on loopback only, under an unguessable path.

Other websites cannot read it, because both the path and the Host header must match. Cluster data is sent as
JSON and rendered as text.
"""

import hmac
import math
import secrets
from importlib import resources
from pathlib import PurePath

from control_plane.lib.http import server as http
from kubeforge.dashboard import cluster, events

HOST = "127.0.0.1"
_CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
_JSON = "application/json"
_WRONG_TOKEN = """\
This is the KubeForge dashboard, but the URL lacks its secret token.

Open the whole URL that `kubeforge dashboard` printed when it started. Each start has a new token.
"""
_WRONG_HOST = """\
This is the KubeForge dashboard, but it responds only at {hosts}.

Open the URL that `kubeforge dashboard` printed. Through SSH, use the same port on both sides:
ssh -L {port}:127.0.0.1:{port}
"""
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
        self._port = 0
        self._static_files = {
            file.name: (file.read_bytes(), content_type)
            for file in resources.files("kubeforge.dashboard").joinpath("page").iterdir()
            if (content_type := _CONTENT_TYPES.get(PurePath(file.name).suffix))
        }

    async def start(self, port: int) -> str:
        """Listen and return the URL. Raises: OSError."""
        self._port = await self._server.start(HOST, port, None)
        return f"http://{HOST}:{self._port}/{self.url_token}/"

    async def stop(self) -> None:
        await self._server.stop()

    async def handle_request(self, request: http.Request) -> http.Response:
        """Handle a request. Unknown Host headers are rejected to prevent DNS rebinding."""
        hosts = (f"{HOST}:{self._port}", f"localhost:{self._port}")
        if request.headers.get("Host") not in hosts:
            return _not_found(_WRONG_HOST.format(hosts=" and ".join(hosts), port=self._port))
        token, slash, name = request.path.removeprefix("/").partition("/")
        if not hmac.compare_digest(token.encode(), self.url_token.encode()):
            return _not_found(_WRONG_TOKEN)
        if request.method == "POST" and name == "compare":
            self._cluster_view.start_plan()
            return http.Response(b"", 202, headers=_HEADERS)
        if request.method != "GET":
            return http.Response(b"The page only reads.\n", 405, headers=(*_HEADERS, ("Allow", "GET")))
        if not slash:  # The page's links are relative.
            return http.Response(b"", 307, headers=(*_HEADERS, ("Location", f"/{self.url_token}/")))
        return self._serve(name or "index.html", {key: values[0] for key, values in request.query.items()})

    def _serve(self, name: str, query: dict[str, str]) -> http.Response:
        view, content_type = self._cluster_view, _JSON
        if name == "data":
            if _number(query, "have") == view.current_revision():
                return http.Response(b"", 204, headers=_HEADERS)
            body = view.snapshot_json()
        elif name == "load":
            body = view.load(_number(query, "after"))
        elif name == "events":
            body = view.events_json(
                events.Query(
                    filter=query.get("filter", ""),
                    namespace=query.get("namespace", ""),
                    pod=query.get("pod", ""),
                    warnings=bool(query.get("warnings")),
                    limit=int(_number(query, "limit")),
                )
            )
        elif name in self._static_files:
            body, content_type = self._static_files[name]
        else:
            return _not_found(f"The dashboard has no such page. It starts at /{self.url_token}/\n")
        return http.Response(body, 200, content_type, _HEADERS)


def _not_found(text: str) -> http.Response:
    return http.Response(text.encode(), 404, headers=_HEADERS)


def _number(query: dict[str, str], name: str) -> float:
    """Return a parameter as a number, or 0 if it is missing or invalid."""
    try:
        number = float(query.get(name, 0))
    except ValueError:
        return 0.0
    return number if 0 < number < math.inf else 0.0
