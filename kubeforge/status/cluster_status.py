"""Collects the current state of machines, nodes, services and add-ons, for `status` and support bundles."""

import datetime
from collections.abc import Iterator
from typing import Any

import msgspec

from control_plane.api import resources
from control_plane.client import rest
from kubeforge import __version__, api_session, errors, fan_out, waiting
from kubeforge.addons import dns_policies, report
from kubeforge.backups import etcd_health
from kubeforge.backups import health as backup_health
from kubeforge.backups import record as backups
from kubeforge.backups.partial import lost_addons
from kubeforge.health import (
    features,
    functions,
    last_failure,
    pod_paths,
    public_ports,
    service_health,
    verify,
)
from kubeforge.inventory import applied, members, model
from kubeforge.membership import removal_plan
from kubeforge.pki import expiry_report, issuing
from kubeforge.providers import provisioning
from kubeforge.software import end_of_life
from kubeforge.software.base_tree import locks
from kubeforge.software.bundle import cpython
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.status import (
    adoption_status,
    cluster_objects,
    diagnosis,
    failed_pods,
    machine_status,
    problems,
    waiting_updates,
)
from kubeforge.status.observation import ApiStatus, Status
from kubeforge.status.problems import Severity
from kubeforge.users import tokens
from kubeforge.volumes import listing as volume_listing
from kubeforge.volumes import usage

_MAX_CONNECTIONS = 64
STARTUP_GRACE_SECONDS = 30.0
"""Seconds after its start for which a failing service is waited for, on an ordinary machine."""
_FAILOVER_SECONDS = 3.0


def collect_status(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime, *, lists_pods: bool = True
) -> Status:
    """Ask all machines and the API server. What does not respond is part of the result, not an error.

    A caller that watches the pods itself needs no list of them.
    """
    connected_inventory = provisioning.with_connections(inventory, state)
    statuses = machine_status.read_all(connected_inventory, state, limit=_MAX_CONNECTIONS)
    try:
        api = api_session.run(
            state,
            lambda client: _ask(client, inventory, now, lists_pods),
            patience=api_session.Patience.BRIEF,
        )
    except api_session.ApiError as error:
        problem = (
            f"returns an error: {error.status.message}" if error.status else f"is unavailable: {error.reason}"
        )
        api = ApiStatus(problem=problem)
    differences = list(
        removal_plan.membership_differences(inventory, members.read(state), (node.name for node in api.nodes))
    )
    progress = adoption_status.read_progress(state)
    versions = {name: reported_status.versions for name, reported_status in statuses.items()}
    reachable_names = [name for name, machine in statuses.items() if not machine.problem]
    releases = {name: statuses[name].release for name in reachable_names}
    with fan_out.background(lambda: backup_health.check(connected_inventory, state, releases)) as checking:
        services = _check_services(connected_inventory, reachable_names, state, api)
    backup_report = checking.result()
    findings = [] if api.problem or progress else _feature_findings(inventory, api, services)
    findings = [
        finding
        for finding in _without_pending_edits(findings, inventory, state)
        # Earlier releases had no schedule by default.
        if finding.check != "backup-schedule" or finding.machine not in backup_report.unchecked
        if finding.machine not in statuses or finding.unit not in statuses[finding.machine].waiting_for_mount
    ]
    expiries = [expiry for machine in statuses.values() for expiry in machine.endings]
    has_known_cause = any(report.etcd_disk for report in services.values()) or bool(
        expiry_report.expired_etcd_certificates(expiries, now)
    )
    members_health = {machine.name: statuses[machine.name].etcd for machine in connected_inventory.etcd}
    running, down = applied.as_applied(inventory, state), statuses.keys() - reachable_names
    copies = volume_listing.with_copies(running, state, api.volumes, now, down)
    unfinished = journal.read(state)
    # An open adoption waits for the administrator's decision, so it is only a note.
    interrupted = [entry for entry in unfinished if entry.kind != journal.ADOPTION]
    outside = (
        public_ports.Findings() if unfinished else _check_paths(connected_inventory, state, api, services)
    )
    lost = () if api.problem else lost_addons.find_losses(inventory, state, api.addon_gaps)
    warnings = (
        *(() if unfinished else _old_encryption_keys(state)),
        *_unencrypted_secrets(inventory, state),
        *copies.warnings,
        *backup_report.warnings,
        *end_of_life.end_of_life_warnings(inventory, versions, now.date()),
        *waiting_updates.warnings({name: machine.updates for name, machine in statuses.items()}),
        *locks.update_notes(inventory, state, now),
        *cpython.update_notes(inventory.settings.software, state, now),
    )
    notices = (*differences, *(() if unfinished else _partly_applied_inventory(state)))
    reported = (
        *map(diagnosis.feature_problem, findings),
        *problems.from_texts(outside.problems),
        *problems.from_texts((*lost, *interrupted, *last_failure.problems(state)), topic="maintenance"),
        *problems.from_texts(backup_report.problems, topic="maintenance"),
        *(() if interrupted else diagnosis.unfinished_changes(statuses, services)),
        *problems.from_texts((*outside.warnings, *api.warnings), Severity.WARNING),
        *problems.from_texts(warnings, Severity.WARNING, "maintenance"),
        *problems.from_texts(notices, Severity.NOTICE, "inventory"),
    )
    notes = (
        *backup_report.notes,
        *_backup_status_lines(api),
        *volume_listing.last_copy_lines(copies.volumes, running.settings.backup),
        *(
            [adoption_status.next_step(inventory, progress)]
            if progress
            else _unverified_kubelets(inventory, state)
        ),
    )
    status = Status(
        inventory=connected_inventory,
        machines=statuses,
        api=api,
        etcd=tuple(etcd_health.etcd_health_problems(members_health, has_known_cause=has_known_cause)),
        notes=notes,
        reported=reported,
        expiries=(*expiries, *expiry_report.admin_certificate_expiry(state)),
        services=services,
        unfinished=unfinished,
        volumes=copies.volumes,
        backups=backup_report,
        used_bytes=usage.measure(connected_inventory, state, _short_of_space(statuses, api)),
        is_being_adopted=progress is not None,
    )
    return _without_refused_advice(status) if progress else status


def _short_of_space(statuses: dict[str, machine_status.MachineStatus], api: ApiStatus) -> set[str]:
    """Return the nodes whose volumes are worth measuring, which reads all their directories."""
    evicting = {node.name for node in api.nodes if "DiskPressure" in node.pressure}
    return {
        name
        for name, machine in statuses.items()
        if (disk := machine.volume_disk) and disk.volume_count and (disk.is_nearly_full or name in evicting)
    }


def _without_refused_advice(status: Status) -> Status:
    """Return the status of an open adoption, which refuses most of the usual remedies."""
    addons = tuple(
        msgspec.structs.replace(addon, problem=adoption_status.without_refused_advice([addon.problem])[0])
        for addon in status.api.addons
    )
    return msgspec.structs.replace(
        status,
        api=msgspec.structs.replace(status.api, addons=addons),
        etcd=adoption_status.without_refused_advice(status.etcd),
        notes=adoption_status.without_refused_advice(status.notes),
    )


def _read_service_reports(
    inventory: model.Inventory, names: list[str], state: states.ClusterState
) -> dict[str, service_health.Report]:
    """Leave out what an adoption has not converted, because the checks rely on KubeForge's files."""
    reports, progress = (
        service_health.read_service_reports(inventory, names, state),
        adoption_status.read_progress(state),
    )
    for machine in inventory.machines:
        if machine.name in reports:
            for component in adoption_status.unconverted_components(inventory, machine, progress):
                reports[machine.name].services.pop(component, None)
    for services in (machine_report.services for machine_report in reports.values()):
        services |= {unit: service_health.with_essential_functions(services[unit]) for unit in services}
    return reports


def _check_services(
    inventory: model.Inventory, names: list[str], state: states.ClusterState, api: ApiStatus
) -> dict[str, service_health.Report]:
    """Check the machines' services. While the API works, those that have just started get more time."""
    reports = _read_service_reports(inventory, names, state)
    wait = waiting.ProgressTimeout(STARTUP_GRACE_SECONDS * service_health.max_slowdown(reports), 1)
    if any(not finding.machine for finding in _feature_findings(inventory, api, reports)):
        # An address that is moving has no node for a moment, and the nodes do not report at the same instant.
        waiting.sleep_sync(_FAILOVER_SECONDS)
        reports = _read_service_reports(inventory, names, state)
    while not api.problem:
        failing_names = {
            item.machine for item in _feature_findings(inventory, api, reports) if not item.is_warning
        }
        starting_names = [
            name
            for name, report in reports.items()
            if any(
                service.uptime < STARTUP_GRACE_SECONDS * report.slowdown
                for service in report.services.values()
                if service.running and (service.problem or name in failing_names)
            )
        ]
        if not starting_names:
            break
        try:
            wait.sleep_sync("waiting for services to start")
        except waiting.TimedOut:
            break  # The reports have their problems.
        reports |= _read_service_reports(inventory, starting_names, state)
    return reports


def _feature_findings(
    inventory: model.Inventory, api: ApiStatus, reports: dict[str, service_health.Report]
) -> list[features.Finding]:
    return [
        msgspec.structs.replace(item, is_warning=False)
        if functions.FUNCTIONS[item.check].is_essential
        else item
        for item in features.feature_findings(inventory, api.expectations, reports)
    ]


def _check_paths(
    inventory: model.Inventory,
    state: states.ClusterState,
    api: ApiStatus,
    reports: dict[str, service_health.Report],
) -> public_ports.Findings:
    """Test the traffic between nodes and from the admin host, as the last `up` has set it up."""
    inventory = applied.as_applied(inventory, state)
    api_servers = (report.services.get("kube-apiserver") for report in reports.values())
    causes = []
    if api.problem and any(service and not service.problem for service in api_servers):
        causes = public_ports.explain_unreachable_api(inventory, state, api.problem)
    pod_cidrs = {node.name: node.pod_cidr for node in api.nodes if node.ready}
    with fan_out.background(lambda: public_ports.check_gateway(inventory, state, reports)) as gateway:
        causes += pod_paths.find_problems(inventory, state, pod_cidrs, reports)
    return public_ports.Findings((*causes, *gateway.result().problems), gateway.result().warnings)


def _without_pending_edits(
    findings: list[features.Finding], inventory: model.Inventory, state: states.ClusterState
) -> list[features.Finding]:
    """Leave out the checks that fail because the inventory has edits that `up` has not applied."""
    if not (findings and (last_run := applied.read(state))):
        return findings
    try:
        applied_inventory = applied.hold_back(last_run, inventory, state)
    except errors.StateError:
        return findings
    return [item for item in findings if features.is_same_check(item, inventory, applied_inventory)]


async def _ask(
    api: rest.Client, inventory: model.Inventory, now: datetime.datetime, lists_pods: bool = True
) -> ApiStatus:
    credentials = await tokens.list_credentials(api, now)
    rows = await report.addon_statuses(api, inventory)
    nodes = (await api.list(resources.NODES)).items
    return ApiStatus(
        tuple(map(verify.node_info, nodes)),
        credentials,
        await backups.read_manual_backup(api),
        rows,
        objects=await cluster_objects.read(api, nodes)
        if lists_pods
        else cluster_objects.Objects(nodes=nodes),
        failed_pods=tuple(await failed_pods.find(api)),
        warnings=tuple(await dns_policies.find_warnings(api, inventory)),
        expectations=await features.read_expectations(api, inventory),
        volumes=await volume_listing.read_objects(api, inventory.settings),
        addon_gaps=tuple(await lost_addons.find_gaps(api, [item.name for item in inventory.settings.addons])),
    )


def _unencrypted_secrets(inventory: model.Inventory, state: states.ClusterState) -> Iterator[str]:
    if issuing.has_unencrypted_secrets(inventory, state):
        yield "Existing Secrets may still be stored unencrypted. Encrypt them with: kubeforge up"


def _old_encryption_keys(state: states.ClusterState) -> Iterator[str]:
    if journal.has_old_encryption_keys(state):
        yield (
            "The API servers have several encryption keys, from an interrupted rotation or from an adoption. "
            "Remove the old ones with: kubeforge rotate encryption"
        )


def _partly_applied_inventory(state: states.ClusterState) -> Iterator[str]:
    if (last_run := applied.read(state)) and not last_run.is_finished:
        yield "The last change of the inventory has not reached all machines. Run: kubeforge up"


def _unverified_kubelets(inventory: model.Inventory, state: states.ClusterState) -> Iterator[str]:
    has_custom_cert = "tls-cert-file" in inventory.settings.component_flags.get("kubelet", {})
    if not has_custom_cert and not state.verify_kubelets_marker.exists():
        yield "API servers do not verify kubelets yet; the next `kubeforge up` turns that on."


def _backup_status_lines(api: ApiStatus) -> Iterator[str]:
    if api.backup:
        yield f"Last manual backup: {api.backup.time} by {api.backup.operator}, {api.backup.file}"


def status_document(status: Status, now: datetime.datetime) -> dict[str, Any]:
    """Return what `status -o json` prints. Scripts rely on these fields; see docs/troubleshooting.md."""
    inventory, api, nodes = status.inventory, status.api, status.nodes
    found = diagnosis.find_problems(api.objects, now, status)

    def texts(*severities: Severity) -> list[str]:
        return [str(problem) for problem in found if problem.severity in severities]

    return {
        "cluster": inventory.settings.name,
        "kubeforge_version": __version__,
        "healthy": not texts(Severity.ERROR),
        "api": {"url": inventory.api_url, "available": not api.problem, "problem": api.problem},
        "etcd": {"problems": status.etcd},
        "problems": texts(Severity.ERROR),
        "findings": [
            {"severity": item.severity, "cause": item.cause, "affects": item.affects, "remedy": item.remedy}
            for item in found
        ],
        "machines": [
            _machine_document(machine, status.machines[machine.name], nodes.get(machine.name))
            | {"services_failing": status.failing_services(machine.name)}
            for machine in inventory.machines
        ],
        "addons": [
            {"name": row.name, "source": row.source, "namespace": row.namespace, "problem": row.problem}
            for row in api.addons
        ],
        "certificates": [
            {"name": expiry.what, "expires": expiry.when, "ca": expiry.authority}
            for expiry in sorted(expiry for machine in status.machines.values() for expiry in machine.endings)
        ],
        "users": [{"name": credential.user, "expires": credential.expires} for credential in api.credentials],
        "last_backup": status.backups.last or api.backup,
        "backups": status.backups.files,
        "backup_proofs": status.backups.proofs,
        "volume_backups": status.volumes,
        "unfinished": [
            {
                "kind": entry.kind,
                "subject": entry.subject,
                "progress": entry.progress,
                "command": entry.command,
            }
            for entry in status.unfinished
        ],
        "notes": [*status.notes, *texts(Severity.NOTICE)],
        "warnings": texts(Severity.WORKLOAD, Severity.WARNING),
    }


def _machine_document(
    machine: model.Machine, reported_status: machine_status.MachineStatus, node: verify.NodeInfo | None
) -> dict[str, Any]:
    return {
        "name": machine.name,
        "address": machine.address,
        "groups": machine.groups,
        "release": reported_status.release,
        "upstream": reported_status.upstream,
        "problem": reported_status.problem,
        "services_active": reported_status.count,
        "services_down": reported_status.down,
        "node": node and {"ready": node.ready, "version": node.version, "pod_cidr": node.pod_cidr},
    }
