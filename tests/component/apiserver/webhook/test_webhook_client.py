"""The webhook client against scripted servers over real TLS."""

import asyncio
import base64
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from control_plane.apiserver.webhook import client, credentials, kubeconfig
from control_plane.apiserver.webhook.error_messages import CallFailed
from tests.component.apiserver.running_server import Authority, write_key
from tests.support import certs

type Script = Callable[[asyncio.StreamReader, asyncio.StreamWriter, int], Awaitable[None]]
OK = b'HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n{"a": "ok"}'


async def read_request(reader: asyncio.StreamReader) -> tuple[str, dict[str, str], bytes]:
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    line, *header_lines = head.strip().split("\r\n")
    headers = {name.lower(): value for name, _, value in (item.partition(": ") for item in header_lines)}
    return line, headers, await reader.readexactly(int(headers.get("content-length", "0")))


def constant_response_script(response: bytes, *, close: bool = False) -> Script:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        while True:
            await read_request(reader)
            writer.write(response)
            await writer.drain()
            if close:
                return

    return script


@asynccontextmanager
async def scripted_server(
    script: Script, context: ssl.SSLContext | None
) -> AsyncIterator[tuple[int, list[int]]]:
    """The port, and a list that grows by one for each connection."""
    connections: list[int] = []
    tasks: set[asyncio.Task[None]] = set()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        tasks.add(task)
        connections.append(len(connections))
        try:
            await script(reader, writer, connections[-1])
        except OSError, asyncio.IncompleteReadError, asyncio.CancelledError:
            pass
        finally:
            tasks.discard(task)
            writer.transport.abort()

    server = await asyncio.start_server(accept, "127.0.0.1", 0, ssl=context)
    try:
        yield server.sockets[0].getsockname()[1], connections
    finally:
        server.close()
        for task in list(tasks):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("pki"))


def server_context(certificate: str, key: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


@pytest.fixture
def context(authority: Authority) -> ssl.SSLContext:
    return server_context(*authority.issue("hook", usage="server", names=("hook.ns.svc",)))


def make_client(port: int, ca: Authority, **options: Any) -> client.WebhookClient:
    config = client.ClientConfig(url=f"https://127.0.0.1:{port}/x", ca_bundle=ca.cafile.read_bytes())
    return client.WebhookClient(config, **options)


async def test_webhook_client_reuses_one_connection(authority: Authority, context: ssl.SSLContext) -> None:
    async with scripted_server(constant_response_script(OK), context) as (port, connections):
        hook = make_client(port, authority)
        for _ in range(3):
            assert await hook.post({"b": 1}) == {"a": "ok"}
        assert len(connections) == 1
        hook.close()


@pytest.mark.parametrize(
    ("path", "called"),
    [("//validate", "/validate"), ("/a//b/", "/a/b"), ("/a/./../b", "/b"), ("", "/"), ("//", "/")],
)
def test_webhook_url_path_is_normalized(path: str, called: str) -> None:
    config = client.ClientConfig(url=f"https://127.0.0.1:9443{path}")
    assert client.WebhookClient(config, insecure=True).url == f"https://127.0.0.1:9443{called}"
    service = client.ServiceReference("ns", "hook", path)
    service_client = client.WebhookClient(client.ClientConfig(service=service), insecure=True)
    assert service_client.url == f"https://hook.ns.svc:443{called}"


async def test_webhook_client_replaces_closed_keepalive_connection(
    authority: Authority, context: ssl.SSLContext
) -> None:
    async with scripted_server(constant_response_script(OK, close=True), context) as (port, connections):
        hook = make_client(port, authority)
        for _ in range(3):
            assert await hook.post({}) == {"a": "ok"}
        assert len(connections) == 3


async def test_webhook_client_does_not_retry_when_new_connection_is_closed(
    authority: Authority, context: ssl.SSLContext
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        """Does nothing."""

    async with scripted_server(script, context) as (port, connections):
        with pytest.raises(CallFailed, match=r"EOF|reset"):
            await make_client(port, authority).post({})
        assert len(connections) == 1


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        pytest.param(b"SSH-2.0-x\r\n", "malformed HTTP response", id="no-http"),
        pytest.param(b'HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{"a"', "EOF", id="half-a-body"),
        pytest.param(
            b"HTTP/1.1 200 OK\r\nX: " + b"y" * (2 << 20) + b"\r\n\r\n", "headers exceeded", id="huge-headers"
        ),
        pytest.param(
            b"HTTP/1.1 302 Found\r\nLocation: /y\r\nContent-Length: 0\r\n\r\n",
            "the server responded with the status code 302",
            id="redirect",
        ),
        pytest.param(b"HTTP/1.1 403 No\r\nContent-Length: 6\r\n\r\nnot me", "^not me$", id="own-words"),
        pytest.param(
            b"HTTP/1.1 500 X\r\nContent-Length: 56\r\n\r\n"
            b'{"kind":"Status","status":"Failure","message":"told so"}',
            "^told so$",
            id="status-object",
        ),
    ],
)
async def test_invalid_webhook_responses_fail_the_call(
    authority: Authority, context: ssl.SSLContext, answer: bytes, message: str
) -> None:
    async with scripted_server(constant_response_script(answer, close=True), context) as (port, _):
        with pytest.raises(CallFailed, match=message):
            await make_client(port, authority).post({})


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(
            b'HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\n{"a"\r\n7\r\n: "ok"}\r\n0\r\n\r\n',
            id="chunked",
        ),
        pytest.param(b'HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{"a": "ok"}', id="to-the-end"),
        pytest.param(b"HTTP/1.1 100 Continue\r\n\r\n" + OK, id="continue"),
    ],
)
async def test_webhook_client_reads_every_http_body_framing(
    authority: Authority, context: ssl.SSLContext, answer: bytes
) -> None:
    async with scripted_server(constant_response_script(answer, close=True), context) as (port, _):
        assert await make_client(port, authority).post({}) == {"a": "ok"}


async def test_webhook_client_times_out_on_endless_response_body(
    authority: Authority, context: ssl.SSLContext
) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        await read_request(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        while True:
            writer.write(b"1\r\n \r\n")
            await writer.drain()
            await asyncio.sleep(0.01)

    async with scripted_server(script, context) as (port, _):
        with pytest.raises(CallFailed, match="context deadline exceeded") as failed:
            await make_client(port, authority).post({}, 0.3)
        assert failed.value.timed_out


async def test_webhook_client_retries_503_with_retry_after_header(
    authority: Authority, context: ssl.SSLContext
) -> None:
    busy = b"HTTP/1.1 503 X\r\nRetry-After: 0\r\nContent-Length: 0\r\n\r\n"

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        for response in (busy, busy, OK):
            await read_request(reader)
            writer.write(response)
            await writer.drain()

    async with scripted_server(script, context) as (port, _):
        assert await make_client(port, authority).post({}) == {"a": "ok"}


def self_signed_certificate(directory: Path, name: str, lifetime: timedelta) -> tuple[str, str]:
    """A self-signed certificate that is not a CA."""
    key, now = certs.new_key(), datetime.now(UTC)
    certificate = certs.certificate(
        name, key, not_before=now - timedelta(days=2), not_after=now + lifetime, sans=[name, "127.0.0.1"]
    )
    paths = directory / "self.crt", directory / "self.key"
    paths[0].write_bytes(certs.pem(certificate))
    write_key(paths[1], key)
    return str(paths[0]), str(paths[1])


async def test_self_signed_certificate_works_as_ca_bundle(tmp_path: Path) -> None:
    certificate, key = self_signed_certificate(tmp_path, "hook", timedelta(days=1))
    async with scripted_server(constant_response_script(OK), server_context(certificate, key)) as (port, _):
        config = client.ClientConfig(
            url=f"https://127.0.0.1:{port}/", ca_bundle=Path(certificate).read_bytes()
        )
        assert await client.WebhookClient(config).post({}) == {"a": "ok"}
        config = client.ClientConfig(
            url=f"https://localhost:{port}/", ca_bundle=Path(certificate).read_bytes()
        )
        with pytest.raises(CallFailed, match="x509: certificate is not valid for any names, but wanted"):
            await client.WebhookClient(config).post({})


async def test_expired_webhook_certificate_is_reported(tmp_path: Path) -> None:
    certificate, key = self_signed_certificate(tmp_path, "hook", timedelta(days=-1))
    async with scripted_server(constant_response_script(OK), server_context(certificate, key)) as (port, _):
        config = client.ClientConfig(
            url=f"https://127.0.0.1:{port}/", ca_bundle=Path(certificate).read_bytes()
        )
        with pytest.raises(CallFailed, match="x509: certificate has expired or is not yet valid"):
            await client.WebhookClient(config).post({})


def write_kubeconfig(directory: Path, server: str, user: str, **cluster: Any) -> str:
    path = directory / "hook.conf"
    extra_lines = "".join(f"    {name.replace('_', '-')}: {value}\n" for name, value in cluster.items())
    path.write_text(
        "apiVersion: v1\nkind: Config\ncurrent-context: c\n"
        f"clusters:\n- name: k\n  cluster:\n    server: {server}\n{extra_lines}"
        f"users:\n- name: u\n  user: {user}\n"
        "contexts:\n- name: c\n  context: {cluster: k, user: u}\n"
    )
    return str(path)


@pytest.mark.parametrize(
    ("user", "authorization"),
    [
        ("{token: secret}", "Bearer secret"),
        ("{username: me, password: pw}", "Basic " + base64.b64encode(b"me:pw").decode()),
        ("{}", ""),
    ],
)
async def test_webhook_kubeconfig_sets_url_and_credentials(
    authority: Authority, context: ssl.SSLContext, tmp_path: Path, user: str, authorization: str
) -> None:
    received: list[tuple[str, str]] = []

    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        line, headers, _ = await read_request(reader)
        received.append((line, headers.get("authorization", "")))
        writer.write(OK)
        await writer.drain()

    async with scripted_server(script, context) as (port, _):
        path = write_kubeconfig(
            tmp_path, f"https://127.0.0.1:{port}/authorize", user, certificate_authority=authority.cafile
        )
        assert await kubeconfig.webhook_from_kubeconfig(path).post({}) == {"a": "ok"}
    assert received == [("POST /authorize?timeout=30s HTTP/1.1", authorization)]


async def test_only_retryable_webhook_failures_are_retried(tmp_path: Path) -> None:
    async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        await read_request(reader)
        failed = b"HTTP/1.1 500 X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        writer.write(failed if number < 2 else OK)
        await writer.drain()

    backoff = kubeconfig.RetryPolicy(duration=0.001)
    async with scripted_server(script, None) as (port, connections):
        path = write_kubeconfig(tmp_path, f"http://127.0.0.1:{port}/", "{}")
        hook = kubeconfig.webhook_from_kubeconfig(path, backoff=backoff)
        assert await hook.post({}) == {"a": "ok"}
        assert len(connections) == 3
    async with scripted_server(
        constant_response_script(b"HTTP/1.1 400 X\r\nContent-Length: 0\r\n\r\n"), None
    ) as (port, connections):
        path = write_kubeconfig(tmp_path, f"http://127.0.0.1:{port}/", "{}")
        with pytest.raises(CallFailed, match="rejected our request for an unknown reason"):
            await kubeconfig.webhook_from_kubeconfig(path, backoff=backoff).post({})
        assert len(connections) == 1


@pytest.mark.parametrize(
    ("content", "message"),
    [
        pytest.param("kind: Pod", "not a kubeconfig", id="kind"),
        pytest.param("a: [", "while parsing", id="yaml"),
        pytest.param("kind: Config", 'context "" does not exist', id="no-context"),
        pytest.param(
            "current-context: c\ncontexts: [{name: c, context: {cluster: k}}]",
            'cluster "k" does not exist',
            id="no-cluster",
        ),
        pytest.param(
            "current-context: c\ncontexts: [{name: c, context: {cluster: k, user: u}}]\n"
            "clusters: [{name: k, cluster: {server: 'https://h/'}}]\n"
            "users: [{name: u, user: {exec: {}}, x: 1}]",
            "",
            id="empty-exec-is-none",
        ),
        pytest.param(
            "current-context: c\ncontexts: [{name: c, context: {cluster: k, user: u}}]\n"
            "clusters: [{name: k, cluster: {server: 'https://h/'}}]\n"
            "users: [{name: u, user: {exec: {command: x}}}]",
            "exec of user u is not supported by KubeForge",
            id="exec",
        ),
        pytest.param(
            "current-context: c\ncontexts: [{name: c, context: {cluster: k}}]\n"
            "clusters: [{name: k, cluster: {server: 'ftp://h/'}}]",
            "cluster k: webhook configuration must have either service or URL",
            id="scheme",
        ),
    ],
)
def test_invalid_webhook_kubeconfig_error_names_the_file(tmp_path: Path, content: str, message: str) -> None:
    path = tmp_path / "hook.conf"
    path.write_text(content)
    if not message:
        kubeconfig.webhook_from_kubeconfig(str(path))
        return
    with pytest.raises(ValueError, match=message) as raised:
        kubeconfig.webhook_from_kubeconfig(str(path))
    assert str(path) in str(raised.value)


@pytest.mark.parametrize(
    ("host", "port", "user"),
    [
        ("hook.ns.svc", 443, "exact"),
        ("hook.ns.svc", 8443, "with-port"),
        ("other.ns.svc", 443, "namespace"),
        ("x.elsewhere.svc", 443, "services"),
        ("example.com", 443, "star"),
    ],
)
def test_kubeconfig_user_is_selected_by_webhook_host(tmp_path: Path, host: str, port: int, user: str) -> None:
    names = {
        "hook.ns.svc": "exact",
        "hook.ns.svc:8443": "with-port",
        "*.ns.svc": "namespace",
        "*.svc": "services",
        "*": "star",
    }
    entries = "".join(f"- name: '{name}'\n  user: {{token: {token}}}\n" for name, token in names.items())
    path = tmp_path / "hooks.conf"
    path.write_text(f"apiVersion: v1\nkind: Config\nusers:\n{entries}")
    authenticator = credentials.Authenticator(credentials.KubeConfig(str(path)))
    assert authenticator.credentials(host, port).token == user
