"""StatefulSet decisions: pod identities, PVCs to create, update order and status.

Source: k8s.io/kubernetes/pkg/controller/statefulset (stateful_set_utils.go, stateful_set_control.go).
"""

import re
from collections.abc import Iterable, Mapping
from datetime import datetime

from control_plane.api import v1
from control_plane.api.meta import (
    GroupVersionKind,
    is_deleting,
    labels_of,
    metadata,
    name_of,
    namespace_of,
    new_controller_reference,
)
from control_plane.controller_manager.counts import parse_count
from control_plane.controller_manager.empty_fields import omit_empty
from control_plane.controller_manager.pods import is_pod_available, is_pod_ready, phase_of
from control_plane.controller_manager.workload.controller_revisions import HASH_LABEL, apply_revision
from control_plane.controller_manager.workload.deployment_rolling_update import scale_int_or_percent

KIND = GroupVersionKind("apps", "v1", "StatefulSet")
POD_NAME_LABEL = "statefulset.kubernetes.io/pod-name"
POD_INDEX_LABEL = "apps.kubernetes.io/pod-index"
_NAME = re.compile(r"(.*)-([0-9]+)$")


def ordinal_of(owner: v1.StatefulSet, name: str) -> int:
    """Returns the ordinal in a pod's name, or -1 if the name does not belong to this StatefulSet."""
    match = _NAME.match(name)
    return parse_count(match[2], -1) if match is not None and match[1] == name_of(owner) else -1


def desired_ordinals(owner: v1.StatefulSet) -> range:
    """Returns the desired ordinals."""
    start = int((owner["spec"].get("ordinals") or {}).get("start") or 0)
    desired_replicas = owner["spec"].get("replicas")
    return range(start, start + (1 if desired_replicas is None else int(desired_replicas)))


def is_ordered_ready(owner: v1.StatefulSet) -> bool:
    """Returns whether pods are managed one at a time (OrderedReady)."""
    return bool(owner["spec"].get("podManagementPolicy", "OrderedReady") != "Parallel")


def min_ready_seconds(owner: v1.StatefulSet) -> int:
    return int(owner["spec"].get("minReadySeconds") or 0)


def update_strategy_type(owner: v1.StatefulSet) -> str:
    return str((owner["spec"].get("updateStrategy") or {}).get("type") or "RollingUpdate")


def partition_of(owner: v1.StatefulSet) -> int:
    return int(((owner["spec"].get("updateStrategy") or {}).get("rollingUpdate") or {}).get("partition") or 0)


def max_unavailable(owner: v1.StatefulSet) -> int:
    rolling_update = (owner["spec"].get("updateStrategy") or {}).get("rollingUpdate") or {}
    value = rolling_update.get("maxUnavailable")
    return 1 if value is None else max(1, scale_int_or_percent(value, len(desired_ordinals(owner)), up=False))


def is_running_and_ready(pod: v1.Pod) -> bool:
    return phase_of(pod) == "Running" and is_pod_ready(pod)


def is_healthy(pod: v1.Pod, wait: int, now: datetime) -> bool:
    return is_running_and_ready(pod) and is_pod_available(pod, wait, now) and not is_deleting(pod)


def pvc_name(template: v1.PersistentVolumeClaim, pod_name: str) -> str:
    return f"{name_of(template)}-{pod_name}"


def pvcs_for_pod(owner: v1.StatefulSet, pod_name: str) -> list[v1.PersistentVolumeClaim]:
    """The PersistentVolumeClaims of one pod."""
    labels = (owner["spec"].get("selector") or {}).get("matchLabels") or {}
    pvcs: list[v1.PersistentVolumeClaim] = []
    for template in owner["spec"].get("volumeClaimTemplates") or ():
        meta = metadata(template)
        claim: v1.PersistentVolumeClaim = {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {
                "name": pvc_name(template, pod_name),
                "namespace": namespace_of(owner),
                "labels": {**(meta.get("labels") or {}), **labels},
            },
            "spec": template.get("spec") or {},
        }
        if meta.get("annotations"):
            claim["metadata"]["annotations"] = dict(meta["annotations"])
        if meta.get("finalizers"):
            claim["metadata"]["finalizers"] = list(meta["finalizers"])
        if meta.get("ownerReferences"):
            claim["metadata"]["ownerReferences"] = list(meta["ownerReferences"])
        pvcs.append(claim)
    return pvcs


def with_pod_identity(owner: v1.StatefulSet, pod: v1.Pod, name: str) -> v1.Pod:
    """The pod with the name, labels and volumes that make it this member of the set."""
    labels = {
        **labels_of(pod),
        POD_NAME_LABEL: name,
        POD_INDEX_LABEL: str(ordinal_of(owner, name)),
    }
    spec = (pod.get("spec") or {}).copy()
    pvc_volumes: dict[str, v1.Volume] = {
        name_of(template): {
            "name": name_of(template),
            "persistentVolumeClaim": {"claimName": pvc_name(template, name)},
        }
        for template in owner["spec"].get("volumeClaimTemplates") or ()
    }
    if not _has_pvc_volumes(owner, pod, name):
        other_volumes = [
            volume for volume in spec.get("volumes") or () if volume.get("name") not in pvc_volumes
        ]
        spec["volumes"] = [*pvc_volumes.values(), *other_volumes]
    return {**pod, "metadata": {**metadata(pod), "name": name, "labels": labels}, "spec": spec}


def identity_matches(owner: v1.StatefulSet, pod: v1.Pod) -> bool:
    """Returns whether the pod has the name label and PVC volumes for its ordinal.

    Source: identityMatches, storageMatches.
    """
    name = name_of(pod)
    return labels_of(pod).get(POD_NAME_LABEL) == name and _has_pvc_volumes(owner, pod, name)


def _has_pvc_volumes(owner: v1.StatefulSet, pod: v1.Pod, name: str) -> bool:
    existing_claims = {
        volume["name"]: (volume.get("persistentVolumeClaim") or {}).get("claimName")
        for volume in (pod.get("spec") or {}).get("volumes") or ()
    }
    return all(
        existing_claims.get(name_of(template)) == pvc_name(template, name)
        for template in owner["spec"].get("volumeClaimTemplates") or ()
    )


def new_pod(owner: v1.StatefulSet, revision: v1.ControllerRevision, ordinal: int) -> v1.Pod:
    """Builds the pod for an ordinal from a revision."""
    at_revision = apply_revision(owner, revision)
    template = at_revision["spec"]["template"]
    meta: v1.ObjectMeta = template.get("metadata") or {}
    name = f"{name_of(owner)}-{ordinal}"
    spec: v1.PodSpec = {**(template.get("spec") or {}), "hostname": name}
    spec.pop("subdomain", None)
    if owner["spec"].get("serviceName"):
        spec["subdomain"] = owner["spec"]["serviceName"]
    result: v1.Pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "generateName": f"{name_of(owner)}-",
            "namespace": namespace_of(owner),
            "labels": {**(meta.get("labels") or {}), HASH_LABEL: name_of(revision)},
            "ownerReferences": [new_controller_reference(owner, KIND)],
        },
        "spec": spec,
    }
    if meta.get("annotations"):
        result["metadata"]["annotations"] = meta["annotations"]
    if meta.get("finalizers"):
        result["metadata"]["finalizers"] = meta["finalizers"]
    pvc_names = {name_of(template) for template in owner["spec"].get("volumeClaimTemplates") or ()}
    if pvc_names:  # A claim template replaces the template's volume of the same name.
        spec["volumes"] = [volume for volume in spec.get("volumes") or () if volume["name"] not in pvc_names]
    return with_pod_identity(owner, result, name)


def revision_for_ordinal(
    owner: v1.StatefulSet,
    current: v1.ControllerRevision,
    update: v1.ControllerRevision,
    ordinal: int,
    current_replicas: int,
) -> v1.ControllerRevision:
    """Returns the revision from which to create a missing replica.

    Source: newVersionedStatefulSetPod.
    """
    if update_strategy_type(owner) != "RollingUpdate":
        return update
    start = desired_ordinals(owner).start
    rolling_update = (owner["spec"].get("updateStrategy") or {}).get("rollingUpdate")
    limit = current_replicas if rolling_update is None else partition_of(owner)
    return current if ordinal < start + limit else update


def revision_name(pod: v1.Pod) -> str:
    return str(labels_of(pod).get(HASH_LABEL) or "")


def split_replicas_and_condemned(
    owner: v1.StatefulSet, pods: Iterable[v1.Pod]
) -> tuple[dict[int, v1.Pod], list[v1.Pod]]:
    """Returns the desired replicas by ordinal, and the condemned pods in descending order."""
    ordinals = desired_ordinals(owner)
    members: dict[int, v1.Pod] = {}
    condemned_pods: list[v1.Pod] = []
    for pod in pods:
        ordinal = ordinal_of(owner, name_of(pod))
        if ordinal in ordinals:
            members[ordinal] = pod
        elif ordinal >= 0:
            condemned_pods.append(pod)
    condemned_pods.sort(key=lambda pod: -ordinal_of(owner, name_of(pod)))
    return members, condemned_pods


def pods_to_delete_for_update(
    owner: v1.StatefulSet, members: Mapping[int, v1.Pod], update_name: str, now: datetime
) -> list[v1.Pod]:
    """Returns the pods to delete next in a rolling update, highest ordinal first.

    ``maxUnavailable`` limits their number. With Parallel management, unavailable pods are replaced first,
    regardless of that limit.

    Source: updateStatefulSetAfterInvariantEstablished.
    """
    if update_strategy_type(owner) != "RollingUpdate":
        return []
    min_ready, ordinals = min_ready_seconds(owner), desired_ordinals(owner)
    healthy_ordinals = {ordinal for ordinal, pod in members.items() if is_healthy(pod, min_ready, now)}
    allowed_count = max(0, max_unavailable(owner) - len(ordinals) + len(healthy_ordinals))
    old = [
        ordinal
        for ordinal in reversed(ordinals[partition_of(owner) :])
        if ordinal in members
        and revision_name(members[ordinal]) != update_name
        and not is_deleting(members[ordinal])
    ]
    unhealthy_ordinals = (
        [] if is_ordered_ready(owner) else [ordinal for ordinal in old if ordinal not in healthy_ordinals]
    )
    victims = (
        unhealthy_ordinals + [ordinal for ordinal in old if ordinal not in unhealthy_ordinals][:allowed_count]
    )
    return [members[ordinal] for ordinal in victims]


def stateful_set_status(
    owner: v1.StatefulSet, pods: Iterable[v1.Pod], current_name: str, update_name: str, now: datetime
) -> v1.StatefulSetStatus:
    """Computes the status, and makes the update revision current once the rollout is complete.

    Source: updateStatus, completeUpdate.
    """
    min_ready = min_ready_seconds(owner)
    pod_list = list(pods)
    active_pods = [pod for pod in pod_list if not is_deleting(pod)]
    ready_count = sum(is_running_and_ready(pod) for pod in pod_list)
    status: v1.StatefulSetStatus = {
        "observedGeneration": metadata(owner).get("generation", 0),
        "replicas": len(pod_list),
        "readyReplicas": ready_count,
        "availableReplicas": sum(
            is_running_and_ready(pod) and is_pod_available(pod, min_ready, now) for pod in pod_list
        ),
        "currentReplicas": sum(revision_name(pod) == current_name for pod in active_pods),
        "updatedReplicas": sum(revision_name(pod) == update_name for pod in active_pods),
        "currentRevision": current_name,
        "updateRevision": update_name,
        "collisionCount": int((owner.get("status") or {}).get("collisionCount") or 0),
    }
    if status["updatedReplicas"] == status["replicas"] == ready_count == len(desired_ordinals(owner)):
        status["currentReplicas"] = status["updatedReplicas"]
        status["currentRevision"] = update_name
    omit_empty(status, "readyReplicas", "currentReplicas", "updatedReplicas")
    conditions = (owner.get("status") or {}).get("conditions")
    if conditions:
        status["conditions"] = conditions
    return status
