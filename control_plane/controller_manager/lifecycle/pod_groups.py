"""Protects a PodGroup from deletion while it has active pods.

Source: kubernetes/pkg/controller/scheduling/podgroupprotection.
"""

from typing import Final

from control_plane.api import v1
from control_plane.api.meta import ObjectKey, is_deleting, key_of, metadata, namespace_of
from control_plane.api.resources import POD_GROUPS, PODS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext

FINALIZER: Final = "scheduling.k8s.io/podgroup-protection"
_BY_GROUP: Final = "active-pod-scheduling-group"


def pod_group_key(pod: v1.Pod) -> ObjectKey | None:
    """The PodGroup that a pod is in."""
    name = ((pod.get("spec") or {}).get("schedulingGroup") or {}).get("podGroupName")
    return ObjectKey(namespace_of(pod), str(name)) if name else None


def _active_pod_group_index(pod: v1.Pod) -> tuple[str, ...]:
    group = pod_group_key(pod)
    is_finished = (pod.get("status") or {}).get("phase") in ("Succeeded", "Failed")
    return () if group is None or is_finished else (str(group),)


class PodGroupProtectionController:
    """Removes a terminating PodGroup's finalizer once its last pod has finished."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._controller: Controller[ObjectKey] = Controller(
            "podgroup-protection-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._pod_group_informer: Informer[v1.PartialObjectMetadata] = context.informers.informer(POD_GROUPS)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pod_informer.add_index(_BY_GROUP, _active_pod_group_index)
        self._pod_group_informer.on_change(lambda group: self._controller.enqueue(key_of(group)))
        self._pod_informer.add_handler(on_update=lambda old, _: self._on_pod(old), on_delete=self._on_pod)

    def _on_pod(self, pod: v1.Pod) -> None:
        group = pod_group_key(pod)
        if group is not None:
            self._controller.enqueue(group)

    async def run(self) -> None:
        await self._pod_group_informer.wait_for_sync()
        await self._pod_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        group = self._pod_group_informer.lister.get_by_key(key)
        if group is None or not is_deleting(group):
            return None
        finalizers = metadata(group).get("finalizers") or []
        if FINALIZER not in finalizers or self._pod_informer.lister.by_index(_BY_GROUP, str(key)):
            return None
        remaining_finalizers = [name for name in finalizers if name != FINALIZER]
        await self._client.update(
            POD_GROUPS, {**group, "metadata": {**metadata(group), "finalizers": remaining_finalizers}}
        )
        return None
