"""Validation of trust bundles and signed requests, with real certificates."""

import base64
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import certificates
from tests.support import certs
from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
END = BEGIN + timedelta(days=1)
BUNDLES = "clustertrustbundles.certificates.k8s.io"


def certificate(name: str, *, ca: bool = True) -> str:
    return certs.pem(
        certs.certificate(name, certs.new_key(), not_before=BEGIN, not_after=END, ca=ca)
    ).decode()


ONE = certificate("one")


@pytest.mark.parametrize(
    ("name", "spec", "wanted"),
    [
        pytest.param("roots", {"trustBundle": ONE}, [], id="without-a-signer"),
        pytest.param(
            "a.example:s:x", {"signerName": "a.example/s", "trustBundle": ONE}, [], id="with-a-signer"
        ),
        pytest.param(
            "x",
            {"signerName": "a.example/s", "trustBundle": ONE},
            [
                'metadata.name: Invalid value: "x": ClusterTrustBundle for signerName a.example/s must be '
                "named with"
            ],
            id="prefix",
        ),
        pytest.param(
            "a:b",
            {"trustBundle": ONE},
            ['metadata.name: Invalid value: "a:b": ClusterTrustBundle without signer name must not have ":"'],
            id="colon",
        ),
        pytest.param(
            "x",
            {"trustBundle": ONE + ONE},
            ['spec.trustBundle: Invalid value: "<value omitted>": duplicate trust anchor (indices [0 1])'],
            id="twice",
        ),
        pytest.param(
            "x",
            {"trustBundle": ONE + certificate("two", ca=False)},
            ['spec.trustBundle: Invalid value: "<value omitted>": entry 1 does not have the CA bit set'],
            id="no-authority",
        ),
        pytest.param(
            "x",
            {"trustBundle": ""},
            ['spec.trustBundle: Invalid value: "<value omitted>": at least one trust anchor must be'],
            id="empty",
        ),
    ],
)
def test_cluster_trust_bundle_requires_distinct_ca_certificates(
    name: str, spec: dict[str, Any], wanted: list[str]
) -> None:
    obj = valid_object(BUNDLES, {"metadata.name": name, "spec": spec})
    messages = error_strings(strategy_of(BUNDLES).validate(obj))
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=True)] == wanted


def _csr_with_status(*conditions: tuple[str, str], certificate: str = "") -> Object:
    entries = [{"type": kind, "status": status} for kind, status in conditions]
    return {"status": {"conditions": entries, "certificate": base64.b64encode(certificate.encode()).decode()}}


_REMOVED = 'status.conditions: Forbidden: updates may not remove a condition of type "Approved"'


@pytest.mark.parametrize(
    ("new", "old", "approval", "wanted"),
    [
        (_csr_with_status(("Approved", "True")), _csr_with_status(), True, []),
        (
            _csr_with_status(("Approved", "True")),
            _csr_with_status(),
            False,
            ['status.conditions: Forbidden: updates may not add a condition of type "Approved"'],
        ),
        (_csr_with_status(), _csr_with_status(("Approved", "True")), False, [_REMOVED]),
        (
            _csr_with_status(("Approved", "True"), ("Denied", "False"), ("Denied", "True")),
            _csr_with_status(),
            True,
            [
                'status.conditions[1].status: Unsupported value: "False": supported values: "True"',
                'status.conditions: Invalid value: "Denied": Approved and Denied conditions are mutually',
                'status.conditions: Invalid value: "Denied": Approved and Denied conditions are mutually',
                'status.conditions[2].type: Duplicate value: "Denied"',
            ],
        ),
        (_csr_with_status(certificate=ONE), _csr_with_status(), False, []),
        (
            _csr_with_status(certificate=ONE.replace("CERTIFICATE", "SECRET")),
            _csr_with_status(),
            False,
            [
                'status.certificate: Invalid value: "<certificate data>": only CERTIFICATE PEM blocks are '
                'allowed, found "SECRET"'
            ],
        ),
        (
            _csr_with_status(certificate=certificate("two")),
            _csr_with_status(certificate=ONE),
            False,
            ["status.certificate: Forbidden: updates may not modify existing certificate content"],
        ),
    ],
)
def test_csr_conditions_and_certificate_are_immutable_once_set(
    new: Object, old: Object, approval: bool, wanted: list[str]
) -> None:
    messages = error_strings(certificates.validate_csr_status_update(new, old, approval=approval))
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=True)] == wanted


@pytest.mark.parametrize(
    ("name", "wanted"),
    [
        ("example.com/signer", []),
        ("", ["x: Required value"]),
        ("a.b/c/d", ['x: Invalid value: "a.b/c/d": must be a fully qualified domain and path of the form']),
        (
            "Host/a..b",
            [
                'x: Invalid value: "Host": validating label "Host": a lowercase RFC 1123 label must',
                'x: Invalid value: "Host": should be a domain with at least two segments separated by dots',
                'x: Invalid value: "a..b": validating label "": a lowercase RFC 1123 subdomain must',
            ],
        ),
    ],
)
def test_signer_names_are_validated(name: str, wanted: list[str]) -> None:
    field_errors: list[FieldError] = []
    certificates.validate_signer_name(name, "x", field_errors)
    assert [
        text[: len(start)] for text, start in zip(error_strings(field_errors), wanted, strict=True)
    ] == wanted


@pytest.mark.parametrize(("spec", "shown"), [({"request": ""}, '""'), ({}, "null")])
def test_empty_csr_request_error_shows_value_as_sent(spec: Object, shown: str) -> None:
    message = f"spec.request: Invalid value: {shown}: PEM block type must be CERTIFICATE REQUEST"
    assert error_strings(certificates.validate_csr({"spec": spec}))[0] == message
