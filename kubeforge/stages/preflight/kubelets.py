"""What kubelets have to show: which still have to join, and whether API servers can verify them all."""

from __future__ import annotations

import base64
import datetime
import ipaddress
from collections.abc import Mapping, Sequence

from cryptography import x509

from control_plane.lib.tls import certificates
from kubeforge.inventory import model
from kubeforge.stages.preflight import facts
from kubeforge.state import local as states

UNIT = "kubelet.service"
Found = Mapping[str, facts.Facts]
Authorities = Sequence[x509.Certificate]


def joining(
    inventory: model.Inventory, found: Found, state: states.ClusterState, now: datetime.datetime
) -> frozenset[str]:
    """Return the nodes without a certificate to come to the API with."""
    authorities = _authorities(state)
    return frozenset(
        machine.name
        for machine in inventory.cluster
        if _valid(found[machine.name].kubelet_client, authorities, now) is None
    )


def begin(
    inventory: model.Inventory, found: Found, state: states.ClusterState, now: datetime.datetime
) -> tuple[str, ...]:
    """Have the API servers verify kubelets from now on; return the machines for which that must wait.

    From then on a kubelet without a certificate of its own gives no logs and takes no exec. A new cluster
    begins so; an older one goes over once each of its running kubelets can be verified, and never back.
    """
    if "tls-cert-file" in inventory.settings.component_flags.get("kubelet", {}):
        state.verify_kubelets.unlink(
            missing_ok=True
        )  # somebody's own, of an authority that is not known here
        return ()
    if state.verify_kubelets.exists():
        return ()
    authorities = _authorities(state)
    waiting = tuple(
        machine.name
        for machine in inventory.cluster
        if any(listener.unit == UNIT for listener in found[machine.name].listeners)
        and not _serves(found[machine.name].kubelet_server, machine.address, authorities, now)
    )
    if not waiting:
        states.write_atomic(state.verify_kubelets, "")
    return waiting


def are_known(fact: facts.Facts, authority: x509.Certificate, now: datetime.datetime) -> bool:
    """Tell whether this authority signed all certificates that the machine's kubelet has."""
    has = filter(None, (fact.kubelet_client, fact.kubelet_server))
    return all(_valid(text, (authority,), now) for text in has)


def _authorities(state: states.ClusterState) -> Authorities:
    """There are two while one takes the other's place."""
    path = state.pki / "ca.crt"
    return x509.load_pem_x509_certificates(path.read_bytes()) if path.exists() else ()


def _valid(text: str, authorities: Authorities, now: datetime.datetime) -> x509.Certificate | None:
    """Return the certificate when an authority of the cluster signed it and it has not ended."""
    try:
        certificate = x509.load_der_x509_certificate(base64.b64decode(text))
    except ValueError:
        return None
    if not any(certificates.is_issued_by(certificate, authority) for authority in authorities):
        return None
    return certificate if now < certificate.not_valid_after_utc else None


def _serves(text: str, address: str, authorities: Authorities, now: datetime.datetime) -> bool:
    certificate = _valid(text, authorities, now)
    if certificate is None:
        return False
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return False
    return ipaddress.ip_address(address) in names.get_values_for_type(x509.IPAddress)
