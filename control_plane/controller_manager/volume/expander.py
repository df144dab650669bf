"""Reports that a PVC is waiting for its CSI driver to expand it.

Source: k8s.io/kubernetes/pkg/controller/volume/expand.
"""

from control_plane.api import pvc_matching, quantity, v1
from control_plane.api.meta import ObjectKey, key_of
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext


def needs_expansion(claim: v1.PersistentVolumeClaim) -> bool:
    """Returns whether a bound PVC requests more than its current capacity."""
    status = claim.get("status") or {}
    capacity = str((status.get("capacity") or {}).get("storage") or "0")
    return (
        status.get("phase") == "Bound"
        and quantity.compare(pvc_matching.requested_storage(claim), capacity) > 0
    )


class VolumeExpander:
    """Records an ExternalExpanding Event when a PVC's request grows."""

    def __init__(self, context: ControllerContext) -> None:
        self._recorder = context.recorder("volume_expand")
        self._controller: Controller[ObjectKey] = Controller(
            "persistentvolume-expander-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pvc_informer.add_handler(on_add=self._on_pvc_event, on_update=self._on_update)

    def _on_pvc_event(self, claim: v1.PersistentVolumeClaim) -> None:
        if needs_expansion(claim):
            self._controller.enqueue(key_of(claim))

    def _on_update(self, old: v1.PersistentVolumeClaim, new: v1.PersistentVolumeClaim) -> None:
        def sizes(claim: v1.PersistentVolumeClaim) -> object:
            return pvc_matching.requested_storage(claim), (claim.get("status") or {}).get("capacity")

        if sizes(old) != sizes(new):
            self._on_pvc_event(new)

    async def run(self) -> None:
        await self._pvc_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        claim = self._pvc_informer.lister.get_by_key(key)
        if claim is not None and needs_expansion(claim):
            message = "waiting for an external controller to expand this PVC"
            self._recorder.event(claim, "Normal", "ExternalExpanding", message)
        return None
