"""The labels and annotations that identify sandboxes and containers after a kubelet restart.

Source: kubernetes pkg/kubelet/types/labels.go, pkg/kubelet/kuberuntime/labels.go.
"""

import json
from typing import Any, Final

from control_plane.api import meta, v1

POD_NAME: Final = "io.kubernetes.pod.name"
POD_NAMESPACE: Final = "io.kubernetes.pod.namespace"
POD_UID: Final = "io.kubernetes.pod.uid"
CONTAINER_NAME: Final = "io.kubernetes.container.name"

CONTAINER_HASH: Final = "io.kubernetes.container.hash"
RESTART_COUNT: Final = "io.kubernetes.container.restartCount"
TERMINATION_MESSAGE_PATH: Final = "io.kubernetes.container.terminationMessagePath"
TERMINATION_MESSAGE_POLICY: Final = "io.kubernetes.container.terminationMessagePolicy"
PRE_STOP_HANDLER: Final = "io.kubernetes.container.preStopHandler"
CONTAINER_PORTS: Final = "io.kubernetes.container.ports"
POD_DELETION_GRACE: Final = "io.kubernetes.pod.deletionGracePeriod"
POD_TERMINATION_GRACE: Final = "io.kubernetes.pod.terminationGracePeriod"


def pod_labels(pod: v1.Pod) -> dict[str, str]:
    return {
        POD_NAME: meta.name_of(pod),
        POD_NAMESPACE: meta.namespace_of(pod),
        POD_UID: meta.uid_of(pod),
    }


def sandbox_labels(pod: v1.Pod) -> dict[str, str]:
    """Merges the pod's labels with the kubelet's, which take precedence."""
    return {**meta.labels_of(pod), **pod_labels(pod)}


def container_labels(container: v1.Container, pod: v1.Pod) -> dict[str, str]:
    return {**pod_labels(pod), CONTAINER_NAME: container["name"]}


def container_annotations(container: v1.Container, pod: v1.Pod, restart_count: int) -> dict[str, str]:
    annotations = {
        CONTAINER_HASH: container_hash(container),
        RESTART_COUNT: str(restart_count),
        TERMINATION_MESSAGE_PATH: container.get("terminationMessagePath") or "/dev/termination-log",
        TERMINATION_MESSAGE_POLICY: container.get("terminationMessagePolicy") or "File",
    }
    deletion_grace = meta.metadata(pod).get("deletionGracePeriodSeconds")
    if deletion_grace is not None:
        annotations[POD_DELETION_GRACE] = str(deletion_grace)
    grace = (pod.get("spec") or {}).get("terminationGracePeriodSeconds")
    if grace is not None:
        annotations[POD_TERMINATION_GRACE] = str(grace)
    pre_stop = (container.get("lifecycle") or {}).get("preStop")
    if pre_stop:
        annotations[PRE_STOP_HANDLER] = _compact_json(pre_stop)
    if container.get("ports"):
        annotations[CONTAINER_PORTS] = _compact_json(container["ports"])
    return annotations


def container_hash(container: v1.Container, *, legacy: bool = False) -> str:
    """Return the hash of the name and image, whose change replaces a running container.

    It must equal upstream's, or switching kubelets would restart every container. Upstream takes FNV-1a of
    Go's debug print of the JSON bytes. `legacy` hashes the bytes themselves, as releases up to 0.7.0 did in
    clusters from 0.1 and 0.2. Those containers may still run.
    """
    return _fnv_hash(container["name"], container.get("image", ""), legacy)


def has_container_hash_changed(container: v1.Container, recorded: str) -> bool:
    """Return whether a container that was created with the hash `recorded` differs from its spec."""
    return recorded not in ("", container_hash(container)) and recorded != container_hash(
        container, legacy=True
    )


def _fnv_hash(name: str, image: str, use_legacy_format: bool) -> str:
    data = _compact_json({"image": image, "name": name}).encode()
    value = 0x811C9DC5
    for byte in data if use_legacy_format else f"([]uint8)[{' '.join(map(str, data))}]".encode():
        value = ((value ^ byte) * 0x01000193) & 0xFFFFFFFF
    return f"{value:x}"


def _compact_json(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"), sort_keys=True)
