"""Imports certificates that machines renewed themselves into the state.

Otherwise `up` would see its own copies as expiring, and replace fresh certificates on all machines.
"""

import base64
import datetime
import re
from collections.abc import Iterable, Mapping

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from control_plane.lib.tls import certificate_files, certificates
from kubeforge import fan_out
from kubeforge.inventory import example_addresses, model
from kubeforge.remote_state import machines
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_KUBECONFIG_DATA = re.compile(rb"client-(certificate|key)-data\"?: *\"?([\w+/=]+)")
_MAX_ENCODED_FILE_BYTES = 256 << 10
_MAX_KEY_BITS = 4096


def import_renewed_certificates(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> None:
    """Fetch newer versions of certificates that are due. The `pki` stage reissues the rest."""
    renew_before = inventory.settings.pki.renew_before
    cas = [
        ca
        for path in state.pki_dir.glob("**/*ca.crt")
        for ca in x509.load_pem_x509_certificates(path.read_bytes())
    ]

    def import_from_machine(machine: model.Machine) -> None:
        tree = state.machines_dir / machine.name
        certs_due = {
            stored_cert.path: stored_cert
            for stored_cert in certificate_files.find_certificates(tree)
            if stored_cert.needs_renewal(now, renew_before)
        }
        if not certs_due or not machine.address or example_addresses.has_example_address(inventory, machine):
            return
        try:
            downloaded_files = _read(
                machine, state, [file for stored_cert in certs_due.values() for file in stored_cert.files]
            )
        except ssh.Unreachable:
            return  # the stages that need this machine report it
        for old in certs_due.values():
            new = _stored_certificate(old, downloaded_files)
            if new and _is_renewal_of(new, old, cas) and _is_usable(new, now, renew_before):
                for file, data in certificate_files.replacement_files(tree, old, new.pair).items():
                    states.write_atomic(tree / file, data)

    fan_out.run(import_from_machine, inventory.cluster)


def _stored_certificate(
    old: certificate_files.StoredCertificate, files: Mapping[str, bytes]
) -> certificate_files.StoredCertificate | None:
    """Return the key pair that has replaced `old` on the machine. Nothing else in its files is used."""
    try:
        if old.path.endswith(".crt"):
            key, certificate = (files[file] for file in old.files)
        else:
            values = dict(_KUBECONFIG_DATA.findall(files[old.path]))
            key, certificate = (base64.b64decode(values[part]) for part in (b"key", b"certificate"))
        if not certificates.is_key_of(key, x509.load_pem_x509_certificate(certificate)):
            return None
    except KeyError, ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion:
        return None
    return certificate_files.StoredCertificate(old.path, certificates.Pair(certificate, key))


def _is_renewal_of(
    new: certificate_files.StoredCertificate,
    old: certificate_files.StoredCertificate,
    cas: Iterable[x509.Certificate],
) -> bool:
    """Return whether a CA has signed `new` for the same subject and longer. `pki` checks the rest."""
    return (
        any(certificates.is_issued_by(new.certificate, ca) for ca in cas)
        and certificates.subject_of(new.certificate) == certificates.subject_of(old.certificate)
        and new.certificate.not_valid_after_utc > old.certificate.not_valid_after_utc
        # Every later run validates the key, and the time for that grows with the cube of its size.
        and _key_bits(new.certificate) <= max(_key_bits(old.certificate), _MAX_KEY_BITS)
    )


def _is_usable(
    new: certificate_files.StoredCertificate, now: datetime.datetime, renew_before: datetime.timedelta
) -> bool:
    try:
        return not new.needs_renewal(now, renew_before)
    except ValueError:  # The key fails its validation.
        return False


def _key_bits(certificate: x509.Certificate) -> int:
    return int(getattr(certificate.public_key(), "key_size", 0))


def _read(machine: model.Machine, state: states.ClusterState, files: list[str]) -> dict[str, bytes]:
    """Download files from a machine.

    Raises: ssh.Unreachable.
    """
    script = (
        t"cd /etc/kubernetes && for file in {files}; do "
        t"[ -f $file ] && echo $file $(base64 -w0 $file); done; true"
    )
    with ssh.connect(machine, state.known_hosts) as client:
        lines = machines.as_root(client, machine, script).splitlines()
    contents = {}
    for line in lines:
        name, _, text = line.partition(" ")
        if name in files and len(text) <= _MAX_ENCODED_FILE_BYTES:
            try:
                contents[name] = base64.b64decode(text, validate=True)
            except ValueError as error:
                raise ssh.Unreachable(machine.name, f"{name} arrived damaged", "try again") from error
    return contents
