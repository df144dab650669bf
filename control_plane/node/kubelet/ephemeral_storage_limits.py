"""Decides whether a pod has exceeded an ephemeral storage limit or an emptyDir's sizeLimit.

Source: kubernetes pkg/kubelet/eviction/eviction_manager.go.
"""

from collections.abc import Mapping

from control_plane.api import quantity, v1
from control_plane.lib.files.disk_usage import DiskUsage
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
    return has_container_storage_limit(pod)


def has_container_storage_limit(pod: v1.Pod) -> bool:
    return any(
        "ephemeral-storage" in resource_conversion.container_limits(container)
        for container in pod_util.all_containers(pod)
    )


def storage_violation(
    pod: v1.Pod, usage: Mapping[str, DiskUsage], *, dedicated_image_fs: bool = False
) -> tuple[str, str] | None:
    """Returns the signal and message for an exceeded storage limit. ``usage`` comes from ``LocalStorage``.

    A writable layer on a dedicated image filesystem counts towards the pod's limit, but not its container's.
    """

    def used_bytes(part: str) -> int:
        return usage[part].size if part in usage else 0

    for volume in pod_util.spec_of(pod).get("volumes") or ():
        limit = (volume.get("emptyDir") or {}).get("sizeLimit")
        name = volume["name"]
        if limit and 0 < quantity.value(limit) < used_bytes(f"volume/{name}"):
            return "emptydirfs.limit", f'Usage of EmptyDir volume "{name}" exceeds the limit "{limit}". '
    limits = resource_conversion.pod_limits(pod).get("ephemeral-storage")
    if limits is not None and local_storage.pod_total(usage).size > limits:
        limit_text = quantity.render(limits, _limits_quantity_format(pod))
        text = f"Pod ephemeral local storage usage exceeds the total limit of containers {limit_text}. "
        return "ephemeralpodfs.limit", text
    for container in pod_util.long_running_containers(pod):
        container_limit = resource_conversion.container_limits(container).get("ephemeral-storage")
        if (
            container_limit
            and local_storage.container_bytes(usage, container["name"], with_layer=not dedicated_image_fs)
            > container_limit
        ):
            limit_text = container["resources"]["limits"]["ephemeral-storage"]
            text = (
                f'Container {container["name"]} exceeded its local ephemeral storage limit "{limit_text}". '
            )
            return "ephemeralcontainerfs.limit", text
    return None


def _limits_quantity_format(pod: v1.Pod) -> quantity.Format:
    for container in (*pod_util.containers(pod), *pod_util.init_containers(pod)):
        if limit := ((container.get("resources") or {}).get("limits") or {}).get("ephemeral-storage"):
            return quantity.format_of(limit)
    return quantity.Format.BINARY_SI
