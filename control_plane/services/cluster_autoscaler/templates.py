"""Builds template Nodes for the machines that a scale-up would add.

Source: k8s.io/autoscaler/cluster-autoscaler/simulator (node templates from nodes of the group).
"""

import collections
import statistics
from collections.abc import Iterable, Sequence
from typing import cast

from control_plane.api import quantity, v1
from control_plane.api.meta import Object, is_condition_true, labels_of, name_of, namespace_of, uid_of
from control_plane.controller_manager.workload import daemonset_plan
from control_plane.scheduler.pod_info import PodInfo, parse
from control_plane.services.cluster_autoscaler.messages import Machine, Pool

_TYPE = "node.kubernetes.io/instance-type"
_SHARED = ("kubernetes.io/arch", "kubernetes.io/os")
UNKNOWN_SIZE_REASON = (
    "the node group has never had a node, so its node size is unknown; start it with one node"
)


def find_node_template(pool: Pool, nodes: Sequence[v1.Node]) -> tuple[Object, v1.Node] | None:
    """Returns a new machine's allocatable resources and a similar Node, or None if they are unknown."""
    ready_nodes = [node for node in nodes if is_condition_true(node, "Ready")]
    pool_nodes = [node for node in ready_nodes if name_of(node) in pool.nodes]
    instance_type = pool.coming[0].labels.get(_TYPE) if pool.coming else None
    similar_nodes = pool_nodes or [
        node for node in ready_nodes if instance_type and labels_of(node).get(_TYPE) == instance_type
    ]
    if similar_nodes:
        return median_allocatable(similar_nodes), _typical_node(similar_nodes)
    if pool.allocatable and ready_nodes:
        return median_allocatable(ready_nodes) | pool.allocatable, _typical_node(ready_nodes)
    return None


def median_allocatable(nodes: Sequence[v1.Node]) -> Object:
    """Returns the median of each resource, because each kubelet reports its own and may be wrong."""
    amounts = collections.defaultdict[str, list[str]](list)
    for node in nodes:
        for resource, amount in (node["status"].get("allocatable") or {}).items():
            amounts[resource].append(amount)
    # Nodes that lack a resource count as having the least of it.
    rank = (len(nodes) - 1) // 2
    return {
        resource: sorted(values, key=quantity.parse, reverse=True)[rank]
        for resource, values in amounts.items()
        if len(values) > rank
    }


def _typical_node(nodes: Sequence[v1.Node]) -> v1.Node:
    """Returns the first Node that has the most common platform and features."""
    traits = [
        (*map(labels_of(node).get, _SHARED), *(node["status"].get("declaredFeatures") or ()))
        for node in nodes
    ]
    return nodes[traits.index(statistics.mode(traits))]


def build_template_node(machine: Machine, allocatable: Object, like: v1.Node) -> v1.Node:
    """Builds a template Node for the simulation."""
    common_labels = {key: value for key, value in labels_of(like).items() if key in _SHARED}
    labels = {**common_labels, "kubernetes.io/hostname": machine.name, **machine.labels}
    features = (like.get("status") or {}).get("declaredFeatures") or []
    return {
        "metadata": {"name": machine.name, "labels": labels},
        "spec": {"taints": [cast("v1.Taint", dict(taint)) for taint in machine.taints]},
        "status": {"allocatable": allocatable, "declaredFeatures": features},
    }


def daemon_set_pods(daemon_sets: Iterable[v1.DaemonSet], node: v1.Node) -> list[PodInfo]:
    """Returns the DaemonSet pods that would run on the node."""
    pods = []
    for daemon_set in daemon_sets:
        if not daemonset_plan.node_should_run_daemon_pod(daemon_set, node)[0]:
            continue
        template = daemonset_plan.pod_template(daemon_set, "", name_of(node))
        identity: v1.ObjectMeta = {
            "name": f"{name_of(daemon_set)}-{name_of(node)}",
            "namespace": namespace_of(daemon_set),
            "uid": f"{uid_of(daemon_set)}/{name_of(node)}",
        }
        pods.append(parse({"spec": template["spec"], "metadata": {**template["metadata"], **identity}}))
    return pods
