"""Finds the pods whose replacements would get no node, for ``kubeforge plan``.

``python -m control_plane.scheduler.what_if`` reads a ``Request`` as JSON, and writes the reasons by pod UID.
"""

import sys
from collections.abc import Iterable
from typing import Any, cast

import msgspec

from control_plane.api import v1
from control_plane.api.meta import Object, name_of, namespace_of, uid_of
from control_plane.scheduler import filters, pod_info
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.volumes import Volumes

#: The other filters depend on what drivers and kubelets report, which is unknown for future nodes.
_FILTERS = tuple(
    name
    for name in filters.FILTERS
    if name not in ("DynamicResources", "NodeDeclaredFeatures", "NodeVolumeLimits")
)
#: The reason for a pod or Node that cannot be parsed.
MALFORMED = ""
#: With a Node's name, the key of its reason.
NODE_PREFIX = "Node/"
_PARSE_ERRORS = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError)
_CORDON = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes after a change, and the pods that run before it.

    The pods with the UIDs in ``evicted`` need a node, and keep the one that they get. Those in ``probed`` are
    only tested, one at a time, and stay where they are. Those in ``drained`` leave each node in turn, while
    only that node is cordoned. One of the ``replacements`` is placed instead of the pod with the same UID.
    """

    nodes: list[Any]
    pods: list[Any]
    replacements: list[Any] = []
    claims: list[Object] = []
    volumes: list[Object] = []
    namespaces: dict[str, dict[str, str]] = {}
    evicted: list[str] = []
    probed: list[str] = []
    drained: list[str] = []


def unschedulable_pods(request: Request) -> dict[str, str]:
    """Returns the scheduler's message for each pod that fits nowhere, and names what it had to skip."""
    table, reasons = NodeTable(), {}
    claims = {(name_of(claim), namespace_of(claim)): claim for claim in request.claims}
    volumes = Volumes(
        claim=lambda name, namespace: claims.get((name, namespace)),
        volume={name_of(volume): volume for volume in request.volumes}.get,
    )
    view = filters.View(table, lambda name: request.namespaces.get(name, {}), volumes)
    nodes = []
    for node in request.nodes:
        try:
            table.set_node(node)
            nodes.append(node)
        except _PARSE_ERRORS:
            table.remove_node(name_of(node))
            reasons[NODE_PREFIX + name_of(node)] = MALFORMED
    pods: dict[str, tuple[pod_info.PodInfo, str]] = {}
    for pod in request.pods:
        if info := _parse(pod):
            pods[uid_of(pod)] = (info, pod["spec"]["nodeName"])
            table.add_pod(info, pod["spec"]["nodeName"])
        else:
            reasons[uid_of(pod)] = MALFORMED
    replacements = {uid: info for uid, (info, _) in pods.items()}
    for pod in request.replacements:
        if info := _parse(pod):
            replacements[uid_of(pod)] = info
        else:
            reasons[uid_of(pod)] = MALFORMED
            pods.pop(uid_of(pod), None)

    def place(uid: str, *, stays: bool) -> None:
        info, old_node = pods[uid]
        table.remove_pod(uid)
        try:
            result = filters.run_filters(view, replacements[uid], _FILTERS)
        except _PARSE_ERRORS:
            reasons[uid] = MALFORMED
            table.add_pod(info, old_node)
            return
        old_row, node = table.row_by_node_name.get(old_node), old_node
        if not result.fits.any():
            counts = ", ".join(sorted(f"{count} {reason}" for reason, count in result.reasons.items()))
            reasons[uid] = f"0/{len(table)} nodes are available{': ' if counts else ''}{counts}"
        else:
            reasons.pop(uid, None)
            info = info if stays else replacements[uid]
            if not stays and (old_row is None or not result.fits[old_row]):
                # Like the scheduler, prefer the emptiest node.
                free_cpu = table.allocatable["cpu"] - table.requested_resources["cpu"]
                rows = result.fits.nonzero()[0]
                node = table.node_names[int(rows[free_cpu[rows].argmax()])]
        table.add_pod(info, node)

    def evict(uids: Iterable[str]) -> None:
        evicted = sorted(uids, key=lambda uid: _placement_order(replacements[uid]))
        for uid in evicted:
            place(uid, stays=False)
        # A pod may have affinity to one that was placed after it.
        for uid in [uid for uid in evicted if uid in reasons and replacements[uid].affinity]:
            place(uid, stays=False)

    drained: dict[str, list[str]] = {}
    for uid in pods.keys() & request.drained:
        drained.setdefault(pods[uid][1], []).append(uid)
    for node in nodes:
        if uids := drained.get(name_of(node)):
            taints = [*(node["spec"].get("taints") or ()), _CORDON]
            table.set_node(node | {"spec": node["spec"] | {"unschedulable": True, "taints": taints}})
            evict(uids)
            table.set_node(node)
            for uid in uids:
                table.remove_pod(uid)
                table.add_pod(*pods[uid])
    evict(pods.keys() & request.evicted)
    for uid in sorted(pods.keys() & request.probed):
        place(uid, stays=True)
    return reasons


def _parse(pod: Object) -> pod_info.PodInfo | None:
    spec = {key: value for key, value in pod["spec"].items() if key != "nodeName"}
    # The replacement gets new ephemeral volumes.
    spec["volumes"] = [volume for volume in spec.get("volumes") or () if "ephemeral" not in volume]
    try:
        return pod_info.parse(cast("v1.Pod", pod | {"spec": spec}))
    except _PARSE_ERRORS:
        return None


def _placement_order(info: pod_info.PodInfo) -> tuple[int, int, int, str, str]:
    """Orders pods by priority, and then the largest first, which packs them best."""
    cpu, memory = info.requests.get("cpu", 0), info.requests.get("memory", 0)
    return -info.priority, -cpu, -memory, info.namespace, info.name


if __name__ == "__main__":
    _request = msgspec.json.decode(sys.stdin.buffer.read(), type=Request)
    sys.stdout.buffer.write(msgspec.json.encode(unschedulable_pods(_request)))
