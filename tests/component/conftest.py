"""Real etcd for component tests: private members with mTLS, temporary directories and free ports.

``etcd``: one member that all tests share, emptied before each. ``etcd_cluster``: three members for one test,
which may kill them. ``pki``: the certificates.
"""

import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import grpc
import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from tests.ports import free_port
from tests.support import certs

_START_SECONDS = 120


@dataclass(frozen=True)
class Pki:
    """Paths of a CA and of one certificate that is used as etcd server, peer and client certificate."""

    cafile: str
    certfile: str
    keyfile: str


def make_pki(directory: Path) -> Pki:
    ca_key, key = certs.new_key(), certs.new_key()
    certificate = certs.certificate(
        "etcd",
        ca_key,
        issuer="etcd-ca",
        public_key=key.public_key(),
        ca=False,
        usages=[ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH],
        sans=["localhost", "127.0.0.1", "127.0.0.2", "127.0.0.3"],
    )
    files = Pki(str(directory / "ca.crt"), str(directory / "etcd.crt"), str(directory / "etcd.key"))
    Path(files.cafile).write_bytes(certs.pem(certs.certificate("etcd-ca", ca_key, ca=True)))
    Path(files.certfile).write_bytes(certs.pem(certificate))
    Path(files.keyfile).write_bytes(certs.pem(key))
    return files


@dataclass
class EtcdMember:
    name: str
    folder: Path
    pki: Pki
    client_port: int = field(default_factory=free_port)
    peer_port: int = field(default_factory=free_port)
    flags: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None

    @property
    def endpoint(self) -> str:
        return f"https://127.0.0.1:{self.client_port}"

    @property
    def peer(self) -> str:
        return f"{self.name}=https://127.0.0.1:{self.peer_port}"

    def start(self, cluster: str) -> None:
        pki, peer_url = self.pki, f"https://127.0.0.1:{self.peer_port}"
        flags = {
            "name": self.name,
            "data-dir": self.folder / self.name,
            "listen-client-urls": self.endpoint,
            "advertise-client-urls": self.endpoint,
            "listen-peer-urls": peer_url,
            "initial-advertise-peer-urls": peer_url,
            "initial-cluster": cluster,
            "client-cert-auth": "true",
            "peer-client-cert-auth": "true",
            "cert-file": pki.certfile,
            "key-file": pki.keyfile,
            "trusted-ca-file": pki.cafile,
            "peer-cert-file": pki.certfile,
            "peer-key-file": pki.keyfile,
            "peer-trusted-ca-file": pki.cafile,
            "logger": "zap",
            "log-outputs": "stderr",
            "log-level": "error",
            **self.flags,
        }
        with (self.folder / f"{self.name}.log").open("ab") as output:
            self.process = subprocess.Popen(
                ["etcd", *(f"--{flag}={setting}" for flag, setting in flags.items())],
                stdout=output,
                stderr=output,
                stdin=subprocess.DEVNULL,
            )

    def signal(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None


@dataclass
class Etcd:
    """etcd members and the settings that a client needs to reach them."""

    members: list[EtcdMember]
    pki: Pki

    @property
    def endpoints(self) -> list[str]:
        return [member.endpoint for member in self.members]

    def start(self, *members: EtcdMember) -> None:
        cluster = ",".join(member.peer for member in self.members)
        for member in members or self.members:
            member.start(cluster)

    def wait(self, *members: EtcdMember) -> None:
        """Waits until each of ``members`` (default: all) serves linearizable reads."""
        for member in members or self.members:
            with self.channel(member) as channel:
                self._wait_for_member(member, channel)

    def channel(self, member: EtcdMember) -> grpc.Channel:
        pem = [Path(path).read_bytes() for path in (self.pki.cafile, self.pki.keyfile, self.pki.certfile)]
        target = member.endpoint.removeprefix("https://")
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 200)]
        return grpc.secure_channel(target, grpc.ssl_channel_credentials(*pem), options=options)

    def _wait_for_member(self, member: EtcdMember, channel: grpc.Channel) -> None:
        range_rpc = channel.unary_unary(
            "/etcdserverpb.KV/Range",
            request_serializer=pb.RangeRequest.SerializeToString,
            response_deserializer=pb.RangeResponse.FromString,
        )
        deadline = time.monotonic() + _START_SECONDS
        while True:
            assert member.process is not None and member.process.poll() is None, "etcd has ended, see its log"
            try:
                range_rpc(pb.RangeRequest(key=b"\0", count_only=True), timeout=2, wait_for_ready=True)
                return
            except grpc.RpcError:
                if time.monotonic() > deadline:
                    raise

    def empty(self) -> None:
        """Deletes every key."""
        with self.channel(self.members[0]) as channel:
            delete = channel.unary_unary(
                "/etcdserverpb.KV/DeleteRange",
                request_serializer=pb.DeleteRangeRequest.SerializeToString,
                response_deserializer=pb.DeleteRangeResponse.FromString,
            )
            delete(pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"), timeout=10)

    def kill(self) -> None:
        for member in self.members:
            member.kill()


def _new_etcd(directory: Path, pki: Pki, members: int) -> Etcd:
    if shutil.which("etcd") is None:
        pytest.fail("etcd is not installed (Debian package etcd-server)")
    return Etcd([EtcdMember(f"etcd{index}", directory, pki) for index in range(members)], pki)


@pytest.fixture(scope="session")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Pki:
    return make_pki(tmp_path_factory.mktemp("pki"))


@pytest.fixture(scope="session")
def etcd_server(tmp_path_factory: pytest.TempPathFactory, pki: Pki) -> Iterator[Etcd]:
    etcd = _new_etcd(tmp_path_factory.mktemp("etcd"), pki, 1)
    try:
        etcd.start()
        etcd.wait()
        yield etcd
    finally:
        etcd.kill()


@pytest.fixture
def etcd(etcd_server: Etcd) -> Etcd:
    """One member without any keys. Its revision keeps increasing across tests."""
    etcd_server.empty()
    return etcd_server


@pytest.fixture
def etcd_cluster(tmp_path: Path, pki: Pki) -> Iterator[Etcd]:
    etcd = _new_etcd(tmp_path, pki, 3)
    try:
        etcd.start()
        etcd.wait()
        yield etcd
    finally:
        etcd.kill()


@pytest.fixture(autouse=True)
def _forbid_etcd_in_tier_1(request):
    """`make test` does not install etcd, so its tests must not use one that happens to be installed."""
    with pytest.MonkeyPatch.context() as patch:
        if request.node.get_closest_marker("tier1"):
            patch.setattr(
                EtcdMember, "start", lambda *_: pytest.fail("This test starts etcd. Mark it tier2.")
            )
        yield
