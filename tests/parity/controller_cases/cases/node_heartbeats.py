"""Nodes that stop reporting. Only final states are compared, because any node can miss a heartbeat."""

import asyncio
import contextlib
import copy
from datetime import UTC, datetime

from control_plane.api.meta import format_time
from tests.parity.controller_cases.case import field
from tests.parity.controller_cases.suite import Suite

SUITE = Suite(
    "nodelifecycle,taint-eviction-controller",
    flags={
        "node-monitor-grace-period": "2s",
        "node-startup-grace-period": "2s",
        "node-monitor-period": "200ms",
    },
)
_UNREACHABLE = "node.kubernetes.io/unreachable"


async def _report(case, name, ready="True"):
    condition = {"type": "Ready", "status": ready, "lastHeartbeatTime": format_time(datetime.now(UTC))}
    await case.set_status("Node", name, conditions=[condition])


@contextlib.asynccontextmanager
async def _heartbeats(case, name, ready="True"):
    async def report():
        while True:
            await asyncio.sleep(0.5)
            await _report(case, name, ready)

    # A short block could cancel the task before its first report.
    await _report(case, name, ready)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(report())
        yield
        task.cancel()


@contextlib.asynccontextmanager
async def _node_in_healthy_cluster(case):
    """Nothing is evicted unless some node is ready."""
    name = case.scoped("node")
    for node in (name, case.scoped("healthy")):
        await case.create("Node", node, {"labels": {"topology.kubernetes.io/zone": case.namespace}})
    async with _heartbeats(case, case.scoped("healthy")):
        yield name


async def _wait_for_taints(case, name, key):
    async def has_taints():
        taints = await case.get("Node", name, "spec.taints") or ()
        effects = ("NoExecute", "NoSchedule") if key else ()
        return sorted((taint["key"], taint["effect"]) for taint in taints) == [
            (key, item) for item in effects
        ]

    await case.wait_until(has_taints, f"the taints {key}")


@SUITE.case
async def node_that_never_reports_becomes_unknown(case):
    async with _node_in_healthy_cluster(case) as name:
        await _wait_for_taints(case, name, _UNREACHABLE)
    case.note("conditions", await case.get("Node", name, "status.conditions"))


@SUITE.case
async def pod_of_a_silent_node_becomes_unready_and_is_evicted(case):
    async with _node_in_healthy_cluster(case) as name:
        async with _heartbeats(case, name):
            await _wait_for_taints(case, name, None)
            tolerations = [
                {"key": _UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}
            ]
            status = {"conditions": [{"type": "Ready", "status": "True"}]}
            await case.create_pod("pod", None, status, nodeName=name, tolerations=tolerations)
        pod = await case.wait_for("Pod", "pod", "metadata.deletionTimestamp")
    case.note("pod", sorted([item["type"], item["status"]] for item in field(pod, "status.conditions")))
    case.note("node", await case.get("Node", name, "status.conditions"))


@SUITE.case(slow=True)
async def nothing_is_evicted_while_no_node_is_ready(case):
    """The nodes of the other cases fall silent too, when those have ended."""
    async with _node_in_healthy_cluster(case) as name:
        await _wait_for_taints(case, name, _UNREACHABLE)
    await case.wait_for("Node", name, "spec.taints.1", None)
    case.note("taints", await case.get("Node", name, "spec.taints"))
    async with _heartbeats(case, case.scoped("healthy")):
        await _wait_for_taints(case, name, _UNREACHABLE)


@SUITE.case
async def taints_follow_a_node_that_comes_back(case):
    async with _node_in_healthy_cluster(case) as name:
        await _wait_for_taints(case, name, _UNREACHABLE)
        for ready, key in (("False", "node.kubernetes.io/not-ready"), ("True", None)):
            async with _heartbeats(case, name, ready):
                await _wait_for_taints(case, name, key)
            case.note(ready, key)


@SUITE.case
async def unready_node_that_falls_silent_becomes_unreachable(case):
    async with _node_in_healthy_cluster(case) as name:
        async with _heartbeats(case, name, "False"):
            await _wait_for_taints(case, name, "node.kubernetes.io/not-ready")
        await _wait_for_taints(case, name, _UNREACHABLE)
    case.note("ready", await case.get("Node", name, "status.conditions.0"))


@SUITE.case
async def node_whose_lease_is_no_longer_renewed_becomes_unreachable(case):
    leases = copy.copy(case)
    leases.namespace = "kube-node-lease"
    async with _node_in_healthy_cluster(case) as name:
        async with _heartbeats(case, name):
            await _wait_for_taints(case, name, None)
            await leases.create("Lease", name, spec={"renewTime": "2020-01-01T00:00:00.000000Z"})
        await leases.patch("Lease", name, spec={"renewTime": "2020-01-01T00:00:10.000000Z"})
        await _wait_for_taints(case, name, _UNREACHABLE)
    case.note("ready", await case.get("Node", name, "status.conditions.0"))


@SUITE.table(
    {
        "mostly-unready-zone": {},
        "excluded": {"node.kubernetes.io/exclude-disruption": ""},
        "new-zone": {"topology.kubernetes.io/region": "new"},
    }
)
async def several_silent_nodes_of_a_zone_are_tainted(case, labels):
    """The secondary eviction rate applies to zones of any size here."""
    names = [case.scoped(suffix) for suffix in "abc"]
    async with _node_in_healthy_cluster(case):
        for name in names:
            await case.create("Node", name, {"labels": {"topology.kubernetes.io/zone": case.namespace}})
        for name in names:
            await case.wait_for("Node", name, "status.conditions")
            await case.patch("Node", name, metadata={"labels": labels})
        for name in names:
            await _wait_for_taints(case, name, _UNREACHABLE)
    case.note("reasons", [await case.get("Node", name, "status.conditions.0.reason") for name in names])


@SUITE.case
async def beta_labels_follow_the_stable_ones(case):
    labels = {"kubernetes.io/os": "linux", "beta.kubernetes.io/os": "other", "kubernetes.io/arch": "arm64"}
    await case.create("Node", case.namespace, {"labels": labels})

    async def changed_labels():
        current = await case.get("Node", case.namespace, "metadata.labels")
        return current != labels and current

    case.note("labels", await case.wait_until(changed_labels, "the labels"))
