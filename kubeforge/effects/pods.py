"""Decides what a change does to one running pod, and what keeps it from returning. No I/O."""

from collections.abc import Collection, Iterable, Mapping
from typing import Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import model, next_pods, nodes, requirements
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
    next_pod: Object = {}
    """The pod that replaces it, under the same name."""
    pinned_node: str = ""
    """The node that its replacement's template names."""
    loses_its_node: bool = False
    """Whether its DaemonSet would no longer create a pod on its node."""
    obstacle: str = ""
    needs_node: bool = False
    """Whether the scheduler's filters have to decide."""
    refusal: str = ""
    """Why it cannot be evicted."""
    refused_until: str = ""
    """What may end the refusal without the administrator's help, if anything."""
    harm: str = ""
    """What is lost although it returns."""
    is_intended: bool = False
    """Whether the administrator has asked for the obstacle: lower limits, or fewer nodes for a DaemonSet."""

    def expect(self, next_pod: Object) -> None:
        """Set `next_pod`. A toleration that expires gives a pod which has to move no lasting place."""
        self.next_pod = next_pod
        if self.action == "move":
            tolerated = next_pod["spec"].get("tolerations") or ()
            lasting = [item for item in tolerated if "tolerationSeconds" not in item]
            self.next_pod = next_pod | {"spec": next_pod["spec"] | {"tolerations": lasting}}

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
    def daemon_set(self) -> Object | None:
        return self.live if self.workload.kind == "DaemonSet" else None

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
        self._changed_nodes = [
            node
            for node in cluster.all("Node")
            if (new := future.get(meta.name_of(node)))
            and (meta.labels_of(new) != meta.labels_of(node) or nodes.new_taints(node, new))
        ]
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
        if node is None:
            return None
        next_pod = next_pods.predict(pod, owner.live, self._cluster)
        found = self._disturbance(pod, owner, node) or self._new_risk(pod, next_pod, owner, node)
        if found is None:
            return None
        action, cause = found
        fate = Fate(pod=pod, action=action, cause=cause, loses_its_node=action == "retire")
        fate.expect(pod if action == "reboot" else next_pod)
        if action == "reboot":
            fate.obstacle = self._lacking_object(fate, owner) or _no_retry(pod, owner)
        elif action == "keep" and (taint := self._new_daemon_taint(pod, owner, node)):
            fate.obstacle = self._lacking_object(fate, owner)
            fate.loses_its_node = not fate.obstacle
            fate.obstacle = fate.obstacle or f"its DaemonSet does not tolerate the taint {taint}"
        elif action not in ("update", "delete", "retire"):
            self._check_replacement(fate, owner)
        return fate

    def _check_replacement(self, fate: Fate, owner: Owner) -> None:
        pod, is_daemon = fate.pod, owner.workload.kind == "DaemonSet"
        if owner.live:
            template = next_pods.template_of(pod, owner.live, self._cluster)
            fate.pinned_node = template["spec"].get("nodeName", "")
        fate.is_intended = fate.action == "keep" and fate.cause == self._lower_limit(pod)
        fate.obstacle = (
            (self._no_controller(pod, owner) if fate.is_replaced else "")
            or self._local_volume_obstacle(fate.next_pod)
            or self._lacking_object(fate, owner)
            or ("its node has no capacity left for it" if fate.action == "expel" and is_daemon else "")
            or self._pinning_obstacle(fate)
        )
        # A pod that is tied to its node gets its own place back, which is enough unless it has changed.
        is_tied = is_daemon or bool(fate.pinned_node)
        fate.needs_node = not (
            fate.obstacle
            or (is_tied and not (fate.is_replaced and next_pods.is_outdated(pod, owner.live)))
            or owner.is_missing
            or fate.next_pod["spec"].get("schedulerName", _DEFAULT_SCHEDULER) != _DEFAULT_SCHEDULER
        )

    def _pinning_obstacle(self, fate: Fate) -> str:
        if not (name := fate.pinned_node):
            return ""
        start = f"its template names the node {name}"
        if name in self._disruption.removed and fate.is_replaced:
            return f"{start}, which is removed"
        if name == fate.pod["spec"]["nodeName"] and fate.action in ("move", "expel"):
            return f"{start}, which would reject it"
        return start if self._transfer_targets(fate.pod) - {name} else ""

    def _disturbance(self, pod: Object, owner: Owner, node: Object) -> tuple[Action, str] | None:
        """Return how and why the change stops a pod."""
        change, name, is_daemon = self._disruption, meta.name_of(node), owner.workload.kind == "DaemonSet"
        for ref in (owner.ref, *owner.parents, Ref("Namespace", "", owner.ref.namespace)):
            if ref in change.deleted:
                return "delete", change.deleted[ref]
        if name in change.removed:
            return None if is_daemon else ("remove", change.removed[name])
        if targets := self._transfer_targets(pod):
            return "transfer", "its volume is restored" if name in targets else "its volume is moved"
        readmits = name in self._readmitting
        if cause := node_labeling.why_displaced(
            pod, node, self._future[name], daemon_set=owner.daemon_set, is_admitted_again=readmits
        ):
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
        return None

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

    def _new_risk(
        self, pod: Object, next_pod: Object, owner: Owner, node: Object
    ) -> tuple[Action, str] | None:
        """Return what a pod that keeps running loses. What it lacks already is not this change's doing."""
        change, name = self._disruption, meta.name_of(node)
        if name in change.removed:
            return None  # A DaemonSet's pod goes with its node.
        if ref := self._deleted_object(owner, pod, next_pod):
            return "keep", change.deleted[ref]
        if self._new_daemon_taint(pod, owner, node):
            return "keep", f"the taints of {name} change"
        may_move = change.changes_nodes and not owner.is_missing and owner.workload.kind != "DaemonSet"
        cause = (self._lost_node(next_pod, node) if may_move else "") or self._lower_limit(pod)
        return ("keep", cause) if cause else None

    def _lost_node(self, next_pod: Object, own_node: Object) -> str:
        """Describe the change of a pod's node, or of the others if its own already would not take it."""
        volumes = list(requirements.bound_volumes(next_pod, self._cluster).values())

        def obstacles(node: Object) -> set[str]:
            return set(nodes.obstacles(next_pod, node, volumes))

        others = (node for node in self._changed_nodes if not obstacles(node)) if obstacles(own_node) else ()
        for node in (own_node, *others):
            future = self._future[meta.name_of(node)]
            if obstacles(future) - obstacles(node):
                return node_labeling.describe_change("labels or taints", next_pod, node, future)
        return ""

    def _new_daemon_taint(self, pod: Object, owner: Owner, node: Object) -> str:
        """Return a new taint that keeps a DaemonSet from creating its pod again."""
        if not owner.daemon_set:
            return ""
        pod = controllers.with_daemon_placement(pod, owner.daemon_set)
        old, new = (nodes.untolerated_taints(pod, item) for item in (node, self._future[meta.name_of(node)]))
        return next((nodes.describe_taint(taint) for taint in new if taint not in old), "")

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

    def _deleted_object(self, owner: Owner, *pods: Object) -> Ref | None:
        if not self._disruption.reconfigured.isdisjoint((owner.ref, *owner.parents)):
            return None
        refs = (requirements.deleted_object(pod, self._cluster, self._disruption.deleted) for pod in pods)
        return next(filter(None, refs), None)

    def _lacking_object(self, fate: Fate, owner: Owner) -> str:
        # The containers of a pod that keeps running may restart, too.
        kept = [fate.pod] if fate.action == "keep" else []
        if ref := self._deleted_object(owner, fate.next_pod, *kept):
            return f"its {ref.kind} {ref.name} is deleted"
        return "" if kept else requirements.missing_object(fate.next_pod, self._cluster)
