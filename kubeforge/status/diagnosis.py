"""Turns what `status` has collected into problems with their remedies, causes before symptoms. No I/O."""

import datetime
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeforge.health import service_health, verify
from kubeforge.inventory import model
from kubeforge.pki import expiry_report
from kubeforge.preflight import datastore_state
from kubeforge.status import machine_status

_MAX_NAMES_SHOWN = 5
_UNITS_INDEPENDENT_OF_API = ("etcd", "kube-apiserver", "haproxy")
"""The services whose failure is not just a consequence of an unavailable API."""
_DATASTORE_REMEDIES = {
    datastore_state.State.FULL: "Free some space for /var/lib/kube-apiserver, and writes work again.",
    datastore_state.State.CORRUPT: "Restore a backup with: kubeforge restore FILE",
    datastore_state.State.EMPTY: (
        "The API server does not start, so that pods keep running. If a disk is not mounted, mount it. "
        "Otherwise restore a backup with: kubeforge restore FILE"
    ),
}


def expired_certificates(expiries: Iterable[expiry_report.Expiry], now: datetime.datetime) -> Iterator[str]:
    """Name the certificates that have expired or are not valid yet, or only their CAs."""
    invalid = sorted(expiry for expiry in expiries if not expiry.is_valid_at(now))
    cas = [expiry for expiry in invalid if expiry.authority]
    if expired := [(expiry.what, expiry.when) for expiry in cas or invalid if expiry.when <= now]:
        if cas:
            yield f"A CA has expired: {_with_dates(expired)}. Sign it again with: kubeforge up"
        else:
            yield f"Certificates have expired: {_with_dates(expired)}. Renew them with: kubeforge up"
    if early := [(expiry.what, expiry.starts) for expiry in cas or invalid if expiry.when > now]:
        yield (
            f"Certificates are not valid yet: {_with_dates(early)}. If this computer's clock is right "
            f"({now:%Y-%m-%d %H:%M} UTC), they were issued under a wrong one. Renew them with: kubeforge up"
        )


def _with_dates(items: Sequence[tuple[str, datetime.datetime]]) -> str:
    names = ", ".join(f"{name} ({date:%Y-%m-%d})" for name, date in items[:_MAX_NAMES_SHOWN])
    return f"{names} and {len(items) - _MAX_NAMES_SHOWN} more" if items[_MAX_NAMES_SHOWN:] else names


def full_etcd_disks(reports: Mapping[str, service_health.Report]) -> Iterator[str]:
    """Name the etcd members without free disk space, whether or not they still run."""
    for name, report in reports.items():
        if report.etcd_disk:
            yield f"etcd on {name} cannot write: {report.etcd_disk}."


def datastore_problems(machines: Mapping[str, machine_status.MachineStatus]) -> Iterator[str]:
    """Name a datastore that is empty, and a SQLite datastore that is corrupt or has no disk space."""
    for state, remedy in _DATASTORE_REMEDIES.items():
        if names := [name for name, machine in machines.items() if machine.datastore is state]:
            yield f"The datastore of {', '.join(names)} {state.value}. {remedy}"


def service_problems(reports: Mapping[str, service_health.Report], *, has_api: bool) -> Iterator[str]:
    """Describe the services that run but do not do their job."""
    for name, report in reports.items():
        for unit, service in report.services.items():
            if service.running and service.problem and (has_api or unit in _UNITS_INDEPENDENT_OF_API):
                command = service_health.log_command(name, unit)
                yield f"{service_health.describe_failure(name, unit, service)}. See `{command}`."


def node_problems(inventory: model.Inventory, node_infos: Mapping[str, verify.NodeInfo]) -> Iterator[str]:
    """Describe the nodes that are missing, not Ready or under pressure."""
    for machine in inventory.cluster:
        if machine.name not in node_infos:
            yield f"{machine.name} is not a node of the cluster. Join it with: kubeforge up"
    for node in node_infos.values():
        if not node.ready:
            yield f"{node.name} is not Ready: {node.reason}"
        elif node.pressure:
            yield (
                f"{node.name} has {' and '.join(node.pressure)}, so its kubelet evicts pods. "
                f"See `kubectl describe node {node.name}`."
            )


def unfinished_changes(
    machines: Mapping[str, machine_status.MachineStatus], reports: Mapping[str, service_health.Report]
) -> Iterator[str]:
    """Describe the traces of an unfinished rollout on the machines. Another admin host may have begun it."""
    if names := [name for name, report in reports.items() if report.half_changed]:
        yield f"A rollout is running or was interrupted on {', '.join(names)}. Continue it with: kubeforge up"
    if len(releases := sorted({machine.release for machine in machines.values() if machine.release})) > 1:
        yield (
            f"The machines run different releases ({', '.join(releases)}). "
            "Finish the upgrade with `kubeforge up`, or undo it with `kubeforge rollback`."
        )
