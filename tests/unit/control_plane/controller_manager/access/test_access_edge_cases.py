"""Unusual CertificateSigningRequests, token Secrets and CA bundles."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from control_plane.api.meta import Object, annotations_of, format_time
from control_plane.api.resources import CONFIG_MAPS, NAMESPACES, SECRETS, SERVICE_ACCOUNTS
from control_plane.controller_manager.access import (
    bootstrap_tokens,
    csr_cleaner,
    csr_rules,
    csr_signer,
    token_secrets,
)
from control_plane.controller_manager.access.root_ca_publisher import ROOT_CA, RootCaPublisher
from control_plane.lib.tls import certificates
from tests.unit.control_plane.controller_manager.signing_requests import csr
from tests.unit.control_plane.controller_manager.world import World

NOW = datetime(2026, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)


def sign_csr(request: Object, lifetime: timedelta = DAY, now: datetime = NOW) -> x509.Certificate:
    ca = certificates.create_ca("ca", "ecdsa-p256", 10 * DAY, NOW)
    pem = csr_signer.sign_csr(request, ca.certificate, ca.key, now, lifetime.total_seconds())
    return x509.load_pem_x509_certificate(pem)


def test_csr_signer_keeps_every_requested_key_usage() -> None:
    extensions = sign_csr(csr("crl sign", "s/mime", "email protection", "ipsec user", "any")).extensions
    assert extensions.get_extension_for_class(x509.KeyUsage).value.crl_sign
    extended = extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert {oid.dotted_string for oid in extended} == {
        "2.5.29.37.0",
        "1.3.6.1.5.5.7.3.4",
        "1.3.6.1.5.5.7.3.7",
    }


def test_a_certificate_without_key_usages_has_no_empty_extension() -> None:
    assert not [
        item for item in sign_csr(csr("client auth")).extensions if isinstance(item.value, x509.KeyUsage)
    ]


@pytest.mark.parametrize(("hours", "extra_minutes"), [(1, 5), (8, 0)])
def test_csr_signer_backdating_extends_only_short_lived_certificates(hours: int, extra_minutes: int) -> None:
    certificate = sign_csr(csr("client auth"), timedelta(hours=hours))
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    assert lifetime == timedelta(hours=hours, minutes=extra_minutes)


def test_signer_with_expired_ca_raises_error() -> None:
    with pytest.raises(ValueError, match="the signer has expired"):
        sign_csr(csr("client auth"), now=NOW + 10 * DAY + timedelta(minutes=1))


def test_rejected_kubelet_csr_has_specific_reason() -> None:
    with_name = csr_rules.parse_request(csr(names=(x509.DNSName("n"),)))
    assert csr_rules.kubelet_client_csr_error(with_name, set()) == "DNS subjectAltNames are not allowed"
    expected = "usages did not match [digital signature key encipherment server auth]"
    assert csr_rules.kubelet_serving_csr_error(with_name, set()) == expected


@pytest.mark.parametrize(
    ("ages", "certificate", "stale"),
    [
        pytest.param({"Failed": 2}, "", True, id="failed"),
        pytest.param({"Approved": 2, "Failed": 0}, "", False, id="just-failed"),
        pytest.param({"Approved": 2}, "", False, id="just-approved"),
        pytest.param({"Approved": 25}, "", True, id="never-issued"),
        pytest.param({"Approved": 2}, "bm90IFBFTQ==", True, id="unreadable-certificate"),
    ],
)
def test_csr_cleaner_measures_age_from_last_condition(
    ages: dict[str, int], certificate: str, stale: bool
) -> None:
    conditions = [
        {"type": kind, "status": "True", "lastUpdateTime": format_time(NOW - timedelta(hours=hours))}
        for kind, hours in ages.items()
    ]
    created = NOW - timedelta(hours=3 if "Failed" in ages else 48)
    status = {"conditions": conditions, "certificate": certificate}
    request = {"metadata": {"creationTimestamp": format_time(created)}, "status": status}
    assert csr_cleaner.is_stale(request, NOW) is stale


async def test_a_deleted_token_secret_is_removed_from_its_service_account(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(certificates.key_pem(certificates.generate_key("ecdsa-p256")))
    world = World(service_account_private_key_file=str(tmp_path / "key"))
    references = [{"name": "token"}, {"name": "other"}]
    world.store(SERVICE_ACCOUNTS, {"metadata": {"name": "app", "namespace": "ns"}, "secrets": references})
    metadata = {"name": "token", "namespace": "ns", "annotations": {token_secrets.NAME_ANNOTATION: "app"}}
    world.store(SECRETS, {"metadata": metadata, "type": token_secrets.SECRET_TYPE})
    async with world.running(token_secrets.TokensController):
        await world.delete_and_settle(SECRETS, "token")
        assert world.find(SERVICE_ACCOUNTS, "app")["secrets"] == [{"name": "other"}]


async def test_root_ca_config_map_description_annotation_is_restored(tmp_path: Path) -> None:
    (tmp_path / "ca.crt").write_text("ca")
    world = World(root_ca_file=str(tmp_path / "ca.crt"))
    world.store(NAMESPACES, {"metadata": {"name": "ns"}})
    metadata = {"name": ROOT_CA, "namespace": "ns", "annotations": {"team": "a"}}
    world.store(CONFIG_MAPS, {"metadata": metadata, "data": {"ca.crt": "ca"}})
    async with world.running(RootCaPublisher):
        assert set(annotations_of(world.find(CONFIG_MAPS, ROOT_CA))) == {"team", "kubernetes.io/description"}


def test_bootstrap_signer_ignores_cluster_info_without_kubeconfig() -> None:
    data = {"jws-kubeconfig-abcdef": "signature"}
    assert bootstrap_tokens.signed_cluster_info_data({"data": data}, {}) == data
