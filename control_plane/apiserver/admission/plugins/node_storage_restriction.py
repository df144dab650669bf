"""The part of NodeRestriction for KubeForge's node-storage service, which runs on every node.

A volume pins its PVC's pods to a node, whose kubelet then gets their Secrets. So a node may only create the
volume of a PVC that the scheduler assigned to it. The ValidatingAdmissionPolicy ``kubeforge-node-storage``
checks everything that does not need the PVC.
"""

from control_plane.api import meta, node_storage, pvc_matching
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes

_GROUP = "system:node-storages"
_USER_PREFIX = "system:node-storage:"
_PROVISIONER_ANNOTATIONS = (
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
)


async def check_new_volume(cache: objects.Objects, attributes: AdmissionAttributes) -> None:
    """Raises StatusError 403 if node-storage creates a PersistentVolume that no PVC asks of its node."""
    user = attributes.context.user
    if attributes.operation != "CREATE" or _GROUP not in user.groups:
        return
    node, volume = user.name.removeprefix(_USER_PREFIX), attributes.object or {}
    if _is_requested_by_pvc(cache, volume, node):
        return
    # The node may have seen the PVC on another API server whose cache is ahead.
    await cache.store.wait_until_fresh()
    if not _is_requested_by_pvc(cache, volume, node):
        message = f'a node\'s storage service may only create volumes for PVCs that are assigned to "{node}"'
        raise plugin.forbidden_error(attributes, message)


def _is_requested_by_pvc(cache: objects.Objects, volume: Object, node: str) -> bool:
    reference = (volume.get("spec") or {}).get("claimRef") or {}
    claim = cache.peek(
        "persistentvolumeclaims", reference.get("namespace") or "", reference.get("name") or ""
    )
    if claim is None or meta.uid_of(claim) != reference.get("uid"):
        return False
    annotations = meta.annotations_of(claim)
    return annotations.get(pvc_matching.SELECTED_NODE) == node and any(
        annotations.get(key) == node_storage.DRIVER for key in _PROVISIONER_ANNOTATIONS
    )
