"""Serves port 10250, the health port, and the optional unauthenticated ``readOnlyPort``.

Source: kubernetes pkg/kubelet/server/server.go.
"""

import asyncio
import logging
import os
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from control_plane.api import meta, v1
from control_plane.api.errors import StatusError, bad_request
from control_plane.component_base import delegated_auth, metrics, slis, zpages
from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import Clock
from control_plane.lib.http import server as http
from control_plane.node.kubelet import machine, pod_util
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.runtime import cri_translation
from control_plane.node.kubelet.runtime.pleg import RuntimeCache
from control_plane.node.kubelet.server import (
    authorization_attributes,
    logs,
    stats,
    tls,
    tunnel,
)
from control_plane.node.kubelet.server.cadvisor import Cadvisor
from control_plane.node.kubelet.server.stats import StatsProvider
from control_plane.node.kubelet.server.system_logs import SystemLogs
lazy from control_plane.node.kubelet.server import checkpoint

log = logging.getLogger(__name__)

type Handler = Callable[[http.Request], Awaitable[http.Response]]
_STREAMS: Final = ("exec", "attach", "portForward")
#: The endpoints that ``enableDebuggingHandlers`` controls.
_DEBUGGING: Final = frozenset((*_STREAMS, "run", "logs", "containerLogs", "runningpods", "checkpoint"))
#: It controls these too, but they then do not exist.
_CONFIGURATION_PAGES: Final = frozenset(("configz", "flagz", "statusz"))
#: The only method of some endpoints.
_METHODS: Final = dict.fromkeys(("pods", "runningpods", "containerLogs", "logs"), "GET") | dict.fromkeys(
    ("run", "checkpoint"), "POST"
)
_HEALTH_CHECKS: Final = ("ping", "log", "syncloop")
#: The endpoints of the read-only port, in addition to health checks.
_READ_ONLY_ROUTES: Final = frozenset(("pods", "stats", "metrics"))
_FILE_POLL_SECONDS: Final = 60.0
_NOT_FOUND: Final = "404 page not found\n"
_DISABLED: Final = "Debug endpoints are disabled.\n"
#: What ``/statusz`` lists.
PATHS: Final = ("/configz", "/healthz", "/metrics")


class Deps(msgspec.Struct, frozen=True, kw_only=True):
    """The kubelet components that the handlers use."""

    pods: Callable[[], Sequence[v1.Pod]]
    find: Callable[[str, str], v1.Pod | None]
    with_status: Callable[[v1.Pod], v1.Pod]
    cache: RuntimeCache
    runtime: client.RuntimeClient
    stats: StatsProvider
    cadvisor: Cadvisor
    clock: Clock
    healthy: Callable[[], str]
    config: meta.Object
    pages: zpages.Pages
    log_root: str
    system_logs: SystemLogs


def _json_response(body: object) -> http.Response:
    return http.Response(msgspec.json.encode(body), content_type="application/json")


def _first_query_values(query: Mapping[str, Sequence[str]]) -> dict[str, str]:
    return {name: values[0] for name, values in query.items()}


class Listener:
    """Runs the kubelet's HTTP servers. Without ``auth`` (standalone mode), the main port rejects all
    requests.
    """

    def __init__(
        self,
        deps: Deps,
        auth: delegated_auth.DelegatedAuth | None,
        options: Options,
        addresses: tuple[str, ...],
    ) -> None:
        config = options.config
        self._deps = deps
        self._auth = auth
        self._sli_results = slis.Results()
        self._node_name = options.node_name
        self._serving_files = tls.ServingFiles(options, addresses)
        self._root_dir = options.root_dir
        self._config = config
        self._port = config.port if config.enable_server else 0
        self._main_server = http.Server(self._handle_request)
        self._health_server = http.Server(self._handle_healthz)
        self._read_only_server = http.Server(self._handle_read_only_request)
        self._routes = self._build_routes()

    # ---- lifecycle
    async def start(self) -> None:
        """Starts listening.

        Raises: UsageError if an address or certificate is unusable.
        """
        try:
            if self._port:
                await self._main_server.start(
                    self._config.address, self._port, await self._serving_files.build_context()
                )
            if self._config.healthz_port:
                await self._health_server.start(self._config.healthz_bind_address, self._config.healthz_port)
            if self._config.read_only_port:
                await self._read_only_server.start(self._config.address, self._config.read_only_port)
        except OSError as error:
            raise UsageError(f"kubelet: cannot listen: {error}") from error

    async def watch_tls_files(self) -> None:
        """Reloads the serving certificate and client CA when their files change."""
        while self._port:
            await self._deps.clock.sleep(_FILE_POLL_SECONDS)
            if self._serving_files.has_changed:
                try:
                    self._main_server.tls_context = await self._serving_files.build_context()
                except (UsageError, OSError) as error:
                    log.error("cannot reload the changed certificate files: %s", error)

    async def stop(self) -> None:
        await self._main_server.stop()
        await self._health_server.stop()
        await self._read_only_server.stop()

    def use_certificate(self, path: str) -> None:
        """New connections are served with the pair in ``path``."""
        self._serving_files.use_certificate(path)

    # ---- authorization
    async def _authorize_request(
        self, method: str, path: str, peer: ssl.SSLObject | None, headers: Any
    ) -> None:
        """Authenticates and authorizes a request.

        Raises: StatusError 401 or 403, or AuthorizationError.
        """
        if self._auth is None:
            raise StatusError(401, "Unauthorized", "Unauthorized")
        tokens = self._config.authentication.webhook.enabled
        caller = await self._auth.authenticate(peer, headers if tokens else {})
        if self._config.authorization.mode == "AlwaysAllow":
            return
        denials: list[str] = []
        for review in authorization_attributes.request_attributes(method, path, self._node_name):
            try:
                await self._auth.authorize(caller, review)
            except delegated_auth.AuthorizationError as error:
                resource = review["resourceAttributes"]
                raise delegated_auth.AuthorizationError(
                    f"Authorization error (user={caller.name}, verb={resource['verb']}, resource=nodes, "
                    f"subresource={resource['subresource']})"
                ) from error
            except StatusError:
                denials.append(review["resourceAttributes"]["subresource"])
            else:
                return
        verb = authorization_attributes.request_attributes(method, path, self._node_name)[0][
            "resourceAttributes"
        ]["verb"]
        raise StatusError(
            403,
            "Forbidden",
            f"Forbidden (user={caller.name}, verb={verb}, resource=nodes, "
            f"subresource(s)=[{' '.join(denials)}])",
        )

    # ---- plain requests
    def _build_routes(self) -> dict[str, Handler]:
        return {
            "healthz": self._handle_healthz,
            "pods": self._handle_pods,
            "runningpods": self._handle_running_pods,
            "containerLogs": self._handle_container_logs,
            "stats": self._handle_stats,
            "metrics": self._handle_metrics,
            "configz": self._handle_configz,
            "statusz": self._handle_zpage,
            "flagz": self._handle_zpage,
            "run": self._handle_run,
            "checkpoint": self._handle_checkpoint,
            "logs": self._handle_system_logs,
        }

    async def _handle_request(self, request: http.Request) -> http.Response:
        parts = request.path.strip("/").split("/")
        if request.upgrade and parts[0] in _STREAMS:
            return await self._handle_stream_upgrade(request)
        try:
            await self._authorize_request(request.method, request.path, request.peer, request.headers)
            if not self._config.enable_debugging_handlers and parts[0] in _DEBUGGING:
                return http.text_response(_DISABLED, 405)
            handler = self._routes.get(parts[0])
            if parts[0] in _STREAMS:
                raise bad_request("Upgrade request required")
            is_hidden = not self._config.enable_debugging_handlers and parts[0] in _CONFIGURATION_PAGES
            if handler is None or is_hidden:
                return http.text_response(_NOT_FOUND, 404)
            if request.method != (method := _METHODS.get(parts[0], request.method)):
                return http.Response(b"405: Method Not Allowed", 405, headers=[("Allow", method)])
            return await handler(request)
        except StatusError as error:
            # The API server puts this text into a Status of its own.
            return http.text_response(str(error), error.code)
        except client.RuntimeCallError as error:
            return http.text_response(str(error), 500)

    async def _handle_read_only_request(self, request: http.Request) -> http.Response:
        name = request.path.strip("/").split("/")[0]
        if name == "healthz":
            return self._health_response()
        if name in _DEBUGGING:
            return http.text_response(_DISABLED, 405)
        if name not in _READ_ONLY_ROUTES:
            return http.text_response(_NOT_FOUND, 404)
        if name == "pods" and request.method != "GET":
            return http.Response(b"Method Not Allowed", 405, headers=[("Allow", "GET")])
        try:
            return await self._routes[name](request)
        except client.RuntimeCallError as error:
            return http.text_response(str(error), 500)

    def _health_response(self) -> http.Response:
        problem = self._deps.healthy()
        self._sli_results.record("ping", "healthz", passed=True)
        self._sli_results.record("syncloop", "healthz", passed=not problem)
        return http.text_response(problem, 500) if problem else http.text_response("ok")

    async def _handle_healthz(self, request: http.Request) -> http.Response:
        path = request.path.rstrip("/")
        if path in ("/healthz/ping", "/healthz/log"):
            return http.text_response("ok")
        if path == "/healthz" and "verbose" in request.query and self._health_response().status == 200:
            lines = "".join(f"[+]{name} ok\n" for name in _HEALTH_CHECKS)
            return http.text_response(f"{lines}healthz check passed\n")
        if path in ("/healthz", "/healthz/syncloop"):
            return self._health_response()
        return http.text_response(_NOT_FOUND, 404)

    async def _handle_pods(self, request: http.Request) -> http.Response:
        items = [self._deps.with_status(pod) for pod in self._deps.pods()]
        body = {"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}
        return _json_response(body)

    async def _handle_running_pods(self, request: http.Request) -> http.Response:
        items = [
            {
                "metadata": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid},
                "spec": {
                    "containers": [
                        {"name": status.name, "image": status.image, "resources": {}}
                        for status in pod.running_containers
                    ]
                },
                "status": {},
            }
            for pod in self._deps.cache.all()
            if pod.running_containers
        ]
        body = {"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}
        return _json_response(body)

    async def _handle_configz(self, request: http.Request) -> http.Response:
        return _json_response(self._deps.config)

    async def _handle_zpage(self, request: http.Request) -> http.Response:
        if request.path not in zpages.PATHS:
            return http.text_response(_NOT_FOUND, 404)
        page = self._deps.pages.render_page(request.path, request.headers.get("accept", ""))
        return http.Response(page.body, page.status, page.content_type, page.headers)

    async def _handle_checkpoint(self, request: http.Request) -> http.Response:
        parts = request.path.strip("/").split("/")[1:]
        if len(parts) != 3:
            raise bad_request("expected POST /checkpoint/<namespace>/<pod>/<container>")
        pod, name = self._find_pod(parts[0], parts[1]), parts[2]
        if pod_util.find_container(pod, name) is None:
            raise StatusError(404, "NotFound", f"container {name} does not exist")
        seconds = checkpoint.parse_timeout(request.query.get("timeout", []))
        instance, now = self._require_running_container(pod, name), self._deps.clock.now()
        runtime, root = self._deps.runtime, self._root_dir
        return _json_response(
            {
                "items": [
                    await checkpoint.create_checkpoint(runtime, root, pod, name, instance.id, now, seconds)
                ]
            }
        )

    async def _handle_system_logs(self, request: http.Request) -> http.Response:
        return await self._deps.system_logs.handle_request(request.path.removeprefix("/logs"), request.query)

    async def _handle_stats(self, request: http.Request) -> http.Response:
        if request.path.rstrip("/") not in ("/stats", "/stats/summary"):
            return http.text_response(_NOT_FOUND, 404)
        return _json_response(await self._deps.stats.build_stats_summary())

    async def _handle_metrics(self, request: http.Request) -> http.Response:
        path = request.path.rstrip("/")
        if path == slis.PATH:
            return http.Response(
                metrics.render_families(self._sli_results.collect()), content_type=metrics.CONTENT_TYPE
            )
        if path in ("/metrics", "/metrics/probes"):
            text = await asyncio.to_thread(metrics.render)
            if path == "/metrics/probes":
                lines = [line for line in text.splitlines(keepends=True) if b"prober_probe" in line]
                text = b"".join(lines)
            return http.Response(text, content_type=metrics.CONTENT_TYPE)
        try:
            usages = await self._deps.stats.containers()
        except client.RuntimeCallError as error:
            if path != "/metrics/resource":
                raise
            log.error("cannot get the containers' resource usage: %s", error)
            return http.Response(
                stats.render_scrape_error(failed=True).encode(), content_type=metrics.CONTENT_TYPE
            )
        if path == "/metrics/resource":
            total, _ = self._deps.stats.node_cpu_usage()
            body = stats.render_resource_metrics(
                usages, total, machine.memory_stats().working_set, self._deps.clock.now()
            )
        elif path == "/metrics/cadvisor":
            total, _ = self._deps.stats.node_cpu_usage()
            body = await asyncio.to_thread(
                self._deps.cadvisor.render_metrics, self._deps.pods(), usages, total
            )
        else:
            return http.text_response(_NOT_FOUND, 404)
        return http.Response(body.encode(), content_type=metrics.CONTENT_TYPE)

    # ---- containers
    def _find_pod(self, namespace: str, name: str, uid: str = "") -> v1.Pod:
        """Raises StatusError 404."""
        pod = self._deps.find(namespace, name)
        if pod is None or (uid and meta.uid_of(pod) != uid):
            raise StatusError(404, "NotFound", "pod does not exist")
        return pod

    def _find_pod_and_container(self, parts: Sequence[str]) -> tuple[v1.Pod, str]:
        """Takes a path's namespace, pod, optional UID and container. Raises StatusError 404."""
        return self._find_pod(parts[0], parts[1], parts[2] if len(parts) == 4 else ""), parts[-1]

    def _require_running_container(
        self, pod: v1.Pod, container: str, stream_type: str = "exec"
    ) -> state.ContainerStatus:
        status = self._deps.cache.get(meta.uid_of(pod)).find(container)
        if status is None or status.state is not state.State.RUNNING:
            if stream_type == "attach":
                pod_ref = f"{meta.name_of(pod)}_{meta.namespace_of(pod)}"
                raise StatusError(500, "InternalError", f"container {container} not found in pod {pod_ref}")
            raise StatusError(500, "InternalError", f'container not found ("{container}")')
        return status

    async def _handle_container_logs(self, request: http.Request) -> http.Response:
        parts = request.path.strip("/").split("/")[1:]
        if len(parts) != 3:
            raise bad_request("expected /containerLogs/<namespace>/<pod>/<container>")
        pod, name = self._deps.find(parts[0], parts[1]), parts[2]
        if pod is None:
            raise StatusError(404, "NotFound", f'pod "{parts[1]}" does not exist')
        if pod_util.find_container(pod, name) is None:
            raise StatusError(404, "NotFound", f'container "{name}" not found in pod "{parts[1]}"')
        try:
            options = logs.parse_options(_first_query_values(request.query), self._deps.clock.now())
        except ValueError as error:
            raise bad_request(str(error)) from error
        uid = meta.uid_of(pod)
        status = self._select_log_container(pod, name, options.previous)
        path = status.log_path or os.path.join(
            cri_translation.pod_log_directory(pod, self._deps.log_root), name, f"{status.restart_count}.log"
        )

        def is_container_running() -> bool:
            return any(
                instance.id == status.id and instance.state is state.State.RUNNING
                for instance in self._deps.cache.get(uid).containers
            )

        # The headers must not wait for the first line, which a followed log may never get.
        if not await asyncio.to_thread(os.path.exists, path):
            raise bad_request(f'failed to open log file "{path}": no such file or directory')
        return http.Response(logs.read(path, options, is_container_running), content_type="text/plain")

    def _select_log_container(self, pod: v1.Pod, name: str, want_previous: bool) -> state.ContainerStatus:
        instances = self._deps.cache.get(meta.uid_of(pod)).all_of(name)
        selected_container = logs.select_log_container(
            name, self._deps.with_status(pod), instances, previous=want_previous
        )
        if isinstance(selected_container, str):
            raise bad_request(selected_container)
        return selected_container

    async def _handle_run(self, request: http.Request) -> http.Response:
        parts = request.path.strip("/").split("/")[1:]
        if len(parts) not in (3, 4):
            raise bad_request("expected POST /run/<namespace>/<pod>/<container>")
        pod, name = self._find_pod_and_container(parts)
        command = _first_query_values(request.query).get("cmd", "").split(" ")
        reply = await self._deps.runtime.exec_sync(self._require_running_container(pod, name).id, command, 0)
        if reply.exit_code:
            stderr = reply.stderr.decode("utf-8", "replace")
            text = f"command '{' '.join(command)}' exited with {reply.exit_code}: {stderr}"
            raise StatusError(500, "InternalError", text)
        return http.Response(reply.stdout + reply.stderr, content_type="application/octet-stream")

    # ---- streams
    async def _handle_stream_upgrade(self, request: http.Request) -> http.Response:
        request_head = tunnel.Head.from_request(request)
        try:
            await self._authorize_request(request.method, request.path, request.peer, request.headers)
            url = await self._streaming_url(request_head)
        except StatusError as error:
            # Clients print this text after "unable to upgrade connection: ".
            return http.text_response(str(error), error.code)
        idle_seconds = self._config.streaming_connection_idle_timeout
        return http.Upgrade(lambda client: tunnel.proxy_stream(client, request_head, url, idle_seconds))

    async def _streaming_url(self, request_head: tunnel.Head) -> str:
        """The runtime's URL for an exec, attach or port-forward request."""
        if not self._config.enable_debugging_handlers:
            raise StatusError(405, "MethodNotAllowed", "Debug endpoints are disabled.")
        stream_type, *parts = request_head.path.strip("/").split("/")
        try:
            if stream_type == "portForward" and len(parts) in (2, 3):
                return await self._port_forward_url(parts, request_head)
            if stream_type in ("exec", "attach") and len(parts) in (3, 4):
                return await self._exec_or_attach_url(stream_type, parts, request_head)
        except client.RuntimeCallError as error:
            raise StatusError(500, "InternalError", str(error)) from error
        raise StatusError(404, "NotFound", f"no stream at {request_head.path}")

    async def _port_forward_url(self, parts: list[str], request_head: tunnel.Head) -> str:
        pod = self._find_pod(*parts)
        sandboxes = self._deps.cache.get(meta.uid_of(pod)).sandboxes
        if not sandboxes or not sandboxes[0].ready:
            raise StatusError(404, "NotFound", f"pod not found: {parts[1]}_{parts[0]}")
        try:
            ports = [int(port) for text in request_head.query.get("port", ()) for port in text.split(",")]
        except ValueError as error:
            raise bad_request(f"invalid port: {error}") from error
        return await self._deps.runtime.port_forward(sandboxes[0].id, ports)

    async def _exec_or_attach_url(self, stream_type: str, parts: list[str], request_head: tunnel.Head) -> str:
        pod, name = self._find_pod_and_container(parts)
        container_id = self._require_running_container(pod, name, stream_type).id
        options = tunnel.parse_exec_options(request_head.query)
        if stream_type == "attach":
            # Attach uses the container's TTY setting, regardless of the request.
            options["tty"] = bool((pod_util.find_container(pod, name) or {}).get("tty"))
            if options["tty"]:
                options["stderr"] = False
            return await self._deps.runtime.attach(cri.AttachRequest(container_id=container_id, **options))
        command = request_head.query.get("command", [])
        if not command:
            raise bad_request("you must specify at least 1 command")
        return await self._deps.runtime.exec(
            cri.ExecRequest(container_id=container_id, cmd=command, **options)
        )
