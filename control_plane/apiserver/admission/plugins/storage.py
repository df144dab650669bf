"""Admission plugins for PVCs and PersistentVolumes.

Source: kubernetes/plugin/pkg/admission/storage/{storageclass/setdefault,storageobjectinuseprotection,
persistentvolume/resize}.
"""

from control_plane.api import default_classes, meta, quantity
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes

CLASS_ANNOTATION = "volume.beta.kubernetes.io/storage-class"
_PVCS = plugin.Target("", "persistentvolumeclaims")
_FINALIZERS = {
    _PVCS: "kubernetes.io/pvc-protection",
    plugin.Target("", "persistentvolumes"): "kubernetes.io/pv-protection",
    plugin.Target("storage.k8s.io", "volumeattributesclasses"): "kubernetes.io/vac-protection",
}


class DefaultStorageClass(plugin.Plugin):
    """Assigns the default StorageClass to new PVCs that do not name one."""

    name = "DefaultStorageClass"
    mutates = {_PVCS: plugin.CREATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        claim = attributes.object
        spec = claim.setdefault("spec", {})
        # An empty name explicitly selects no class.
        if spec.get("storageClassName") is not None or CLASS_ANNOTATION in meta.annotations_of(claim):
            return
        if default := default_classes.default_storage_class_name(self._object_cache.list("storageclasses")):
            spec["storageClassName"] = default


class StorageObjectInUseProtection(plugin.Plugin):
    """Adds the finalizers that prevent the deletion of storage objects in use."""

    name = "StorageObjectInUseProtection"
    mutates = {target: plugin.CREATE for target in _FINALIZERS}

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        finalizer = _FINALIZERS[plugin.Target(attributes.group, attributes.resource)]
        metadata = attributes.object["metadata"]
        finalizers = metadata.get("finalizers") or []
        if finalizer not in finalizers:
            metadata["finalizers"] = [*finalizers, finalizer]


class PersistentVolumeClaimResize(plugin.Plugin):
    """Allows a PVC to grow only if its StorageClass permits volume expansion."""

    name = "PersistentVolumeClaimResize"
    validates = {_PVCS: plugin.UPDATE}

    def __init__(self, cache: objects.Objects) -> None:
        self._object_cache = cache

    async def validate(self, attributes: AdmissionAttributes) -> None:
        old, new = attributes.old_object or {}, attributes.object or {}
        old_request, new_request = _storage_request(old), _storage_request(new)
        if quantity.parse(new_request) <= quantity.parse(old_request):
            return
        if ((old.get("status") or {}).get("phase")) != "Bound":
            raise plugin.forbidden_error(attributes, "Only bound persistent volume claims can be expanded")
        name = _storage_class_name(old)
        is_same_class = name and name == _storage_class_name(new)
        storage_class = self._object_cache.peek("storageclasses", "", name) if is_same_class else None
        if not (storage_class or {}).get("allowVolumeExpansion"):
            raise plugin.forbidden_error(
                attributes,
                "only dynamically provisioned pvc can be resized and the storageclass that provisions the "
                "pvc "
                "must support resize",
            )


def _storage_class_name(pvc: Object) -> str:
    """Returns the PVC's StorageClass. The legacy annotation takes precedence, even if it is empty."""
    return meta.annotations_of(pvc).get(
        CLASS_ANNOTATION, (pvc.get("spec") or {}).get("storageClassName") or ""
    )


def _storage_request(claim: Object) -> str:
    resources = (claim.get("spec") or {}).get("resources") or {}
    return str((resources.get("requests") or {}).get("storage") or "0")
