"""Imports certificates that machines renewed themselves into the state.

Otherwise `up` would see its own copies as expiring, and replace fresh certificates on all machines.
"""

from __future__ import annotations

import base64
import datetime
import shlex
import tempfile
from concurrent import futures
from pathlib import Path

from control_plane.lib.tls import certificate_files, certificates
from kubeforge.inventory import example_addresses, model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from kubeforge.state.remote import machines

_READ_SCRIPT = (
    "cd /etc/kubernetes && for file in {}; do [ -f $file ] && echo $file $(base64 -w0 $file); done; true"
)


def import_renewed_certificates(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> None:
    """Fetch newer versions of certificates that are due. The `pki` stage reissues the rest."""
    renew_before = inventory.settings.pki.renew_before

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
        with tempfile.TemporaryDirectory(prefix="kubeforge-") as directory:
            for file, data in downloaded_files.items():
                states.write_atomic(Path(directory) / file, data)
            for new in certificate_files.find_certificates(Path(directory)):
                if not new.needs_renewal(now, renew_before) and _is_renewal_of(new, certs_due[new.path]):
                    for file in new.files:
                        states.write_atomic(tree / file, downloaded_files[file])

    with futures.ThreadPoolExecutor(max_workers=min(64, len(inventory.cluster))) as pool:
        list(pool.map(import_from_machine, inventory.cluster))


def _is_renewal_of(
    new: certificate_files.StoredCertificate, old: certificate_files.StoredCertificate
) -> bool:
    """Return whether `new` has the same subject and expires later. The `pki` stage checks the rest."""
    same_subject = certificates.subject_of(new.certificate) == certificates.subject_of(old.certificate)
    return same_subject and new.certificate.not_valid_after_utc > old.certificate.not_valid_after_utc


def _read(machine: model.Machine, state: states.ClusterState, files: list[str]) -> dict[str, bytes]:
    """Download files from a machine.

    Raises: ssh.Unreachable.
    """
    script = _READ_SCRIPT.format(" ".join(shlex.quote(file) for file in files))
    with ssh.connect(machine, state.known_hosts) as client:
        lines = machines.as_root(client, machine, script).splitlines()
    contents = {}
    for line in lines:
        name, _, text = line.partition(" ")
        if name in files:
            try:
                contents[name] = base64.b64decode(text, validate=True)
            except ValueError as error:
                raise ssh.Unreachable(machine.name, f"{name} arrived damaged", "try again") from error
    return contents
