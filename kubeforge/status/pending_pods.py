"""Explains why a pod has no node: a gate, another scheduler, its local volume, or the scheduler. No I/O."""

import datetime
from collections.abc import Iterator

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import nodes, requirements
from kubeforge.objects import node_labeling
from kubeforge.status import cluster_objects, problems
from kubeforge.status.problems import Problem, Severity
from kubeforge.workloads import drain

GRACE_PERIOD = datetime.timedelta(seconds=30)
"""How long a pod may wait for a scheduler or a gate's controller."""


def why_not_tried(pod: Object) -> str:
    """Say what keeps the scheduler from trying the pod, in words that follow the pod's name."""
    spec = pod["spec"]
    if gates := spec.get("schedulingGates"):
        return f"waits for its scheduling gates: {problems.quote(', '.join(gate['name'] for gate in gates))}."
    scheduler = spec.get("schedulerName", "default-scheduler")
    if scheduler != "default-scheduler" and not meta.get_condition(pod, "PodScheduled"):
        return f"waits for the scheduler {problems.quote(scheduler)}, which has not tried it."
    return ""


def local_volumes(objects: cluster_objects.Objects) -> dict[tuple[str, str], str]:
    """Return the node of each bound local volume, by its PVC's namespace and name."""
    return {
        (claim.get("namespace", ""), claim.get("name", "")): name
        for volume in objects.pvs
        if (claim := volume["spec"].get("claimRef")) and (name := nodes.local_node_of(volume))
        if (volume.get("status") or {}).get("phase") == "Bound"
    }


class Placement:
    """The nodes and their local volumes. Each `cause` continues a sentence whose subject is the pod."""

    def __init__(self, objects: cluster_objects.Objects) -> None:
        self._nodes = {meta.name_of(node): node for node in objects.nodes}
        self._hosts = local_volumes(objects)

    def explain(self, pod: Object, now: datetime.datetime) -> Problem | None:
        obstacle = why_not_tried(pod)
        if not obstacle and (stranded := next(self._volume_obstacles(pod), None)):
            return stranded
        condition = meta.get_condition(pod, "PodScheduled") or {}
        if not obstacle and condition.get("status") == "False":
            cause = f"cannot be scheduled: {problems.quote(condition.get('message', ''))}."
            return _problem(cause, _describe(pod))
        if now - meta.parse_time(pod["metadata"]["creationTimestamp"]) < GRACE_PERIOD:
            return None
        if pod["spec"].get("schedulingGates"):
            patch = '{"spec":{"schedulingGates":null}}'
            command = problems.kubectl(pod, "patch", "pod", meta.name_of(pod), "--type=merge", "-p", patch)
            return _problem(obstacle, f"Their controller removes them. To override it, run {command}.")
        if obstacle:
            return _problem(obstacle, "Start that scheduler, or recreate the pod without `schedulerName`.")
        return _problem("has not been tried by the scheduler.", "See `kubeforge logs -u kube-scheduler`.")

    def _volume_obstacles(self, pod: Object) -> Iterator[Problem]:
        """An obstacle is an error if KubeForge has put it there."""
        for claim in requirements.claim_names(pod):
            if not (name := self._hosts.get((meta.namespace_of(pod), claim))):
                continue
            start = f"is Pending: its local volume {claim} is on {name}, which"
            if (node := self._nodes.get(name)) is None:
                yield _problem(
                    f"{start} is not in the cluster.",
                    f"If the volume has a copy, run `kubeforge volumes restore --node {name}`. "
                    "Otherwise delete the PVC and the pod to start with an empty volume.",
                )
                continue
            ours = set(map(nodes.describe_taint, node_labeling.recorded_taints(node)))
            for taint in map(nodes.describe_taint, nodes.untolerated_taints(pod, node)):
                if taint in ours:
                    remedy = f"Set `kubeforge_node_taints: []` for {name} and run `kubeforge up`"
                    cause = f"{start} has the taint {taint}."
                    yield _problem(cause, f"{remedy}, or add a toleration.", Severity.ERROR)
            for obstacle in nodes.obstacles(pod, node):
                if obstacle == "is cordoned" and not drain.is_cordoned_by_user(node):
                    cause = f"{start} KubeForge has cordoned."
                    yield _problem(cause, "Finish that run with `kubeforge up`.", Severity.ERROR)
                yield _problem(f"{start} {obstacle}.", f"See `kubectl describe node {name}`.")
            if (meta.get_condition(pod, "PodScheduled") or {}).get("status") == "False":
                yield _problem(f"{start} cannot take it.", _describe(pod))


def _problem(cause: str, remedy: str, severity: Severity = Severity.WORKLOAD) -> Problem:
    return Problem(severity=severity, topic="pending", cause=cause, remedy=remedy)


def _describe(pod: Object) -> str:
    return f"See {problems.kubectl(pod, 'describe', 'pod', meta.name_of(pod))}."
