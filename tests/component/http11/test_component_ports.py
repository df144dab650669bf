"""The TLS ports of the kubelet, the scheduler and the controller manager have the API server's guards."""

import asyncio
import contextlib
import socket
import ssl
import time
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from http.client import HTTPResponse
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from urllib.parse import quote

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from control_plane.component_base import secure_port
from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import FlagSet
from control_plane.lib.clock import FakeClock
from control_plane.lib.http import server as http
from control_plane.node.kubelet import config, options
from control_plane.node.kubelet.assembly import server as assembly
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.server import listener
from tests.ports import free_port
from tests.unit.control_plane.apiserver.authentication import certificate_signers as chains

PEM = serialization.Encoding.PEM
DAY = 86_400
UPGRADE = "Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"


class ApiServer:
    """Accepts every token, allows every request, and records the SubjectAccessReviews."""

    def __init__(self) -> None:
        self.reviews: list[dict[str, Any]] = []

    async def create(self, resource: Any, review: dict[str, Any]) -> dict[str, Any]:
        if resource.kind == "TokenReview":
            user = {"username": "ana", "extra": {"scopes": [review["spec"]["token"]]}}
            return {"status": {"authenticated": True, "user": user}}
        self.reviews.append(review["spec"])
        return {"status": {"allowed": True}}


class Site:
    """The CAs, the API server and the adjustable wall clock of one test."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.api, self.port, self.days_ahead = directory, ApiServer(), free_port(), 0
        self.ca, self.proxy_ca = (chains.Signer(chains.x509_name(name)) for name in ("ca", "proxy-ca"))
        (directory / "ca.crt").write_bytes(self.ca.certificate.public_bytes(PEM))
        (directory / "proxy-ca.crt").write_bytes(self.proxy_ca.certificate.public_bytes(PEM))

    def client(self, signer: chains.Signer | None = None, *chain: x509.Certificate) -> ssl.SSLContext:
        """Returns a TLS 1.2 client, with a certificate for one day if there is a signer."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        if signer is not None:
            key = ec.generate_private_key(ec.SECP256R1())
            certificates = (signer.sign(chains.x509_name("ana"), key=key), *chain)
            pem = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
            file = self.directory / "client.pem"
            file.write_bytes(pem + b"".join(certificate.public_bytes(PEM) for certificate in certificates))
            context.load_cert_chain(file)
        return context

    async def connect(self, context: ssl.SSLContext, session: ssl.SSLSession | None = None) -> ssl.SSLSocket:
        sock = socket.create_connection(("127.0.0.1", self.port), timeout=30)
        return await asyncio.to_thread(context.wrap_socket, sock, session=session)


async def get(connection: ssl.SSLSocket, target: str = "/configz", headers: str = "") -> int:
    def exchange() -> int:
        connection.sendall(f"GET {target} HTTP/1.1\r\nHost: a\r\n{headers}\r\n".encode())
        with HTTPResponse(connection) as response:
            response.begin()
            response.read()
            return response.status

    return await asyncio.to_thread(exchange)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setattr(chains, "NOW", datetime.now(UTC))
    created, real_time = Site(tmp_path), time.time
    monkeypatch.setattr(time, "time", lambda: real_time() + created.days_ahead * DAY)
    return created


@contextlib.asynccontextmanager
async def run_scheduler(site: Site) -> AsyncIterator[None]:
    values = FlagSet("test", (*common.secure_port_flags(site.port), *common.METRICS)).parse(
        [
            "--bind-address=127.0.0.1",
            f"--client-ca-file={site.directory}/ca.crt",
            f"--requestheader-client-ca-file={site.directory}/proxy-ca.crt",
        ]
    )
    async with contextlib.AsyncExitStack() as stack:
        await secure_port.serve(values, cast(Any, site.api), "", stack, "test")
        yield


@contextlib.asynccontextmanager
async def run_kubelet(site: Site) -> AsyncIterator[list[list[str]]]:
    """Runs a kubelet's port with one running container, and yields the commands that reach its runtime."""
    log = site.directory / "0.log"
    log.write_bytes(b"2026-01-01T00:00:00Z stdout F hello\n")
    container = state.ContainerStatus(
        id="1", name="c", sandbox_id="s", state=state.State.RUNNING, log_path=str(log)
    )
    pod = {
        "metadata": {"namespace": "n", "name": "p", "uid": "u"},
        "spec": {"containers": [{"name": "c"}]},
        "status": {"containerStatuses": [{"name": "c", "containerID": "x://1", "state": {"running": {}}}]},
    }
    running = SimpleNamespace(containers=[container], find=lambda _: container, all_of=lambda _: [container])
    commands: list[list[str]] = []

    async def switch_protocols(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 101 Switching Protocols\r\n\r\n")
        writer.close()

    async def prepare_exec(request: Any) -> str:
        commands.append(list(request.cmd))
        return f"http://127.0.0.1:{runtime.sockets[0].getsockname()[1]}/exec/token"

    deps = SimpleNamespace(
        config={},
        clock=FakeClock(),
        find=lambda *_: pod,
        with_status=lambda pod: pod,
        cache=SimpleNamespace(get=lambda _: running),
        runtime=SimpleNamespace(exec=prepare_exec),
        log_root=str(site.directory),
    )
    fields = {
        "apiVersion": config.API_VERSION,
        "kind": "KubeletConfiguration",
        "address": "127.0.0.1",
        "port": site.port,
        "healthzPort": 0,
        "authentication": {"x509": {"clientCAFile": f"{site.directory}/ca.crt"}},
    }
    kubelet_options = options.Options(
        config=config.decode(fields, "c"), node_name="n", cert_dir=str(site.directory)
    )
    auth = assembly.build_delegated_auth(cast(Any, site.api), kubelet_options.config, FakeClock())
    server = listener.Listener(cast(Any, deps), auth, kubelet_options, ())
    async with await asyncio.start_server(switch_protocols, "127.0.0.1", 0) as runtime:
        await server.start()
        try:
            yield commands
        finally:
            await server.stop()


components = pytest.mark.parametrize("component", [run_scheduler, run_kubelet])


@components
async def test_expired_certificate_is_rejected_on_open_and_resumed_connections(
    site: Site, component: Any
) -> None:
    client = site.client(site.ca)
    async with component(site):
        with await site.connect(client) as first:
            assert await get(first) == 200
            site.days_ahead = 2
            assert await get(first) == 401
            with await site.connect(client, first.session) as resumed:
                assert resumed.session_reused
                assert await get(resumed) == 401


@components
async def test_certificate_of_a_removed_ca_is_rejected_on_an_open_connection(
    site: Site, component: Any
) -> None:
    async with component(site):
        with await site.connect(site.client(site.ca)) as connection:
            assert await get(connection) == 200
            (site.directory / "new.crt").write_bytes(site.proxy_ca.certificate.public_bytes(PEM))
            (site.directory / "new.crt").replace(site.directory / "ca.crt")
            site.days_ahead = 0.01
            assert await get(connection) == 401


@components
async def test_certificate_of_an_intermediate_ca_works_on_a_resumed_connection(
    site: Site, component: Any
) -> None:
    intermediate = chains.Signer(chains.x509_name("intermediate"), site.ca)
    client = site.client(intermediate, intermediate.certificate)
    async with component(site):
        with await site.connect(client) as first, await site.connect(client, first.session) as resumed:
            assert (await get(resumed), resumed.session_reused) == (200, True)


async def test_front_proxy_intermediate_ca_cannot_authenticate_users(site: Site) -> None:
    intermediate = chains.Signer(chains.x509_name("intermediate"), site.proxy_ca)
    async with run_scheduler(site):
        with await site.connect(site.client(intermediate, intermediate.certificate)) as connection:
            assert await get(connection) == 401


async def test_expired_front_proxy_certificate_returns_401(site: Site) -> None:
    async with run_scheduler(site):
        with await site.connect(site.client(site.proxy_ca)) as connection:
            headers = "X-Remote-User: bo\r\nX-Remote-Extra-Acme.io%2Fscopes: read\r\n"
            assert await get(connection, headers=headers) == 200
            assert site.api.reviews[0]["extra"] == {"acme.io/scopes": ["read"]}
            site.days_ahead = 2
            assert await get(connection, headers=headers) == 401


@components
async def test_authorization_receives_user_extra_and_caches_by_it(site: Site, component: Any) -> None:
    async with component(site):
        with await site.connect(site.client()) as connection:
            for token in ("narrow", "wide"):
                assert await get(connection, headers=f"Authorization: Bearer {token}\r\n") == 200
        with await site.connect(site.client(site.ca)) as connection:
            assert await get(connection) == 200
    *tokens, certificate = (review["extra"] for review in site.api.reviews)
    assert tokens == [{"scopes": ["narrow"]}, {"scopes": ["wide"]}]
    assert certificate["authentication.kubernetes.io/credential-id"][0].startswith("X509SHA256=")


@pytest.mark.parametrize("query", ["follow=true", "follow=true&tailLines=0"], ids=["busy", "quiet"])
async def test_followed_logs_do_not_exhaust_kubelet_connections(
    site: Site, monkeypatch: pytest.MonkeyPatch, query: str
) -> None:
    monkeypatch.setattr(http, "CONNECTIONS", 3)
    client = site.client(site.ca)
    async with run_kubelet(site):
        with contextlib.ExitStack() as stack:
            for _ in range(5):
                follower = stack.enter_context(await site.connect(client))
                follower.sendall(f"GET /containerLogs/n/p/c?{query} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
                assert (await asyncio.to_thread(follower.recv, 12)) == b"HTTP/1.1 200"
            with await site.connect(client) as connection:
                assert await get(connection) == 200


async def test_exec_accepts_a_large_script_also_on_a_reused_connection(site: Site) -> None:
    script = "echo '{}';\n" * 10_000
    async with run_kubelet(site) as commands:
        for reuse in (False, True):
            with await site.connect(site.client(site.ca)) as connection:
                assert not reuse or await get(connection) == 200
                assert await get(connection, f"/exec/n/p/c?output=1&command={quote(script)}", UPGRADE) == 101
    assert commands == [[script]] * 2
