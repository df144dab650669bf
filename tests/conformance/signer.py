"""A pod certificate signer that the test implements, and its ClusterTrustBundles.

Source: test/utils/hermeticpodcertificatesigner.
"""

import base64
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.conformance.hooks import self_signed_certificate
from tests.e2e.cluster import eventually
from tests.support import certs

BUNDLES = "/apis/certificates.k8s.io/v1/clustertrustbundles"
#: A pod says by this annotation which path its SPIFFE identity has.
PATH = "spiffe/path-overriding"


def trust_bundle(name: str, anchors: str, signer: str = "", **labels: str) -> Object:
    """For a signer-linked bundle, ``name`` is the last part of its name."""
    prefix = signer.replace("/", ":") + ":" if signer else ""
    spec = {"trustBundle": anchors, **({"signerName": signer} if signer else {})}
    return {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "ClusterTrustBundle",
        "metadata": {"name": prefix + name, "labels": labels},
        "spec": spec,
    }


class Signer:
    def __init__(self, namespace: Namespace) -> None:
        self.name = f"{namespace.name}.example.com/pods"
        self._namespace = namespace
        ca_pem, key = self_signed_certificate("authority")
        self.anchors = ca_pem.decode()
        self._ca = x509.load_pem_x509_certificate(ca_pem)
        self._key = serialization.load_pem_private_key(key, None)

    def issue_pod_certificates(self, pod: str, count: int = 1) -> None:
        """Waits until a pod has requested this many certificates, and issues them."""
        requests = self._namespace.path("certificates.k8s.io/v1", "podcertificaterequests")

        def pending_requests() -> list[Object]:
            items = self._namespace.api.get(requests, fieldSelector=f"spec.signerName={self.name}")["items"]
            return [item for item in items if item["spec"]["podName"] == pod and not item.get("status")]

        waiting = eventually(
            pending_requests, lambda items: len(items) == count, what=f"{count} requests of {pod}"
        )
        for request in waiting:
            status = self._issued_status(request["spec"])
            self._namespace.api.patch(f"{requests}/{request['metadata']['name']}/status", {"status": status})

    def _issued_status(self, spec: Object) -> Object:
        csr = x509.load_der_x509_csr(base64.b64decode(spec["stubPKCS10Request"]))
        begin = datetime.now(UTC).replace(microsecond=0)
        end = begin + timedelta(seconds=spec["maxExpirationSeconds"])
        spiffe_path = f"/ns/{self._namespace.name}/sa/{spec['serviceAccountName']}"
        path = spec.get("unverifiedUserAnnotations", {}).get(PATH, spiffe_path)
        names = [
            x509.UniformResourceIdentifier(f"spiffe://cluster.local{path}"),
            x509.DNSName(spec["podName"]),
        ]
        options = {"issuer": self._ca.subject, "not_before": begin, "not_after": end}
        sans = [(x509.SubjectAlternativeName(names), True)]
        cert = certs.certificate(
            x509.Name([]), self._key, public_key=csr.public_key(), extensions=sans, **options
        )
        now = begin.isoformat().replace("+00:00", "Z")
        return {
            "conditions": [{"type": "Issued", "status": "True", "reason": "Test", "lastTransitionTime": now}],
            "certificateChain": certs.pem(cert).decode(),
            "notBefore": now,
            "notAfter": end.isoformat().replace("+00:00", "Z"),
            "beginRefreshAt": (begin + (end - begin) / 2).isoformat().replace("+00:00", "Z"),
        }
