"""Finds a cluster's problems, for `status`, the dashboard and support bundles. No I/O."""

import datetime
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from control_plane.api import meta
from kubeforge.addons import report
from kubeforge.health import features, functions, service_health
from kubeforge.pki import expiry_report
from kubeforge.preflight import datastore_state
from kubeforge.status import (
    adoption_status,
    cluster_objects,
    disk_problems,
    machine_status,
    node_problems,
    problems,
    workload_problems,
)
from kubeforge.status.observation import Status
from kubeforge.status.problems import Problem, Severity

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


def find_problems(
    objects: cluster_objects.Objects, now: datetime.datetime, status: Status | None = None
) -> tuple[Problem, ...]:
    """Return all problems, the worst first, and causes before their symptoms.

    Without a `status`, as for a cluster that has no inventory, they come from the API's objects alone.
    """
    if status is None:
        return problems.worst_first(
            (*node_problems.find(objects, {}, ()), *workload_problems.find(objects, now))
        )
    found: Iterable[Problem] = (
        *_certificate_problems(status.expiries, now),
        *disk_problems.find(status),
        *_datastore_problems(status),
        *_machine_problems(status.machines),
        *_api_problems(status, objects),
        *node_problems.find(objects, status.machines, status.volumes),
        *_service_problems(status, now),
        *status.reported,
        *_addon_problems(status),
        *_backup_problems(status),
        *workload_problems.find(objects, now),
        *status.api.failed_pods,
    )
    return problems.worst_first(map(_during_adoption, found) if status.is_being_adopted else found)


def is_healthy(found: Iterable[Problem]) -> bool:
    return not any(problem.severity is Severity.ERROR for problem in found)


def _during_adoption(problem: Problem) -> Problem:
    remedy = adoption_status.allowed_advice(problem.remedy)
    (cause,) = adoption_status.without_refused_advice([problem.cause])
    return msgspec.structs.replace(problem, cause=cause, remedy=remedy)


def _certificate_problems(
    expiries: Sequence[expiry_report.Expiry], now: datetime.datetime
) -> Iterator[Problem]:
    """Name the certificates that have expired or are not valid yet, or only their CAs."""
    renew = "Renew them with: kubeforge up"
    invalid = sorted(expiry for expiry in expiries if not expiry.is_valid_at(now))
    cas = [expiry for expiry in invalid if expiry.authority]
    if expired := [(expiry.what, expiry.when) for expiry in cas or invalid if expiry.when <= now]:
        yield Problem(
            topic="maintenance",
            cause=f"{'A CA has' if cas else 'Certificates have'} expired: {_with_dates(expired)}.",
            remedy="Sign it again with: kubeforge up" if cas else renew,
        )
    if early := [(expiry.what, expiry.starts) for expiry in cas or invalid if expiry.when > now]:
        yield Problem(
            topic="maintenance",
            cause=f"Certificates are not valid yet: {_with_dates(early)}. If this computer's clock is right "
            f"({now:%Y-%m-%d %H:%M} UTC), they were issued under a wrong one.",
            remedy=renew,
        )
    if soon := [
        (expiry.what, expiry.when)
        for expiry in sorted(expiries)
        if now < expiry.when < now + expiry_report.WARNING_PERIOD and not expiry.renewed
    ]:
        cause = f"Certificates expire soon: {_with_dates(soon)}."
        yield Problem(severity=Severity.WARNING, topic="maintenance", cause=cause, remedy=renew)


def _with_dates(items: Sequence[tuple[str, datetime.datetime]]) -> str:
    names = ", ".join(f"{name} ({date:%Y-%m-%d})" for name, date in items[:_MAX_NAMES_SHOWN])
    return f"{names} and {len(items) - _MAX_NAMES_SHOWN} more" if items[_MAX_NAMES_SHOWN:] else names


def _datastore_problems(status: Status) -> Iterator[Problem]:
    for name, machine in status.services.items():
        if machine.etcd_disk:
            yield Problem(
                cause=f"etcd on {name} cannot write: {machine.etcd_disk}.",
                affects=(f"machine {name}",),
                remedy=f"Free some space there, with `kubeforge ssh {name}`.",
            )
    for state, remedy in _DATASTORE_REMEDIES.items():
        if names := [name for name, machine in status.machines.items() if machine.datastore is state]:
            cause = f"The datastore of {', '.join(names)} {state.value}."
            yield Problem(cause=cause, affects=("the API",), remedy=remedy)
    yield from problems.from_texts(status.etcd)


def _machine_problems(machines: Mapping[str, machine_status.MachineStatus]) -> Iterator[Problem]:
    for name, machine in machines.items():
        affects = (f"machine {name}",)
        if machine.problem:
            yield Problem(
                cause=f"{name} cannot be reached: {machine.problem.rstrip('.')}.",
                affects=affects,
                remedy=f"Start the machine or repair its network, and test it with `kubeforge ssh {name}`.",
            )
        sessions = [unit for unit in machine.down if unit.startswith(machine_status.BGP_PREFIX)]
        if units := [unit for unit in machine.down if unit not in (*sessions, *machine.waiting_for_mount)]:
            yield Problem(
                cause=f"{', '.join(units)} {'are' if units[1:] else 'is'} not running on {name}.",
                affects=affects,
                remedy=f"Run `kubeforge ssh {name} -- sudo systemctl start {' '.join(units)}`. "
                f"If that fails, see `{service_health.log_command(name, units[0])}`.",
            )
        if sessions:
            yield Problem(
                cause=f"{name} has no session for {', '.join(sessions)}.",
                affects=affects,
                remedy=f"Check the peers, and see `{service_health.log_command(name, 'kube-network')}`.",
            )


def _api_problems(status: Status, objects: cluster_objects.Objects) -> Iterator[Problem]:
    if status.api.problem:
        yield Problem(
            cause=f"The API {status.api.problem.rstrip('.')}.",
            affects=("the API",),
            remedy="See `kubeforge logs -u kube-apiserver`.",
        )
        return
    joined = status.nodes.keys() | set(map(meta.name_of, objects.nodes))
    for machine in status.inventory.cluster:
        if machine.name not in joined:
            yield Problem(
                cause=f"{machine.name} is not a node of the cluster.",
                affects=(f"machine {machine.name}",),
                remedy="Join it with: kubeforge up",
            )


def _service_problems(status: Status, now: datetime.datetime) -> Iterator[Problem]:
    """Describe the services that run but do not do their job, unless the datastore explains that."""
    has_api = not status.api.problem
    is_explained = (
        status.etcd
        or any(machine.etcd_disk for machine in status.services.values())
        or expiry_report.expired_etcd_certificates(status.expiries, now)
    )
    for name, machine in status.services.items():
        if machine.error:
            cause = f"The services of {name} were not checked: {machine.error}"
            yield Problem(severity=Severity.WARNING, cause=cause, affects=(f"machine {name}",))
    if any(machine.datastore for machine in status.machines.values()) or (is_explained and not has_api):
        return
    for name, machine in status.services.items():
        for unit, service in machine.services.items():
            if service.running and service.problem and (has_api or unit in _UNITS_INDEPENDENT_OF_API):
                yield Problem(
                    cause=f"{service_health.describe_failure(name, unit, service)}.",
                    affects=(f"machine {name}",),
                    remedy=f"See `{service_health.log_command(name, unit)}`.",
                )


def feature_problem(finding: features.Finding) -> Problem:
    remedy = f"See `{finding.log_command}`."
    return Problem(
        severity=Severity.WARNING if finding.is_warning else Severity.ERROR,
        cause=str(finding).removesuffix(f" {remedy}"),
        affects=(f"machine {finding.machine}",) if finding.machine else (),
        remedy=remedy,
    )


def _addon_problems(status: Status) -> Iterator[Problem]:
    """The services of built-in add-ons are reported by their machines, but the cloud's driver has none."""
    for addon in status.api.addons:
        if not addon.problem:
            continue
        severity, cause = Severity.ERROR, f"Add-on {addon.name}: {addon.problem}."
        remedy = "Run `kubeforge up`."
        if addon.source == report.BUILTIN_SOURCE:
            is_driver = addon.name == "csi-driver"
            command = "kubectl -n kube-system get pods" if is_driver else f"kubeforge logs -u {addon.name}"
            remedy = f"See `{command}`."
            if not is_driver or addon.name in status.inventory.settings.upgrade.skip_checks:
                severity = Severity.NOTICE
            else:
                cause = f"In the cloud, {functions.describe_failure(addon.name, addon.problem)}"
        if addon.unready:
            yield Problem(
                severity=severity,
                topic="pods",
                cause=cause,
                affects=tuple(str(item.key) for item in addon.unready),
                remedy=f"See `{addon.unready[0].describe_command}`.",
            )
        else:
            severity = Severity.NOTICE if addon.due else severity
            yield from problems.from_texts([cause], severity, "inventory", remedy=remedy)


def _backup_problems(status: Status) -> Iterator[Problem]:
    failing = [volume for volume in status.volumes if volume.problem]
    remedy = "To copy the volumes now, run: kubeforge volumes backup"
    for volume in failing[: problems.MAX_SHOWN]:
        cause = f"The backup of {volume.title} on {volume.node} {volume.problem.rstrip('.')}."
        yield Problem(topic="maintenance", cause=cause, affects=(volume.title,), remedy=remedy)
    if others := tuple(volume.title for volume in failing[problems.MAX_SHOWN :]):
        cause = f"{len(others)} more volumes have backup problems."
        yield Problem(topic="maintenance", cause=cause, affects=others, remedy="See: kubeforge volumes list")
    last, remedy = status.backups.last or status.api.backup, "Take one with `kubeforge backup`."
    if last and last.failed:
        cause = f"The last backup failed: {last.reason}"
        yield Problem(severity=Severity.WARNING, topic="maintenance", cause=cause, remedy=remedy)
    elif not (last or status.backups.problems or status.api.problem):
        cause = "The cluster has no recorded backup."
        yield Problem(severity=Severity.NOTICE, topic="maintenance", cause=cause, remedy=remedy)


def unfinished_changes(
    machines: Mapping[str, machine_status.MachineStatus], reports: Mapping[str, service_health.Report]
) -> Iterator[Problem]:
    """Describe the traces of an unfinished rollout on the machines. Another admin host may have begun it."""
    if names := [name for name, machine in reports.items() if machine.half_changed]:
        yield Problem(
            severity=Severity.WARNING,
            cause=f"A rollout is running or was interrupted on {', '.join(names)}.",
            remedy="Continue it with: kubeforge up",
        )
    if len(releases := sorted({machine.release for machine in machines.values() if machine.release})) > 1:
        yield Problem(
            severity=Severity.WARNING,
            cause=f"The machines run different releases ({', '.join(releases)}).",
            remedy="Finish the upgrade with `kubeforge up`, or undo it with `kubeforge rollback`.",
        )
