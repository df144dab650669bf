"""Waits for Ready nodes, then tests DNS and cross-node Service traffic from a pod.

`machine_paths` tests the paths that start on machines, and every enabled feature, at the same time.
So does `local_volume`, which mounts a volume.
The test objects are in their own namespace, which is always removed.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable
from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources as api_resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session, errors, resources, waiting
from kubeforge.config import families
from kubeforge.health import csi_driver, external_cni, last_failure, local_volume, machine_paths
from kubeforge.inventory import model
from kubeforge.objects import builtin_objects, manifests
from kubeforge.providers import provisioning
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
NAMESPACE = "kubeforge-verify"
NODES_DEADLINE = 120.0
"""This and the next three deadlines are seconds without any progress; see `kubeforge.waiting`."""
CLOUD_DEADLINE = 660.0
"""For nodes that the cloud must initialize. New cloud permissions take up to ten minutes to apply."""
PODS_DEADLINE = 90.0
SLOW_PODS_DEADLINE = 250.0
"""For pods that start or run without any error. The kubelet gives a new sandbox 240 seconds."""
POLL = 0.25
_UNINITIALIZED_TAINT = "node.cloudprovider.kubernetes.io/uninitialized"
_PRESSURE_CONDITIONS = ("DiskPressure", "MemoryPressure", "PIDPressure")
_CHECKS = {
    "dns": "cluster DNS resolves names",
    "address": "a pod reaches a pod by Service address",
    "name": "a pod reaches a pod by name",
    "address-ipv4": "a pod reaches a pod by IPv4",
    "name-ipv4": "cluster DNS returns IPv4 addresses",
    "address-ipv6": "a pod reaches a pod by IPv6",
    "name-ipv6": "cluster DNS returns IPv6 addresses",
}


class NodeInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A node's summary. `unknown` means that the cloud controller manager has not initialized it.

    `pressure` has the node's active pressure conditions.
    """

    name: str
    ready: bool
    roles: str
    version: str
    address: str
    pod_cidr: str
    reason: str = ""
    unknown: bool = False
    pressure: tuple[str, ...] = ()


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes and the checks that passed. `warnings` have the failures that do not stop `up`."""

    nodes: tuple[NodeInfo, ...]
    checks: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    remark: str = ""
    """Why nothing was checked."""


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Progress,
    limit: Collection[str] | None = None,
    *,
    checks_features: bool = False,
) -> Result:
    """Verify that the cluster works. With `limit`, only those workers and the control plane have to.

    With `checks_features`, so do all services and features of the machines within the limit.

    Raises: errors.VerifyError naming the check that failed, and where to look.
    """
    feature_machines = frozenset(
        machine.name
        for machine in inventory.machines
        if checks_features and (limit is None or machine.name in limit)
    )
    checked = inventory
    if limit is not None:
        workers = {machine.name for machine in inventory.workers}
        checked_machines = (
            machine for machine in inventory.machines if machine.name in limit or machine.name not in workers
        )
        checked = msgspec.structs.replace(inventory, machines=tuple(checked_machines))
    with last_failure.recording(state, inventory, checked):
        return api_session.run(
            state,
            lambda api: _verify_cluster(
                api, checked, state, progress, feature_machines, is_limited=limit is not None
            ),
            doing="verification",
            hint="if it was only overloaded, run the command again; see: kubeforge logs -u kube-apiserver",
            patience=api_session.Patience.LONG,
        )


def wait_for_nodes(inventory: model.Inventory, state: states.ClusterState, progress: Progress) -> Result:
    """Run only the first check of `run`. Raises: errors.VerifyError."""
    nodes = api_session.run(
        state,
        lambda api: _wait_for_ready_nodes(api, inventory, progress),
        doing="verification",
        patience=api_session.Patience.LONG,
    )
    return Result(nodes=nodes, checks=(), remark="the nodes are Ready, and nothing else has changed")


async def _verify_cluster(
    api: rest.Client,
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Progress,
    feature_machines: Collection[str],
    *,
    is_limited: bool,
) -> Result:
    nodes = await _wait_for_ready_nodes(api, inventory, progress)
    if "kubelet-access" not in inventory.settings.upgrade.skip_checks:
        await _wait_for_reachable_kubelets(api, nodes)
    await machine_paths.delete_rollout_namespaces(api)
    if pending_nodes := [node.name for node in nodes if not node.ready]:
        return Result(nodes=nodes, checks=(), remark=external_cni.waiting_for_cni_message(pending_nodes))
    outcome = await _run_network_probe(api, inventory, state, progress, feature_machines, is_limited)
    checks = outcome.passed + await csi_driver.wait_until_ready(api, inventory, progress, pod_failure_reason)
    return Result(nodes=nodes, checks=checks, warnings=outcome.warnings)


async def list_nodes(api: rest.Client) -> tuple[NodeInfo, ...]:
    """Return all nodes as they are."""
    return tuple(node_info(node) for node in (await api.list(api_resources.NODES)).items)


def node_info(node: Object) -> NodeInfo:
    meta, status = node["metadata"], node.get("status") or {}
    ready_condition: dict[str, Any] = next(
        (condition for condition in status.get("conditions") or () if condition["type"] == "Ready"), {}
    )
    prefix = "node-role.kubernetes.io/"
    roles = sorted(key.removeprefix(prefix) for key in meta.get("labels") or {} if key.startswith(prefix))
    addresses = {entry["type"]: entry["address"] for entry in reversed(status.get("addresses") or ())}
    return NodeInfo(
        name=meta["name"],
        ready=ready_condition.get("status") == "True",
        roles=",".join(roles) or "worker",
        version=(status.get("nodeInfo") or {}).get("kubeletVersion", ""),
        address=addresses.get("InternalIP", ""),
        pod_cidr=(node.get("spec") or {}).get("podCIDR", ""),
        reason=str(
            ready_condition.get("message")
            or ("the kubelet has not reported yet" if not ready_condition else "")
        ),
        unknown=any(
            taint["key"] == _UNINITIALIZED_TAINT for taint in (node.get("spec") or {}).get("taints") or ()
        ),
        pressure=tuple(
            condition["type"]
            for condition in status.get("conditions") or ()
            if condition["type"] in _PRESSURE_CONDITIONS and condition.get("status") == "True"
        ),
    )


async def _wait_for_ready_nodes(
    api: rest.Client, inventory: model.Inventory, progress: Progress
) -> tuple[NodeInfo, ...]:
    start_time = waiting.now()
    expected_nodes = {machine.name for machine in inventory.cluster}
    reported_nodes: set[str] = set()
    timeout = api_session.wait_for(api, NODES_DEADLINE, POLL)
    while True:
        nodes = [node for node in await list_nodes(api) if node.name in expected_nodes]
        for node in nodes:
            if node.ready and not node.unknown and node.name not in reported_nodes:
                reported_nodes.add(node.name)
                progress(node.name, "Ready")
        pending_nodes = expected_nodes - reported_nodes
        lacks_cni = external_cni.is_waiting_for_cni(
            inventory.settings, {node.name: node.reason for node in nodes}, pending_nodes
        )
        if not pending_nodes or (
            lacks_cni
            and waiting.now() > start_time + external_cni.network_timeout_seconds(inventory.settings)
        ):
            return tuple(sorted(nodes, key=lambda node: node.name))
        unknown_nodes = [node.name for node in nodes if node.name in pending_nodes and node.ready]
        waits_for_cloud = len(unknown_nodes) == len(pending_nodes)
        timeout.timeout_seconds = CLOUD_DEADLINE if waits_for_cloud else NODES_DEADLINE
        for name in pending_nodes:
            is_unknown = name in unknown_nodes
            progress(
                name, "waiting for the cloud controller manager" if is_unknown else "waiting to be Ready"
            )
        if waits_for_cloud:
            error = errors.VerifyError(
                "the cloud controller manager has not initialized "
                f"{', '.join(sorted(unknown_nodes))}, so no pods can run there",
                hint="see: kubeforge logs -u cloud-controller-manager",
            )
        else:
            reasons = {node.name: node.reason for node in nodes}
            lines = [
                f"{name} is not Ready: {reasons.get(name, 'it has not joined')}"
                for name in sorted(pending_nodes)
            ]
            error = errors.VerifyError(
                "\n".join(lines), hint=f"see: kubeforge logs -u kubelet -m {min(pending_nodes)}"
            )
        readiness = {node.name: (node.ready, node.unknown) for node in nodes}
        await timeout.sleep(error.message, state=readiness, error=error)


async def _wait_for_reachable_kubelets(api: rest.Client, nodes: tuple[NodeInfo, ...]) -> None:
    """Wait until the API servers reach every kubelet, which logs and exec require.

    A kubelet gets its serving certificate shortly after it joins.

    Raises: errors.VerifyError.
    """
    limit = api_session.wait_for(api, PODS_DEADLINE, POLL)
    for node in nodes:
        limit.observe_state(node.name)
        while True:
            try:
                await api.raw(
                    "GET", api_resources.NODES.path("", node.name, "proxy/healthz"), max_bytes=1 << 20
                )
                break
            except api_errors.StatusError as error:
                await limit.sleep(error.message, error=_unreachable_kubelet(node.name, error.message))
            except rest.Unavailable as error:
                await api.raw("GET", "/version")  # This raises if the API server itself is unavailable.
                raise _unreachable_kubelet(node.name, api_session.failure_reason(error)) from error


def _unreachable_kubelet(name: str, reason: str) -> errors.VerifyError:
    return errors.VerifyError(
        f"the API server cannot reach the kubelet of {name}: {reason}",
        hint=f"see: kubeforge logs -u kubelet -m {name}",
    )


def probe_nodes(inventory: model.Inventory) -> tuple[str, str, str]:
    """Return the nodes of the client, of its server, and of the pod that the API servers have to reach.

    Each path crosses nodes if there are two. With one worker, that takes a server on the control plane.
    """
    nodes = [machine.name for machine in (inventory.workers or inventory.control_plane)]
    server_node = nodes[-1] if nodes[1:] else inventory.control_plane[-1].name
    return nodes[0], server_node, nodes[-1]


async def _run_network_probe(
    api: rest.Client,
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: Progress,
    feature_machines: Collection[str],
    is_limited: bool,
) -> machine_paths.Outcome:
    client_node, server_node, target_node = probe_nodes(inventory)
    values = manifests.template_values(inventory, b"", "", "")
    values |= {
        "namespace": NAMESPACE,
        "server_node": server_node,
        "client_node": client_node,
        "target_node": target_node,
        "server_address": "",
        "server_second": "",
    }
    directory = resources.path("templates/verify")
    namespace, service, *servers, client = manifests.render(directory, values)
    try:
        await _delete_namespace(api)
        for obj in (namespace, service):
            await builtin_objects.apply_object(api, obj)
        await _wait_for_service_account(api)
        addresses = (await api.get(api_resources.SERVICES, "server", NAMESPACE))["spec"]["clusterIPs"]
        values["server_address"] = families.bracket_ipv6(addresses[0])
        values["server_second"] = families.bracket_ipv6(addresses[1]) if len(addresses) > 1 else ""
        client = manifests.render(directory, values)[-1]
        probe = await machine_paths.create_service(api, NAMESPACE, (servers[-1]["metadata"]["name"],))
        progress(server_node, "starting a server pod")
        progress(client_node, "starting a client pod")
        for pod in (*servers, client):
            await api.create(api_resources.PODS, pod, NAMESPACE)
        hint = external_cni.connectivity_hint(inventory.settings)
        connected_inventory = provisioning.with_connections(inventory, state)
        output = asyncio.create_task(_wait_for_client_output(api, client_node, hint))
        paths = asyncio.create_task(
            machine_paths.check_cluster(
                api, connected_inventory, state, probe, output, feature_machines, is_limited=is_limited
            )
        )
        volume_nodes = {client_node, server_node, target_node}.intersection(feature_machines)
        tasks = [paths]
        if volume_nodes:
            tasks.append(
                asyncio.create_task(local_volume.check(api, inventory, NAMESPACE, volume_nodes, paths))
            )
        try:
            # The client's failure comes first, because it explains the others.
            passed, warnings = _parse_passed_checks(await output), tuple[str, ...]()
            for task in tasks:
                outcome = await task
                passed, warnings = passed + outcome.passed, warnings + outcome.warnings
            return machine_paths.Outcome(passed, warnings)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    finally:
        with contextlib.suppress(rest.Unavailable, api_errors.StatusError):
            await _delete_namespace(api, wait=False)


async def _wait_for_service_account(api: rest.Client) -> None:
    """Wait for the namespace's default service account, without which pods are not admitted.

    Raises: errors.VerifyError.
    """
    limit = api_session.wait_for(api, PODS_DEADLINE, POLL)
    while True:
        try:
            await api.get(api_resources.SERVICE_ACCOUNTS, "default", NAMESPACE)
            return
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error):
                raise
        missing = errors.VerifyError(
            "a new namespace gets no service account, so the controller manager is not working",
            hint="see: kubeforge logs -u kube-controller-manager",
        )
        await limit.sleep("waiting for the service account", error=missing)


async def _wait_for_client_output(api: rest.Client, node: str, hint: str) -> str:
    """Wait for the client pod to exit and return its output. `hint` is used if it failed.

    Raises: errors.VerifyError.
    """
    limit = api_session.wait_for(api, PODS_DEADLINE, POLL)
    while True:
        pods = {pod["metadata"]["name"]: pod for pod in (await api.list(api_resources.PODS, NAMESPACE)).items}
        pods = {name: pod for name, pod in pods.items() if not local_volume.is_ours(name)}
        for pod in pods.values():
            _raise_if_pod_rejected(pod)
        phase = (pods["client"].get("status") or {}).get("phase") if "client" in pods else "gone"
        limit.observe_state({name: _pod_progress_fingerprint(pod) for name, pod in pods.items()})
        if phase in ("Succeeded", "Failed"):
            output = await _read_client_log(api, failed=phase == "Failed")
            if phase == "Succeeded":
                _raise_if_log_is_empty(output, node)
                return output
            # A pod that was killed explains a failed check better than the check itself does.
            reasons = [reason for pod in pods.values() if (reason := pod_failure_reason(pod))]
            if "FAILED " not in output or pod_failure_reason(pods.get("server") or {}):
                lines = [*reasons, *output.strip().splitlines()[-3:]] or ["the client pod failed"]
                raise errors.VerifyError("\n".join(lines), hint=f"see: kubeforge logs -u kubelet -m {node}")
            line = next((line for line in output.splitlines() if line.startswith("FAILED ")), output.strip())
            check, _, reason = line.removeprefix("FAILED ").partition(": ")
            raise errors.VerifyError(
                f'the cluster is up, but the check "{_CHECKS.get(check, check)}" failed: {reason}',
                hint=hint,
            )
        if limit.poll_interval > POLL or limit.is_expired:
            # On a slow machine, a pod's status stays the same while its containers are created and started.
            events = (await api.list(api_resources.EVENTS, NAMESPACE)).items
            limit.observe_state(
                {event["metadata"]["name"] for event in events if event.get("type") == "Normal"}
            )
            has_warning = any(
                event.get("type") == "Warning"
                and not local_volume.is_ours((event.get("involvedObject") or {}).get("name", ""))
                for event in events
            )
            is_only_slow = "client" in pods and not has_warning and all(map(_is_active, pods.values()))
            limit.timeout_seconds = SLOW_PODS_DEADLINE if is_only_slow else PODS_DEADLINE
        try:
            await limit.sleep("waiting for the client pod")
        except waiting.TimedOut as error:
            raise errors.VerifyError(
                "\n".join(await _pod_problems(api, pods)), hint=stuck_pod_hint(pods.values(), node)
            ) from error


def _raise_if_log_is_empty(output: str, node: str) -> None:
    """Raise errors.VerifyError unless the log has a result, which the client prints for every check."""
    if not any(line.startswith("OK ") for line in output.splitlines()):
        raise errors.VerifyError(
            f"the cluster is up, but `kubectl logs` does not show what a pod on {node} printed",
            hint="check that the container runtime writes logs to /var/log/pods; Docker needs the log driver "
            f"json-file; see: kubeforge logs -u kubelet -m {node}",
        )


def stuck_pod_hint(pods: Iterable[Object], node: str) -> str:
    """Name the log of the service that the first pod without progress waits for."""
    for pod in pods:
        assigned_node = pod["spec"].get("nodeName")
        if not assigned_node:
            return "see: kubeforge logs -u kube-scheduler"
        if pod["status"].get("phase") == "Pending":
            node = assigned_node
    return f"see: kubeforge logs -u kubelet -m {node}"


async def _read_client_log(api: rest.Client, *, failed: bool) -> str:
    try:
        log = await api.raw("GET", api_resources.PODS.path(NAMESPACE, "client", "log"))
    except api_errors.StatusError:
        if not failed:
            raise
        return ""  # a container that never started has no log
    return log.decode(errors="replace")


def _is_active(pod: Object) -> bool:
    """Return whether the pod's container is being created or is running."""
    containers = (pod.get("status") or {}).get("containerStatuses") or ()
    return any(
        "running" in state or (state.get("waiting") or {}).get("reason") == "ContainerCreating"
        for state in (container.get("state") or {} for container in containers)
    )


def _pod_progress_fingerprint(pod: Object) -> object:
    status = pod.get("status") or {}
    conditions = {
        condition["type"] for condition in status.get("conditions") or () if condition["status"] == "True"
    }
    return status.get("phase"), conditions


def pod_failure_reason(pod: Object) -> str:
    """Return why a pod or its container stopped or does not start, as its status has it; "" if neither."""
    status = pod.get("status") or {}
    causes = [f"{status['reason']}: {status.get('message', '')}"] if status.get("reason") else []
    for container in status.get("containerStatuses") or ():
        state = container.get("state") or {}
        terminated_state = state.get("terminated") or (container.get("lastState") or {}).get("terminated")
        if terminated_state and terminated_state.get("exitCode"):
            cause = f"{terminated_state.get('reason', 'Error')} (exit code {terminated_state['exitCode']})"
            causes.append(f"{cause}: {terminated_state.get('message', '')}")
        elif (state.get("waiting") or {}).get("message"):
            causes.append(f"{state['waiting'].get('reason')}: {state['waiting']['message']}")
    if not causes:
        return ""
    node_name = (pod.get("spec") or {}).get("nodeName") or "no node"
    return f"pod {pod['metadata']['name']} on {node_name}: " + "; ".join(
        cause.strip(": \n") for cause in causes
    )


def _raise_if_pod_rejected(pod: Object) -> None:
    """Raise errors.VerifyError if the kubelet rejected the pod, which then fails without containers."""
    status = pod.get("status") or {}
    if status.get("phase") == "Failed" and not status.get("containerStatuses"):
        node = pod["spec"]["nodeName"]
        raise errors.VerifyError(
            f"{node} rejects pods: {status.get('reason')}: {str(status.get('message')).strip()}",
            hint=f"see: kubectl describe node {node}",
        )


async def _pod_problems(api: rest.Client, pods: dict[str, Object]) -> list[str]:
    """Say for each pod of the check what keeps it from running, with its latest event."""
    events = (await api.list(api_resources.EVENTS, NAMESPACE)).items
    lines = []
    for name, pod in sorted(pods.items()):
        status = pod.get("status") or {}
        if status.get("phase") == "Running" and name != "client" and not pod_failure_reason(pod):
            continue
        node = (pod.get("spec") or {}).get("nodeName") or "no node"
        messages = [
            event.get("message", "")
            for event in events
            if (event.get("involvedObject") or {}).get("name") == name
        ]
        last_message = f": {messages[-1]}" if messages else ""
        lines.append(
            pod_failure_reason(pod)
            or f"pod {name} on {node} is still {status.get('phase', 'Pending')}{last_message}"
        )
    return lines or ["the client pod did not finish in time"]


def _parse_passed_checks(output: str) -> tuple[str, ...]:
    passed_checks = [line.split(" ")[1].rstrip(":") for line in output.splitlines() if line.startswith("OK ")]
    return tuple(_CHECKS[name] for name in passed_checks if name in _CHECKS)


async def _delete_namespace(api: rest.Client, *, wait: bool = True) -> None:
    """Remove the namespace; with `wait`, until it is gone."""
    limit = api_session.wait_for(api, PODS_DEADLINE, POLL)
    try:
        # With the UID, the session can retry the request.
        uid = (await api.get(api_resources.NAMESPACES, NAMESPACE))["metadata"]["uid"]
        await api.delete(api_resources.NAMESPACES, NAMESPACE, uid=uid)
        while wait:
            await api.get(api_resources.NAMESPACES, NAMESPACE)
            stuck = errors.VerifyError(
                f"the namespace {NAMESPACE} of an earlier verification is stuck terminating",
                hint="see: kubeforge logs -u kube-controller-manager",
            )
            await limit.sleep(f"waiting until the namespace {NAMESPACE} is gone", error=stuck)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
