"""The kubelet's serving certificate, and the ID ranges of pods with user namespaces."""

import base64
from datetime import UTC, datetime, timedelta
from typing import Any

import httpx
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from control_plane.api import resources
from tests.parity.api_server import Pki
from tests.parity.kubelet_node.session import Session

_REQUESTS = resources.CERTIFICATE_SIGNING_REQUESTS


def _parse(request: Any) -> tuple[x509.CertificateSigningRequest, x509.SubjectAlternativeName]:
    parsed = x509.load_pem_x509_csr(base64.b64decode(request["spec"]["request"]))
    return parsed, parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


def _sign(request: Any, pki: Pki) -> str:
    (parsed, names), now = _parse(request), datetime.now(UTC)
    issuer = x509.load_pem_x509_certificate(pki.ca_file.read_bytes()).subject
    builder = x509.CertificateBuilder(
        issuer,
        parsed.subject,
        parsed.public_key(),
        x509.random_serial_number(),
        now,
        now + timedelta(hours=1),
    )
    key = serialization.load_pem_private_key(pki.ca_key_file.read_bytes(), None)
    # From Python 3.13 on, clients reject a certificate without this.
    builder = builder.add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False
    )
    certificate = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    return base64.b64encode(certificate.public_bytes(serialization.Encoding.PEM)).decode()


async def serving_certificate(session: Session) -> None:
    """The first request is denied. The certificate for the second is kept after a restart."""
    handled: set[str] = set()

    async def pending() -> list[Any]:
        items = (await session.client.list(_REQUESTS)).items
        return [item for item in items if item["metadata"]["name"] not in handled]

    async def decide(decision: str) -> None:
        await session.until(pending)
        [request] = await pending()
        name, (parsed, names) = request["metadata"]["name"], _parse(request)
        handled.add(name)
        fields = [request["spec"][field] for field in ("signerName", "usages", "username")]
        identity = [parsed.subject.rfc4514_string(), *sorted(str(item.value) for item in names)]
        await session.record(f"request {len(handled)}", lambda: [*fields, *identity], 0)
        approval = {"status": {"conditions": [{"type": decision, "status": "True"}]}}
        await session.client.patch(_REQUESTS, name, approval, subresource="approval")
        if decision == "Approved":
            issued = {"status": {"certificate": _sign(request, session.server.pki)}}
            await session.client.patch(_REQUESTS, name, issued, subresource="status")

    async def is_serving() -> bool:
        try:
            return (await session.get_from_kubelet("/healthz")).is_success
        except httpx.TransportError:
            return False

    settings = {"serverTLSBootstrap": True, "tlsCertFile": "", "tlsPrivateKeyFile": ""}
    await session.start_kubelet(**settings)
    await decide("Denied")
    await decide("Approved")
    await session.until(is_serving)
    await session.start_kubelet(**settings)
    await session.until(is_serving)
    await session.record("requests after a restart", pending)


async def user_namespaces(session: Session) -> None:
    def mapping(name: str) -> Any:
        return session.records[name].sandbox_config.linux.security_context.namespace_options.userns_options

    for name in ("first", "second"):
        await session.start_kubelet(userNamespaces={"idsPerPod": 2 * 65536})
        await session.run_pod(name, hostUsers=False)
    ranges = [item for name in ("first", "second") for item in (*mapping(name).uids, *mapping(name).gids)]
    await session.record(
        "ranges", lambda: [(i.container_id, i.length, i.host_id % i.length) for i in ranges], 0
    )
    await session.record("distinct", lambda: len({item.host_id for item in ranges}), 0)
    await session.delete_pod("first")
