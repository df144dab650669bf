"""Reissues a kubelet's certificates early, during a CA rotation.

Run it as ``python -m control_plane.node.certificate_renewal.kubelet``. The kubelet loads the new certificates
when it restarts.
"""

import asyncio
import sys
from pathlib import Path

from cryptography import x509

from control_plane import GIT_VERSION
from control_plane.api.errors import StatusError
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.tls import certificates
from control_plane.node.kubelet.certificates import requests, store, tls_bootstrap

KUBECONFIG = "/etc/kubernetes/kubelet.conf"
_SIGNING_TIMEOUT = 60.0
"""Seconds to wait for the CSRs to be signed."""


async def renew_kubelet_certificates(kubeconfig: str) -> None:
    """Requests new client and serving certificates for the kubelet.

    Raises: ConfigError, RequestRefused, StatusError, Unavailable, TimeoutError, OSError.
    """
    config = load_kubeconfig(kubeconfig)
    directory = str(Path(config.certificate_file).parent)
    async with (
        Client(config, f"kubeforge-renewal/{GIT_VERSION}") as client,
        asyncio.timeout(_SIGNING_TIMEOUT),
    ):
        await _renew_certificate(client, tls_bootstrap.client_cert_store(directory), requests.CLIENT_SIGNER)
        await _renew_certificate(client, tls_bootstrap.serving_cert_store(directory), requests.SERVING_SIGNER)


async def _renew_certificate(client: Client, certificate_store: store.CertificateStore, signer: str) -> None:
    """Renews one certificate. An externally provided one is not in the store and is skipped."""
    if not Path(certificate_store.current_path).exists():
        return
    old_certificate = x509.load_pem_x509_certificate(Path(certificate_store.current_path).read_bytes())
    key = certificates.generate_key(certificates.algorithm_of(old_certificate.public_key()))
    request = certificates.create_csr(certificates.subject_of(old_certificate), key).decode()
    certificate_store.save(await requests.obtain(client, signer, request), certificates.key_pem(key).decode())


def main() -> int:
    try:
        asyncio.run(renew_kubelet_certificates(KUBECONFIG))
    except (requests.RequestDenied, ConfigError, StatusError, Unavailable, TimeoutError, OSError) as error:
        print(f"Error: {str(error) or 'the control plane did not sign the request in time'}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
