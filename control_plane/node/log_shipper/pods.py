"""Provides the pod labels that are added to log lines."""

from collections.abc import Sequence

from control_plane.api.meta import Object, labels_of
from control_plane.api.resources import PODS
from control_plane.client.informer import SharedInformerFactory


def strip_pod_to_labels(pod: Object) -> Object:
    """Strips a Pod down to its identity and labels, to save memory."""
    metadata = pod["metadata"]
    identity = {
        key: metadata[key] for key in ("name", "namespace", "uid", "resourceVersion") if key in metadata
    }
    return {"metadata": {**identity, "labels": labels_of(pod)}}


class Pods:
    """Watches the labels of this node's pods."""

    def __init__(self, informers: SharedInformerFactory, node: str, names: Sequence[str]) -> None:
        self._pod_informer = informers.informer(
            PODS, field_selector=f"spec.nodeName={node}", transform=strip_pod_to_labels
        )
        self._label_names = names

    def pod_labels(self, namespace: str, name: str) -> dict[str, str]:
        """Returns a pod's configured labels, or none if the pod is unknown."""
        pod = self._pod_informer.lister.get(name, namespace)
        pod_labels = labels_of(pod) if pod else {}
        return {label: pod_labels[label] for label in self._label_names if label in pod_labels}
