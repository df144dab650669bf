"""Maintains the mirror pods that represent static pods in the API.

Source: kubernetes pkg/kubelet/pod/mirror_client.go.
"""

import logging
from collections.abc import Callable

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.node.kubelet import pod_util

log = logging.getLogger(__name__)


class MirrorClient:
    """Keeps one mirror for each static pod, by full name. Without an API server it does nothing."""

    def __init__(
        self,
        client: rest.Client | None,
        node_name: str,
        get_node: Callable[[], v1.Node | None] = lambda: None,
    ) -> None:
        self._client = client
        self._node_name = node_name
        self._get_node = get_node
        self._node_uid = ""
        self._mirror_pods: dict[str, v1.Pod] = {}

    def set_node_uid(self, uid: str) -> None:
        self._node_uid = uid

    def record_mirror(self, mirror: v1.Pod) -> None:
        self._mirror_pods[pod_util.pod_full_name(mirror)] = mirror

    def forget_mirror(self, mirror: v1.Pod) -> None:
        self._mirror_pods.pop(pod_util.pod_full_name(mirror), None)

    def get_mirror(self, pod: v1.Pod) -> v1.Pod | None:
        """Returns the mirror pod for this version of a static pod, or None."""
        mirror = self._mirror_pods.get(pod_util.pod_full_name(pod))
        if mirror is None or meta.is_deleting(mirror) or not _is_mirror_of(mirror, pod):
            return None
        return mirror

    def api_object_for(self, pod: v1.Pod) -> v1.Pod | None:
        """Returns a pod's API object: the pod itself, or a static pod's mirror if it exists."""
        return self.get_mirror(pod) if pod_util.is_static(pod) else pod

    def orphaned_mirrors(self, full_names: set[str]) -> list[v1.Pod]:
        return [mirror for name, mirror in self._mirror_pods.items() if name not in full_names]

    async def ensure_mirror(self, pod: v1.Pod) -> None:
        """Creates the mirror pod or replaces an outdated one. The next sync retries a failure."""
        if self._client is None or not self._node_uid or self.get_mirror(pod) is not None:
            return
        stale_mirror = self._mirror_pods.get(pod_util.pod_full_name(pod))
        try:
            if stale_mirror is not None:
                await self.delete(stale_mirror)
            if meta.is_deleting(self._get_node() or {}):
                return  # The Node would wait for its new dependent to be deleted.
            annotations = dict(meta.annotations_of(pod))
            annotations[pod_util.CONFIG_MIRROR] = annotations[pod_util.CONFIG_HASH]
            reference = {
                "apiVersion": "v1",
                "kind": "Node",
                "name": self._node_name,
                "uid": self._node_uid,
                "controller": True,
            }
            body = meta.with_metadata(
                pod, annotations=annotations, ownerReferences=[reference], uid=None, creationTimestamp=None
            )
            body.pop("status", None)
            self.record_mirror(await self._client.create(resources.PODS, body))
        except (errors.StatusError, rest.Unavailable) as error:
            if errors.is_already_exists(error):
                # It was created before the kubelet restarted, and the watch will deliver it.
                return
            log.warning("cannot create the mirror pod of %s: %s", pod_util.format_pod(pod), error)

    async def delete(self, mirror: v1.Pod) -> None:
        """Deletes a mirror pod.

        Raises: StatusError, Unavailable.
        """
        if self._client is None:
            return
        try:
            await self._client.delete(
                resources.PODS,
                meta.name_of(mirror),
                meta.namespace_of(mirror),
                grace_period_seconds=0,
                uid=meta.uid_of(mirror),
            )
        except errors.StatusError as error:
            if not errors.is_not_found(error) and not errors.is_conflict(error):
                raise
        self.forget_mirror(mirror)


def _is_mirror_of(mirror: v1.Pod, pod: v1.Pod) -> bool:
    config_hash = meta.annotations_of(pod).get(pod_util.CONFIG_HASH)
    return meta.annotations_of(mirror).get(pod_util.CONFIG_MIRROR) == config_hash
