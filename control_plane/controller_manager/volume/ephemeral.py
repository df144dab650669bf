"""Creates the PVCs for generic ephemeral volumes. Each is owned by its pod.

Source: k8s.io/kubernetes/pkg/controller/volume/ephemeral.
"""

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists
from control_plane.api.meta import (
    GroupVersionKind,
    ObjectKey,
    controller_of,
    is_deleting,
    key_of,
    name_of,
    namespace_of,
    new_controller_reference,
    uid_of,
)
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PODS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.volume.protection import CLAIM_INDEX, index_by_claim

_POD = GroupVersionKind("", "v1", "Pod")


def build_ephemeral_pvcs(pod: v1.Pod) -> dict[str, v1.PersistentVolumeClaim]:
    """Builds the PVCs for a pod's ephemeral volumes, by volume name."""
    pvcs: dict[str, v1.PersistentVolumeClaim] = {}
    for volume in (pod.get("spec") or {}).get("volumes") or ():
        template = (volume.get("ephemeral") or {}).get("volumeClaimTemplate")
        if not template:
            continue
        meta: v1.ObjectMeta = {
            "name": f"{name_of(pod)}-{volume['name']}",
            "namespace": namespace_of(pod),
            "ownerReferences": [new_controller_reference(pod, _POD)],
        }
        for field in ("labels", "annotations"):
            if (template.get("metadata") or {}).get(field):
                meta[field] = template["metadata"][field]
        pvcs[str(volume["name"])] = {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": meta,
            "spec": template.get("spec") or {},
        }
    return pvcs


class EphemeralVolumeController:
    """Ensures that every ephemeral volume of a pod that is not terminating has a PVC."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._recorder = context.recorder("ephemeral_volume")
        self._controller: Controller[ObjectKey] = Controller(
            "ephemeral-volume-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-ephemeralvolume-syncs"),
            clock=context.clock,
        )
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pod_informer.add_index(CLAIM_INDEX, index_by_claim)
        self._pod_informer.add_handler(on_add=self._on_pod_event)
        self._pvc_informer.add_handler(on_delete=self._on_claim_deleted)

    def _on_pod_event(self, pod: v1.Pod) -> None:
        if any(volume.get("ephemeral") for volume in (pod.get("spec") or {}).get("volumes") or ()):
            self._controller.enqueue(key_of(pod))

    def _on_claim_deleted(self, claim: v1.PersistentVolumeClaim) -> None:
        """Requeues the pods that use this PVC name, since an unrelated PVC may have blocked them."""
        for pod in self._pod_informer.lister.by_index(CLAIM_INDEX, str(key_of(claim))):
            self._on_pod_event(pod)

    async def run(self) -> None:
        await self._pod_informer.wait_for_sync()
        await self._pvc_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        pod = self._pod_informer.lister.get_by_key(key)
        if pod is None or is_deleting(pod):
            return None
        for volume, claim in build_ephemeral_pvcs(pod).items():
            try:
                await self._ensure_pvc(pod, claim)
            except StatusError as error:
                text = f"ephemeral volume {volume}: {error.message}"
                self._recorder.event(pod, "Warning", "FailedBinding", text)
                raise
        return None

    async def _ensure_pvc(self, pod: v1.Pod, claim: v1.PersistentVolumeClaim) -> None:
        """Creates the PVC if it is missing.

        Raises: StatusError, also if a PVC with that name exists and the pod does not own it.
        """
        existing_pvc = self._pvc_informer.lister.get_by_key(key_of(claim))
        if existing_pvc is None:
            try:
                created_pvc: v1.PersistentVolumeClaim = await self._client.create(
                    PERSISTENT_VOLUME_CLAIMS, claim
                )
            except StatusError as error:
                if not is_already_exists(error):
                    raise StatusError(
                        error.code, error.reason, f"create PVC {name_of(claim)}: {error.message}"
                    ) from error
                created_pvc = await self._client.get(
                    PERSISTENT_VOLUME_CLAIMS, name_of(claim), namespace_of(claim)
                )
            self._pvc_informer.cache_own_write(created_pvc)
            existing_pvc = created_pvc
        if (controller_of(existing_pvc) or {}).get("uid") != uid_of(pod):
            text = f"PVC {key_of(claim)} was not created for pod {key_of(pod)} (pod is not owner)"
            raise StatusError(409, "AlreadyExists", text)
