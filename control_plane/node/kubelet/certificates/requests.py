"""Submits a CertificateSigningRequest and waits for the certificate.

Source: k8s.io/client-go/util/certificate/csr/csr.go.
"""

import asyncio
import base64
import logging

from control_plane.api import errors, meta, resources
from control_plane.client import rest

log = logging.getLogger(__name__)

CLIENT_SIGNER = "kubernetes.io/kube-apiserver-client-kubelet"
SERVING_SIGNER = "kubernetes.io/kubelet-serving"
API_CLIENT_SIGNER = "kubernetes.io/kube-apiserver-client"
_RETRY_SECONDS = 2.0
_USAGES = {
    API_CLIENT_SIGNER: ["digital signature", "client auth"],
    CLIENT_SIGNER: ["digital signature", "client auth"],
    SERVING_SIGNER: ["digital signature", "server auth"],
}


class RequestDenied(Exception):
    """The request was denied or failed."""


async def obtain(client: rest.Client, signer: str, request: str) -> str:
    """Submits a PEM CSR and returns the PEM certificate. There is no timeout.

    Raises: RequestDenied, StatusError, Unavailable.
    """
    created_csr = await client.create(
        resources.CERTIFICATE_SIGNING_REQUESTS,
        {
            "apiVersion": "certificates.k8s.io/v1",
            "kind": "CertificateSigningRequest",
            "metadata": {"generateName": "csr-"},
            "spec": {
                "request": base64.b64encode(request.encode()).decode(),
                "signerName": signer,
                "usages": _USAGES[signer],
            },
        },
    )
    name, version = meta.name_of(created_csr), meta.resource_version_of(created_csr)
    log.info("waiting for certificate signing request %s (%s)", name, signer)
    while True:
        certificate = _issued_certificate(created_csr)
        if certificate:
            return certificate
        try:
            async for event in client.watch(
                resources.CERTIFICATE_SIGNING_REQUESTS,
                resource_version=version,
                field_selector=f"metadata.name={name}",
            ):
                version = meta.resource_version_of(event.object) or version
                if event.type == "DELETED":
                    raise RequestDenied(f"certificate signing request {name} was deleted")
                if event.type != "BOOKMARK" and meta.name_of(event.object) == name:
                    certificate = _issued_certificate(event.object)
                    if certificate:
                        return certificate
        except errors.StatusError as error:
            if not errors.is_gone(error):
                raise
        except rest.Unavailable as error:
            log.info("cannot watch certificate signing request %s: %s", name, error)
            await asyncio.sleep(_RETRY_SECONDS)
        try:
            created_csr = await client.get(resources.CERTIFICATE_SIGNING_REQUESTS, name)
        except rest.Unavailable:
            continue  # A new request would need a new approval.
        version = meta.resource_version_of(created_csr)


def _issued_certificate(request: meta.Object) -> str:
    """Returns the issued certificate, or an empty string while the request is pending.

    Raises: RequestDenied.
    """
    status = request.get("status") or {}
    for condition in status.get("conditions") or ():
        if condition.get("type") in ("Denied", "Failed"):
            raise RequestDenied(
                f"certificate signing request {meta.name_of(request)} is {condition['type'].lower()}: "
                f"{condition.get('reason', '')}: {condition.get('message', '')}"
            )
    encoded_certificate = status.get("certificate") or ""
    return base64.b64decode(encoded_certificate).decode("ascii") if encoded_certificate else ""
