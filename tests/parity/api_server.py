"""Starts either implementation's API server on loopback, with the same flags and its own etcd."""

import contextlib
import json
import re
import ssl
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx

from control_plane.lib.tls import certificates
from tests.parity.implementations import Implementation, running_process
from tests.ports import free_port
from tests.support.waiting import eventually

_LIFETIME = timedelta(days=2)
_ALGORITHM = "ecdsa-p256"
ADMIN = ("admin", "system:masters")


class Pki:
    """A throwaway CA, and the key that signs service account tokens."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.ca_file, self.ca_key_file = directory / "ca.crt", directory / "ca.key"
        self.service_account_key_file = directory / "service-account.key"
        self._ca = certificates.create_ca("parity-ca", _ALGORITHM, _LIFETIME, datetime.now(UTC))
        self.ca_file.write_bytes(self._ca.pair.certificate)
        self.ca_key_file.write_bytes(self._ca.pair.key)
        self.service_account_key_file.write_bytes(certificates.key_pem(certificates.generate_key(_ALGORITHM)))

    def issue(self, user: str, group: str = "", sans: tuple[str, ...] = ()) -> tuple[Path, Path]:
        """Returns the files of a new certificate and its key. With ``sans``, a server can use it too."""
        usages = ("client", "server") if sans else ("client",)
        subject = certificates.Subject(common_name=user, organization=group, usages=usages, sans=sans)
        stem = re.sub(r"\W", "_", "-".join((user, group, *sans)))
        certificate_file, key_file = self.directory / f"{stem}.crt", self.directory / f"{stem}.key"
        if not key_file.exists():
            pair = certificates.issue_key_pair(subject, self._ca, _ALGORITHM, _LIFETIME, datetime.now(UTC))
            certificate_file.write_bytes(pair.certificate)
            key_file.write_bytes(pair.key)
        return certificate_file, key_file

    def client_context(self, user: str = "", group: str = "") -> ssl.SSLContext:
        """Returns a TLS context that trusts the CA, and has a client certificate if there is a user."""
        context = ssl.create_default_context(cafile=self.ca_file)
        if user:
            context.load_cert_chain(*self.issue(user, group))
        return context


@dataclass(frozen=True)
class ApiServer:
    host: str
    port: int
    pki: Pki
    log: Path

    @property
    def url(self) -> str:
        return f"https://{self.host}:{self.port}"

    def client(self, user: str = ADMIN[0], group: str = ADMIN[1]) -> httpx.Client:
        """Returns an HTTP client, which the caller closes. By default it is an administrator's."""
        context = self.pki.client_context(user, group)
        return httpx.Client(base_url=self.url, verify=context, timeout=60, trust_env=False)

    def kubeconfig(self, user: str = ADMIN[0], group: str = ADMIN[1]) -> Path:
        """Writes a kubeconfig for a component. By default it is an administrator's."""
        certificate_file, key_file = self.pki.issue(user, group)
        cluster = {"server": self.url, "certificate-authority": str(self.pki.ca_file)}
        credentials = {"client-certificate": str(certificate_file), "client-key": str(key_file)}
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "parity", "cluster": cluster}],
            "users": [{"name": "parity", "user": credentials}],
            "contexts": [{"name": "parity", "context": {"cluster": "parity", "user": "parity"}}],
            "current-context": "parity",
        }
        path = certificate_file.with_suffix(".kubeconfig")
        path.write_text(json.dumps(kubeconfig))
        return path


@contextlib.contextmanager
def api_server(
    implementation: Implementation,
    directory: Path,
    flags: dict[str, str | Path | None] | None = None,
    *,
    host: str = "127.0.0.1",
    pki: Pki | None = None,
) -> Iterator[ApiServer]:
    """Runs an API server that is ready. Its logs are stored in ``directory``.

    ``flags`` are named without dashes and replace the defaults; ``None`` removes a default.
    ``host`` is a local IPv4 address, for clients in another network namespace.
    """
    directory.mkdir(parents=True, exist_ok=True)
    pki = pki or Pki(directory / "pki")
    server = ApiServer(host, free_port(), pki, directory / "kube-apiserver.log")
    etcd_url = f"http://127.0.0.1:{free_port()}"
    settings = default_flags(server, etcd_url) | (flags or {})
    arguments = [f"--{name}={value}" for name, value in settings.items() if value is not None]
    with (
        # etcd allocates 128 MB at once, and a run starts hundreds.
        tempfile.TemporaryDirectory(prefix="etcd-", dir=directory) as data_directory,
        running_process(_etcd_command(Path(data_directory), etcd_url), directory / "etcd.log"),
        running_process([*implementation.command("kube-apiserver"), *arguments], server.log) as process,
    ):
        with server.client() as admin:

            def is_ready() -> bool:
                assert process.poll() is None, f"kube-apiserver exited:\n{server.log.read_text()[-3000:]}"
                return admin.get("/readyz").status_code == 200

            eventually(is_ready, f"readiness; see {server.log}", 240, passing=(httpx.TransportError,))
        yield server


def default_flags(server: ApiServer, etcd_url: str) -> dict[str, str | Path | None]:
    pki = server.pki
    certificate_file, key_file = pki.issue("kube-apiserver", sans=(server.host, "localhost"))
    kubelet_certificate_file, kubelet_key_file = pki.issue("kube-apiserver-kubelet-client", "system:masters")
    return {
        "etcd-servers": etcd_url,
        "bind-address": server.host,
        "secure-port": str(server.port),
        # Upstream rejects a loopback address here. Without an endpoint reconciler, it is never published.
        "advertise-address": "192.0.2.1",
        "endpoint-reconciler-type": "none",
        "tls-cert-file": certificate_file,
        "tls-private-key-file": key_file,
        "client-ca-file": pki.ca_file,
        "authorization-mode": "Node,RBAC",
        "service-account-issuer": "https://kubernetes.default.svc",
        "service-account-key-file": pki.service_account_key_file,
        "service-account-signing-key-file": pki.service_account_key_file,
        "service-cluster-ip-range": "10.96.0.0/16",
        "kubelet-client-certificate": kubelet_certificate_file,
        "kubelet-client-key": kubelet_key_file,
        "allow-privileged": "true",
    }


def _etcd_command(directory: Path, client_url: str) -> list[str]:
    peer_url = f"http://127.0.0.1:{free_port()}"
    return [
        "etcd",
        "--name=parity",
        f"--data-dir={directory / 'etcd'}",
        f"--listen-client-urls={client_url}",
        f"--advertise-client-urls={client_url}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
        f"--initial-cluster=parity={peer_url}",
        "--logger=zap",
        "--log-level=warn",
        "--unsafe-no-fsync",
    ]
