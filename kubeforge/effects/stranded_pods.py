"""Finds the pods that are Pending because the node of their local volume cannot take them, for `status`."""

from collections.abc import Iterator, Mapping

import msgspec

from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import terminal
from kubeforge.effects import model, nodes, report, requirements
from kubeforge.objects import node_labeling
from kubeforge.workloads import drain


class StrandedPods(msgspec.Struct, frozen=True):
    """`problems` are caused by the inventory's taints or KubeForge's cordon, and `warnings` by others."""

    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


async def find(api: rest.Client) -> StrandedPods:
    """Raises: rest.Unavailable, api_errors.StatusError."""
    unscheduled = (await api.list(resources.PODS, field_selector="spec.nodeName=,status.phase=Pending")).items
    pods = [pod for pod in unscheduled if requirements.claim_names(pod) and not meta.is_deleting(pod)]
    if not pods:
        return StrandedPods()
    hosts = {
        (claim.get("namespace", ""), claim.get("name", "")): name
        for volume in (await api.list(resources.PERSISTENT_VOLUMES)).items
        if (claim := volume["spec"].get("claimRef")) and (name := nodes.local_node_of(volume))
        if volume["status"].get("phase") == "Bound"
    }
    by_name = {meta.name_of(node): node for node in (await api.list(resources.NODES)).items}
    lines: dict[bool, list[str]] = {True: [], False: []}
    for pod in pods:
        try:
            found = next(_explain(pod, hosts, by_name), None)
        except model.MALFORMED:
            found = False, "it is malformed, and was skipped"
        if found:
            is_ours, reason = found
            lines[is_ours].append(terminal.escape_line(f"Pod {meta.key_of(pod)} is Pending: {reason}"))
    return StrandedPods(tuple(report.bounded(lines[True])), tuple(report.bounded(lines[False])))


def _explain(
    pod: Object, hosts: Mapping[tuple[str, str], str], by_name: Mapping[str, Object]
) -> Iterator[tuple[bool, str]]:
    """Yield whether KubeForge keeps the pod from a volume's node, and how."""
    for claim in requirements.claim_names(pod):
        if not (name := hosts.get((meta.namespace_of(pod), claim))):
            continue
        start = f"its local volume {claim} is on {name}, which"
        if (node := by_name.get(name)) is None:
            yield (
                False,
                f"{start} is not in the cluster; delete the PVC and the pod to start with an empty volume",
            )
            continue
        ours = set(map(nodes.describe_taint, node_labeling.recorded_taints(node)))
        for taint in map(nodes.describe_taint, nodes.untolerated_taints(pod, node)):
            if taint in ours:
                remedy = (
                    f"set `kubeforge_node_taints: []` for {name} and run `kubeforge up`, or add a toleration"
                )
                yield True, f"{start} has the taint {taint}; {remedy}"
        for obstacle in nodes.obstacles(pod, node):
            if obstacle == "is cordoned" and not drain.is_cordoned_by_user(node):
                yield True, f"{start} KubeForge has cordoned; finish that run with `kubeforge up`"
            yield False, f"{start} {obstacle}"
        if (meta.get_condition(pod, "PodScheduled") or {}).get("status") == "False":
            yield False, f"{start} cannot take it; see `kubectl describe pod`"
