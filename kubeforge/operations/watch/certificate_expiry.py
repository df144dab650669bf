"""Decides which certificates `kubeforge watch` renews, and which CAs it warns about."""

from __future__ import annotations

import datetime
from collections.abc import Iterable, Iterator
from concurrent import futures

from control_plane.lib.tls import certificate_files
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.stages.pki import expiry_report
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import local as states
from kubeforge.state.remote import machines

AUTHORITY = datetime.timedelta(days=180)
"""How early an expiring CA is reported, because rotating it takes planning."""
_MARGIN = datetime.timedelta(days=2)
"""Machines renew their own certificates. One that is due for longer than this has failed to renew."""


def expiring(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> tuple[list[str], list[str]]:
    """Return the certificates that need renewal, and the CAs that expire soon."""
    before = inventory.settings.pki.renew_before
    due = [one.path for one in certificate_files.find_certificates(state.root) if one.is_due(now, before)]
    reached = provisioning.with_connections(inventory, state)
    with futures.ThreadPoolExecutor(max_workers=min(64, len(reached.machines))) as pool:
        found = [
            one for some in pool.map(lambda one: _expiries(one, state), reached.machines) for one in some
        ]
    late, authorities = overdue(found, now, before)
    return due + late, authorities


def overdue(
    found: Iterable[expiry_report.Expiry], now: datetime.datetime, renew_before: datetime.timedelta
) -> tuple[list[str], list[str]]:
    """Return the certificates that machines failed to renew, and the CAs that expire soon."""
    late = now + renew_before - min(_MARGIN, renew_before / 4)
    every = sorted(found)
    due = [one.what for one in every if not one.authority and not one.renewed and one.when < late]
    authorities = [
        f"{one.what} expires on {one.when:%Y-%m-%d}"
        for one in every
        if one.authority and one.when < now + AUTHORITY
    ]
    return due, authorities


def _expiries(machine: model.Machine, state: states.ClusterState) -> Iterator[expiry_report.Expiry]:
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            lines = machines.as_root(client, machine, expiry_report.SCRIPT).splitlines()
    except ssh.Unreachable:
        return iter(())  # the health check handles unreachable machines
    return expiry_report.read(machine.name, lines)
