"""Checks what users rely on at every moment of a rollout, and not only once the cluster has settled.

| object | promise |
| --- | --- |
| Deployment | Its ReplicaSets are scaled within `maxSurge` and `maxUnavailable`. |
| ReplicaSet | It deletes only pods beyond `replicas`. |
| DaemonSet | It updates nodes within `maxSurge` and `maxUnavailable`. |
| StatefulSet | It creates, removes and updates pods in order, within `partition` and `maxUnavailable`. |
| Job | It runs no more than `parallelism` pods. |
| PodDisruptionBudget | An eviction leaves the desired number of healthy pods. |
| Service | A pod that is not ready leaves its Endpoints and EndpointSlices. |

Caches and statuses lag, so a write breaks a promise only if no recent version of the other objects explains
it. A ready pod counts as available, so `minReadySeconds` must have passed within the lag.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator

from control_plane.api import selectors
from control_plane.api.meta import (
    annotations_of,
    controller_of,
    get_condition,
    is_condition_true,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.controller_manager.workload.daemonset_plan import (
    node_should_run_daemon_pod,
    target_node_name,
)
from tests.support.recent_versions import RecentVersions, Versions

KINDS = frozenset(
    (
        *("Namespace", "Node", "Pod", "Deployment", "ReplicaSet", "DaemonSet", "StatefulSet", "Job"),
        *("PodDisruptionBudget", "Service", "Endpoints", "EndpointSlice"),
    )
)
_DESIRED_REPLICAS = "deployment.kubernetes.io/desired-replicas"
_REVISION = "controller-revision-hash"


def _is_active(pod: dict) -> bool:
    return not is_deleting(pod) and pod.get("status", {}).get("phase") not in ("Succeeded", "Failed")


def _is_ready(pod: dict) -> bool:
    return _is_active(pod) and is_condition_true(pod, "Ready")


def _owner_uid(obj: dict) -> str | None:
    return (controller_of(obj) or {}).get("uid")


def _limit(owner: dict, field: str, total: int, rounding: Callable[[float], int]) -> int:
    """Returns ``maxSurge`` or ``maxUnavailable`` in pods."""
    strategy = owner["spec"].get("strategy") or owner["spec"]["updateStrategy"]
    value = (strategy.get("rollingUpdate") or {}).get(field, 0)
    return rounding(int(value[:-1]) * total / 100) if isinstance(value, str) else value


def _ordinal(pod: dict) -> int:
    return int(name_of(pod).rpartition("-")[2])


def _ordinals(stateful_set: dict) -> range:
    start = stateful_set["spec"].get("ordinals", {}).get("start", 0)
    return range(start, start + stateful_set["spec"]["replicas"])


class Promises:
    """Gets every version of every object in the order of their writes, and returns the broken promises."""

    def __init__(self, lag: float) -> None:
        self._versions = RecentVersions(lag)

    def check_change(self, obj: dict, moment: float, *, removed: bool, by_user: bool) -> list[str]:
        """``by_user`` marks a change that no controller has made."""
        if obj["kind"] not in KINDS:
            return []
        old, entry = self._versions.record(obj, moment, removed=removed)
        is_deletion = old is not None and not is_deleting(old) and (removed or is_deleting(obj))
        if obj["kind"] == "Pod" and is_deletion:
            disruption = get_condition(old, "DisruptionTarget") or {}
            if disruption.get("reason") == "EvictionByEvictionAPI":
                return list(self._check_eviction(old, entry))
            by_user = by_user or disruption.get("status") == "True"
        owner = None if by_user else self._live_owner(old or obj)
        if owner is None:
            return []
        problem = None
        if obj["kind"] == "ReplicaSet" and not removed and owner.last["kind"] == "Deployment":
            problem = self._check_scaling(owner, old, entry)
        elif obj["kind"] == "Pod" and old is None:
            problem = self._check_creation(owner, obj)
        elif obj["kind"] == "Pod" and is_deletion:
            was_surely_ready = entry.created_at < entry.horizon and all(
                _is_ready(version) for version in entry.recent if not is_deleting(version)
            )
            entry.deleted_by_controller = True
            problem = self._check_deletion(owner, old, was_surely_ready) if _is_active(old) else None
        return (
            [f"{owner.last['kind']} {namespace_of(obj)}/{name_of(owner.last)} {problem}"] if problem else []
        )

    def _live_owner(self, obj: dict) -> Versions | None:
        """Returns None also if the garbage collector or the namespace controller may delete the object."""
        reference, namespace = controller_of(obj), namespace_of(obj)
        if reference is None:
            return None
        for entry in self._versions.of_kind("Namespace"):
            if name_of(entry.last) == namespace and entry.now(is_deleting):
                return None
        for entry in self._versions.of_kind(reference["kind"], namespace):
            if uid_of(entry.last) == reference["uid"] and entry.exists and not is_deleting(entry.last):
                return entry
        return None

    def _dependents(self, owner: dict, kind: str = "Pod") -> list[Versions]:
        """Returns the objects that the owner controls, or did recently."""
        entries = self._versions.of_kind(kind, namespace_of(owner))
        return [entry for entry in entries if uid_of(owner) in map(_owner_uid, entry.recent)]

    # --- Deployments

    def _check_scaling(self, deployment: Versions, old: dict | None, scaled: Versions) -> str | None:
        new, specs = scaled.last, [version["spec"] for version in deployment.recent]
        is_rolling = all(
            spec["strategy"]["type"] == "RollingUpdate" and not spec.get("paused") for spec in specs
        )
        old_size, size = old["spec"]["replicas"] if old else 0, new["spec"]["replicas"]
        # When a Deployment is scaled, its ReplicaSets change one by one and in proportion.
        if not is_rolling or (
            old_size
            and annotations_of(old).get(_DESIRED_REPLICAS) != annotations_of(new).get(_DESIRED_REPLICAS)
        ):
            return None
        sets = self._dependents(deployment.last, "ReplicaSet")
        if size > old_size:
            total = sum(entry.last["spec"]["replicas"] for entry in sets if entry.exists)
            allowed = max(
                version["spec"]["replicas"]
                + _limit(version, "maxSurge", version["spec"]["replicas"], math.ceil)
                for version in deployment.recent
            )
            return f"breaks maxSurge: {total} replicas instead of {allowed}" if total > allowed else None
        if size >= min(old_size, sum(pod.surely(_is_ready) for pod in self._dependents(new))):
            return None
        available = sum(
            min(
                entry.last["spec"]["replicas"],
                sum(pod.maybe(_is_ready) for pod in self._dependents(entry.last)),
            )
            for entry in sets
        )
        required = min(map(self._minimum_available, deployment.recent))
        return (
            f"breaks maxUnavailable: {available} pods stay instead of {required}"
            if available < required
            else None
        )

    @staticmethod
    def _minimum_available(deployment: dict) -> int:
        replicas = deployment["spec"]["replicas"]
        unavailable = _limit(deployment, "maxUnavailable", replicas, math.floor)
        return replicas - (unavailable or int(not _limit(deployment, "maxSurge", replicas, math.ceil)))

    # --- the owners of pods

    def _check_creation(self, owner: Versions, pod: dict) -> str | None:
        pods = self._dependents(owner.last)
        match owner.last["kind"]:
            case "Job":
                active = sum(
                    entry.now(lambda other: _is_active(other) and _owner_uid(other)) for entry in pods
                )
                allowed = max(
                    0 if job["spec"].get("suspend") else job["spec"]["parallelism"] for job in owner.recent
                )
                return f"breaks parallelism: {active} pods instead of {allowed}" if active > allowed else None
            case "StatefulSet" if owner.last["spec"]["podManagementPolicy"] == "OrderedReady":
                ready = {_ordinal(entry.last) for entry in pods if entry.maybe(_is_ready)}
                if not any(
                    ready.issuperset(range(_ordinals(version).start, _ordinal(pod)))
                    for version in owner.recent
                ):
                    return f"breaks its order: {name_of(pod)} is created before its predecessors are ready"
            case "DaemonSet":
                return self._check_daemon_surge(owner, pod, pods)
        return None

    def _check_deletion(self, owner: Versions, pod: dict, was_surely_ready: bool) -> str | None:
        pods = self._dependents(owner.last)
        match owner.last["kind"]:
            case "ReplicaSet":
                left = sum(entry.maybe(_is_active) for entry in pods)
                if left < min(version["spec"]["replicas"] for version in owner.recent):
                    return f"breaks replicas: it deletes {name_of(pod)} and keeps only {left}"
            case "StatefulSet":
                problems = [
                    _stateful_deletion_problem(version, pod, pods, was_surely_ready)
                    for version in owner.recent
                ]
                return problems[-1] if all(problems) else None
            case "DaemonSet" if was_surely_ready:
                return self._check_daemon_availability(owner, pod, pods)
        return None

    def _daemon_nodes(self, daemon_set: Versions) -> tuple[set[str], int]:
        """Returns the nodes that surely need a pod, and the most that may need one."""
        names, most = set(), 0
        for node in self._versions.of_kind("Node"):
            verdicts = [
                node_should_run_daemon_pod(owner, version)[0]
                for owner in daemon_set.recent
                for version in node.recent
            ]
            most += any(verdicts)
            if node.surely(bool) and all(verdicts):
                names.add(name_of(node.last))
        return names, most

    def _check_daemon_surge(self, daemon_set: Versions, pod: dict, pods: list[Versions]) -> str | None:
        serving, starting = defaultdict(bool), defaultdict(bool)
        for entry in pods:
            node = target_node_name(entry.last)
            serving[node] |= entry.surely(lambda other: _is_ready(other) and _owner_uid(other))
            is_like_new_pod = labels_of(entry.last).get(_REVISION) == labels_of(pod)[_REVISION]
            starting[node] |= is_like_new_pod and entry.now(_is_active) and not entry.maybe(_is_ready)
        if not serving[target_node_name(pod)]:
            return None
        surging = sum(serving[node] and starting[node] for node in serving)
        _, most = self._daemon_nodes(daemon_set)
        allowed = max(_limit(version, "maxSurge", most, math.ceil) for version in daemon_set.recent)
        return f"breaks maxSurge: {surging} nodes instead of {allowed}" if surging > allowed else None

    def _check_daemon_availability(self, daemon_set: Versions, pod: dict, pods: list[Versions]) -> str | None:
        nodes, most = self._daemon_nodes(daemon_set)
        node = target_node_name(pod)
        has_duplicate = any(
            target_node_name(entry.last) == node and entry.maybe(_is_active) for entry in pods
        )
        may_not_surge = any(not _limit(version, "maxSurge", 1, math.ceil) for version in daemon_set.recent)
        unavailable = nodes - {target_node_name(entry.last) for entry in pods if entry.maybe(_is_ready)}
        if node not in unavailable or (has_duplicate and may_not_surge):
            return None
        allowed = max(_limit(version, "maxUnavailable", most, math.ceil) for version in daemon_set.recent)
        return (
            f"breaks maxUnavailable: {len(unavailable)} nodes instead of {allowed}"
            if len(unavailable) > allowed
            else None
        )

    # --- evictions and endpoints

    def _check_eviction(self, pod: dict, evicted: Versions) -> Iterator[str]:
        evicted.deleted_by_controller = True  # The PDB's status has recorded the eviction.
        namespace = namespace_of(pod)
        for pdb in self._versions.of_kind("PodDisruptionBudget", namespace):
            selector = selectors.from_pdb_selector(pdb.last["spec"].get("selector"))
            if not pdb.exists or not _is_ready(pod) or not selector.matches(labels_of(pod)):
                continue
            healthy = sum(
                entry.maybe(
                    lambda other, selector=selector: _is_ready(other) and selector.matches(labels_of(other))
                )
                for entry in self._versions.of_kind("Pod", namespace)
            )
            desired = min(version["status"].get("desiredHealthy", 0) for version in pdb.recent)
            if healthy < desired:
                name = f"PodDisruptionBudget {namespace}/{name_of(pdb.last)}"
                yield f"{name} is broken: {healthy} pods stay instead of {desired}"

    def check_endpoints(self, moment: float) -> list[str]:
        """Reports the ready endpoints whose pods have been unready or gone for longer than the lag."""
        self._versions.moment = moment
        problems = []
        for namespace in self._versions.namespaces_with("Service"):
            services = {
                name_of(entry.last)
                for entry in self._versions.of_kind("Service", namespace)
                if entry.surely(_selects_ready_pods)
            }
            ready = {
                uid_of(pod.last)
                for pod in self._versions.of_kind("Pod", namespace)
                if any(map(_is_ready, pod.recent))
            }
            for kind in ("Endpoints", "EndpointSlice"):
                for entry in self._versions.of_kind(kind, namespace):
                    service, targets = _ready_targets(entry.last)
                    problems += [
                        f"Service {namespace}/{service} keeps the unready pod {target['name']} in its {kind}"
                        for target in targets
                        if entry.exists and service in services and target.get("uid") not in ready
                    ]
        return problems


def _selects_ready_pods(service: dict) -> bool:
    spec = service["spec"]
    is_managed = spec.get("selector") and spec["type"] != "ExternalName" and not is_deleting(service)
    return is_managed and not spec.get("publishNotReadyAddresses")


def _ready_targets(obj: dict) -> tuple[str, list[dict]]:
    """Returns the Service of Endpoints or of an EndpointSlice, and the references to its ready pods."""
    if obj["kind"] == "Endpoints":
        service = name_of(obj)
        entries = [address for subset in obj.get("subsets") or () for address in subset.get("addresses", ())]
    else:
        is_managed = (
            labels_of(obj).get("endpointslice.kubernetes.io/managed-by") == "endpointslice-controller.k8s.io"
        )
        service = labels_of(obj).get("kubernetes.io/service-name", "") if is_managed else ""
        entries = [entry for entry in obj.get("endpoints") or () if entry["conditions"].get("ready")]
    return service, [entry["targetRef"] for entry in entries if "targetRef" in entry]


def _stateful_deletion_problem(
    owner: dict, pod: dict, pods: list[Versions], was_surely_ready: bool
) -> str | None:
    ordinals, ordinal, strategy = _ordinals(owner), _ordinal(pod), owner["spec"]["updateStrategy"]
    higher = [entry for entry in pods if _ordinal(entry.last) > ordinal and entry.surely(_owner_uid)]
    if ordinal not in ordinals:
        is_ordered = owner["spec"]["podManagementPolicy"] == "OrderedReady"
        if is_ordered and any(_ordinal(entry.last) not in ordinals for entry in higher):
            return f"breaks its order: {name_of(pod)} is deleted before its successors are gone"
        return None
    if strategy["type"] == "OnDelete" or ordinal < ordinals.start + (strategy.get("rollingUpdate") or {}).get(
        "partition", 0
    ):
        return f"breaks its update strategy: it deletes {name_of(pod)}"
    if not was_surely_ready:
        return None
    for entry in higher:
        is_outdated = labels_of(entry.last).get(_REVISION) == labels_of(pod).get(_REVISION)
        if is_outdated and _ordinal(entry.last) in ordinals and entry.now(_is_active):
            return f"breaks its order: {name_of(pod)} is updated before {name_of(entry.last)}"
    unavailable = set(ordinals) - {_ordinal(entry.last) for entry in pods if entry.maybe(_is_ready)}
    allowed = max(1, _limit(owner, "maxUnavailable", len(ordinals), math.floor))
    return (
        f"breaks maxUnavailable: {len(unavailable)} pods instead of {allowed}"
        if len(unavailable) > allowed
        else None
    )
