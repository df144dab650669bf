"""Decides which certificates `kubeforge watch` renews, and which CAs it warns about."""

import datetime
from collections.abc import Iterable, Iterator

from control_plane.lib.tls import certificate_files
from kubeforge import fan_out
from kubeforge.inventory import model
from kubeforge.pki import expiry_report
from kubeforge.providers import provisioning
from kubeforge.remote_state import machines
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

CA_WARNING_PERIOD = datetime.timedelta(days=180)
"""How early an expiring CA is reported, because rotating it takes planning."""
_MARGIN = datetime.timedelta(days=2)
"""Machines renew their own certificates. One that is due for longer than this has failed to renew."""


def find_expiring_certificates(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> tuple[list[str], list[str]]:
    """Return the certificates that need renewal, and the CAs that expire soon."""
    renew_before = inventory.settings.pki.renew_before
    to_renew = [
        certificate.path
        for certificate in certificate_files.find_certificates(state.root)
        if certificate.needs_renewal(now, renew_before)
    ]
    connected_inventory = provisioning.with_connections(inventory, state)
    by_machine = fan_out.run(lambda member: _read_expiries(member, state), connected_inventory.machines)
    expiries = [expiry for machine_expiries in by_machine for expiry in machine_expiries]
    unrenewed_certs, cas = find_overdue_certificates(expiries, now, renew_before)
    return to_renew + unrenewed_certs, cas


def find_overdue_certificates(
    expiries: Iterable[expiry_report.Expiry], now: datetime.datetime, renew_before: datetime.timedelta
) -> tuple[list[str], list[str]]:
    """Return the certificates that machines failed to renew, and the CAs that expire soon."""
    threshold = now + renew_before - min(_MARGIN, renew_before / 4)
    sorted_expiries = sorted(expiries)
    to_renew = [
        expiry.what
        for expiry in sorted_expiries
        if not expiry.authority and not expiry.renewed and expiry.when < threshold
    ]
    cas = [
        f"{expiry.what} expires on {expiry.when:%Y-%m-%d}"
        for expiry in sorted_expiries
        if expiry.authority and expiry.when < now + CA_WARNING_PERIOD
    ]
    return to_renew, cas


def _read_expiries(machine: model.Machine, state: states.ClusterState) -> Iterator[expiry_report.Expiry]:
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            lines = machines.as_root(client, machine, expiry_report.SCRIPT).splitlines()
    except ssh.Unreachable:
        return iter(())  # the health check handles unreachable machines
    return expiry_report.read(machine.name, lines)
