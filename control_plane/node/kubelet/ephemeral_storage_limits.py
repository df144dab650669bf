"""Decides whether a pod has exceeded an ephemeral storage limit or an emptyDir's sizeLimit.

Source: kubernetes pkg/kubelet/eviction/eviction_manager.go.
"""

from __future__ import annotations

from collections.abc import Mapping

from control_plane.api import quantity, v1
from control_plane.node.kubelet import (
    local_storage,
    pod_util,
    resource_conversion,
)


def has_storage_limit(pod: v1.Pod) -> bool:
    if any(
        (volume.get("emptyDir") or {}).get("sizeLimit")
        for volume in pod_util.spec_of(pod).get("volumes") or ()
    ):
        return True
    return any(
        "ephemeral-storage" in resource_conversion.container_limits(one)
        for one in pod_util.all_containers(pod)
    )


def storage_violation(pod: v1.Pod, usage: Mapping[str, local_storage.DiskUsage]) -> tuple[str, str] | None:
    """Returns the signal and message for an exceeded storage limit. ``usage`` comes from ``LocalStorage``."""

    def used(part: str) -> int:
        return usage[part].size if part in usage else 0

    for volume in pod_util.spec_of(pod).get("volumes") or ():
        limit = (volume.get("emptyDir") or {}).get("sizeLimit")
        name = volume["name"]
        if limit and 0 < quantity.value(limit) < used(f"volume/{name}"):
            return "emptydirfs.limit", f'Usage of EmptyDir volume "{name}" exceeds the limit "{limit}". '
    limits = resource_conversion.pod_limits(pod).get("ephemeral-storage")
    if limits is not None and sum(one.size for one in usage.values()) > limits:
        most = quantity.render(limits, quantity.Format.BINARY_SI)
        text = f"Pod ephemeral local storage usage exceeds the total limit of containers {most}. "
        return "ephemeralpodfs.limit", text
    for container in pod_util.containers(pod):
        own = resource_conversion.container_limits(container).get("ephemeral-storage")
        if own and used(f"container/{container['name']}") > own:
            most = container["resources"]["limits"]["ephemeral-storage"]
            text = f'Container {container["name"]} exceeded its local ephemeral storage limit "{most}". '
            return "ephemeralcontainerfs.limit", text
    return None
