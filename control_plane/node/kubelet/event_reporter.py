"""Events about this node and its pods; without an API server they are logged.

Source: kubernetes pkg/kubelet/kubelet.go (recorder, nodeRef), pkg/kubelet/container/helpers.go.
"""

import logging
from collections.abc import Callable, Mapping

from control_plane.api import meta, v1
from control_plane.client import events

log = logging.getLogger(__name__)


class Reporter:
    """Records pod and node events. ``target`` returns the object to which a pod's events refer.

    By default that is the pod itself, even if it is static: kubectl looks for its UID, not the mirror pod's.
    Until ``own_node`` returns the Node, its name stands in for its UID, which kubectl also looks for.
    """

    def __init__(
        self,
        recorder: events.EventRecorder | None,
        node_name: str,
        target: Callable[[v1.Pod], v1.Pod | None] = lambda pod: pod,
        *,
        own_node: Callable[[], v1.Node | None] = lambda: None,
    ) -> None:
        self._recorder = recorder
        self._node_name = node_name
        self._get_involved_object = target
        self._get_node = own_node

    def pod(
        self,
        pod: v1.Pod,
        kind: str,
        reason: str,
        message: str,
        field: str,
        annotations: Mapping[str, str] | None = None,
    ) -> None:
        if self._recorder is None:
            log.info("%s %s/%s: %s: %s", kind, meta.namespace_of(pod), meta.name_of(pod), reason, message)
            return
        target = self._get_involved_object(pod) or pod
        involved_object = {"apiVersion": "v1", "kind": "Pod", "metadata": target.get("metadata") or {}}
        self._recorder.event(
            involved_object, kind, reason, message, field_path=field, annotations=annotations
        )

    def node(self, kind: str, reason: str, message: str) -> None:
        if self._recorder is None:
            log.info("%s node: %s: %s", kind, reason, message)
            return
        node = self._get_node()
        metadata = {"name": self._node_name, "uid": meta.uid_of(node) if node else self._node_name}
        involved_object = {"apiVersion": "v1", "kind": "Node", "metadata": metadata}
        self._recorder.event(involved_object, kind, reason, message)
