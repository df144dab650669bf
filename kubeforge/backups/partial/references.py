"""Finds the PVCs and the cluster-wide objects that an object needs. No I/O."""

from collections.abc import Iterator

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.addons.objects import Key
from kubeforge.backups.partial import model
from kubeforge.backups.partial.model import key_for

RBAC = "rbac.authorization.k8s.io"
GATEWAY_API = "gateway.networking.k8s.io"
CLUSTER_ROLE_BINDING: model.Kind = (RBAC, "ClusterRoleBinding")


def pod_spec(obj: Object) -> Object:
    """Return the spec of a pod or of a built-in workload's pods, or else an empty one."""
    key, spec = model.key_of(obj), obj.get("spec") or {}
    if model.is_custom(key):
        return {}
    if model.kind_of(key) == model.POD:
        return spec
    spec = (spec.get("jobTemplate") or {}).get("spec") or spec
    return (spec.get("template") or {}).get("spec") or {}


def claims(obj: Object) -> Iterator[str]:
    """Yield the names of the PVCs that a pod or a workload uses."""
    for volume in pod_spec(obj).get("volumes") or ():
        if source := volume.get("persistentVolumeClaim"):
            yield source["claimName"]
    if model.kind_of(model.key_of(obj)) == ("apps", "StatefulSet"):
        spec = obj["spec"]
        first = (spec.get("ordinals") or {}).get("start") or 0
        for template in spec.get("volumeClaimTemplates") or ():
            for ordinal in range(first, first + min(spec.get("replicas") or 0, 10_000)):
                yield f"{meta.name_of(template)}-{meta.name_of(obj)}-{ordinal}"


def cluster_objects(obj: Object) -> set[Key]:
    """Return the classes and the ClusterRole that an object names."""
    kind, spec, pod = model.kind_of(model.key_of(obj)), obj.get("spec") or {}, pod_spec(obj)
    named: list[tuple[model.Kind, str | None]] = [
        (("scheduling.k8s.io", "PriorityClass"), pod.get("priorityClassName")),
        (("node.k8s.io", "RuntimeClass"), pod.get("runtimeClassName")),
    ]
    if kind in (model.PVC, ("apps", "StatefulSet")):
        for claim in [obj] if kind == model.PVC else spec.get("volumeClaimTemplates") or ():
            named += [
                (model.STORAGE_CLASS, claim["spec"].get("storageClassName")),
                (("storage.k8s.io", "VolumeAttributesClass"), claim["spec"].get("volumeAttributesClassName")),
            ]
    elif kind == ("networking.k8s.io", "Ingress"):
        named.append((("networking.k8s.io", "IngressClass"), spec.get("ingressClassName")))
    elif kind == (GATEWAY_API, "Gateway"):
        named.append(((GATEWAY_API, "GatewayClass"), spec.get("gatewayClassName")))
    elif kind[0] == RBAC and (obj.get("roleRef") or {}).get("kind") == "ClusterRole":
        named.append(((RBAC, "ClusterRole"), obj["roleRef"]["name"]))
    return {key_for(named_kind, name) for named_kind, name in named if name}


def service_accounts(binding: Object, namespace: str) -> set[Key]:
    """Return the ServiceAccounts of a namespace that a binding gives permissions to."""
    return {
        key_for(("", "ServiceAccount"), subject["name"])
        for subject in binding.get("subjects") or ()
        if is_account_of(subject, namespace)
    }


def is_account_of(subject: Object, namespace: str) -> bool:
    return (subject.get("kind"), subject.get("namespace")) == ("ServiceAccount", namespace)
