"""Verifies the paths that start on machines: from each API server to a pod, and to NodePorts.

The same request to each machine also checks its services and features, which `features` selects and judges.

The API server's Service proxy and a connection to the cluster IP together cover the path of a webhook call.
A real webhook would need a cluster-wide configuration, which a killed run would leave behind.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import NAMESPACES, PODS, SERVICES
from control_plane.client import rest
from kubeforge import api_session, errors, fan_out, waiting
from kubeforge.health import features, functions, public_ports, reports, service_addresses
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

TARGET_LABEL = "kubeforge.io/target"
"""Marks the pod behind the Service."""
ROLLOUT_LABEL = "kubeforge.io/rollout-check"
"""Marks the namespaces of a rollout's checks, and its canary pods."""
CANARY_NAMESPACE = "kube-system"
DEADLINE = 60.0
"""Seconds that the paths and features may take to work after pods have reached each other."""
_ATTEMPT_SECONDS = 5.0
_PAUSE_SECONDS = 2.0
_MAX_SHOWN = 5
_PATH_UNITS = ("kube-apiserver", "kube-proxy")
_MAX_WORKERS = 6
"""The number of workers whose NodePorts are tested. A rollout checks each machine that it changes."""


async def create_service(api: rest.Client, namespace: str, pods: tuple[str, ...]) -> functions.Probe:
    """Create the Service of the target pod. It has no NodePort if a policy or a full range prevents that."""
    spec = {"selector": {TARGET_LABEL: "true"}, "ports": [{"name": "http", "port": 80, "targetPort": 9376}]}
    manifest = {"metadata": {"name": "target"}, "spec": spec}
    service: Object
    try:
        service = await api.create(SERVICES, manifest | {"spec": spec | {"type": "NodePort"}}, namespace)
    except api_errors.StatusError as error:
        if api_session.is_overload(error):
            raise
        service = await api.create(SERVICES, manifest, namespace)
    return functions.Probe(
        namespace=namespace,
        service="target",
        cluster_ip=service["spec"]["clusterIP"],
        node_port=service["spec"]["ports"][0].get("nodePort", 0),
        pods=pods,
    )


async def delete_rollout_namespaces(api: rest.Client) -> None:
    """Delete what the checks of a rollout have created, also if it was killed."""
    for namespace in (await api.list(NAMESPACES, label_selector=ROLLOUT_LABEL)).items:
        if not namespace["metadata"].get("deletionTimestamp"):
            await api.delete(NAMESPACES, namespace["metadata"]["name"])
    for pod in (await api.list(PODS, CANARY_NAMESPACE, label_selector=ROLLOUT_LABEL)).items:
        try:
            await api.delete(PODS, pod["metadata"]["name"], CANARY_NAMESPACE)
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error):
                raise


class Outcome(msgspec.Struct, frozen=True):
    """The descriptions of the checks that passed, and the failures that do not stop `up`."""

    passed: tuple[str, ...]
    warnings: tuple[str, ...] = ()


async def check(
    inventory: model.Inventory,
    state: states.ClusterState,
    probe: functions.Probe,
    pods_work: asyncio.Future[str],
) -> tuple[str, ...]:
    """Return the descriptions of the checks of paths that passed. Raises: errors.VerifyError."""
    return (await check_machines(inventory, state, probe, pods_work)).passed


async def check_cluster(
    api: rest.Client,
    inventory: model.Inventory,
    state: states.ClusterState,
    probe: functions.Probe,
    pods_work: asyncio.Future[str],
    feature_machines: Collection[str],
    *,
    is_limited: bool,
) -> Outcome:
    """Run `check_machines` with what the API expects. Outside a limit, any node may hold an address."""

    async def read_expectations() -> features.Expectations:
        expectations = await features.read_expectations(api, inventory)
        return msgspec.structs.replace(expectations, addresses={}) if is_limited else expectations

    async with contextlib.AsyncExitStack() as stack:
        if feature_machines and not is_limited:
            await stack.enter_async_context(service_addresses.address_in_use(api, inventory, probe.namespace))
        return await check_machines(
            inventory,
            state,
            probe,
            pods_work,
            feature_machines,
            read_expectations if feature_machines else None,
        )


async def check_machines(
    inventory: model.Inventory,
    state: states.ClusterState,
    probe: functions.Probe,
    pods_work: asyncio.Future[str],
    feature_machines: Collection[str] = (),
    read_expectations: Callable[[], Awaitable[features.Expectations]] | None = None,
) -> Outcome:
    """Check the paths, and the services and features of the `feature_machines`, in one request to each.

    The checks start while the pods do, which saves time. Only those that have failed are repeated.

    Raises: errors.VerifyError.
    """
    path_names = {machine.name for machine in (*inventory.control_plane, *inventory.workers[:_MAX_WORKERS])}
    all_machines = [
        machine for machine in inventory.machines if machine.name in {*path_names, *feature_machines}
    ]
    machines, machine_reports = all_machines, dict[str, reports.Report]()
    timeout: waiting.ProgressTimeout | None = None

    def read(machine: model.Machine) -> reports.Report:
        own_probe = probe if machine.name in path_names else None
        return _read_report(inventory, machine, state, own_probe, machine.name in feature_machines)

    while True:
        # The API is read first, so that the machines have had time to follow it.
        expectations = await read_expectations() if read_expectations else features.Expectations()
        results = await asyncio.to_thread(fan_out.run, read, machines)
        machine_reports |= {machine.name: report for machine, report in zip(machines, results, strict=True)}
        findings = [
            finding
            for machine in all_machines
            for finding in _findings_of(
                inventory, machine, machine_reports[machine.name], machine.name in feature_machines
            )
        ]
        findings += features.feature_findings(inventory, expectations, machine_reports)
        if not (failures := [finding for finding in findings if not finding.is_warning]):
            passed = _checks_that_ran(machine_reports.values()) | (
                {"services"} if feature_machines else set()
            )
            passed -= {*(finding.check for finding in findings), *inventory.settings.upgrade.skip_checks}
            ports = await asyncio.to_thread(public_ports.check_gateway, inventory, state, machine_reports)
            warnings = (*_first_of_each_kind(findings), *ports.problems, *ports.warnings)
            if "node-ports" in passed and not probe.node_port:
                passed.remove("node-ports")
                warnings += ("NodePorts were not tested, because the API rejects a Service of that type",)
            descriptions = (item.description for name, item in functions.FUNCTIONS.items() if name in passed)
            return Outcome(tuple(descriptions), warnings)
        names = {finding.machine for finding in failures}
        machines = [machine for machine in all_machines if machine.name in names or "" in names]
        if pods_work.done():
            slowdown = max(report.slowdown for report in machine_reports.values())
            timeout = timeout or waiting.ProgressTimeout(DEADLINE * slowdown)
            await timeout.sleep(f"waiting, because {failures[0].message}", error=_error(failures))
        else:
            await asyncio.wait([pods_work], timeout=_PAUSE_SECONDS)


def _findings_of(
    inventory: model.Inventory, machine: model.Machine, report: reports.Report, has_features: bool
) -> Iterator[features.Finding]:
    if has_features:
        yield from features.service_findings(inventory, machine, report)
    for unit, service in report.services.items():
        path = "api-to-pod" if unit == "kube-apiserver" else "node-ports"
        if service.problem and not has_features and path not in inventory.settings.upgrade.skip_checks:
            yield features.Finding(machine.name, path, service.problem, unit)
        if unit in _PATH_UNITS:
            for name, problem in service.functions.items():
                if problem:
                    yield features.Finding(machine.name, name, problem, unit)


def _checks_that_ran(machine_reports: Iterable[reports.Report]) -> set[str]:
    names: set[str] = set()
    for report in machine_reports:
        names |= report.features.keys()
        for unit in report.services.keys() & _PATH_UNITS:
            names |= set(map(functions.name_of, report.services[unit].functions))
    return names


def _first_of_each_kind(findings: Iterable[features.Finding]) -> tuple[str, ...]:
    """Describe each failure once, because an unavailable log backend affects every node."""
    groups: dict[tuple[str, str], list[features.Finding]] = {}
    for finding in findings:
        groups.setdefault((finding.check, finding.unit), []).append(finding)
    return tuple(
        f"{first}{f' It fails on {len(others)} more of the machines too.' if others else ''}"
        for first, *others in groups.values()
    )


def _error(failures: Sequence[features.Finding]) -> errors.VerifyError:
    first = failures[0]
    lines = [
        f"the cluster is up, but {first.message}",
        *(finding.message for finding in failures[1:_MAX_SHOWN]),
    ]
    return errors.VerifyError(
        "\n".join(lines), hint=f"see: {first.log_command}; {functions.hint(first.check)}"
    )


def _read_report(
    inventory: model.Inventory,
    machine: model.Machine,
    state: states.ClusterState,
    probe: functions.Probe | None,
    has_features: bool,
) -> reports.Report:
    """Raises: errors.VerifyError."""
    units = [
        unit for unit in features.required_units(inventory, machine) if has_features or unit in _PATH_UNITS
    ]
    if not units:
        return reports.Report()
    request = functions.Request(
        probe=probe,
        skip=("controllers",),  # The administrator may turn some off. Rollouts stop if that is a mistake.
        wait_seconds=_ATTEMPT_SECONDS,
        functions_only=not has_features,
        features=features.machine_checks(inventory, machine) if has_features else {},
    )
    try:
        return msgspec.convert(
            functions.run_on_machine(inventory, machine, state, units, request), reports.Report
        )
    except ssh.Unreachable as error:
        raise errors.VerifyError(
            f"{machine.name} cannot be verified: {error.cause}", hint="see: kubeforge status"
        ) from error
