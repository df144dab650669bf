"""Node-side volume expansion: grows the filesystem and updates the PVC's capacity.

The storage and the PV are expanded first, either by a controller, which then marks the PVC, or by an
administrator for local volumes.

Source: kubernetes pkg/volume/util/operationexecutor/node_expander.go, pkg/volume/util/resize_util.go.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from control_plane.api import errors, meta, quantity, resources, v1
from control_plane.client import rest
from control_plane.lib.clock import Clock
from control_plane.lib.grpc.status import Code
from control_plane.node.kubelet.volumes.csi import client
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_NODE_RESIZE_STATES: Final = frozenset({"NodeResizePending", "NodeResizeInProgress"})
_RESIZE_CONDITION_TYPES: Final = frozenset(
    {"Resizing", "FileSystemResizePending", "ControllerResizeError", "NodeResizeError"}
)

_NO_NODE_EXPANSION_ANNOTATION: Final = "volume.kubernetes.io/node-expansion-not-required"

type Record = Callable[[meta.Object, str, str, str], None]
"""(object, event type, reason, message)"""


class Target(msgspec.Struct, frozen=True):
    """A mounted volume to expand. Every operation on it holds ``lock``.

    ``grow`` takes the new size, and returns False if the driver does not support node expansion. It raises
    VolumeError or DriverError. With ``is_first_mount``, the pod must not start unless the expansion works.
    """

    name: str
    path: str
    lock: asyncio.Lock
    grow: Callable[[str], Awaitable[bool]]
    read_only: bool = False
    is_first_mount: bool = False


class ExpansionFailed(VolumeError):
    """The volume is smaller than its PVC says, so a pod that does not use it yet has to wait."""

    operation = "MountVolume.Setup"


def _storage_quantity(amounts: meta.Object | None) -> str:
    return str((amounts or {}).get("storage") or "0")


def resize_status(claim: meta.Object) -> str:
    return str(((claim.get("status") or {}).get("allocatedResourceStatuses") or {}).get("storage") or "")


def needs_node_expansion(claim: meta.Object, volume: meta.Object, expanded_size: str) -> bool:
    """Whether this node must expand the volume. ``expanded_size`` is the size that it last expanded to.

    The first node marks a ReadWriteMany PVC as done, so the others compare sizes. The same applies if no
    controller marks PVCs, as with local volumes and older resizers.
    """
    size = _storage_quantity(volume["spec"].get("capacity"))
    if resize_status(claim):
        return resize_status(claim) in _NODE_RESIZE_STATES
    is_rwx = "ReadWriteMany" in (claim["spec"].get("accessModes") or ())
    is_rwx = is_rwx and _NO_NODE_EXPANSION_ANNOTATION not in meta.annotations_of(claim)
    has_no_allocation = not (claim.get("status") or {}).get("allocatedResources")
    return (is_rwx or has_no_allocation) and quantity.compare(size, expanded_size) > 0


def status_with_resize_state(
    claim: meta.Object, state: str, condition: meta.Object | None = None
) -> meta.Object:
    """Returns the PVC's status with a new resize state and ``condition``.

    An empty state ends the resize, and removes all its conditions.
    """
    status = dict(claim.get("status") or {})
    states = {key: value for key, value in (status.pop("allocatedResourceStatuses", None) or {}).items()}
    states.pop("storage", None)
    if state:
        states["storage"] = state
    if states:
        status["allocatedResourceStatuses"] = states
    if condition is not None or not state:
        replaced_types = {condition["type"]} if condition and state else _RESIZE_CONDITION_TYPES
        other_conditions = [
            existing_condition
            for existing_condition in status.get("conditions") or ()
            if existing_condition["type"] not in replaced_types
        ]
        status["conditions"] = [*other_conditions, *([condition] if condition else [])]
    return status


class Expander:
    """Expands volumes when due. Each pod sync calls ``expand`` for its CSI and writable local PVCs."""

    def __init__(self, api: rest.Client, clock: Clock, node_name: str, record: Record) -> None:
        self._client = api
        self._clock = clock
        self._node_name = node_name
        self._record_event = record
        self._expanded_sizes_by_path: dict[str, str] = {}
        #: Paths of volumes whose expansion failed, and of those that cannot expand while so mounted.
        self._failed_volume_paths: set[str] = set()
        self._not_in_use_paths: set[str] = set()

    def forget(self, uid: str) -> None:
        for path in [path for path in self._expanded_sizes_by_path if uid in path]:
            del self._expanded_sizes_by_path[path]
            self._failed_volume_paths.discard(path)
            self._not_in_use_paths.discard(path)

    async def expand(self, pod: v1.Pod, claim: meta.Object, volume: meta.Object, target: Target) -> None:
        """Raises ExpansionFailed, but only at the first mount."""
        size = _storage_quantity(volume["spec"].get("capacity"))
        current_size = _storage_quantity((claim.get("status") or {}).get("capacity"))
        needs_expand = needs_node_expansion(
            claim, volume, self._expanded_sizes_by_path.setdefault(target.path, current_size)
        )
        if not needs_expand or target.path in self._not_in_use_paths:
            return
        if target.read_only:
            self._not_in_use_paths.add(target.path)
            text = f'MountVolume.NodeExpandVolume failed for volume "{target.name}"'
            text += " requested read-only file system"
            self._record_pod_and_pvc_event(pod, claim, "Warning", "FileSystemResizeFailed", text)
            return
        async with target.lock:
            try:
                # Another pod's sync may have done it while this one waited.
                claim = await self._client.get(
                    resources.PERSISTENT_VOLUME_CLAIMS, meta.name_of(claim), meta.namespace_of(claim)
                )
                if needs_node_expansion(claim, volume, self._expanded_sizes_by_path[target.path]):
                    # The PV was read earlier, and may not show the size that the PVC is now waiting for.
                    allocated_size = ((claim.get("status") or {}).get("allocatedResources") or {}).get(
                        "storage"
                    )
                    if resize_status(claim) and allocated_size and quantity.compare(allocated_size, size) > 0:
                        size = allocated_size
                    await self._expand_and_update_status(pod, claim, target, size)
            except (errors.StatusError, rest.Unavailable) as error:
                if target.is_first_mount:
                    raise ExpansionFailed(error) from error
                # The volume can be used as it is; the next sync tries again.
                log.warning("cannot expand %s: %s", target.path, error)

    async def _expand_and_update_status(
        self, pod: v1.Pod, claim: meta.Object, target: Target, size: str
    ) -> None:
        has_resize_status = bool(resize_status(claim))
        if has_resize_status:
            claim = await self._update_pvc_status(
                claim, status_with_resize_state(claim, "NodeResizeInProgress")
            )
        try:
            was_expanded = await target.grow(size)
            if not was_expanded and has_resize_status:
                raise VolumeError("NodeExpand is not supported by the CSI driver")
        except (client.DriverError, VolumeError) as error:
            if isinstance(error, client.DriverError):
                await self._record_expansion_failure(claim, target, size, error)
            if target.path in self._not_in_use_paths:
                return  # The driver expands only unused volumes, which must not keep the pod from starting.
            if target.is_first_mount:
                raise ExpansionFailed(error) from error
            text = f'NodeExpandVolume.NodeExpandVolume failed for volume "{target.name}" : {error}'
            self._record_event(
                {"apiVersion": "v1", "kind": "Pod", **pod}, "Warning", "VolumeResizeFailed", text
            )
            return
        if was_expanded:
            text = f'MountVolume.NodeExpandVolume succeeded for volume "{target.name}" {self._node_name}'
            self._record_pod_and_pvc_event(pod, claim, "Normal", "FileSystemResizeSuccessful", text)
        capacity = (claim.get("status") or {}).get("capacity") or {}
        if has_resize_status or quantity.compare(size, _storage_quantity(capacity)) > 0:
            status = {**status_with_resize_state(claim, ""), "capacity": {**capacity, "storage": size}}
            await self._update_pvc_status(claim, status)
        self._expanded_sizes_by_path[target.path] = size

    def _record_pod_and_pvc_event(
        self, pod: v1.Pod, claim: meta.Object, event_type: str, reason: str, text: str
    ) -> None:
        self._record_event({"apiVersion": "v1", "kind": "Pod", **pod}, event_type, reason, text)
        self._record_event(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **claim}, event_type, reason, text
        )

    async def _record_expansion_failure(
        self, claim: meta.Object, target: Target, size: str, error: client.DriverError
    ) -> None:
        """Records a failure in the PVC's status.

        The resize becomes infeasible if the driver says so, or if it fails again after the requested size has
        changed. The controller can then start over.
        """
        if error.code is Code.FAILED_PRECONDITION:
            self._not_in_use_paths.add(target.path)
        requested_size = _storage_quantity((claim["spec"].get("resources") or {}).get("requests"))
        failed_at_other_size = (
            target.path in self._failed_volume_paths and quantity.compare(requested_size, size) != 0
        )
        self._failed_volume_paths.add(target.path)
        if resize_status(claim):
            state = (
                "NodeResizeInfeasible"
                if error.is_infeasible or failed_at_other_size
                else "NodeResizeInProgress"
            )
            await self._update_pvc_status(
                claim, status_with_resize_state(claim, state, self._resize_error_condition(error))
            )

    async def _update_pvc_status(self, claim: meta.Object, status: meta.Object) -> meta.Object:
        if status == claim.get("status"):
            return claim
        return await self._client.update_status(
            resources.PERSISTENT_VOLUME_CLAIMS, {**claim, "status": status}
        )

    def _resize_error_condition(self, error: Exception) -> meta.Object:
        now = meta.format_time(self._clock.now())
        return {
            "type": "NodeResizeError",
            "status": "True",
            "lastTransitionTime": now,
            "message": f"failed to expand pvc with {error}",
        }
