"""Decides what a change does to one running pod, and what keeps it from returning. No I/O."""

from collections.abc import Collection, Iterable, Mapping
from typing import Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import model, nodes, requirements
from kubeforge.effects.model import Ref
from kubeforge.effects.snapshot import Snapshot
from kubeforge.objects import node_labeling
from kubeforge.workloads import controllers, drain

type Action = Literal[
    "remove", "drain", "move", "retire", "migrate", "transfer", "expel", "reboot", "update", "delete", "keep"
]
"""The first six are evictions: from a node that is removed, one that is drained and comes back, one that
the pod or its DaemonSet no longer fits, for a migration, and for a move or a restore of its volume. With
`expel`, the kubelet stops the pod. With `keep`, it keeps running, but the change takes away something that
its replacement may need."""
_SAFE_TO_EVICT = "cluster-autoscaler.kubernetes.io/safe-to-evict"
_DEFAULT_SCHEDULER = "default-scheduler"


class Fate(msgspec.Struct, kw_only=True):
    """What happens to a pod, and why. `obstacle` keeps it from returning."""

    pod: Object
    action: Action
    cause: str
    obstacle: str = ""
    needs_node: bool = False
    """Whether the scheduler's filters have to decide."""
    refusal: str = ""
    """Why it cannot be evicted."""
    may_pass: bool = False
    """Whether the refusal ends if the pods that are starting get ready."""
    harm: str = ""
    """What is lost although it returns."""
    is_over_limit: bool = False
    """Whether it keeps running beyond its kubelet's lower limits, which the administrator has asked for."""

    @property
    def is_evicted(self) -> bool:
        return self.action in ("remove", "drain", "move", "retire", "migrate", "transfer")

    @property
    def is_replaced(self) -> bool:
        return self.action in ("remove", "drain", "move", "migrate", "transfer", "expel")


class Owner(msgspec.Struct, frozen=True):
    """A pod's controller. `ref` is the name that users know, and `live` is None for an unknown kind."""

    workload: controllers.Workload
    ref: Ref
    live: Object | None
    is_missing: bool
    parents: tuple[Ref, ...] = ()
    """The objects that control it, such as a Deployment, a CronJob or a custom resource."""

    @classmethod
    def find(cls, workload: controllers.Workload, cluster: Snapshot) -> Owner:
        ref = Ref(workload.kind, workload.namespace, workload.name)
        if workload.resource is None:
            return cls(workload, ref, None, is_missing=not workload.api_version)
        live = cluster.get(workload.kind, workload.namespace, workload.name)
        if live is None or meta.uid_of(live) != workload.uid:
            return cls(workload, ref, None, is_missing=True)
        parents = _controller_refs(live)
        if parents and parents[0].kind == "Deployment":
            ref = parents[0]
            parents += _controller_refs(cluster.get(ref.kind, ref.namespace, ref.name) or {})
        return cls(workload, ref, live, is_missing=False, parents=parents)

    @property
    def wanted_pods(self) -> int | None:
        return controllers.Replicas(self.workload, self.live, ()).desired if self.live else None

    @property
    def root(self) -> controllers.Workload:
        return controllers.deployment_of(self.workload, self.live)


def _no_retry(pod: Object, owner: Owner) -> str:
    """A reboot fails the pods of a Job too."""
    is_job = owner.workload.kind == "Job"
    return controllers.Replicas(owner.workload, owner.live, ()).why_not_recreated(pod) if is_job else ""


def _controller_refs(obj: Object) -> tuple[Ref, ...]:
    parent = meta.controller_of(obj)
    return (Ref(parent["kind"], meta.namespace_of(obj), parent["name"]),) if parent else ()


class Forecast:
    """Compares pods with a change. `future` has the Nodes as they will be.

    The kubelets of the `readmitting` nodes stop the running pods that no longer fit.
    """

    def __init__(
        self,
        cluster: Snapshot,
        running: Iterable[Object],
        future: Mapping[str, Object],
        disruption: model.Disruption,
        readmitting: Collection[str] = (),
    ) -> None:
        self._readmitting = readmitting
        self._cluster, self._future, self._disruption = cluster, future, disruption
        by_node: dict[str, list[Object]] = {name: [] for name in future}
        for pod in running:
            by_node.get(pod["spec"]["nodeName"], []).append(pod)
        self._lacking_resources = {
            uid: resource
            for name, pods in by_node.items()
            if name not in disruption.removed and (node := cluster.get("Node", "", name))
            for uid, resource in nodes.rejected_pods(pods, node, future[name])
        }

    def fate_of(self, pod: Object, owner: Owner) -> Fate | None:
        """Return None if the change does not concern the pod."""
        node = self._cluster.get("Node", "", pod["spec"]["nodeName"])
        if node is None or (found := self._action(pod, owner, node)) is None:
            return None
        if found[0] == "move":
            # A toleration that expires gives the replacement no lasting place.
            lasting = [
                item for item in pod["spec"].get("tolerations") or () if "tolerationSeconds" not in item
            ]
            pod = pod | {"spec": pod["spec"] | {"tolerations": lasting}}
        fate = Fate(pod=pod, action=found[0], cause=found[1])
        if fate.action == "reboot":
            fate.obstacle = self._lacking_object(fate, owner) or _no_retry(pod, owner)
        elif fate.action not in ("update", "delete", "retire"):
            fate.is_over_limit = fate.action == "keep" and fate.cause == self._lower_limit(pod)
            fate.obstacle = (
                (self._no_controller(pod, owner) if fate.is_replaced else "")
                or self._local_volume_obstacle(pod)
                or self._lacking_object(fate, owner)
            )
            if fate.action == "expel" and owner.workload.kind == "DaemonSet":
                fate.obstacle = fate.obstacle or "its node has no capacity left for it"
            pinned_node = owner.live["spec"]["template"]["spec"].get("nodeName") if owner.live else None
            if pinned_node and fate.action in ("remove", "move", "expel"):
                state = "is removed" if fate.action == "remove" else "would reject it"
                fate.obstacle = fate.obstacle or f"its template names the node {pinned_node}, which {state}"
            if pinned_node and self._transfer_targets(pod) - {pinned_node}:
                fate.obstacle = fate.obstacle or f"its template names the node {pinned_node}"
            fate.needs_node = not (
                fate.obstacle
                or pinned_node
                or owner.is_missing
                or owner.workload.kind == "DaemonSet"
                or pod["spec"].get("schedulerName", _DEFAULT_SCHEDULER) != _DEFAULT_SCHEDULER
            )
        return fate

    def _action(self, pod: Object, owner: Owner, node: Object) -> tuple[Action, str] | None:
        change, name, is_daemon = self._disruption, meta.name_of(node), owner.workload.kind == "DaemonSet"
        for ref in (owner.ref, *owner.parents, Ref("Namespace", "", owner.ref.namespace)):
            if ref in change.deleted:
                return "delete", change.deleted[ref]
        if name in change.removed:
            return None if is_daemon else ("remove", change.removed[name])
        if targets := self._transfer_targets(pod):
            return "transfer", "its volume is restored" if name in targets else "its volume is moved"
        readmits = name in self._readmitting
        if cause := node_labeling.why_displaced(pod, node, self._future[name], is_admitted_again=readmits):
            return "retire" if is_daemon else "move", cause
        if readmits and (cause := self._lower_limit(pod)):
            return "expel", cause
        for replacement in change.replacements:
            if replacement.selects(pod, node) and not (change.resumes and owner.is_missing):
                return "migrate", replacement.cause
        # A node that its administrator has cordoned is not drained.
        if name in change.drained and not is_daemon and not drain.is_cordoned_by_user(node):
            return "drain", change.drained[name]
        if owner.ref in change.updated:
            return "update", change.updated[owner.ref]
        if name in change.rebooted:
            return "reboot", change.rebooted[name]
        loss = self._new_dependency_loss(pod, owner, node)
        return loss or (("keep", cause) if (cause := self._lower_limit(pod)) else None)

    def _transfer_targets(self, pod: Object) -> set[str]:
        transferred = self._disruption.transferred
        volumes = requirements.bound_volumes(pod, self._cluster).values() if transferred else ()
        return {nodes.local_node_of(volume) for volume in volumes if meta.name_of(volume) in transferred}

    def _lower_limit(self, pod: Object) -> str:
        resource = self._lacking_resources.get(meta.uid_of(pod))
        return (
            f"the kubelet settings of {pod['spec']['nodeName']} lower its allocatable {resource}"
            if resource
            else ""
        )

    def _new_dependency_loss(self, pod: Object, owner: Owner, node: Object) -> tuple[Action, str] | None:
        """What a pod lacks already is not this change's doing."""
        change, name = self._disruption, meta.name_of(node)
        if ref := self._deleted_object(pod, owner):
            return "keep", change.deleted[ref]
        if change.changes_nodes and not owner.is_missing and owner.workload.kind != "DaemonSet":
            volumes = list(requirements.bound_volumes(pod, self._cluster).values())
            if set(nodes.obstacles(pod, self._future[name], volumes)) - set(
                nodes.obstacles(pod, node, volumes)
            ):
                return "keep", node_labeling.describe_change("labels or taints", node, self._future[name])
        return None

    def _no_controller(self, pod: Object, owner: Owner) -> str:
        if owner.is_missing and meta.annotations_of(pod).get(_SAFE_TO_EVICT) != "true":
            return "no controller would recreate it"
        return ""

    def _local_volume_obstacle(self, pod: Object) -> str:
        for claim, volume in requirements.bound_volumes(pod, self._cluster).items():
            name = nodes.local_node_of(volume)
            if name in self._disruption.removed and name not in self._disruption.returning:
                return f"its local volume {claim} is on {name}, which is removed"
            if name in self._future and (obstacle := next(nodes.obstacles(pod, self._future[name]), "")):
                return f"its local volume {claim} is on {name}, which then {obstacle}"
        return ""

    def _deleted_object(self, pod: Object, owner: Owner) -> Ref | None:
        if not self._disruption.reconfigured.isdisjoint((owner.ref, *owner.parents)):
            return None
        return requirements.deleted_object(pod, self._cluster, self._disruption.deleted)

    def _lacking_object(self, fate: Fate, owner: Owner) -> str:
        if ref := self._deleted_object(fate.pod, owner):
            return f"its {ref.kind} {ref.name} is deleted"
        return "" if fate.action == "keep" else requirements.missing_object(fate.pod, self._cluster)
