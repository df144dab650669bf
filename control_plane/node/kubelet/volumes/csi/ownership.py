"""Decides when a pod's fsGroup is applied to a CSI volume.

Upstream applies it after every NodePublishVolume call, including those after a kubelet restart and for a
second pod. That makes private files writable by the group, which programs such as PostgreSQL and SSH reject
at their next start. Here, the files of a volume that is in use are left alone.
"""

import asyncio
import os
from collections.abc import Callable, Collection

from control_plane.api import meta, v1
from control_plane.node.kubelet import offloading
from control_plane.node.kubelet.cri.state import PodRuntimeStatus
from control_plane.node.kubelet.volumes import fs_group

type RuntimeStatus = Callable[[str], PodRuntimeStatus]
"""Returns the sandboxes and containers of the pod with a UID."""


def no_containers(uid: str) -> PodRuntimeStatus:
    return PodRuntimeStatus(uid=uid)


class VolumeOwnership:
    """Applies fsGroup to published volumes. The caller holds the volume's lock. Methods raise OSError."""

    def __init__(self, runtime_status: RuntimeStatus, record: fs_group.Record) -> None:
        self._runtime_status = runtime_status
        self._record_event = record
        #: The groups that wait for a volume's containers to stop, by published path.
        self._deferred_groups: dict[str, int] = {}

    def has_started(self, uid: str) -> bool:
        """Whether a pod has run since the last boot. Its sandbox is created after its volumes are set up."""
        status = self._runtime_status(uid)
        return any(sandbox.ready for sandbox in status.sandboxes) or bool(status.running_containers)

    def _is_in_use(self, pod_uids: Collection[str]) -> bool:
        return any(self._runtime_status(uid).running_containers for uid in pod_uids)

    async def apply(self, pod: v1.Pod, name: str, path: str, group: int, pod_uids: Collection[str]) -> None:
        """Applies ``group`` for a pod that is about to start. ``pod_uids`` have the volume published."""
        other_uids = set(pod_uids) - {meta.uid_of(pod)}
        if not self._is_in_use(other_uids):
            # Another pod that already has the group may start its containers at any moment.
            await fs_group.apply_pod_fs_group(
                pod, path, group, self._record_event, on_root_mismatch=bool(other_uids)
            )
        elif (current_group := (await asyncio.to_thread(os.stat, path)).st_gid) != group:
            fs_group.warn_about_other_group(pod, name, group, current_group, self._record_event)
            self._deferred_groups[path] = group

    def is_due(self, path: str, pod_uids: Collection[str]) -> bool:
        """Whether a group was deferred, and no container uses the volume any more."""
        return path in self._deferred_groups and not self._is_in_use(pod_uids)

    async def apply_if_due(self, pod: v1.Pod, path: str, pod_uids: Collection[str]) -> None:
        if self.is_due(path, pod_uids):
            await fs_group.apply_pod_fs_group(pod, path, self._deferred_groups[path], self._record_event)
            self.forget(path)

    async def apply_to_new_files(self, path: str, group: int) -> None:
        """Applies ``group`` to the files that a driver has added in a republish, such as rotated secrets."""
        if path not in self._deferred_groups:
            await offloading.run_to_completion(
                asyncio.to_thread(fs_group.apply_fs_group, path, group, only_new_files=True)
            )

    def forget(self, path: str) -> None:
        self._deferred_groups.pop(path, None)
