"""Probe actions over the network, against real servers."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest

from control_plane.lib.clock import RealClock
from control_plane.lib.http import server as http
from control_plane.node.kubelet.runtime.probe_and_hook_actions import (
    ActionErrored,
    ActionFailed,
    ActionRunner,
    ActionWarned,
)

CONTAINER: dict[str, Any] = {"name": "c", "ports": [{"name": "web", "containerPort": 1}]}


@pytest.fixture
def runner() -> ActionRunner:
    # Network actions never reach for the runtime.
    return ActionRunner(None, RealClock())  # type: ignore[arg-type]


async def handle_request(request: http.Request) -> http.Response:
    headers = request.headers
    custom_headers = ", ".join(headers.getall("X-Own", []))
    match request.path:
        case "/ok":
            return http.text_response(f"{headers['User-Agent']} {headers['Host']} {custom_headers}")
        case "/moved":
            return http.Response(b"", 302, headers=(("Location", "/ok"),))
        case "/elsewhere":
            return http.Response(b"", 302, headers=(("Location", "http://192.0.2.1/"),))
        case "/round":
            return http.Response(b"", 302, headers=(("Location", "/round"),))
        case "/long":
            return http.text_response("x" * 50_000)
        case _:
            return http.text_response("no\n", 500)


@pytest.fixture
async def port() -> AsyncIterator[int]:
    server = http.Server(handle_request)
    yield await server.start("127.0.0.1", 0)
    await server.stop()


async def get(runner: ActionRunner, port: int, path: str, **action: Any) -> str:
    return await runner.http_get({"port": port, "path": path, **action}, CONTAINER, "127.0.0.1", 5)


async def test_http_probe_sends_headers_and_follows_same_host_redirects(
    runner: ActionRunner, port: int
) -> None:
    headers = [{"name": "Host", "value": "named"}, {"name": "X-Own", "value": "y"}]
    assert await get(runner, port, "/ok", httpHeaders=headers) == "kube-probe/1.37 named y"
    assert await get(runner, port, "/moved") == f"kube-probe/1.37 127.0.0.1:{port} "
    with pytest.raises(ActionWarned, match="Probe terminated redirects, Response body: "):
        await get(runner, port, "/elsewhere")
    assert await get(runner, port, "/long") == "x" * 10 * 1024
    with pytest.raises(ActionFailed, match="HTTP probe failed with statuscode: 500"):
        await get(runner, port, "/broken")
    with pytest.raises(ActionFailed, match="stopped after 10 redirects"):
        await get(runner, port, "/round")


async def test_http_lifecycle_hook_succeeds_with_any_status_code(runner: ActionRunner, port: int) -> None:
    await runner.hook({"httpGet": {"port": port, "path": "/broken"}}, CONTAINER, "", "127.0.0.1")
    with pytest.raises(ActionFailed, match="Get "):
        await runner.hook({"httpGet": {"port": 1}}, CONTAINER, "", "127.0.0.1")


async def test_https_lifecycle_hook_falls_back_to_http(runner: ActionRunner, port: int) -> None:
    with pytest.raises(ActionWarned, match=f"hook 127.0.0.1:{port} got HTTP response, retry with HTTP"):
        await runner.hook({"httpGet": {"port": port, "scheme": "HTTPS"}}, CONTAINER, "", "127.0.0.1")


async def test_http_probe_sends_repeated_custom_headers(runner: ActionRunner, port: int) -> None:
    headers = [{"name": "X-Own", "value": "a"}, {"name": "X-Own", "value": "b"}]
    assert (await get(runner, port, "/ok", httpHeaders=headers)).endswith(" a, b")


async def test_http_probes_of_closed_ports_fail(runner: ActionRunner) -> None:
    with pytest.raises(
        ActionFailed, match=r'Get "http://127\.0\.0\.1:1/": dial tcp .*:1: connect: connection refused$'
    ):
        await get(runner, 1, "/")


@contextlib.asynccontextmanager
async def health_service(status: bytes) -> AsyncIterator[int]:
    requests: list[bytes] = []

    async def check(request: bytes, context: Any) -> bytes:
        requests.append(request)
        if request == b"\x0a\x05other":
            await context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
        return status

    server = grpc.aio.server()
    handler = grpc.unary_unary_rpc_method_handler(check)
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": handler}),)
    )
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield port
    await server.stop(0)


async def test_grpc_probe_calls_health_service(runner: ActionRunner) -> None:
    async with health_service(b"\x08\x01") as port:
        assert await runner.grpc_check({"port": port, "service": "mine"}, "127.0.0.1", 5) == "service healthy"
        with pytest.raises(
            ActionFailed, match="health rpc probe failed: rpc error: code = NotFound desc = unknown"
        ):
            await runner.grpc_check({"port": port, "service": "other"}, "127.0.0.1", 5)
    async with health_service(b"\x08\x02") as port:
        with pytest.raises(ActionFailed, match='responded with "NOT_SERVING"'):
            await runner.grpc_check({"port": port}, "127.0.0.1", 5)


async def test_truncated_http_body_is_inconclusive_for_probe_and_ok_for_hook(runner: ActionRunner) -> None:
    async def truncate(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort")
        writer.close()

    async with await asyncio.start_server(truncate, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(ActionErrored, match="unexpected EOF"):
            await get(runner, port, "/")
        await runner.hook({"httpGet": {"port": port}}, CONTAINER, "", "127.0.0.1")
