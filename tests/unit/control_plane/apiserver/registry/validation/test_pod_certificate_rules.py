"""PodCertificateRequests: who may request with which key, and what a signer may return."""

import base64
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from control_plane.api import meta
from control_plane.apiserver.registry.validation import pod_certificates
from tests.support import certs
from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings

PODS = "podcertificaterequests.certificates.k8s.io"
AUTHORITY = ec.generate_private_key(ec.SECP256R1())
NOW = datetime(2026, 1, 1, tzinfo=UTC)
ASKED = x509.load_der_x509_csr(base64.b64decode(valid_object(PODS)["spec"]["stubPKCS10Request"]))


def stub_pkcs10_request(key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey, broken: bool = False) -> str:
    csr = certs.signing_request(x509.Name([]), key)
    content = bytearray(csr.public_bytes(Encoding.DER))
    content[-1] ^= broken
    return base64.b64encode(content).decode()


@pytest.mark.parametrize(
    ("request_", "wanted"),
    [
        pytest.param("", "must be a valid PKCS#10 CSR", id="none"),
        pytest.param(stub_pkcs10_request(AUTHORITY, broken=True), "invalid signature", id="signature"),
        pytest.param(
            stub_pkcs10_request(ec.generate_private_key(ec.SECP256K1())),
            '"curve secp256k1": elliptic public keys must use curve P256, P384, or P521',
            id="curve",
        ),
        pytest.param(
            stub_pkcs10_request(rsa.generate_private_key(65537, 2048)),
            '"2048-bit modulus": RSA keys must have modulus size 3072 or 4096',
            id="short-key",
        ),
    ],
)
def test_pod_certificate_request_needs_valid_proof_of_strong_key(request_: str, wanted: str) -> None:
    messages = error_strings(
        strategy_of(PODS).validate(valid_object(PODS, {"spec.stubPKCS10Request": request_}))
    )
    assert messages == [f"spec.stubPKCS10Request: Invalid value: {wanted}"]


def issued_status(
    hours: float = 2, key: Any = None, names: tuple[str, ...] = (), age: float = 0, **changes: Any
) -> dict[str, Any]:
    """The status of a request whose certificate is valid for this many hours and ``age`` minutes old."""
    begin = NOW - timedelta(minutes=age)
    end = begin + timedelta(hours=hours)
    sans = [(x509.SubjectAlternativeName(map(x509.DNSName, names)), True)] if names else []
    options = {"not_before": begin, "not_after": end, "extensions": sans}
    signed = certs.certificate(x509.Name([]), AUTHORITY, public_key=key or ASKED.public_key(), **options)
    status = {
        "conditions": [condition("Issued")],
        "certificateChain": certs.pem(signed).decode(),
        "notBefore": meta.format_time(begin),
        "notAfter": meta.format_time(end),
        "beginRefreshAt": meta.format_time(begin + (end - begin) / 2),
        **changes,
    }
    return {"status": {key: value for key, value in status.items() if value is not None}}


def condition(kind: str, **changes: str) -> dict[str, str]:
    defaults = {"type": kind, "status": "True", "reason": "R", "lastTransitionTime": meta.format_time(NOW)}
    return defaults | changes


@pytest.mark.parametrize(
    ("status", "wanted"),
    [
        pytest.param(issued_status(), "", id="issued"),
        pytest.param({"status": {"conditions": [condition("Denied")]}}, "", id="denied"),
        pytest.param(
            issued_status(key=AUTHORITY.public_key()),
            "leaf certificate was not issued to the requested public key",
            id="for-another-key",
        ),
        pytest.param(
            issued_status(names=("a..b",)), "leaf certificate's DNSName should not contain '..'", id="name"
        ),
        pytest.param(issued_status(hours=0.5), "leaf certificate lifetime must be >= 1 hour", id="short"),
        pytest.param(
            issued_status(hours=25),
            "lifetime must be <= spec.maxExpirationSeconds (86400)",
            id="longer-than-asked",
        ),
        pytest.param(issued_status(age=10), "must be set to within 5 minutes of kube-apiserver's", id="old"),
        pytest.param(
            issued_status(notAfter=meta.format_time(NOW)),
            "must be set to the NotAfter time encoded in the leaf certificate",
            id="times-of-another",
        ),
        pytest.param(
            issued_status(beginRefreshAt=meta.format_time(NOW)),
            "must be at least 10 minutes after status.notBefore",
            id="renewed-at-once",
        ),
        pytest.param(
            issued_status(beginRefreshAt=None), "status.beginRefreshAt: Required value", id="no-renewal"
        ),
        pytest.param(
            issued_status(certificateChain=None), "must contain at least one certificate", id="no-certificate"
        ),
        pytest.param(
            issued_status(conditions=[condition("Denied")]),
            "non-condition status fields must be empty when denying or failing",
            id="denied-with-a-chain",
        ),
        pytest.param(
            issued_status(conditions=None),
            'status is immutable unless transitioning to "Issued", "Denied", or "Failed"',
            id="no-condition",
        ),
        pytest.param(
            {"status": {"conditions": [condition("Issued"), condition("Denied")]}},
            'There may be at most one condition with type "Issued", "Denied", or "Failed"',
            id="two-answers",
        ),
        pytest.param(
            {"status": {"conditions": [condition("Odd")]}}, 'Unsupported value: "Odd"', id="condition"
        ),
    ],
)
def test_pod_certificate_request_status_must_be_consistent(status: dict[str, Any], wanted: str) -> None:
    messages = error_strings(
        pod_certificates.validate_status_update(valid_object(PODS, status), valid_object(PODS), NOW)
    )
    assert len(messages) == bool(wanted)
    assert all(wanted in text for text in messages)


def test_pod_certificate_request_status_is_immutable_once_issued() -> None:
    before = issued_status()
    after = {"status": {"conditions": [condition("Failed")]}}
    messages = error_strings(
        pod_certificates.validate_status_update(valid_object(PODS, after), valid_object(PODS, before), NOW)
    )
    assert messages == [
        "status: Invalid value: immutable after PodCertificateRequest is issued, denied, or failed"
    ]
    assert (
        error_strings(
            pod_certificates.validate_status_update(
                valid_object(PODS, before), valid_object(PODS, before), NOW
            )
        )
        == []
    )
