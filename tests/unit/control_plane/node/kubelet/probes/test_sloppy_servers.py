"""HTTP probes against servers that bend the protocol. The parity tests compare more cases with upstream."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from typing import Any

import pytest

from control_plane.lib.clock import RealClock
from control_plane.lib.http.lenient_response import ResponseParser
from control_plane.node.kubelet import http_get
from control_plane.node.kubelet.runtime.probe_and_hook_actions import ActionFailed, ActionRunner
from tests.parity.api_server import Pki
from tests.parity.kubelet.http_responses import ACCEPTED, BROKEN_BODIES, OK, REJECTED
from tests.ports import free_port

PLAIN = ACCEPTED["plain"]


@contextlib.asynccontextmanager
async def serve(
    response: bytes, *, early: bool = False, tls: ssl.SSLContext | None = None
) -> AsyncIterator[tuple[int, list[bytes]]]:
    """Yields the port, and the requests that have arrived."""
    requests: list[bytes] = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            if not early:
                requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(response)

    async with await asyncio.start_server(respond, "127.0.0.1", 0, ssl=tls) as server:
        yield server.sockets[0].getsockname()[1], requests


async def probe(port: int, **action: Any) -> str:
    runner = ActionRunner(None, RealClock())  # type: ignore[arg-type]
    return await runner.http_get({"port": port, **action}, {"name": "c"}, "127.0.0.1", 60)


@pytest.mark.parametrize("name", ACCEPTED)
async def test_http_probe_accepts_a_response_that_upstream_accepts(name: str) -> None:
    async with serve(ACCEPTED[name]) as (port, _):
        assert (await probe(port))[:2] in ("ok", "")


@pytest.mark.parametrize("name", [*REJECTED, *BROKEN_BODIES])
async def test_http_probe_rejects_a_response_that_upstream_rejects(name: str) -> None:
    async with serve((REJECTED | BROKEN_BODIES)[name]) as (port, _):
        with pytest.raises(ActionFailed) as raised:
            await probe(port)
    assert (raised.type is ActionFailed) == (name in REJECTED), "A broken body is inconclusive."


def test_parser_gives_the_same_result_however_the_bytes_are_split() -> None:
    def parse(*pieces: bytes) -> object:
        parser = ResponseParser(1 << 18)
        for piece in pieces:
            parser.feed(piece)
        parser.feed_eof()
        return parser.head, parser.body, parser.is_complete, str(parser.error)

    for response in (ACCEPTED | REJECTED | BROKEN_BODIES).values():
        assert parse(*(response[index : index + 1] for index in range(len(response)))) == parse(response)


async def test_http_probe_accepts_a_response_that_precedes_its_request() -> None:
    async with serve(PLAIN, early=True) as (port, _):
        assert {await probe(port) for _ in range(20)} == {"ok"}


async def test_endless_interim_responses_reach_the_header_limit() -> None:
    async with serve(b"HTTP/1.1 100 Continue\r\n\r\n" * 4000 + OK) as (port, _):
        with pytest.raises(ActionFailed, match="response headers exceeded"):
            await probe(port)


async def test_http_probe_spells_its_headers_as_upstream_does() -> None:
    headers = [{"name": "x-TOKEN", "value": " é "}, {"name": "user-agent", "value": ""}]
    async with serve(PLAIN) as (port, requests):
        await probe(port, path="a b?c[]=1#d", httpHeaders=headers)
        with pytest.raises(ActionFailed, match='invalid header field value for "X-A"'):
            await probe(port, httpHeaders=[{"name": "x-a", "value": "1\r\nX-B: 2"}])
    lines = f"Host: 127.0.0.1:{port}\r\nAccept: */*\r\nX-Token: é\r\nConnection: close\r\n\r\n"
    assert requests == [f"GET /a%20b?c[]=1 HTTP/1.1\r\n{lines}".encode()]


@pytest.mark.parametrize(
    ("location", "names"),
    [("/next", ["host", "referer"]), ("https://h/next", ["referer"]), ("http://h/next", [])],
)
def test_redirect_keeps_a_custom_host_only_if_it_is_relative(location: str, names: list[str]) -> None:
    headers = http_get.headers_after_redirect([("host", "named")], "https://h/", location)
    assert [name for name, _ in headers] == names


async def test_https_probe_accepts_a_server_with_only_an_old_cipher(tmp_path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*Pki(tmp_path).issue("server", sans=("localhost",)))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers("ECDHE-ECDSA-AES128-SHA")
    async with serve(PLAIN, tls=context) as (port, _):
        assert await probe(port, scheme="HTTPS") == "ok"


async def test_grpc_probe_waits_for_a_connection_until_its_timeout() -> None:
    runner, port = ActionRunner(None, RealClock()), free_port()  # type: ignore[arg-type]
    with pytest.raises(ActionFailed, match=r"^timeout: failed to connect service "):
        await runner.grpc_check({"port": port}, "127.0.0.1", 0.2)
