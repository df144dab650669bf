"""A real API server process for component tests: fresh PKI, a free port, the embedded store or real etcd."""

import contextlib
import functools
import http.client
import json
import os
import select
import shutil
import signal
import ssl
import subprocess
import sys
import time
import weakref
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.api import certificate_names
from tests.ports import free_port
from tests.support import certs, native_encoder, short_periods

_PEM = serialization.Encoding.PEM
_START_SECONDS = 120
_ROOT = Path(__file__).parents[3]
_USAGES = {"server": ExtendedKeyUsageOID.SERVER_AUTH, "client": ExtendedKeyUsageOID.CLIENT_AUTH}
#: ``periods`` of a server that notices changed certificate files within a second.
QUICK_TLS_RELOAD = {"control_plane.apiserver.server.server.REFRESH_INTERVAL": 0.1}


class Authority:
    """A CA in a directory that issues certificates on demand. ``issue`` returns (cert, key) paths."""

    def __init__(self, directory: Path, name: str = "kubernetes") -> None:
        self.folder = directory
        self._key = certs.new_key()
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.cafile = directory / f"{name}-ca.crt"
        self.cafile.write_bytes(certs.pem(certs.certificate(self._name, self._key, ca=True)))

    def sign(self, subject: x509.Name, public_key: Any, **options: Any) -> bytes:
        """Returns a certificate in PEM. ``options`` are those of `certs.certificate`."""
        return certs.pem(
            certs.certificate(subject, self._key, issuer=self._name, public_key=public_key, **options)
        )

    def issue(
        self,
        name: str,
        groups: tuple[str, ...] = (),
        usage: str = "client",
        *,
        expired: bool = False,
        names: tuple[str, ...] = (),
        addresses: tuple[str, ...] = (),
    ) -> tuple[str, str]:
        """``names`` and ``addresses`` are additional SANs of a server certificate."""
        cache_key = "-".join((usage, name, *groups, *names, *addresses))
        stem = "".join(letter if letter.isalnum() else "_" for letter in cache_key)
        certificate_path, key_path = self.folder / f"{stem}.crt", self.folder / f"{stem}.key"
        if not certificate_path.exists():
            key = certs.new_key()
            parts = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, group) for group in groups]
            parts += certificate_names.build_subject(name)
            lifetime = timedelta(minutes=-1) if expired else timedelta(days=2)
            sans = ("localhost", "127.0.0.1", *addresses, *map(x509.DNSName, names))
            certificate = self.sign(
                x509.Name(parts),
                key.public_key(),
                not_after=datetime.now(UTC) + lifetime,
                usages=[_USAGES[usage]],
                sans=sans if usage == "server" else (),
            )
            certificate_path.write_bytes(certificate)
            write_key(key_path, key)
        return str(certificate_path), str(key_path)


def write_key(path: Path, key: ec.EllipticCurvePrivateKey) -> None:
    path.write_bytes(certs.pem(key))
    path.chmod(0o600)


@dataclass
class Answer:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Client:
    """A blocking client for one identity. It opens a connection per request unless it `keeps` them for reuse,
    because a handshake costs ten times as much as a request.
    """

    def __init__(
        self,
        port: int,
        context: ssl.SSLContext,
        headers: dict[str, str] | None = None,
        *,
        keeps: bool = False,
    ) -> None:
        self._keep_alive = keeps
        self._idle: list[http.client.HTTPSConnection] = []
        weakref.finalize(self, _close_all, self._idle)
        self.port = port
        self.context = context
        self.headers = headers or {}

    @contextlib.contextmanager
    def open(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> Iterator[http.client.HTTPResponse]:
        """Yields the response with its body unread (for watches), and closes the connection afterwards."""
        with (
            contextlib.closing(self._connect()) as connection,
            contextlib.closing(self._send_request(connection, method, path, body, headers)) as response,
        ):
            yield response

    def request(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> Answer:
        with contextlib.ExitStack() as stack:
            connection = self._pop_idle_connection() or self._connect()
            stack.callback(connection.close)
            with contextlib.closing(self._send_request(connection, method, path, body, headers)) as response:
                result = Answer(response.status, response.headers, response.read())
            if self._keep_alive and result.status >= 200 and not response.will_close:
                stack.pop_all()
                self._idle.append(connection)
            return result

    def _connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=self.context, timeout=20)

    def _pop_idle_connection(self) -> http.client.HTTPSConnection | None:
        """Returns an idle connection that the server has not closed, if there is one."""
        with contextlib.suppress(IndexError):  # another thread was faster
            while self._idle:
                connection = self._idle.pop()
                poller = select.poll()
                poller.register(connection.sock, select.POLLIN)
                if not poller.poll(0):
                    return connection
                connection.close()
        return None

    def _send_request(
        self,
        connection: http.client.HTTPSConnection,
        method: str,
        path: str,
        body: Any,
        headers: dict[str, str] | None,
    ) -> http.client.HTTPResponse:
        all_headers = {**self.headers, **(headers or {})}
        if isinstance(body, (dict, list)):
            body = json.dumps(body).encode()
            all_headers.setdefault("Content-Type", "application/json")
        connection.request(method, path, body=body, headers=all_headers)
        return connection.getresponse()

    def get(self, path: str, **headers: str) -> Answer:
        return self.request("GET", path, headers=headers)

    def post(self, path: str, body: Any) -> Answer:
        return self.request("POST", path, body)

    def merge_patch(self, path: str, body: Any) -> Answer:
        return self.request("PATCH", path, body, {"Content-Type": "application/merge-patch+json"})


@dataclass
class RunningServer:
    """A server process. ``admin`` may do everything."""

    authority: Authority
    folder: Path
    port: int
    process: subprocess.Popen[bytes]
    flags: list[str] = field(default_factory=list)

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def _context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=str(self.authority.cafile))

    def user(self, name: str, *groups: str) -> Client:
        context = self._context()
        context.load_cert_chain(*self.authority.issue(name, groups))
        return Client(self.port, context)

    @functools.cached_property
    def admin(self) -> Client:
        """With several workers, connections are not reused, so that requests reach every worker."""
        is_single_worker = not any(flag.startswith("--workers=") for flag in self.flags)
        return Client(self.port, self.new_admin().context, keeps=is_single_worker)

    def new_admin(self) -> Client:
        """For connection tests: a client with its own TLS context and a new connection per request."""
        return self.user("kubernetes-admin", "system:masters")

    @property
    def anonymous(self) -> Client:
        return Client(self.port, self._context())

    def token(self, token: str) -> Client:
        return Client(self.port, self._context(), {"Authorization": f"Bearer {token}"})

    def kubeconfig(self, name: str = "kubernetes-admin", *groups: str) -> Path:
        certificate, key = self.authority.issue(name, groups or ("system:masters",))
        path = self.folder / f"{Path(certificate).stem}-{self.port}.conf"
        content = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [
                {
                    "name": "test",
                    "cluster": {"server": self.url, "certificate-authority": str(self.authority.cafile)},
                }
            ],
            "users": [{"name": name, "user": {"client-certificate": certificate, "client-key": key}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": name}}],
        }
        path.write_text(json.dumps(content))
        path.chmod(0o600)  # or helm warns
        return path

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True) -> str:
        """Runs kubectl as admin, and returns its stdout followed by its stderr."""
        binary = find_kubectl()
        if binary is None:
            pytest.skip("kubectl is not there")
        result = subprocess.run(
            [
                binary,
                "--kubeconfig",
                str(self.kubeconfig()),
                "--cache-dir",
                str(self.folder / "cache"),
                *arguments,
            ],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=60,
        )
        if check and result.returncode:
            raise AssertionError(f"kubectl {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result.stdout + result.stderr

    def stop(self, number: int = signal.SIGTERM) -> int:
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.process.wait(60)

    @property
    def log(self) -> str:
        return (self.folder / f"apiserver-{self.port}.log").read_text()


def _close_all(connections: list[http.client.HTTPSConnection]) -> None:
    while connections:
        connections.pop().close()


def find_kubectl() -> str | None:
    cached = _ROOT / ".cache" / "bin" / "kubectl"
    return str(cached) if cached.exists() else shutil.which("kubectl")


class Launcher:
    """Starts servers in one directory with one PKI, and stops them all at the end."""

    def __init__(self, directory: Path) -> None:
        self.folder = directory
        self.authority = Authority(directory)
        self.servers: list[RunningServer] = []
        self.program = [str(Path(sys.executable).with_name("kube-apiserver"))]
        key = certs.new_key()
        write_key(directory / "sa.key", key)
        public = key.public_key().public_bytes(_PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
        (directory / "sa.pub").write_bytes(public)

    def flags(self, port: int) -> dict[str, str]:
        certificate, key = self.authority.issue("kube-apiserver", usage="server")
        kubelet_certificate, kubelet_key = self.authority.issue(
            "kube-apiserver-kubelet-client", ("system:masters",)
        )
        return {
            "datastore": f"sqlite:///{self.folder}/store-{port}.sqlite",
            "bind-address": "127.0.0.1",
            "secure-port": str(port),
            "tls-cert-file": certificate,
            "tls-private-key-file": key,
            "client-ca-file": str(self.authority.cafile),
            "authorization-mode": "Node,RBAC",
            "enable-admission-plugins": "NodeRestriction",
            "enable-bootstrap-token-auth": "true",
            "allow-privileged": "true",
            "service-account-issuer": "https://kubernetes.default.svc.cluster.local",
            "service-account-key-file": str(self.folder / "sa.pub"),
            "service-account-signing-key-file": str(self.folder / "sa.key"),
            "service-cluster-ip-range": "10.96.0.0/12",
            "kubelet-client-certificate": kubelet_certificate,
            "kubelet-client-key": kubelet_key,
            "kubelet-certificate-authority": str(self.authority.cafile),
            "kubelet-preferred-address-types": "InternalIP,ExternalIP,Hostname",
        }

    def spawn(
        self, port: int, arguments: list[str], periods: Mapping[str, float] | None = None
    ) -> subprocess.Popen[bytes]:
        program = short_periods.command("control_plane.apiserver", periods) if periods else self.program
        with (self.folder / f"apiserver-{port}.log").open("ab") as log:
            return subprocess.Popen(
                [*program, *arguments],
                stdout=log,
                stderr=log,
                cwd=_ROOT,
                # One process on any machine, unless the test sets --workers.
                env={
                    **native_encoder.environment(),
                    **os.environ,
                    "KUBEFORGE_APISERVER_WORKERS": "1",
                    "PYTHONPATH": str(_ROOT),
                },
            )

    def __call__(
        self, *, wait: bool = True, periods: Mapping[str, float] | None = None, **flags: str | None
    ) -> RunningServer:
        """``flags`` override the usual ones (underscores for dashes); ``None`` leaves a flag out.

        ``periods`` replaces constants that have no flag; see `tests/support/short_periods.py`.
        """
        port = int(flags.pop("secure_port", None) or free_port())
        merged: dict[str, str | None] = {**self.flags(port)}
        merged |= {name.replace("_", "-"): value for name, value in flags.items()}
        arguments = [f"--{name}={value}" for name, value in merged.items() if value is not None]
        process = self.spawn(port, arguments, periods)
        server = RunningServer(self.authority, self.folder, port, process, arguments)
        self.servers.append(server)
        if wait:
            wait_ready(server)
        return server

    def close(self) -> None:
        for server in self.servers:
            if server.process.poll() is None:
                server.process.terminate()
        for server in self.servers:
            server.stop()


def wait_ready(server: RunningServer) -> None:
    client = server.admin
    deadline = time.monotonic() + _START_SECONDS
    while time.monotonic() < deadline:
        if server.process.poll() is not None:
            raise AssertionError(f"the API server ended with {server.process.returncode}:\n{server.log}")
        try:
            if client.get("/readyz").status == 200:
                return
        except OSError:
            pass
        time.sleep(0.05)
    raise AssertionError(f"the API server did not get ready:\n{server.log}")


def pod(name: str, **metadata: Any) -> dict[str, Any]:
    """A minimal pod."""
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, **metadata},
        "spec": {"containers": [{"name": "c", "image": "example.com/app:1"}]},
    }
