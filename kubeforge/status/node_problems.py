"""Finds the nodes that are down or under pressure, with the pods and volumes that are affected. No I/O."""

from collections.abc import Iterator, Mapping, Sequence

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import requirements
from kubeforge.health import verify
from kubeforge.status import cluster_objects, machine_status, pending_pods, problems
from kubeforge.status.problems import Problem, Severity
from kubeforge.volumes import listing
from kubeforge.workloads import drain


def find(
    objects: cluster_objects.Objects,
    machines: Mapping[str, machine_status.MachineStatus],
    volumes: Sequence[listing.Volume],
) -> Iterator[Problem]:
    """`machines` and `volumes` are empty for a cluster without an inventory."""
    pods_by_node: dict[str, list[Object]] = {}
    users: dict[str, list[str]] = {}
    for pod in objects.pods:
        if (pod.get("status") or {}).get("phase") not in ("Succeeded", "Failed"):
            pods_by_node.setdefault(pod["spec"].get("nodeName", ""), []).append(pod)
            for claim in requirements.claim_names(pod):
                users.setdefault(f"{meta.namespace_of(pod)}/{claim}", []).append(meta.name_of(pod))
    claims_by_node: dict[str, list[str]] = {}
    for (namespace, claim), name in sorted(pending_pods.local_volumes(objects).items()):
        claims_by_node.setdefault(name, []).append(f"{namespace}/{claim}")
    by_pvc = {volume.pvc: volume for volume in volumes if volume.phase == "Bound"}
    for node in objects.nodes:
        info = verify.node_info(node)
        name, machine = info.name, machines.get(info.name)
        if not info.ready:
            # A machine that responds still has its volumes, and a restore would lose their newer writes.
            is_silent = (meta.get_condition(node, "Ready") or {}).get("status") == "Unknown"
            if (machine.problem if machine else is_silent) and (claims := claims_by_node.get(name)):
                yield _unavailable_volumes(name, claims, by_pvc, users)
            yield _not_ready(info, machine, pods_by_node.get(name, ()))
        elif info.pressure:
            yield Problem(
                cause=f"{name} has {' and '.join(info.pressure)}, so its kubelet evicts pods.",
                affects=(f"node {name}",),
                remedy=f"See `kubectl describe node {name}`.",
            )
        if node.get("spec", {}).get("unschedulable"):
            remedy = f"If its maintenance is over, run `kubectl uncordon {name}`."
            if not drain.is_cordoned_by_user(node):
                remedy = "KubeForge is changing it. If that run has stopped, repeat its command."
            yield Problem(
                severity=Severity.NOTICE,
                cause=f"{name} is cordoned.",
                affects=(f"node {name}",),
                remedy=remedy,
            )


def _not_ready(
    node: verify.NodeInfo, machine: machine_status.MachineStatus | None, pods: Sequence[Object]
) -> Problem:
    # Other pods are replaced on other nodes, or belong to this one.
    stateful_first = sorted(pods, key=lambda pod: (not _is_stateful(pod), str(meta.key_of(pod))))
    remedy = f"See `kubectl describe node {node.name}`."
    if machine and machine.problem:
        remedy = f"Start the machine. If it is lost, run `kubeforge remove {node.name} --force`."
    elif machine:
        remedy = f"See `kubeforge logs -m {node.name} -u kubelet`."
    return Problem(
        cause=f"{node.name} is not Ready: {problems.quote(node.reason)}.",
        affects=tuple(f"pod {meta.key_of(pod)}" for pod in stateful_first) or (f"node {node.name}",),
        remedy=remedy,
    )


def _is_stateful(pod: Object) -> bool:
    return bool(requirements.claim_names(pod)) or problems.owner_of(pod).startswith("StatefulSet ")


def _unavailable_volumes(
    node: str, claims: Sequence[str], by_pvc: Mapping[str, listing.Volume], users: Mapping[str, list[str]]
) -> Problem:
    lines = []
    for claim in sorted(claims, key=lambda claim: claim not in users):
        details = [f"stuck: pod {', '.join(users[claim][:3])}"] if claim in users else []
        if volume := by_pvc.get(claim):
            absence = "no copy was found" if volume.problem else "no copy"
            details.append(f"last copy: {volume.last_copy}" if volume.last_copy else absence)
        lines.append(f"PVC {claim}" + f" ({'; '.join(details)})" * bool(details))
    known = [by_pvc[claim] for claim in claims if claim in by_pvc]
    remedy = (
        "Start the machine. If it is lost, power it off, and restore the last copies on other nodes with "
        f"`kubeforge volumes restore --node {node}`."
    )
    if known and not any(volume.last_copy or volume.problem for volume in known):
        remedy = "Start the machine, or recover its disk: these volumes have no copy to restore."
    return Problem(
        cause=f"{node} is down, and pods cannot run elsewhere without the local volumes on its disk.",
        affects=tuple(lines),
        remedy=remedy,
    )
