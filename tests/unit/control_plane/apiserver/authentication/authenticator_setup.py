"""An authenticator with its own CAs."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.apiserver.authentication import factory, interface, union
from tests.support import certs
from tests.unit.control_plane.apiserver.fake_store import FakeStore

NOW = datetime(2027, 1, 1, tzinfo=UTC)


class Authority:
    def __init__(self, name: str) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.certificate = self._build_certificate(
            self.name, self.key.public_key(), None, timedelta(days=1), ca=True
        )

    def _build_certificate(
        self, name: x509.Name, key: Any, usage: Any, lifetime: timedelta, *, ca: bool = False
    ) -> x509.Certificate:
        options = {"issuer": self.name, "not_before": NOW - timedelta(days=1), "not_after": NOW + lifetime}
        usages = [] if usage is None else [usage]
        return certs.certificate(name, self.key, public_key=key, ca=ca, usages=usages, **options)

    def write(self, path: Path) -> str:
        path.write_bytes(self.certificate.public_bytes(serialization.Encoding.PEM))
        return str(path)

    def issue(
        self,
        common_name: str,
        *organizations: str,
        usage: Any = ExtendedKeyUsageOID.CLIENT_AUTH,
        lasts: timedelta = timedelta(hours=1),
    ) -> interface.PeerCertificate:
        names = [x509.NameAttribute(NameOID.COMMON_NAME, common_name)]
        names += [x509.NameAttribute(NameOID.ORGANIZATION_NAME, o) for o in organizations]
        key = ec.generate_private_key(ec.SECP256R1()).public_key()
        certificate = self._build_certificate(x509.Name(names), key, usage, lasts)
        der = certificate.public_bytes(serialization.Encoding.DER)
        return interface.PeerCertificate(der)


class Setup:
    def __init__(self, path: Path) -> None:
        self.clients, self.proxies = Authority("clients"), Authority("proxies")
        self.store = FakeStore()
        options = factory.AuthenticationOptions(
            client_ca_file=self.clients.write(path / "ca.crt"),
            requestheader_client_ca_file=self.proxies.write(path / "proxy.crt"),
            requestheader_allowed_names=("front-proxy-client",),
            enable_bootstrap_token_auth=True,
        )
        self.authenticator: union.UnionAuthenticator = factory.build_authenticator(
            options,
            self.store,
            now=NOW.timestamp,
        )

    async def authenticate(
        self,
        certificate: interface.PeerCertificate | None = None,
        headers: dict[str, str] | None = None,
        token: str = "",
        repeated: dict[str, list[str]] | None = None,
    ) -> tuple[str, tuple[str, ...]]:
        credentials = interface.Credentials(certificate, headers or {}, token, repeated or {})
        user = await self.authenticator.authenticate(credentials)
        assert user is not None
        return user.name, user.groups
