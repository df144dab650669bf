"""Names the cluster events that requeue pods, for the metric ``scheduler_queue_incoming_pods_total``.

Source: k8s.io/kubernetes/pkg/scheduler/framework/events.go, k8s.io/kube-scheduler/framework/types.go.
"""

from collections.abc import Iterable
from typing import Any

from control_plane.api import v1
from control_plane.api.meta import labels_of
from control_plane.client.informer import Informer


def node_update_label(old: v1.Node, new: v1.Node) -> str:
    if old.get("spec") != new.get("spec"):
        return "NodeUpdateNodeTaint"  # As upstream, this includes cordoning.
    if (old.get("status") or {}).get("allocatable") != (new.get("status") or {}).get("allocatable"):
        return "NodeUpdateNodeAllocatable"
    return "NodeUpdateNodeLabel" if labels_of(old) != labels_of(new) else "NodeUpdate"


class LatestEvent:
    """``label`` names the event that the handlers of one of the informers are processing.

    Create it before those handlers are added, because they are called in order.
    """

    def __init__(self, informers: Iterable[Informer[Any]]) -> None:
        self.label = ""
        for informer in informers:
            self._follow(informer)

    def _follow(self, informer: Informer[Any]) -> None:
        group, kind = informer.resource.group, informer.resource.kind
        prefix = f"{group}/{kind}" if group else kind
        informer.add_handler(
            on_add=lambda _: self._record(f"{prefix}Add"),
            on_update=lambda _old, _new: self._record(f"{prefix}Update"),
            on_delete=lambda _: self._record(f"{prefix}Delete"),
        )

    def _record(self, label: str) -> None:
        self.label = label
