"""Runs lifecycle hooks and the actions of probes: exec, httpGet, tcpSocket, grpc and sleep.

Source: kubernetes pkg/kubelet/lifecycle/handlers.go, pkg/probe/*, pkg/kubelet/prober/prober.go.
"""

import asyncio
import ssl
from collections.abc import Sequence
from typing import Final
from urllib.parse import urljoin, urlsplit

from control_plane.api import v1
from control_plane.lib.clock import Clock
from control_plane.lib.duration import format_duration
from control_plane.lib.go_quote import go_quote
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import http_get, limits
from control_plane.node.kubelet.cri import client

_PROBE_AGENT: Final = "kube-probe/1.37"
_HOOK_AGENT: Final = "kube-lifecycle/1.37"
_SERVING: Final = 1
#: gRPC's first pause before it connects again.
_RECONNECT_SECONDS: Final = 1.0


class ActionFailed(Exception):
    """The action failed or could not run. The message is its output."""


class ActionErrored(ActionFailed):
    """The action could not be completed, so nothing is known of the container's health."""

    #: How the event describes the result.
    state = "unknown"


class _BrokenBody(ActionErrored):
    """A server responded, but the body could not be read."""

    state = "failure"


class CommandFailed(ActionFailed):
    """A command exited with an error. The message is its output, and ``summary`` has the exit code."""

    def __init__(self, output: str, summary: str) -> None:
        super().__init__(output)
        self.summary = summary


class ActionWarned(Exception):
    """The action succeeded with a warning."""


def resolve_port(port: int | str, container: v1.Container) -> int:
    """Resolves a port number or a named container port.

    Raises: ActionErrored.
    """
    if isinstance(port, int):
        return port
    for entry in container.get("ports") or ():
        if entry.get("name") == port:
            return int(entry["containerPort"])
    raise ActionErrored(f'port "{port}" not found')


def insecure_tls_context() -> ssl.SSLContext:
    """Returns a TLS context without certificate verification, as upstream's probes use."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    # Go also accepts CBC ciphers with SHA-1, short keys, and servers without the renegotiation extension.
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.options |= ssl.OP_LEGACY_SERVER_CONNECT
    return context


def _probe_headers(action: v1.HTTPGetAction, agent: str) -> list[tuple[str, str]]:
    """Returns an action's headers with the defaults. An empty value removes a default."""
    headers = [
        (header["name"].lower(), header.get("value") or "") for header in action.get("httpHeaders") or ()
    ]
    first_values = dict(reversed(headers))
    for name, default in (("user-agent", agent), ("accept", "*/*")):
        if name not in first_values:
            headers.append((name, default))
        elif not first_values[name]:
            headers = [header for header in headers if header[0] != name]
    return headers


def hook_failure_message(hook: v1.LifecycleHandler, container: str, pod: str, error: ActionFailed) -> str:
    """Describes a failed hook for the container's status."""
    context = f'for Container "{container}" in Pod "{pod}" failed'
    if "exec" not in hook and "httpGet" not in hook:
        return f"Cannot run handler: {error}"
    if "exec" not in hook:
        return (
            f"HTTP lifecycle hook ({(hook.get('httpGet') or {}).get('path', '')}) {context} - error: {error}"
        )
    summary, output = (error.summary, str(error)) if isinstance(error, CommandFailed) else (str(error), "")
    command = " ".join(hook["exec"].get("command") or ())
    return f"Exec lifecycle hook ([{command}]) {context} - error: {summary}, message: {go_quote(output)}"


class ActionRunner:
    """Runs probe and hook actions against a container."""

    def __init__(self, runtime: client.RuntimeClient, clock: Clock) -> None:
        self._runtime = runtime
        self._clock = clock
        self._tls_context = insecure_tls_context()

    async def execute(self, container_id: str, command: Sequence[str], timeout: float) -> str:
        """Runs a command, and returns its output if it exits with 0.

        Raises: ActionFailed.
        """
        try:
            reply = await self._runtime.exec_sync(container_id, command, int(timeout))
        except client.RuntimeCallError as error:
            if error.grpc_code == "DEADLINE_EXCEEDED":
                raise ActionFailed(
                    f'command timed out: "{" ".join(command)}" timed out after {format_duration(timeout)}'
                ) from error
            raise ActionErrored(str(error)) from error
        output = (reply.stdout + reply.stderr)[: limits.PROBE_OUTPUT_BYTES].decode("utf-8", "replace")
        if reply.exit_code != 0:
            stderr = reply.stderr[: limits.PROBE_OUTPUT_BYTES].decode("utf-8", "replace")
            raise CommandFailed(
                output, f"command '{' '.join(command)}' exited with {reply.exit_code}: {stderr}"
            )
        return output

    async def http_get(
        self, action: v1.HTTPGetAction, container: v1.Container, host: str, timeout: float
    ) -> str:
        """Runs an HTTP probe and returns the body of a 2xx response.

        Raises: ActionFailed, and ActionWarned for a redirect that was not followed.
        """
        status, raw = await self._send_http_request(action, container, host, timeout, _PROBE_AGENT)
        body = raw.decode("utf-8", "replace")
        if 300 <= status < 400:
            raise ActionWarned(f"Probe terminated redirects, Response body: {body}")
        if not 200 <= status < 300:
            raise ActionFailed(f"HTTP probe failed with statuscode: {status}")
        return body

    async def _send_http_request(
        self,
        action: v1.HTTPGetAction,
        container: v1.Container,
        host: str,
        timeout: float | None,
        agent: str,
    ) -> tuple[int, bytes]:
        """Sends an action's request, and returns the status and the start of the body.

        Raises: ActionFailed if there is no response.
        """
        port = resolve_port(action["port"], container)
        scheme = (action.get("scheme") or "HTTP").lower()
        endpoint = http_get.join_host_port((action.get("host") or host).strip("[]"), port)
        url = f"{scheme}://{endpoint}{http_get.request_target(action.get('path') or '/')}"
        deadline = None if timeout is None else asyncio.get_running_loop().time() + timeout
        return await self._get_following_redirects(url, _probe_headers(action, agent), deadline)

    async def _get_following_redirects(
        self, url: str, headers: list[tuple[str, str]], deadline: float | None
    ) -> tuple[int, bytes]:
        """Fetches a URL. Only same-host redirects are followed, because another host is not being probed.

        ``deadline`` is a time of the event loop.

        Raises: ActionFailed, which is ActionErrored if only the body is missing.
        """
        location = url
        try:
            for _ in range(limits.PROBE_REDIRECTS):
                async with http_get.get(url, headers, self._tls_context, deadline) as response:
                    location = response.redirect_location
                    next_url = urljoin(url, location)
                    if not location or urlsplit(next_url).hostname != urlsplit(url).hostname:
                        return response.status, await response.read_body(limits.PROBE_OUTPUT_BYTES)
                headers = http_get.headers_after_redirect(headers, url, location)
                url = next_url
        except http_get.BrokenBody as error:
            raise _BrokenBody(str(error)) from error
        except (http_get.RequestFailed, ValueError) as error:
            raise ActionFailed(f"Get {go_quote(url)}: {error}") from error
        raise ActionFailed(f"Get {go_quote(location)}: stopped after {limits.PROBE_REDIRECTS} redirects")

    async def tcp_connect(
        self, action: v1.TCPSocketAction, container: v1.Container, host: str, timeout: float
    ) -> str:
        port = resolve_port(action["port"], container)
        address = action.get("host") or host
        try:
            async with asyncio.timeout(timeout):
                _, writer = await asyncio.open_connection(address, port)
            writer.close()
        except TimeoutError as error:
            raise ActionFailed(f"dial tcp {http_get.join_host_port(address, port)}: i/o timeout") from error
        except OSError as error:
            raise ActionFailed(http_get.dial_error_message(error, address, port)) from error
        return ""

    async def grpc_check(self, action: v1.GRPCAction, host: str, timeout: float) -> str:
        """grpc.health.v1.Health/Check. Source: grpc/health/v1/health.proto."""
        name = str(action.get("service") or "").encode()
        request = b"\x0a" + _encode_varint(len(name)) + name if name else b""
        target = http_get.join_host_port(host, action["port"])
        channel = Channel(f"http://{target}", user_agent=_PROBE_AGENT, receive_limit=limits.GRPC_PROBE_BYTES)
        try:
            reply = await self._call_health_service(channel, target, request, timeout)
        except RpcError as error:
            if error.code is Code.DEADLINE_EXCEEDED:
                text = f"timeout: health rpc did not complete within {format_duration(timeout)}"
            elif error.code is Code.UNIMPLEMENTED:
                protocol = "the grpc health protocol (grpc.health.v1.Health)"
                text = f"error: this server does not implement {protocol}: {error.details}"
            else:
                text = f"error: health rpc probe failed: {error.go_message}"
            raise ActionFailed(text) from error
        finally:
            await channel.close()
        status = reply[1] if len(reply) > 1 and reply[0] == 0x08 else 0
        if status != _SERVING:
            raise ActionFailed(f'service unhealthy (responded with "{_grpc_status_name(status)}")')
        return "service healthy"

    async def _call_health_service(
        self, channel: Channel, target: str, request: bytes, timeout: float
    ) -> bytes:
        """Calls the service, and waits up to ``timeout`` for its server to accept a connection.

        Raises: RpcError, ActionFailed.
        """
        deadline = self._clock.monotonic() + timeout
        while (remaining_seconds := deadline - self._clock.monotonic()) > 0:
            try:
                return await channel.unary("/grpc.health.v1.Health/Check", request, remaining_seconds)
            except RpcError as error:
                if error.code is Code.DEADLINE_EXCEEDED and not channel.has_first_connection:
                    break
                if not (error.code is Code.UNAVAILABLE and error.details.startswith("cannot connect to ")):
                    raise
            await self._clock.sleep(max(min(_RECONNECT_SECONDS, deadline - self._clock.monotonic()), 0))
        within = f"within {format_duration(timeout)}"
        raise ActionFailed(
            f'timeout: failed to connect service "{target}" {within}: context deadline exceeded'
        )

    async def _run_http_hook(self, action: v1.HTTPGetAction, container: v1.Container, host: str) -> None:
        """Runs an httpGet hook, falling back to HTTP if the server does not speak TLS."""
        if not action.get("host") and not host:
            raise ActionFailed("failed to find networking container: the pod has no IP address")
        try:
            await self._send_http_request(action, container, host, None, _HOOK_AGENT)
        except _BrokenBody:
            return
        except ActionFailed as error:
            if not isinstance(error.__cause__, http_get.NotTls):
                raise
            headers = [
                header
                for header in action.get("httpHeaders") or ()
                if header["name"].lower() != "authorization"
            ]
            try:
                http_action: v1.HTTPGetAction = {**action, "scheme": "HTTP", "httpHeaders": headers}
                await self._send_http_request(http_action, container, host, None, _HOOK_AGENT)
            except _BrokenBody:
                pass  # A hook needs only the head of a response.
            except ActionFailed:
                raise error from None
            endpoint = http_get.join_host_port(
                action.get("host") or host, resolve_port(action["port"], container)
            )
            raise ActionWarned(
                f"request to HTTPS lifecycle hook {endpoint} got HTTP response, retry with HTTP succeeded"
            ) from error

    async def hook(
        self, hook: v1.LifecycleHandler, container: v1.Container, container_id: str, host: str
    ) -> None:
        """Runs a lifecycle hook without a timeout. Any response to an httpGet counts as success.

        Raises: ActionFailed, ActionWarned.
        """
        if hook.get("exec"):
            await self.execute(container_id, hook["exec"].get("command") or (), 0)
        elif hook.get("httpGet"):
            await self._run_http_hook(hook["httpGet"], container, host)
        elif hook.get("sleep") is not None:
            await self._clock.sleep(float(hook["sleep"].get("seconds", 0)))
        else:
            raise ActionFailed(f"invalid handler: {', '.join(hook)}")


def _encode_varint(number: int) -> bytes:
    output = bytearray()
    while number > 0x7F:
        output.append(number & 0x7F | 0x80)
        number >>= 7
    output.append(number)
    return bytes(output)


def _grpc_status_name(status: int) -> str:
    names = ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")
    return names[status] if status < len(names) else str(status)
