"""What a workload's controller does when one of its pods is evicted. No I/O.

The eviction loop and the prediction of effects both decide by these rules.
"""

import collections
import itertools
from collections.abc import Callable, Iterable, Sequence

import msgspec

from control_plane.api import meta, resources, selectors, tolerations
from control_plane.api.meta import Object

type Selector = Callable[[Object], bool]
type Label = tuple[str, str]
CONTROLLERS = {
    ("apps/v1", "Deployment"): resources.DEPLOYMENTS,
    ("apps/v1", "ReplicaSet"): resources.REPLICA_SETS,
    ("apps/v1", "StatefulSet"): resources.STATEFUL_SETS,
    ("apps/v1", "DaemonSet"): resources.DAEMON_SETS,
    ("batch/v1", "Job"): resources.JOBS,
    ("v1", "ReplicationController"): resources.REPLICATION_CONTROLLERS,
}
REVISION_LABEL = "controller-revision-hash"
GENERATION_LABEL = "pod-template-generation"
TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"
"""The annotation of a DaemonSet whose value its new pods get as `GENERATION_LABEL`."""
_MIRROR_POD_ANNOTATION = "kubernetes.io/config.mirror"
_PROBE_NAMESPACES = ("kubeforge-verify", "kubeforge-check-")
"""Where a killed run leaves its own test pods."""
_JOB_ENDINGS = ("Complete", "Failed", "FailureTarget", "SuccessCriteriaMet")
_EXIT_CODE_OF_SIGTERM = 143
_MOST_NAMES = 10


class Workload(msgspec.Struct, frozen=True, order=True):
    """The controller of some pods, or a pod that has none."""

    kind: str
    name: str
    namespace: str
    uid: str
    api_version: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.name} in {self.namespace}"

    @property
    def resource(self) -> resources.GroupVersionResource | None:
        """None for a pod, and for a kind of controller that we do not know."""
        return CONTROLLERS.get((self.api_version, self.kind))


def workload_of(pod: Object) -> Workload:
    namespace = meta.namespace_of(pod)
    if owner := meta.controller_of(pod):
        return Workload(owner["kind"], owner["name"], namespace, owner["uid"], owner["apiVersion"])
    return Workload("Pod", meta.name_of(pod), namespace, meta.uid_of(pod))


def deployment_of(workload: Workload, controller: Object | None) -> Workload:
    """Return the Deployment of a ReplicaSet, or else the workload itself.

    During a rollout, several ReplicaSets share a Deployment's replicas.
    """
    if controller and workload.resource is resources.REPLICA_SETS:
        parent = workload_of(controller)
        return parent if parent.resource is resources.DEPLOYMENTS else workload
    return workload


def is_ready(pod: Object) -> bool:
    return meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod)


def is_finished(pod: Object) -> bool:
    return pod.get("status", {}).get("phase") in ("Succeeded", "Failed")


def is_running(pod: Object) -> bool:
    """Return whether a pod is on a node and has not finished."""
    return bool(pod["spec"].get("nodeName")) and not is_finished(pod)


def is_unschedulable(pod: Object) -> bool:
    is_rejected = (meta.get_condition(pod, "PodScheduled") or {}).get("status") == "False"
    return is_rejected and not meta.is_deleting(pod)


def is_static(pod: Object) -> bool:
    return _MIRROR_POD_ANNOTATION in meta.annotations_of(pod)


def is_daemon(pod: Object) -> bool:
    return workload_of(pod).kind == "DaemonSet"


def is_probe(pod: Object) -> bool:
    return meta.namespace_of(pod).startswith(_PROBE_NAMESPACES)


def selector_of_pdb(pdb: Object) -> selectors.LabelSelector:
    return selectors.from_pdb_selector((pdb.get("spec") or {}).get("selector"))


class PdbIndex:
    """Finds the PodDisruptionBudgets of a pod, without trying each one of its namespace."""

    def __init__(self, pdbs: Iterable[Object]) -> None:
        selected = [(pdb, selector_of_pdb(pdb)) for pdb in pdbs]
        labels = [_required_labels(selector) for _, selector in selected]
        counts = collections.Counter(itertools.chain(*labels))
        self._by_label: dict[tuple[str, Label | None], list[tuple[Object, selectors.LabelSelector]]] = {}
        for (pdb, selector), required in zip(selected, labels, strict=True):
            rarest = min(required, key=counts.__getitem__, default=None)
            self._by_label.setdefault((meta.namespace_of(pdb), rarest), []).append((pdb, selector))

    def covering(self, pod: Object) -> list[Object]:
        namespace, labels = meta.namespace_of(pod), meta.labels_of(pod)
        return [
            pdb
            for label in (None, *labels.items())
            for pdb, selector in self._by_label.get((namespace, label), ())
            if selector.matches(labels)
        ]


def _required_labels(selector: selectors.LabelSelector) -> list[Label]:
    return [
        (term.key, term.values[0])
        for term in selector.requirements
        if term.operator in ("=", "In") and len(term.values) == 1
    ]


def common_labels(controller: Object) -> dict[str, str]:
    """Return labels that each pod of a controller has, unless it is a ReplicationController."""
    selector = controller["spec"].get("selector") or {}
    labels = selector.get("matchLabels")
    return labels if isinstance(labels, dict) else {}


def is_below_partition(pod: Object, controller: Object) -> bool:
    """Return whether a StatefulSet recreates a pod from its current revision, and not from its template.

    Source: `newVersionedStatefulSetPod` in upstream's StatefulSet controller.
    """
    strategy = controller["spec"].get("updateStrategy")
    if not strategy or is_daemon(pod) or (index := _index_of(pod, controller)) is None:
        return False
    if (rolling := strategy.get("rollingUpdate")) is not None:
        return bool(index < rolling.get("partition", 0))
    updated_from = (controller.get("status") or {}).get("currentReplicas", 0)
    return bool(strategy.get("type") == "RollingUpdate" and index < updated_from)


def _index_of(pod: Object, stateful_set: Object) -> int | None:
    """Return a pod's position among the replicas, which is its ordinal unless those have another start."""
    suffix = meta.name_of(pod).rpartition("-")[2]
    return int(suffix) - _first_ordinal(stateful_set) if suffix.isdecimal() else None


def _first_ordinal(stateful_set: Object) -> int:
    return int((stateful_set["spec"].get("ordinals") or {}).get("start", 0))


def with_daemon_placement(pod: Object, daemon_set: Object | None) -> Object:
    """Return a pod with the selector, affinity and tolerations by which its DaemonSet chooses nodes.

    The pod's own affinity only names its node. Source: `NodeShouldRunDaemonPod` in upstream's controller.
    """
    if not daemon_set or not (template := daemon_set["spec"].get("template")):
        return pod
    spec, own = template["spec"], pod["spec"].get("tolerations") or ()
    defaults = [item for item in own if item.get("key", "").startswith("node.kubernetes.io/")]
    placement = {
        "nodeSelector": spec.get("nodeSelector") or {},
        "affinity": spec.get("affinity") or {},
        "tolerations": [*(spec.get("tolerations") or ()), *defaults],
    }
    return pod | {"spec": pod["spec"] | placement}


def list_names(names: Iterable[object]) -> str:
    """Return the first few names, and how many others there are."""
    texts = sorted(map(str, names))
    rest_count = len(texts) - _MOST_NAMES
    return ", ".join(texts[:_MOST_NAMES]) + (f" and {rest_count} more" if rest_count > 0 else "")


class Replicas(msgspec.Struct, frozen=True):
    """A workload with its unfinished pods. `controller` is None if it is gone, or of an unknown kind."""

    workload: Workload
    controller: Object | None
    pods: Sequence[Object]

    @property
    def desired(self) -> int | None:
        """How many pods should be running, or None for a kind of controller that we do not know."""
        if self.workload.api_version and not self.workload.resource:
            return None
        if self.controller is None or meta.is_deleting(self.controller):
            return 0
        spec, status = self.controller["spec"], self.controller.get("status") or {}
        if self.workload.kind == "DaemonSet":
            return int(status.get("desiredNumberScheduled", 0))
        if self.workload.kind != "Job":
            return int(spec.get("replicas", 1))
        # Source: `manageJob` in upstream's Job controller.
        if spec.get("suspend") or any(meta.is_condition_true(self.controller, end) for end in _JOB_ENDINGS):
            return 0
        parallelism, succeeded = int(spec.get("parallelism", 1)), int(status.get("succeeded", 0))
        if spec.get("completions") is None:
            return int(status.get("active", 0)) if succeeded else parallelism
        return max(0, min(parallelism, int(spec["completions"]) - succeeded))

    @property
    def ready_count(self) -> int:
        return sum(map(is_ready, self.pods))

    @property
    def is_ordered(self) -> bool:
        """Whether the controller creates a pod only while all pods with a lower ordinal are ready."""
        spec = self.controller["spec"] if self.controller and self.workload.kind == "StatefulSet" else None
        return spec is not None and spec.get("podManagementPolicy") != "Parallel"

    def is_last(self, is_available: Selector) -> bool:
        """Return whether the workload wants several pods, but has at most one that is available."""
        desired = self.desired
        wanted = sum(not meta.is_deleting(pod) for pod in self.pods) if desired is None else desired
        return wanted > 1 and sum(map(is_available, self.pods)) <= 1

    def why_not_recreated(
        self, pod: Object, *, node: Object | None = None, is_awaited: Selector = is_ready, earlier: int = 0
    ) -> str:
        """Return why the controller would not replace an evicted pod with a working one, or "".

        `is_awaited` selects the pods that are ready or will be. `node` is that of a DaemonSet's pod, and
        `earlier` counts the workload's pods that will have been evicted before this one.
        """
        if self.controller is None or not self.desired:
            return ""
        if self.workload.kind == "Job":
            return _job_obstacle(self.controller, pod, earlier)
        if self.workload.kind == "StatefulSet":
            return self._stateful_set_obstacle(self.controller, pod, is_awaited)
        if self.workload.kind != "DaemonSet":
            return ""
        tolerated = with_daemon_placement(pod, self.controller)["spec"].get("tolerations") or ()
        for taint in (node["spec"].get("taints") or ()) if node else ():
            if taint["effect"] == "NoSchedule" and not tolerations.tolerations_tolerate_taint(
                tolerated, taint
            ):
                return f"its DaemonSet does not tolerate the node's taint {taint['key']}"
        newest = meta.annotations_of(self.controller).get(TEMPLATE_GENERATION)
        return self._failing_revision(pod, GENERATION_LABEL, newest, is_awaited)

    def _stateful_set_obstacle(self, controller: Object, pod: Object, is_awaited: Selector) -> str:
        """Source: `processReplica` in upstream's StatefulSet controller."""
        start, index = _first_ordinal(controller), _index_of(pod, controller)
        if index is None or not 0 <= index < (self.desired or 0):
            return "its StatefulSet is being scaled down, and would not recreate it"
        awaited = {meta.name_of(other): other for other in self.pods if is_awaited(other)}
        for ordinal in range(start, start + index) if self.is_ordered else ():
            if (name := f"{self.workload.name}-{ordinal}") not in awaited:
                return f"its StatefulSet would not recreate it while {name} is not ready"
            if is_unschedulable(awaited[name]):
                break  # The missing pods follow this one.
        if is_below_partition(pod, controller):
            return ""
        newest = (controller.get("status") or {}).get("updateRevision")
        return self._failing_revision(pod, REVISION_LABEL, newest, is_awaited)

    def _failing_revision(self, pod: Object, label: str, newest: str | None, is_awaited: Selector) -> str:
        """A rollout that is stuck spares the old pods, but their replacements get the new template."""
        updated = [other for other in self.pods if newest and meta.labels_of(other).get(label) == newest]
        if not updated or meta.labels_of(pod).get(label) == newest or any(map(is_awaited, updated)):
            return ""
        return (
            f"its replacement would get the new template, with which {meta.name_of(updated[0])} is not ready"
        )


def _job_obstacle(job: Object, pod: Object, earlier: int) -> str:
    """A Job counts an evicted pod as failed, unless its policy says otherwise."""
    spec, status = job["spec"], job.get("status") or {}
    if spec.get("completions") is None and status.get("succeeded"):
        return "its Job creates no more pods, because one has succeeded"
    rules = (spec.get("podFailurePolicy") or {}).get("rules") or ()
    action = next((rule["action"] for rule in rules if _matches_eviction(rule)), "Count")
    if action != "Count":
        return "" if action == "Ignore" else "the Job would fail, because of its podFailurePolicy"
    failures = meta.annotations_of(pod).get("batch.kubernetes.io/job-index-failure-count", "0")
    if (limit := spec.get("backoffLimitPerIndex")) is not None and failures == str(limit):
        return "its index would fail, because the Job's backoffLimitPerIndex allows no retry"
    if status.get("failed", 0) + earlier >= spec.get("backoffLimit", 6):
        return "the Job would fail, because its backoffLimit allows no retry"
    return ""


def _matches_eviction(rule: Object) -> bool:
    if codes := rule.get("onExitCodes"):
        return bool((_EXIT_CODE_OF_SIGTERM in codes["values"]) == (codes["operator"] == "In"))
    conditions = rule.get("onPodConditions") or ()
    return any(
        (item["type"], item.get("status", "True")) == ("DisruptionTarget", "True") for item in conditions
    )
