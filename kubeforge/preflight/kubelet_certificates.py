"""Checks kubelet certificates: which nodes must still join, and whether all can be verified."""

import base64
import datetime
import ipaddress
from collections.abc import Mapping, Sequence

from cryptography import x509

from control_plane.api import certificate_names
from control_plane.api.node_credentials import Revocation
from control_plane.lib.tls import certificates
from kubeforge.inventory import model
from kubeforge.preflight import facts
from kubeforge.state import local as states
from kubeforge.state import revocations

UNIT = "kubelet.service"
type FactsByMachine = Mapping[str, facts.Facts]
type CaCertificates = Sequence[x509.Certificate]


def nodes_needing_bootstrap(
    inventory: model.Inventory,
    field_errors: FactsByMachine,
    state: states.ClusterState,
    now: datetime.datetime,
) -> frozenset[str]:
    """Return the nodes that have no valid client certificate."""
    cas, recorded = _load_ca_certificates(state), revocations.read(state)
    return frozenset(
        machine.name
        for machine in inventory.cluster
        if _load_if_valid(field_errors[machine.name].kubelet_client, cas, now) is None
        or is_revoked(field_errors[machine.name], recorded.get(machine.name))
    )


def is_revoked(fact: facts.Facts, revocation: Revocation | None) -> bool:
    """Return whether the kubelet has a client certificate from before its node was removed."""
    if revocation is None:
        return False
    try:
        certificate = x509.load_der_x509_certificate(base64.b64decode(fact.kubelet_client))
    except ValueError, x509.InvalidVersion:
        return False
    return revocations.was_revoked(certificate, revocation)


def enable_verification(
    inventory: model.Inventory,
    field_errors: FactsByMachine,
    state: states.ClusterState,
    now: datetime.datetime,
) -> tuple[str, ...]:
    """Enable the API servers' verification of kubelets, or return the machines that prevent it.

    Logs and exec then fail on a kubelet without a valid serving certificate. New clusters start with it
    enabled. Older ones switch permanently once all running kubelets can be verified.
    """
    if "tls-cert-file" in inventory.settings.component_flags.get("kubelet", {}):
        state.verify_kubelets_marker.unlink(missing_ok=True)  # a custom certificate from an unknown CA
        return ()
    if state.verify_kubelets_marker.exists():
        return ()
    cas = _load_ca_certificates(state)
    blocking_machines = tuple(
        machine.name
        for machine in inventory.cluster
        if any(listener.unit == UNIT for listener in field_errors[machine.name].listeners)
        and not _is_valid_serving_certificate(
            field_errors[machine.name].kubelet_server, machine.address, cas, now
        )
    )
    if not blocking_machines:
        states.write_atomic(state.verify_kubelets_marker, "")
    return blocking_machines


def are_signed_by(fact: facts.Facts, ca: x509.Certificate, now: datetime.datetime) -> bool:
    """Return whether this CA signed all of the kubelet's certificates."""
    pems = filter(None, (fact.kubelet_client, fact.kubelet_server))
    return all(_load_if_valid(text, (ca,), now) for text in pems)


def node_name(fact: facts.Facts) -> str:
    """Return the Node that the kubelet's client certificate is for, or an empty string."""
    try:
        subject = x509.load_der_x509_certificate(base64.b64decode(fact.kubelet_client)).subject
    except ValueError, TypeError, KeyError, x509.InvalidVersion:
        return ""
    names = subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return str(names[0].value).removeprefix("system:node:") if names else ""


def _load_ca_certificates(state: states.ClusterState) -> CaCertificates:
    """Return the cluster's CA certificates. There are two during a rotation."""
    path = state.pki_dir / "ca.crt"
    return x509.load_pem_x509_certificates(path.read_bytes()) if path.exists() else ()


def _load_if_valid(text: str, cas: CaCertificates, now: datetime.datetime) -> x509.Certificate | None:
    """Return the certificate if one of the CAs signed it and it is valid."""
    try:
        certificate = x509.load_der_x509_certificate(base64.b64decode(text))
    except ValueError, x509.InvalidVersion:
        return None
    if not any(certificates.is_issued_by(certificate, ca) for ca in cas):
        return None
    # `now` is the start of the run, and a certificate can be newer.
    has_begun = certificate.not_valid_before_utc <= max(now, datetime.datetime.now(datetime.UTC))
    return certificate if has_begun and now < certificate.not_valid_after_utc else None


def _is_valid_serving_certificate(
    text: str, address: str, cas: CaCertificates, now: datetime.datetime
) -> bool:
    certificate = _load_if_valid(text, cas, now)
    if certificate is None:
        return False
    try:
        names = certificate_names.extension_value(certificate, x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return False
    return ipaddress.ip_address(address) in names.get_values_for_type(x509.IPAddress)
