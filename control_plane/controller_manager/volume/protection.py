"""Uses finalizers to protect storage objects from deletion while they are in use.

Source: k8s.io/kubernetes/pkg/controller/volume/pvcprotection, pvprotection, vacprotection.
"""

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import cast

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    Object,
    ObjectKey,
    format_time,
    is_controlled_by,
    is_deleting,
    key_of,
    metadata,
    name_of,
    namespace_of,
)
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    VOLUME_ATTRIBUTES_CLASSES,
    GroupVersionResource,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import Client
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.volume.attach_detach_rules import is_pod_terminated

CLAIM_FINALIZER = "kubernetes.io/pvc-protection"
VOLUME_FINALIZER = "kubernetes.io/pv-protection"
CLASS_FINALIZER = "kubernetes.io/vac-protection"
CLAIM_INDEX = "claims"
_IN_USE = ("PodUsingPVC", "A pod is currently referencing this PVC")
_UNUSED = ("NoPodsUsingPVC", "No pods are currently referencing this PVC")
#: How soon to look again after only the API server knew of a user. No event may follow when that one is gone.
_RECHECK_SECONDS = 2.0
_MANY_VOLUMES, _CACHED_PODS = 64, 8
#: By the pod's identity, which stays unique because the entry holds the pod.
_large_pods: dict[int, tuple[v1.Pod, dict[str, str]]] = {}


def pvc_names(pod: v1.Pod) -> list[str]:
    """Returns the names of the pod's PVCs, including ephemeral ones."""
    names: list[str] = []
    for volume in (pod.get("spec") or {}).get("volumes") or ():
        if volume.get("persistentVolumeClaim"):
            names.append(str(volume["persistentVolumeClaim"].get("claimName")))
        elif volume.get("ephemeral"):
            names.append(f"{name_of(pod)}-{volume['name']}")
    return names


def pvc_reference_type(pod: v1.Pod, claim: v1.PersistentVolumeClaim) -> str:
    """Returns how the pod references the PVC: ``persistentVolumeClaim``, ``ephemeral`` or empty.

    An ephemeral PVC counts only if this pod owns it.
    """
    reference_type = _reference_types(pod).get(name_of(claim), "")
    return "" if reference_type == "ephemeral" and not is_controlled_by(claim, pod) else reference_type


def _reference_types(pod: v1.Pod) -> dict[str, str]:
    """By PVC name. The result for a pod with many volumes is kept, because each of its PVCs asks in turn."""
    volumes = (pod.get("spec") or {}).get("volumes") or ()
    if (cached := _large_pods.get(id(pod))) is not None:
        return cached[1]
    types: dict[str, str] = {}
    for volume in volumes:
        if volume.get("persistentVolumeClaim"):
            types.setdefault(str(volume["persistentVolumeClaim"].get("claimName")), "persistentVolumeClaim")
        elif volume.get("ephemeral"):
            types.setdefault(f"{name_of(pod)}-{volume['name']}", "ephemeral")
    if len(volumes) > _MANY_VOLUMES:
        if len(_large_pods) >= _CACHED_PODS:
            del _large_pods[next(iter(_large_pods))]
        _large_pods[id(pod)] = (pod, types)
    return types


def blocks_pvc_deletion(pod: v1.Pod, claim: v1.PersistentVolumeClaim) -> bool:
    """Returns whether a scheduled pod blocks the deletion of the PVC.

    An ephemeral PVC is released once the pod has shut down, because a finalizer may keep the pod until the
    PVC is gone.

    Source: podUsesPVCForDeletion.
    """
    if not (pod.get("spec") or {}).get("nodeName"):
        return False
    shut_down = is_deleting(pod) and metadata(pod).get("deletionGracePeriodSeconds") == 0
    reference_type = pvc_reference_type(pod, claim)
    return reference_type == "persistentVolumeClaim" or (reference_type == "ephemeral" and not shut_down)


def references_pvc(pod: v1.Pod, claim: v1.PersistentVolumeClaim) -> bool:
    """Returns whether a non-terminated pod references the PVC, scheduled or not (KEP-5541)."""
    return not is_pod_terminated(pod) and bool(pvc_reference_type(pod, claim))


def unused_condition(used: bool, now: datetime) -> v1.PersistentVolumeClaimCondition:
    """Builds the Unused condition, whose timestamp shows how long a PVC has been idle."""
    reason, message = _IN_USE if used else _UNUSED
    return {
        "type": "Unused",
        "status": "False" if used else "True",
        "lastTransitionTime": format_time(now),
        "reason": reason,
        "message": message,
    }


def index_by_claim(pod: v1.Pod) -> Iterable[str]:
    return [f"{namespace_of(pod)}/{name}" for name in pvc_names(pod)]


async def _set_finalizer(
    client: Client,
    resource: GroupVersionResource,
    obj: v1.PartialObjectMetadata,
    finalizer: str,
    *,
    enabled: bool,
) -> None:
    finalizers = [item for item in metadata(obj).get("finalizers") or () if item != finalizer]
    if enabled:
        finalizers.append(finalizer)
    try:
        await client.update(resource, {**obj, "metadata": {**metadata(obj), "finalizers": finalizers}})
    except StatusError as error:
        if not is_not_found(error):
            raise


def _is_bound(claim: v1.PersistentVolumeClaim) -> bool:
    return (claim.get("status") or {}).get("phase") == "Bound"


def _unused_condition_value(claim: v1.PersistentVolumeClaim) -> bool | None:
    """Returns the value of the PVC's Unused condition, or None if it has none."""
    for item in (claim.get("status") or {}).get("conditions") or ():
        if item["type"] == "Unused":
            return bool(item["status"] == "True")
    return None


class ClaimProtectionController:
    """Blocks the deletion of PVCs that pods use, and maintains their Unused condition."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._controller: Controller[ObjectKey] = Controller(
            "persistentvolumeclaim-protection-controller", self.reconcile, workers=2, clock=context.clock
        )
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pod_informer.add_index(CLAIM_INDEX, index_by_claim)
        self._pvc_informer.add_handler(
            on_add=self._on_pvc_event, on_update=lambda _, new: self._on_pvc_event(new)
        )
        self._pod_informer.add_handler(
            on_add=self._on_pod_event,
            on_update=lambda _, new: self._on_pod_event(new),
            on_delete=lambda pod: self._on_pod_event(pod, deleted=True),
        )

    def _on_pvc_event(self, claim: v1.PersistentVolumeClaim) -> None:
        is_protected = CLAIM_FINALIZER in (metadata(claim).get("finalizers") or ())
        if is_deleting(claim) == is_protected or (_is_bound(claim) and self._is_condition_outdated(claim)):
            self._controller.enqueue(key_of(claim))

    def _is_condition_outdated(self, claim: v1.PersistentVolumeClaim) -> bool:
        """Also notices a pod that changed before the cache showed the last write of the condition."""
        pods = self._pod_informer.lister.by_index(CLAIM_INDEX, str(key_of(claim)))
        return _unused_condition_value(claim) in (None, any(references_pvc(pod, claim) for pod in pods))

    def _on_pod_event(self, pod: v1.Pod, *, deleted: bool = False) -> None:
        for name in pvc_names(pod):
            claim = self._pvc_informer.lister.get(name, namespace_of(pod))
            if claim is None:
                continue
            if deleted or is_deleting(claim) or _unused_condition_value(claim) is references_pvc(pod, claim):
                self._controller.enqueue(key_of(claim))

    async def run(self) -> None:
        await self._pvc_informer.wait_for_sync()
        await self._pod_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        claim = self._pvc_informer.lister.get_by_key(key)
        if claim is None:
            return None
        if _is_bound(claim) and not is_deleting(claim):
            claim = await self._update_unused_condition(key, claim)
        has_finalizer = CLAIM_FINALIZER in (metadata(claim).get("finalizers") or ())
        if not is_deleting(claim):
            if not has_finalizer:
                await _set_finalizer(
                    self._client, PERSISTENT_VOLUME_CLAIMS, claim, CLAIM_FINALIZER, enabled=True
                )
        elif has_finalizer and not await self._is_used_by_pod(key, claim, blocks_pvc_deletion):
            await _set_finalizer(
                self._client, PERSISTENT_VOLUME_CLAIMS, claim, CLAIM_FINALIZER, enabled=False
            )
        return None

    async def _update_unused_condition(
        self, key: ObjectKey, claim: v1.PersistentVolumeClaim
    ) -> v1.PersistentVolumeClaim:
        """Updates the Unused condition and returns the current PVC."""
        is_in_use = await self._is_used_by_pod(key, claim, references_pvc)
        if _unused_condition_value(claim) is (not is_in_use):
            return claim
        status = claim["status"]
        conditions = [item for item in status.get("conditions") or () if item["type"] != "Unused"]
        conditions.append(unused_condition(is_in_use, self._clock.now()))
        updated_pvc: v1.PersistentVolumeClaim = {**claim, "status": {**status, "conditions": conditions}}
        return await self._client.update(PERSISTENT_VOLUME_CLAIMS, updated_pvc, subresource="status")

    async def _is_used_by_pod(
        self,
        key: ObjectKey,
        claim: v1.PersistentVolumeClaim,
        uses_pvc: Callable[[v1.Pod, v1.PersistentVolumeClaim], bool],
    ) -> bool:
        """Checks the cache for a pod that uses the PVC, then the API server, since data could be lost."""
        if any(uses_pvc(pod, claim) for pod in self._pod_informer.lister.by_index(CLAIM_INDEX, str(key))):
            return True
        live_pods = await self._client.list(PODS, key.namespace)
        if not any(uses_pvc(pod, claim) for pod in cast("list[v1.Pod]", live_pods.items)):
            return False
        self._controller.queue.add_after(key, _RECHECK_SECONDS)
        return True


class VolumeProtectionController:
    """Blocks the deletion of PVs that are bound to a PVC."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._controller: Controller[str] = Controller(
            "persistentvolume-protection-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._pv_informer: Informer[v1.PersistentVolume] = context.informers.informer(PERSISTENT_VOLUMES)
        self._pv_informer.add_handler(
            on_add=lambda volume: self._controller.enqueue(name_of(volume)),
            on_update=lambda _, new: self._controller.enqueue(name_of(new)),
        )

    async def run(self) -> None:
        await self._pv_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        volume = self._pv_informer.lister.get(name)
        if volume is None:
            return None
        has_finalizer = VOLUME_FINALIZER in (metadata(volume).get("finalizers") or ())
        is_bound = (volume.get("status") or {}).get("phase") == "Bound"
        if is_deleting(volume) and has_finalizer and not is_bound:
            await _set_finalizer(self._client, PERSISTENT_VOLUMES, volume, VOLUME_FINALIZER, enabled=False)
        elif not is_deleting(volume) and not has_finalizer:
            await _set_finalizer(self._client, PERSISTENT_VOLUMES, volume, VOLUME_FINALIZER, enabled=True)
        return None


def attributes_class_names(obj: Object) -> list[str]:
    """Returns the current and target VolumeAttributesClasses of a PVC or PV."""
    status = obj.get("status") or {}
    names = (
        obj["spec"].get("volumeAttributesClassName"),
        status.get("currentVolumeAttributesClassName"),
        (status.get("modifyVolumeStatus") or {}).get("targetVolumeAttributesClassName"),
    )
    return [str(name) for name in names if name]


class AttributesClassProtectionController:
    """Blocks the deletion of VolumeAttributesClasses that a PVC or PV references."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._controller: Controller[str] = Controller(
            "volumeattributesclass-protection-controller", self.reconcile, workers=1, clock=context.clock
        )
        self._attributes_class_informer: Informer[v1.VolumeAttributesClass] = context.informers.informer(
            VOLUME_ATTRIBUTES_CLASSES
        )
        self._pvc_and_pv_informers = {
            resource: context.informers.informer(resource)
            for resource in (PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES)
        }
        self._attributes_class_informer.add_handler(
            on_add=lambda obj: self._controller.enqueue(name_of(obj)),
            on_update=lambda _, new: self._controller.enqueue(name_of(new)),
        )
        for informer in self._pvc_and_pv_informers.values():
            informer.add_handler(on_update=self._on_pvc_or_pv_update, on_delete=self._on_pvc_or_pv_deleted)

    def _on_pvc_or_pv_update(self, old: Object, new: Object) -> None:
        for name in {*attributes_class_names(old)} - {*attributes_class_names(new)}:
            self._controller.enqueue(name)

    def _on_pvc_or_pv_deleted(self, obj: Object) -> None:
        for name in attributes_class_names(obj):
            self._controller.enqueue(name)

    async def run(self) -> None:
        await self._attributes_class_informer.wait_for_sync()
        for informer in self._pvc_and_pv_informers.values():
            await informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        attributes_class = self._attributes_class_informer.lister.get(name)
        if attributes_class is None:
            return None
        has_finalizer = CLASS_FINALIZER in (metadata(attributes_class).get("finalizers") or ())
        if not is_deleting(attributes_class):
            if not has_finalizer:
                await _set_finalizer(
                    self._client, VOLUME_ATTRIBUTES_CLASSES, attributes_class, CLASS_FINALIZER, enabled=True
                )
        elif has_finalizer and not await self._is_attributes_class_in_use(name):
            await _set_finalizer(
                self._client, VOLUME_ATTRIBUTES_CLASSES, attributes_class, CLASS_FINALIZER, enabled=False
            )
        return None

    async def _is_attributes_class_in_use(self, name: str) -> bool:
        """Checks the cache for a reference to the class, then the API server."""
        for informer in self._pvc_and_pv_informers.values():
            if any(name in attributes_class_names(obj) for obj in informer.lister.list()):
                return True
        for resource in self._pvc_and_pv_informers:
            if any(name in attributes_class_names(obj) for obj in (await self._client.list(resource)).items):
                self._controller.queue.add_after(name, _RECHECK_SECONDS)
                return True
        return False
