"""Empties released NFS and hostPath PVs whose reclaim policy is Recycle, by running a pod on them.

Source: k8s.io/kubernetes/pkg/volume/util/recyclerclient, pkg/volume/{nfs,hostpath}.
"""

from collections.abc import Callable
from typing import Final

from control_plane.api import pvc_matching, quantity, v1
from control_plane.api.errors import StatusError
from control_plane.api.meta import ObjectKey, is_deleting, name_of, namespace_of, resource_version_of, uid_of
from control_plane.api.resources import PERSISTENT_VOLUMES, PODS
from control_plane.client import identity, paused_namespaces
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext

_NAMESPACE: Final = "default"
_POD_PREFIX: Final = "recycler-for-"
_CONTAINER: Final = "pv-recycler"
_IMAGE: Final = "registry.k8s.io/build-image/debian-base:bookworm-v1.0.6"
_SCRIPT: Final = 'cd /scrub && find . -mindepth 1 -delete && [ -z "$(ls -A)" ]'
_SECONDS_PER_GIB: Final = 30
_RETRY_SECONDS: Final = 15.0


class RecycleFailed(Exception):
    """The volume may still hold data."""


def is_recyclable(volume: v1.PersistentVolume) -> bool:
    return bool(volume["spec"].get("nfs") or volume["spec"].get("hostPath"))


def recycler_pod(volume: v1.PersistentVolume) -> v1.Pod:
    source: v1.Volume = {"name": "vol"}
    if nfs := volume["spec"].get("nfs"):
        source["nfs"], min_seconds = {"server": nfs["server"], "path": nfs["path"]}, 300
    else:
        source["hostPath"], min_seconds = {"path": volume["spec"]["hostPath"]["path"]}, 60
    gibibytes = quantity.value(pvc_matching.pv_capacity(volume)) >> 30
    container: v1.Container = {
        "name": _CONTAINER,
        "image": _IMAGE,
        "command": ["/bin/sh", "-c", _SCRIPT],
        "volumeMounts": [{"name": "vol", "mountPath": "/scrub"}],
    }
    pod: v1.Pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": _POD_PREFIX + name_of(volume), "namespace": _NAMESPACE},
        "spec": {
            "restartPolicy": "Never",
            "activeDeadlineSeconds": max(min_seconds, gibibytes * _SECONDS_PER_GIB),
            # The shell ignores SIGTERM, and would go on deleting files.
            "terminationGracePeriodSeconds": 1,
            "volumes": [source],
            "containers": [container],
        },
    }
    if nodes := (volume["spec"].get("nodeAffinity") or {}).get("required"):
        # On another node, the same path holds other data.
        pod["spec"]["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": nodes}}
    return pod


class Recycler:
    """Runs the recycler pods. ``enqueue`` gets the name of a PV whose pod has changed."""

    def __init__(self, context: ControllerContext, enqueue: Callable[[str], None]) -> None:
        self._client, self._clock, self._enqueue = context.client, context.clock, enqueue
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pod_informer.on_change(self._on_pod_event)
        #: The UIDs of the pods that this process has created, by PV. Any other pod proves nothing.
        self._pod_uids: identity.Records[str] = identity.Records()
        self._retry_times: dict[str, float] = {}

    def _on_pod_event(self, pod: v1.Pod) -> None:
        if name_of(pod).startswith(_POD_PREFIX) and namespace_of(pod) == _NAMESPACE:
            self._enqueue(name_of(pod).removeprefix(_POD_PREFIX))

    async def recycle(self, volume: v1.PersistentVolume) -> bool:
        """Takes the next step, and returns whether the volume is now empty.

        Raises: RecycleFailed.
        """
        if any(
            map(paused_namespaces.may_hide, (_NAMESPACE, volume["spec"]["claimRef"].get("namespace") or ""))
        ):
            return False  # The cache lacks the recycler pod, or the pods that may still use the volume.
        name = name_of(volume)
        pod = self._pod_informer.lister.get(_POD_PREFIX + name, _NAMESPACE)
        if pod is None:
            if self._clock.monotonic() >= self._retry_times.get(name, float("-inf")):
                await self._create_pod(volume)
            return False
        status = pod.get("status") or {}
        is_ours = uid_of(pod) == self._pod_uids.get(volume)
        if is_deleting(pod) or (is_ours and status.get("phase") not in ("Succeeded", "Failed")):
            return False
        await self._client.delete(PODS, name_of(pod), _NAMESPACE, uid=uid_of(pod))
        self._pod_uids.forget(ObjectKey("", name))
        if is_ours and status.get("phase") == "Failed":
            message = status.get("message") or "pod failed, pod.Status.Message unknown"
            raise RecycleFailed(f"failed to recycle volume: {message}")
        return is_ours

    async def _create_pod(self, volume: v1.PersistentVolume) -> None:
        self._retry_times[name_of(volume)] = self._clock.monotonic() + _RETRY_SECONDS
        live_volume = await self._client.get(PERSISTENT_VOLUMES, name_of(volume))
        if resource_version_of(live_volume) != resource_version_of(volume):
            return  # The cache is stale, and someone may have decided to keep the data.
        try:
            pod: v1.Pod = await self._client.create(PODS, recycler_pod(volume))
        except StatusError as error:
            raise RecycleFailed(f"unexpected error creating recycler pod:  {error.message}") from error
        self._pod_uids.put(volume, uid_of(pod))
        self._pod_informer.cache_own_write(pod)

    async def cancel(self, name: str) -> bool:
        """Stops the pod of a PV that is no longer to be recycled, even if an earlier process created it.

        Returns whether the pod may still delete files.
        """
        self._retry_times.pop(name, None)
        self._pod_uids.forget(ObjectKey("", name))
        pod = self._pod_informer.lister.get(_POD_PREFIX + name, _NAMESPACE)
        if pod is None or all(item["name"] != _CONTAINER for item in pod["spec"].get("containers") or ()):
            return False
        if not is_deleting(pod):
            await self._client.delete(PODS, name_of(pod), _NAMESPACE, uid=uid_of(pod))
        return (pod.get("status") or {}).get("phase") not in ("Succeeded", "Failed")
