"""Builds the pod that a controller would create to replace a running one. No I/O.

The two differ after a template has changed without a rollout, and after a pod has been edited or resized.

Source: `GetPodFromTemplate` and `newVersionedStatefulSetPod` in upstream's controllers.
"""

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import requirements
from kubeforge.effects.snapshot import Snapshot
from kubeforge.workloads import controllers

_SET_BY_ADMISSION = ("priority", "preemptionPolicy", "overhead")
_SET_BY_THE_CLUSTER = ("nodeName", "ephemeralContainers", *_SET_BY_ADMISSION)


def template_of(pod: Object, controller: Object, cluster: Snapshot) -> Object:
    """Return the template of a pod's replacement. Below a StatefulSet's partition, it is the old one."""
    if controllers.is_below_partition(pod, controller):
        name = controller.get("status", {}).get("currentRevision", "")
        if revision := cluster.get("ControllerRevision", meta.namespace_of(pod), name):
            return dict(revision["data"]["spec"]["template"])
    return dict(controller["spec"]["template"])


def is_outdated(pod: Object, controller: Object | None) -> bool:
    """Return whether a pod may differ from the template of its replacement by more than admission added."""
    if controller is None:
        return False
    if pod["metadata"].get("generation", 1) > 1:
        return True
    labels, status = meta.labels_of(pod), controller.get("status", {})
    match controllers.workload_of(pod).kind:
        case "StatefulSet":
            field = "currentRevision" if controllers.is_below_partition(pod, controller) else "updateRevision"
            return bool(labels.get(controllers.REVISION_LABEL) != status.get(field))
        case "DaemonSet":
            newest = meta.annotations_of(controller).get(controllers.TEMPLATE_GENERATION)
            return labels.get(controllers.GENERATION_LABEL) != newest
        case "ReplicaSet" | "ReplicationController":
            # Nothing records an edit of these. A Deployment creates another ReplicaSet instead.
            return controllers.workload_of(controller).kind != "Deployment"
    return False  # The template of a Job cannot change while it has pods.


def as_submitted(pod: Object, controller: Object | None, cluster: Snapshot) -> Object:
    """Return a pod's replacement before admission. For an unknown controller, it is a copy of the pod."""
    if controller is None:
        template = pod
        spec = {key: value for key, value in pod["spec"].items() if key not in _SET_BY_THE_CLUSTER}
    else:
        template = template_of(pod, controller, cluster)
        spec, claims = dict(template["spec"]), _claim_volumes(pod, controller)
        others = (volume for volume in spec.get("volumes") or () if volume["name"] not in claims)
        spec["volumes"] = [*others, *claims.values()]
    metadata = {
        "generateName": pod["metadata"].get("generateName") or f"{meta.name_of(pod)[:50].rstrip('.-')}-",
        "namespace": meta.namespace_of(pod),
        "labels": {**meta.labels_of(pod), **meta.labels_of(template)},
        "annotations": meta.annotations_of(template),
        "ownerReferences": meta.owner_references(pod),
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def predict(pod: Object, controller: Object | None, cluster: Snapshot) -> Object:
    """Return a pod's replacement, under the pod's own name and UID.

    An up-to-date pod stands for itself, because it also has what admission adds, such as sidecars.
    """
    if controller is None or not is_outdated(pod, controller):
        return pod
    submitted = as_submitted(pod, controller, cluster)
    spec = submitted["spec"] | {key: pod["spec"][key] for key in _SET_BY_ADMISSION if key in pod["spec"]}
    for field in ("containers", "initContainers"):
        spec[field] = list(map(_with_default_requests, spec.get(field) or ()))
    # A StatefulSet creates the PVCs that it lacks.
    created = [
        volume
        for name, volume in _claim_volumes(pod, controller).items()
        if cluster.get(requirements.PVC, meta.namespace_of(pod), f"{name}-{meta.name_of(pod)}") is None
    ]
    spec["volumes"] = [volume for volume in spec["volumes"] if volume not in created]
    return meta.with_metadata(pod, labels=submitted["metadata"]["labels"]) | {"spec": spec}


def _claim_volumes(pod: Object, controller: Object) -> dict[str, Object]:
    """Return the volumes that a pod gets from a StatefulSet's `volumeClaimTemplates`, by name."""
    return {
        name: {"name": name, "persistentVolumeClaim": {"claimName": f"{name}-{meta.name_of(pod)}"}}
        for name in map(meta.name_of, controller["spec"].get("volumeClaimTemplates") or ())
    }


def _with_default_requests(container: Object) -> Object:
    """The API server takes missing requests from the limits, in pods but not in templates."""
    resources = container.get("resources") or {}
    requests = (resources.get("limits") or {}) | (resources.get("requests") or {})
    return container | {"resources": resources | {"requests": requests}}
