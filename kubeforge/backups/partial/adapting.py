"""Turns a stored object into one that can be created, and compares it with a present one. No I/O.

Source: the registry strategies of k8s.io/kubernetes, for what a creation drops or rejects.
"""

import copy
from collections.abc import Iterator
from typing import Any

from control_plane.api import legacy_tokens, meta
from control_plane.api.meta import Object
from control_plane.lib.gateway import host_ownership
from control_plane.lib.volume_copies import records
from kubeforge.addons import objects
from kubeforge.backups.partial import model, omissions, references
from kubeforge.volumes import rebinding

RELEASE_NAMESPACE = "meta.helm.sh/release-namespace"
_JOB_LABELS = ("controller-uid", "batch.kubernetes.io/controller-uid")
_LABELS = ("kubernetes.io/metadata.name", legacy_tokens.LAST_USED)
_ANNOTATIONS = (
    *("pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"),
    *("volume.kubernetes.io/selected-node", "volume.kubernetes.io/storage-resizer"),
    *("volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"),
    *("kubernetes.io/service-account.uid", "k8s.v1.cni.cncf.io/network-status"),
    *("cni.projectcalico.org/podIP", "cni.projectcalico.org/podIPs", "cni.projectcalico.org/containerID"),
    *(records.LAST_COPY, records.FAILURE, rebinding.RESTORED_FROM),
    *host_ownership.ANNOTATIONS,  # The hosts may have another owner by now.
    # A restored class must not become the default of other namespaces.
    *("storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"),
    "ingressclass.kubernetes.io/is-default-class",
)
_SPEC_FIELDS = {
    model.NAMESPACE: ("finalizers",),
    model.POD: ("nodeName", "priority", "preemptionPolicy", "overhead", "ephemeralContainers"),
    model.PVC: ("volumeName", "dataSource", "dataSourceRef"),
    model.PV: ("claimRef",),
}
_UNCOMPARED_ANNOTATIONS = (
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubectl.kubernetes.io/last-applied-configuration",
)


def _drop(mapping: Object | None, *names: str) -> None:
    for name in names:
        (mapping or {}).pop(name, None)


def clean(stored: Object) -> Object:
    """Return a copy without what the API server and the controllers had added in the old place."""
    key = model.key_of(stored)
    kind, is_custom = model.kind_of(key), model.is_custom(key)
    kept = ("name", "namespace", "labels", "annotations", *(["finalizers"] * is_custom))
    metadata = {name: value for name, value in stored["metadata"].items() if name in kept}
    obj: Object = copy.deepcopy({**stored, "metadata": metadata, "status": None})
    del obj["status"]
    _drop(obj["metadata"].get("labels"), *_LABELS)
    _drop(obj["metadata"].get("annotations"), *_ANNOTATIONS)
    if kind in _SPEC_FIELDS:
        _drop(obj.get("spec"), *_SPEC_FIELDS[kind])
    if kind == model.JOB and not obj["spec"].get("manualSelector"):
        _drop(obj["spec"], "selector")
        _drop(obj["metadata"].get("labels"), *_JOB_LABELS)
        _drop((obj["spec"]["template"].get("metadata") or {}).get("labels"), *_JOB_LABELS)
    elif kind == model.SECRET and obj.get("type") == omissions.SERVICE_ACCOUNT_TOKEN:
        _drop(obj.get("data"), "token", "ca.crt", "namespace")  # The controller issues a new token.
    elif kind == ("scheduling.k8s.io", "PriorityClass"):
        _drop(obj, "globalDefault")
    return obj


def rename(obj: Object, old: str, new: str) -> None:
    """Move an object into another namespace, and drop what only the original can have."""
    kind, metadata = model.kind_of(model.key_of(obj)), obj["metadata"]
    if kind == model.NAMESPACE:
        metadata["name"] = new
    elif metadata.get("namespace"):
        metadata["namespace"] = new
    _drop(metadata.get("labels"), objects.LABEL)
    if meta.annotations_of(obj).get(RELEASE_NAMESPACE) == old:
        metadata["annotations"][RELEASE_NAMESPACE] = new
    if kind == (references.RBAC, "RoleBinding"):
        for subject in obj.get("subjects") or ():
            if subject.get("namespace") == old:
                subject["namespace"] = new
            elif subject.get("name") == f"system:serviceaccounts:{old}":
                subject["name"] = f"system:serviceaccounts:{new}"
    elif kind == model.SERVICE:
        drop_addresses(obj)
        _drop(obj.get("spec"), "externalIPs", "loadBalancerIP")


def drop_addresses(service: Object, field: str = "") -> list[str]:
    """Have the API server choose a Service's cluster IPs and node ports, or the `field` that it has rejected.

    Return what was dropped.
    """
    spec, dropped = service.get("spec") or {}, list[str]()
    if not field or field.startswith(("spec.clusterIP", "spec.ipFamil")):
        if spec.get("clusterIP") not in (None, "", "None"):
            dropped.append(f"cluster IP {spec['clusterIP']}")
            _drop(spec, "clusterIP", "clusterIPs")
        elif field and spec.get("ipFamilies"):
            dropped.append(f"IP families {', '.join(spec['ipFamilies'])}")
            _drop(spec, "ipFamilies", "ipFamilyPolicy", "clusterIPs")
    for index, port in enumerate(spec.get("ports") or ()):
        if field in ("", f"spec.ports[{index}].nodePort") and port.get("nodePort"):
            dropped.append(f"node port {port.pop('nodePort')}")
    if field in ("", "spec.healthCheckNodePort") and spec.get("healthCheckNodePort"):
        dropped.append(f"node port {spec.pop('healthCheckNodePort')}")
    return dropped


def status_to_restore(stored: Object) -> Object | None:
    """Return the status of a finished Job or a custom resource. Controllers compute all others again."""
    key, status = model.key_of(stored), stored.get("status")
    if not status or not isinstance(status, dict):
        return None
    if model.is_custom(key) and key.group != references.GATEWAY_API:
        # Generations start again, and the operator has to look at the object once.
        return {name: value for name, value in status.items() if name != "observedGeneration"}
    if model.kind_of(key) != model.JOB:
        return None
    for final, interim in (("Complete", "SuccessCriteriaMet"), ("Failed", "FailureTarget")):
        reached = (name for name in (final, interim) if meta.is_condition_true(stored, name))
        if condition := meta.get_condition(stored, next(reached, "")):
            time = condition.get("lastTransitionTime") or stored["metadata"].get("creationTimestamp")
            times = {"startTime": time} | ({"completionTime": time} if final == "Complete" else {})
            finished = times | status | {"conditions": [condition | {"type": it} for it in (interim, final)]}
            _drop(finished, "active", "ready", "terminating", "uncountedTerminatedPods")
            return finished
    return None


def differences(wanted: Object, present: Object) -> list[str]:
    """Return the paths of the fields that differ. Values are never shown, because they may be secret."""
    sides = [clean(wanted), clean(present)]
    for side in sides:
        _drop(side, "apiVersion")
        _drop(side["metadata"], "finalizers")
        _drop(side["metadata"].get("annotations"), *_UNCOMPARED_ANNOTATIONS)
        if model.kind_of(model.key_of(wanted)) == model.SERVICE:
            drop_addresses(side)
    return list(_paths(sides[0], sides[1], ""))


def _paths(left: Any, right: Any, path: str) -> Iterator[str]:
    if all(side is None or isinstance(side, dict) for side in (left, right)) and path.count(".") < 3:
        left, right = left or {}, right or {}
        for name in sorted(left.keys() | right.keys()):
            yield from _paths(left.get(name), right.get(name), f"{path}.{name}")
    elif left != right and not all(side in (None, [], {}) for side in (left, right)):
        yield path[1:]


def replacement(wanted: Object, present: Object) -> Object:
    """Return the update that gives a present object the backup's content. It keeps its identity."""
    names = ("uid", "resourceVersion", "finalizers", "ownerReferences")
    obj = copy.deepcopy(wanted)
    _drop(obj["metadata"], *names)
    obj["metadata"] |= {name: present["metadata"][name] for name in names if name in present["metadata"]}
    if added := {name: text for name, text in meta.annotations_of(present).items() if name in _ANNOTATIONS}:
        obj["metadata"]["annotations"] = {**meta.annotations_of(obj), **added}
    if model.kind_of(model.key_of(obj)) == model.SERVICE:
        drop_addresses(obj)  # The API server keeps the present ones.
    return obj | ({"status": present["status"]} if "status" in present else {})
