"""Every check reads the same user from a certificate subject, and rejects a subject that is ambiguous."""

import base64
import datetime
import ssl
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from control_plane.api import certificate_names, certificate_subjects
from control_plane.api.errors import StatusError
from control_plane.api.resources import CERTIFICATE_SIGNING_REQUESTS
from control_plane.apiserver.aggregator import transport
from control_plane.apiserver.request import UserInfo
from control_plane.component_base import delegated_auth
from control_plane.component_base.front_proxy import FrontProxy
from control_plane.controller_manager.access import (
    csr_approver,
    csr_signer,
    serving_certificate_sans,
)
from control_plane.controller_manager.access.csr_rules import CLIENT, KUBELET_CLIENT, KUBELET_SERVING
from control_plane.lib.tls import certificates
from control_plane.lib.tls.chain_verification import CertificateAuthorities
from control_plane.lib.tls.peer_certificate import PeerCertificate
from tests.support import certs
from tests.unit.control_plane.apiserver.admission.chain_server import Server
from tests.unit.control_plane.controller_manager.world import World

NOW = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)
CA = certificates.create_ca("kubernetes", "ecdsa-p256", datetime.timedelta(days=36_500), NOW)
NODE, MANAGER = "system:node:n1", "system:kube-controller-manager"
CN, ORGANIZATION, UID = (
    NameOID.COMMON_NAME,
    NameOID.ORGANIZATION_NAME,
    x509.ObjectIdentifier(certificate_subjects.UID),
)


def subject(*rdns: list[tuple[x509.ObjectIdentifier, str]]) -> x509.Name:
    return x509.Name(
        x509.RelativeDistinguishedName(x509.NameAttribute(*pair) for pair in rdn)
        for rdn in ([(ORGANIZATION, "system:nodes")], *rdns)
    )


PLAIN = subject([(CN, NODE)])
ambiguous = pytest.mark.parametrize(
    "name",
    [
        pytest.param(subject([(CN, NODE)], [(CN, MANAGER)]), id="node-first"),
        pytest.param(subject([(CN, MANAGER)], [(CN, NODE)]), id="node-last"),
        pytest.param(subject([(CN, NODE), (CN, MANAGER)]), id="one-rdn"),
        pytest.param(subject([(CN, f"{NODE}\0x")]), id="nul"),
        pytest.param(subject([(CN, NODE)], [(UID, "a")], [(UID, "b")]), id="two-uids"),
    ],
)


def pem(name: x509.Name, *sans: x509.GeneralName) -> bytes:
    return certs.pem(certs.signing_request(name, CA.key, sans=sans))


def csr(request: bytes, signer: str = KUBELET_CLIENT, *usages: str) -> dict[str, Any]:
    spec = {
        "request": base64.b64encode(request).decode(),
        "signerName": signer,
        "usages": ["digital signature", "client auth", *usages],
        "username": NODE,
        "groups": ["system:nodes"],
    }
    return {"metadata": {"name": "r"}, "spec": spec}


def issue_certificate(name: x509.Name) -> x509.Certificate:
    """A certificate as an earlier release signed it."""
    validity = {"not_before": NOW, "not_after": datetime.datetime(2090, 1, 1)}
    return certs.certificate(name, CA.key, issuer=CA.certificate.subject, **validity)


async def sign_csr(directory: Path, request: dict[str, Any]) -> dict[str, Any]:
    """The status that the signer gives to an approved request."""
    (directory / "ca.crt").write_bytes(CA.pair.certificate)
    (directory / "ca.key").write_bytes(CA.pair.key)
    world = World(
        cluster_signing_cert_file=f"{directory}/ca.crt", cluster_signing_key_file=f"{directory}/ca.key"
    )
    approved = {"conditions": [{"type": "Approved", "status": "True"}]}
    world.store(CERTIFICATE_SIGNING_REQUESTS, {**request, "status": approved})
    async with world.running(csr_signer.CsrSigner):
        return dict(world.all(CERTIFICATE_SIGNING_REQUESTS)[0]["status"])


@ambiguous
@pytest.mark.parametrize("signer", [KUBELET_CLIENT, KUBELET_SERVING, CLIENT])
async def test_admission_rejects_csr_with_ambiguous_subject(name: x509.Name, signer: str) -> None:
    server, node = Server("NodeRestriction"), UserInfo(NODE, groups=("system:nodes",))
    arguments: dict[str, Any] = {"group": "certificates.k8s.io", "user": node, "namespace": ""}
    await server.send("CREATE", "certificatesigningrequests", csr(pem(PLAIN), signer), **arguments)
    with pytest.raises(StatusError, match="unable to parse csr"):
        await server.send("CREATE", "certificatesigningrequests", csr(pem(name), signer), **arguments)


@ambiguous
async def test_csr_with_ambiguous_subject_is_not_approved(name: x509.Name) -> None:
    world = World()
    world.store(CERTIFICATE_SIGNING_REQUESTS, csr(pem(name)))
    calls: list[str] = []
    world.fail = calls.append
    async with world.running(csr_approver.CsrApprover):
        assert not [call for call in calls if call.startswith(("create", "update"))]


@ambiguous
@pytest.mark.parametrize("signer", [KUBELET_CLIENT, CLIENT, csr_signer.LEGACY_UNKNOWN])
async def test_csr_with_ambiguous_subject_is_not_signed_even_if_approved(
    tmp_path: Path, name: x509.Name, signer: str
) -> None:
    assert "certificate" in await sign_csr(tmp_path, csr(pem(PLAIN), signer))
    status = await sign_csr(tmp_path, csr(pem(name), signer))
    assert "certificate" not in status
    assert status["conditions"][-1]["reason"] == "SignerValidationFailure"


def connection_with(der: bytes) -> ssl.SSLObject:
    """Returns a connection of a server that trusts the CA, whose client presented this certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_verify_locations(cadata=CA.pair.certificate.decode())
    return cast(
        ssl.SSLObject,
        SimpleNamespace(getpeercert=lambda binary: der, get_unverified_chain=lambda: [der], context=context),
    )


@ambiguous
def test_client_certificate_with_ambiguous_subject_is_not_authenticated(
    tmp_path: Path, name: x509.Name
) -> None:
    certificate = issue_certificate(name)
    der, file = certificate.public_bytes(Encoding.DER), tmp_path / "ca.crt"
    file.write_bytes(CA.pair.certificate)
    with pytest.raises(ValueError, match=r"multiple|control character"):
        CertificateAuthorities(str(file)).verify(PeerCertificate(der))

    peer = connection_with(der)
    with pytest.raises(StatusError, match="Unauthorized"):
        delegated_auth.caller_of_certificate(peer)
    assert (
        FrontProxy(CA.pair.certificate, names=[NODE]).caller_from_headers(peer, {"X-Remote-User": "ana"})
        is None
    )


@pytest.mark.parametrize(
    ("client_ca", "user"),
    [(b"", "system:anonymous"), (CA.pair.certificate, NODE)],
    ids=["separate", "shared"],
)
async def test_the_front_proxy_ca_is_not_a_client_ca(client_ca: bytes, user: str) -> None:
    peer = connection_with(issue_certificate(PLAIN).public_bytes(Encoding.DER))
    proxy = FrontProxy(CA.pair.certificate, names=["front-proxy-client"], client_ca=client_ca)
    auth = delegated_auth.DelegatedAuth(World().context.client, front_proxy=proxy)
    assert (await auth.authenticate(peer, {})).name == user


def test_csr_with_two_pem_requests_is_rejected() -> None:
    with pytest.raises(ValueError, match="multiple"):
        certificate_names.parse_csr(csr(pem(PLAIN) + pem(subject([(CN, MANAGER)])))["spec"])


async def test_the_client_signer_grants_client_usages_only(tmp_path: Path) -> None:
    status = await sign_csr(tmp_path, csr(pem(PLAIN), CLIENT, "server auth"))
    assert status["conditions"][-1]["message"] == "invalid usage for client certificate: server auth"


async def test_unsupported_san_types_are_dropped_when_signing(tmp_path: Path) -> None:
    request = pem(PLAIN, x509.DNSName("n1"), x509.DirectoryName(subject([(CN, MANAGER)])))
    status = await sign_csr(tmp_path, csr(request, CLIENT))
    certificate = x509.load_pem_x509_certificate(base64.b64decode(status["certificate"]))
    assert certificates.subject_of(certificate).sans == ("n1",)


@pytest.mark.parametrize(
    "address",
    ["KUBERNETES", "Kubernetes.default.svc", "*.default.svc", "api.example.com.", "::ffff:a60:1", "N2"],
)
def test_kubelet_csr_cannot_claim_another_nodes_san_in_different_spelling(address: str) -> None:
    node = {"metadata": {"name": "n1"}, "status": {"addresses": [{"address": address}]}}
    record = serving_certificate_sans.MachineRecord(api=["api.example.com", "10.96.0.1"])
    assert serving_certificate_sans.permitted_sans(node, [node, {"metadata": {"name": "n2"}}], record) == {
        "n1"
    }


def test_identity_headers_keep_utf8_and_reject_whitespace() -> None:
    ((_, name),) = transport.identity_headers(UserInfo("李"))
    assert name.encode("latin-1").decode() == "李"
    with pytest.raises(StatusError, match="whitespace"):
        transport.identity_headers(UserInfo("ana", groups=(" system:masters",)))


async def test_no_csr_is_approved_while_machine_record_is_unreadable() -> None:
    world = World()
    request = csr(pem(PLAIN))
    request["spec"] |= {"username": "system:bootstrap:abcdef", "groups": ["system:bootstrappers"]}
    world.store(CERTIFICATE_SIGNING_REQUESTS, request)
    calls: list[str] = []

    def forbid_the_record(call: str) -> None:
        calls.append(call)
        if call == "get":
            raise StatusError(403, "Forbidden", "the Role was deleted")

    world.fail = forbid_the_record
    async with world.running(csr_approver.CsrApprover):
        assert "get" in calls
        assert not [call for call in calls if call.startswith(("create", "update"))]
