"""Serves the kubelet API (logs, exec and attach) of all simulated nodes, and the clock endpoint.

Only the API server's client certificate is accepted. A simulated container has a few built-in commands. Any
other command is not found, as in an image without a shell.

Source: kubernetes pkg/kubelet/server/server.go.
"""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from control_plane.api import meta, v1
from control_plane.api.errors import StatusError, bad_request, not_found
from control_plane.component_base import delegated_auth
from control_plane.dev.simulation import programs
from control_plane.dev.simulation.fleet import Fleet
from control_plane.lib.clock import MovableClock
from control_plane.lib.duration import parse_duration
from control_plane.lib.http import server as http
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.cri.state import ContainerStatus, State
from control_plane.node.kubelet.server import logs, tunnel

#: The common name of the API server's kubelet client certificate.
API_SERVER: Final = "kube-apiserver-kubelet-client"
#: This pod annotation sets the log lines of the pod's containers.
LOGS: Final = "simulation.kubeforge.io/logs"
_CLOCK: Final = "/clock"
_POLL_SECONDS: Final = 0.2
_NANO: Final = 1_000_000_000

type Handler = Callable[[http.Request], Awaitable[http.Response]]


class KubeletServer:
    """The HTTPS server that all simulated nodes share.

    ``extra_handlers`` maps path prefixes to additional handlers. ``fleet`` must be set before the first
    request.
    """

    def __init__(self, clock: MovableClock) -> None:
        self._clock = clock
        self.extra_handlers: Mapping[str, Handler] = {}
        self._http_server = http.Server(self._handle_request)
        self.fleet: Fleet

    async def start(self, context: ssl.SSLContext) -> int:
        """Starts listening on a free loopback port and returns the port."""
        return await self._http_server.start("127.0.0.1", 0, context)

    async def stop(self) -> None:
        await self._http_server.stop()

    # -- plain requests

    async def _handle_request(self, request: http.Request) -> http.Response:
        for prefix, handler in self.extra_handlers.items():
            if request.path.startswith(prefix):
                return await handler(request)
        try:
            _require_apiserver_client(request.peer)
            if request.upgrade:
                return self._upgrade_exec_or_attach(request)
            if request.path.startswith("/containerLogs/"):
                return self._handle_logs(request)
            if request.path == _CLOCK:
                return await self._handle_clock(request)
            if request.path.rstrip("/") == "/healthz":
                return http.text_response("ok")
            raise StatusError(501, "NotImplemented", f"simulated nodes do not serve {request.path}")
        except StatusError as error:
            return http.text_response(str(error), error.code)

    async def _handle_clock(self, request: http.Request) -> http.Response:
        """Returns the simulated time. A POST with ``advance=1h`` moves it forward first."""
        if request.method == "POST":
            text = (request.query.get("advance") or [""])[0]
            try:
                await self._clock.advance(parse_duration(text))
            except ValueError as error:
                raise bad_request(f"advance={text}: {error}") from error
        return http.json_response({"now": meta.format_time(self._clock.now())})

    def _find_container(self, path: str, *, previous: bool = False) -> tuple[v1.Pod, ContainerStatus]:
        """Finds the container for ``/<endpoint>/<namespace>/<pod>/<container>``. Raises: StatusError."""
        parts = path.strip("/").split("/")[1:]
        if len(parts) != 3:
            raise bad_request("expected a namespace, a pod and a container")
        namespace, name, container = parts
        entry = self.fleet.find_pod(namespace, name)
        if entry is None:
            raise StatusError(404, "NotFound", f'pod "{name}" does not exist')
        pod, machine = entry
        if pod_util.find_container(pod, container) is None:
            raise not_found("container", container)
        status = logs.select_log_container(
            container, pod, machine.runtime_status.all_of(container), previous=previous
        )
        if isinstance(status, str):
            raise bad_request(status)
        return pod, status

    def _handle_logs(self, request: http.Request) -> http.Response:
        try:
            query = {name: values[0] for name, values in request.query.items()}
            options = logs.parse_options(query, self._clock.now())
        except ValueError as error:
            raise bad_request(str(error)) from error
        pod, status = self._find_container(request.path, previous=options.previous)
        rendered_lines = [
            text for line in _log_lines(pod, status) if (text := logs.render(line, options)) is not None
        ]
        if options.tail is not None:
            rendered_lines = rendered_lines[len(rendered_lines) - min(options.tail, len(rendered_lines)) :]
        body = b"".join(rendered_lines)[: options.limit]
        if not options.follow:
            return http.Response(body)
        return http.Response(self._follow_logs(body, pod, status))

    async def _follow_logs(self, body: bytes, pod: v1.Pod, status: ContainerStatus) -> AsyncGenerator[bytes]:
        """Sends the log and keeps the stream open until the container exits."""
        if body:
            yield body
        while True:
            entry = self.fleet.find_pod(meta.namespace_of(pod), meta.name_of(pod))
            now = entry[1].runtime_status.find(status.name) if entry is not None else None
            if now is None or now.id != status.id or now.state is not State.RUNNING:
                return
            await asyncio.sleep(_POLL_SECONDS)

    # -- upgraded connections

    def _upgrade_exec_or_attach(self, request: http.Request) -> http.Response:
        stream_type = request.path.strip("/").partition("/")[0]
        if stream_type not in ("exec", "attach"):
            raise StatusError(500, "InternalError", "nothing listens on the ports of simulated pods")
        pod, status = self._find_container(request.path)
        if status.state is not State.RUNNING:
            raise StatusError(500, "InternalError", f'container not found ("{status.name}")')
        tunnel.parse_exec_options(request.query)
        command = request.query.get("command", []) if stream_type == "exec" else None
        container = programs.Container(pod, status.name)

        async def serve_upgraded_stream(client: http.RawStream) -> None:
            session = _Session(client)
            await programs.serve_exec_session(session, session, request.query, container, command)

        return http.Upgrade(serve_upgraded_stream)


class _Session:
    """Gives an upgraded connection the reader and writer interfaces of ``programs``."""

    def __init__(self, client: http.RawStream) -> None:
        self._client_stream = client
        self._output_chunks: list[bytes] = []

    async def read(self, size: int, /) -> bytes:
        await self.drain()
        return await self._client_stream.read()

    def write(self, data: bytes, /) -> None:
        self._output_chunks.append(data)

    async def drain(self) -> None:
        output, self._output_chunks = self._output_chunks, []
        if output:
            await self._client_stream.write(b"".join(output))


def _require_apiserver_client(peer: ssl.SSLObject | None) -> None:
    """Rejects every caller except the API server with StatusError 401."""
    caller = delegated_auth.caller_of_certificate(peer)
    if caller is None or caller.name != API_SERVER:
        raise StatusError(401, "Unauthorized", "Unauthorized")


def _log_lines(pod: v1.Pod, status: ContainerStatus) -> Sequence[bytes]:
    """Returns the container's log lines in the CRI log format."""
    annotation = meta.annotations_of(pod).get(LOGS)
    container = pod_util.find_container(pod, status.name) or {}
    text = annotation if annotation is not None else programs.simulated_log_output(container, status.image)
    timestamp = datetime.fromtimestamp(status.started_at / _NANO, UTC).isoformat(timespec="microseconds")
    line_prefix = f"{timestamp[:26]}000Z".encode()
    return [line_prefix + b" stdout F " + line.encode() + b"\n" for line in text.splitlines()]
