"""Finds the objects and resources without which a pod cannot start. No I/O."""

from collections.abc import Iterator, Mapping
from fractions import Fraction

from control_plane.api import meta, pod_references, pvc_matching, quantity
from control_plane.api.meta import Object
from kubeforge.effects.model import Ref
from kubeforge.effects.snapshot import Snapshot

PVC = "PersistentVolumeClaim"
_ENVIRONMENT = (("ConfigMap", "configMapRef", "configMapKeyRef"), ("Secret", "secretRef", "secretKeyRef"))


def claim_names(pod: Object) -> list[str]:
    volumes = pod["spec"].get("volumes") or ()
    return [
        volume["persistentVolumeClaim"]["claimName"]
        for volume in volumes
        if "persistentVolumeClaim" in volume
    ]


def bound_volumes(pod: Object, cluster: Snapshot) -> dict[str, Object]:
    """Return a pod's PVs by the name of their PVC."""
    claims = {name: cluster.get(PVC, meta.namespace_of(pod), name) for name in claim_names(pod)}
    return {name: volume for name, claim in claims.items() if claim and (volume := cluster.volume_of(claim))}


def missing_object(pod: Object, cluster: Snapshot) -> str:
    """Return which ConfigMap, Secret or PVC a new pod would lack. Admission finds the other kinds."""
    for ref in _required_objects(pod, cluster):
        if ref.kind in ("ConfigMap", "Secret", PVC):
            if (found := cluster.get(ref.kind, ref.namespace, ref.name)) is None:
                return f"its {ref.kind} {ref.name} does not exist"
            if found and meta.is_deleting(found):
                return f"its {ref.kind} {ref.name} is being deleted"
            if ref.kind == PVC and not found["spec"].get("volumeName") and not _awaits_a_pod(found, cluster):
                return f"its {ref.kind} {ref.name} is not bound"
    return ""


def _awaits_a_pod(claim: Object, cluster: Snapshot) -> bool:
    storage_class = cluster.get("StorageClass", "", pvc_matching.storage_class_of(claim)) or {}
    return storage_class.get("volumeBindingMode") == "WaitForFirstConsumer"


def deleted_object(pod: Object, cluster: Snapshot, deleted: Mapping[Ref, str]) -> Ref | None:
    """Return an object that the pod needs, and that the change deletes."""
    return next((ref for ref in _required_objects(pod, cluster) if ref in deleted), None) if deleted else None


def _required_objects(pod: Object, cluster: Snapshot) -> Iterator[Ref]:
    spec, namespace = pod["spec"], meta.namespace_of(pod)
    for kind, source in _sources(spec):
        if source and not source.get("optional"):
            yield Ref(kind, namespace, source.get("name") or source.get("secretName") or "")
    yield from (Ref(PVC, namespace, name) for name in claim_names(pod))
    yield Ref("ServiceAccount", namespace, spec.get("serviceAccountName") or "default")
    for kind, field in (("RuntimeClass", "runtimeClassName"), ("PriorityClass", "priorityClassName")):
        if spec.get(field):
            yield Ref(kind, "", spec[field])
    volumes = [*(spec.get("volumes") or ()), *(pv["spec"] for pv in bound_volumes(pod, cluster).values())]
    yield from (Ref("CSIDriver", "", volume["csi"]["driver"]) for volume in volumes if "csi" in volume)
    for volume in volumes:
        if "ephemeral" in volume:
            claim = cluster.get(PVC, namespace, f"{meta.name_of(pod)}-{volume['name']}") or {"spec": {}}
            yield Ref("StorageClass", "", claim["spec"].get("storageClassName") or "")


def _sources(spec: Object) -> Iterator[tuple[str, Object | None]]:
    for volume in spec.get("volumes") or ():
        for source in (volume, *((volume.get("projected") or {}).get("sources") or ())):
            yield "ConfigMap", source.get("configMap")
            yield "Secret", source.get("secret")
    for container in pod_references.containers_of({**spec, "ephemeralContainers": ()}):
        for kind, whole, key in _ENVIRONMENT:
            yield from ((kind, source.get(whole)) for source in container.get("envFrom") or ())
            yield from ((kind, (item.get("valueFrom") or {}).get(key)) for item in container.get("env") or ())


def amount_used(spec: Object, resource: str) -> Fraction:
    """Return how much a pod counts toward a resource, which is named as in a ResourceQuota."""
    if resource in ("pods", "count/pods"):
        return Fraction(1)
    field = "limits" if resource.startswith("limits.") else "requests"
    name = resource.removeprefix(f"{field}.")

    def amount(holder: Object) -> Fraction:
        return quantity.parse(((holder.get("resources") or {}).get(field) or {}).get(name, 0))

    sidecars = peak = Fraction(0)
    for container in spec.get("initContainers") or ():
        peak = max(peak, sidecars + amount(container))
        sidecars += amount(container) if container.get("restartPolicy") == "Always" else 0
    total = amount(spec) or max(peak, sidecars + sum(map(amount, spec["containers"])))
    return total + quantity.parse((spec.get("overhead") or {}).get(name, 0)) if total else total
