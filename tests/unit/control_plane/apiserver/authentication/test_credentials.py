"""Certificates, front proxy headers, bootstrap tokens, and their order."""

import base64
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from control_plane.api.errors import StatusError
from tests.unit.control_plane.apiserver.authentication.authenticator_setup import Authority, Setup


@pytest.fixture
def setup(tmp_path: Path) -> Setup:
    return Setup(tmp_path)


async def test_client_certificate_yields_user_and_groups(setup: Setup) -> None:
    certificate = setup.clients.issue("kubernetes-admin", "kubeadm:cluster-admins")
    assert await setup.authenticate(certificate) == (
        "kubernetes-admin",
        ("kubeadm:cluster-admins", "system:authenticated"),
    )


async def test_request_without_credentials_is_anonymous(setup: Setup) -> None:
    assert await setup.authenticate() == ("system:anonymous", ("system:unauthenticated",))


async def test_front_proxy_headers_set_user_and_groups(setup: Setup) -> None:
    certificate = setup.proxies.issue("front-proxy-client")
    headers = {"x-remote-user": "jane", "x-remote-group": "dev, ops"}
    repeated = {"x-remote-group": ["dev", "ops"]}
    assert await setup.authenticate(certificate, headers, repeated=repeated) == (
        "jane",
        ("dev", "ops", "system:authenticated"),
    )


async def test_remote_user_headers_from_non_proxy_client_are_ignored(setup: Setup) -> None:
    certificate = setup.clients.issue("mallory")
    name, _ = await setup.authenticate(
        certificate, {"x-remote-user": "admin", "x-remote-group": "system:masters"}
    )
    assert name == "mallory"


@pytest.mark.parametrize(
    "case", ["expired", "server only", "front proxy's", "unknown CA", "name not allowed"]
)
async def test_invalid_client_certificate_returns_401(setup: Setup, case: str) -> None:
    headers: dict[str, str] = {}
    match case:
        case "expired":
            certificate = setup.clients.issue("u", lasts=timedelta(seconds=-1))
        case "server only":
            certificate = setup.clients.issue("u", usage=ExtendedKeyUsageOID.SERVER_AUTH)
        case "front proxy's":
            certificate = setup.proxies.issue("front-proxy-client", "system:masters")
        case "unknown CA":
            certificate = Authority("clients").issue("u", "system:masters")
        case _:
            certificate = setup.proxies.issue("other")
            headers = {"x-remote-user": "admin"}
    with pytest.raises(StatusError) as caught:
        await setup.authenticate(certificate, headers)
    assert caught.value.code == 401


def _bootstrap_token_secret(**changes: str) -> dict[str, Any]:
    data = {
        "token-id": "abcdef",
        "token-secret": "0123456789abcdef",
        "usage-bootstrap-authentication": "true",
        "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
        "expiration": "2027-01-02T00:00:00Z",
        **changes,
    }
    return {
        "metadata": {"name": "bootstrap-token-abcdef", "namespace": "kube-system"},
        "type": "bootstrap.kubernetes.io/token",
        "data": {key: base64.b64encode(value.encode()).decode() for key, value in data.items()},
    }


async def test_bootstrap_token_gives_its_groups(setup: Setup) -> None:
    setup.store.put("secrets", _bootstrap_token_secret())
    assert await setup.authenticate(token="abcdef.0123456789abcdef") == (
        "system:bootstrap:abcdef",
        (
            "system:bootstrappers",
            "system:bootstrappers:kubeadm:default-node-token",
            "system:authenticated",
        ),
    )


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"expiration": "2026-12-31T23:59:59Z"}, id="expired"),
        pytest.param({"expiration": "soon"}, id="unreadable expiration"),
        pytest.param({"expiration": "2099-01-01"}, id="expiration without a time"),
        pytest.param({"expiration": "2099-01-01T00:00:00"}, id="expiration without a zone"),
        pytest.param({"token-secret": "fedcba9876543210"}, id="wrong secret"),
        pytest.param({"usage-bootstrap-authentication": "false"}, id="other usage"),
        pytest.param({"auth-extra-groups": "system:masters"}, id="group outside of bootstrappers"),
        pytest.param({"auth-extra-groups": "system:bootstrappers:a,"}, id="empty group"),
        pytest.param({"auth-extra-groups": " system:bootstrappers:a"}, id="group with a space"),
    ],
)
async def test_invalid_bootstrap_token_returns_401(setup: Setup, changes: dict[str, str]) -> None:
    setup.store.put("secrets", _bootstrap_token_secret(**changes))
    with pytest.raises(StatusError) as caught:
        await setup.authenticate(token="abcdef.0123456789abcdef")
    assert caught.value.code == 401


async def test_bootstrap_token_with_non_utf8_expiration_returns_401(setup: Setup) -> None:
    secret = _bootstrap_token_secret()
    secret["data"]["expiration"] = base64.b64encode(b"\xff").decode()
    setup.store.put("secrets", secret)
    with pytest.raises(StatusError) as caught:
        await setup.authenticate(token="abcdef.0123456789abcdef")
    assert caught.value.code == 401
