"""The health and metrics port, as configured by its flags."""

import contextlib
import ssl
from pathlib import Path
from typing import Any, cast

import pytest
from cryptography.hazmat.primitives import serialization
from multidict import CIMultiDict

from control_plane.api.errors import StatusError
from control_plane.client.config import ClientConfig
from control_plane.client.rest import Client
from control_plane.component_base import secure_port
from control_plane.component_base.flag_tables import common
from control_plane.component_base.flags import FlagSet, UsageError, Values
from control_plane.component_base.front_proxy import FrontProxy
from tests.ports import free_port
from tests.support import certs


def parse_flags(*arguments: str) -> Values:
    return FlagSet("test", (*common.secure_port_flags(free_port()), *common.METRICS)).parse(
        ["--bind-address=127.0.0.1", *arguments]
    )


async def test_self_signed_certificate_is_reused_and_other_paths_need_auth(tmp_path: Path) -> None:
    values = parse_flags(
        f"--cert-dir={tmp_path}/certs",
        "--authorization-always-allow-paths=/healthz",
        "--tls-min-version=VersionTLS13",
        "--permit-port-sharing",
    )
    nobody = Client(ClientConfig(server="http://127.0.0.1:1"))
    certificate_path = tmp_path / "certs/test.crt"
    for _ in range(2):
        async with contextlib.AsyncExitStack() as stack:
            await secure_port.serve(values, nobody, "", stack, "test")
            # A second process may have the port as well.
            await secure_port.serve(values, nobody, "", stack, "test")
            address = f"https://localhost:{values.get_int('secure-port')}"
            config_with_ca = ClientConfig(server=address, ca_file=str(certificate_path))
            client = await stack.enter_async_context(Client(config_with_ca))
            assert await client.raw("GET", "/healthz") == b"ok"
            for path in ("/readyz", "/metrics"):
                with pytest.raises(StatusError) as raised:
                    await client.raw("GET", path)
                assert raised.value.code == 401
        before, kept_now = certificate_path.stat().st_mtime_ns, certificate_path.read_bytes()
        assert (tmp_path / "certs/test.key").stat().st_mode & 0o777 == 0o600
    assert (certificate_path.stat().st_mtime_ns, certificate_path.read_bytes()) == (before, kept_now)


@pytest.mark.parametrize(
    "flag", ["--tls-cipher-suites=TLS_NONE", "--tls-min-version=VersionTLS11", "--tls-cert-file=/f"]
)
def test_unsupported_secure_port_security_flags_are_rejected(flag: str) -> None:
    with pytest.raises(UsageError):
        secure_port.check(parse_flags(flag))


class Peer:
    """The TLS connection of a client with a self-signed certificate."""

    def __init__(self, name: str) -> None:
        self.certificate = certs.certificate(name, certs.new_key())

    def getpeercert(self, _: bool) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.DER)

    def get_unverified_chain(self) -> list[bytes]:
        return [self.getpeercert(True)]


def test_front_proxy_is_checked_by_allowed_name_and_configured_headers() -> None:
    peer = Peer("proxy")
    ca = peer.certificate.public_bytes(serialization.Encoding.PEM)
    headers = CIMultiDict([("X-Who", "ana"), ("X-Team", "a"), ("X-Team", "b"), ("X-Remote-User", "eve")])
    connection = cast(ssl.SSLObject, peer)
    header_options: dict[str, Any] = {"user_headers": ["X-Who"], "group_headers": ["x-team"]}
    caller = FrontProxy(ca, names=["proxy"], **header_options).caller_from_headers(connection, headers)
    assert caller is not None
    assert (caller.name, caller.groups) == ("ana", ("a", "b", "system:authenticated"))
    assert (
        FrontProxy(ca, names=["another"], **header_options).caller_from_headers(connection, headers) is None
    )
