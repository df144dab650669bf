"""Rejects new pods with more containers, volumes or references than the kubelet's limits allow."""

from collections.abc import Iterator

from control_plane.api import v1
from control_plane.node.kubelet import limits, pod_util
from control_plane.node.kubelet.volumes import payload


def check(pod: v1.Pod) -> tuple[str, str] | None:
    """Returns the reason and message of the rejection, or None."""
    for subject, count, limit in _counts(pod):
        if count > limit:
            return "PodTooLarge", f"the pod has {count} {subject}, but this kubelet allows at most {limit}"
    return None


def _counts(pod: v1.Pod) -> Iterator[tuple[str, int, int]]:
    spec, containers = pod_util.spec_of(pod), list(pod_util.all_containers(pod))
    yield "containers", len(containers), limits.POD_CONTAINERS
    volumes = spec.get("volumes") or ()
    yield "volumes", len(volumes), limits.POD_VOLUMES
    portals = max((len((volume.get("iscsi") or {}).get("portals") or ()) for volume in volumes), default=0)
    yield "portals in an iSCSI volume", portals, limits.POD_ISCSI_PORTALS
    mounts = [mount for container in containers for mount in container.get("volumeMounts") or ()]
    devices = sum(len(container.get("volumeDevices") or ()) for container in containers)
    yield "volume mounts and devices", len(mounts) + devices, limits.POD_MOUNTS
    sub_paths = sum(bool(mount.get("subPath") or mount.get("subPathExpr")) for mount in mounts)
    yield "volume mounts with a subPath", sub_paths, limits.POD_SUB_PATH_MOUNTS
    sources = sum(len((volume.get("projected") or {}).get("sources") or ()) for volume in volumes)
    yield "projected volume sources", sources, limits.POD_PROJECTED_SOURCES
    yield "ConfigMaps and Secrets", len(payload.referenced_objects(pod)), limits.POD_REFERENCED_OBJECTS
    resources = [spec.get("resources") or {}, *(container.get("resources") or {} for container in containers)]
    names = {
        name for item in resources for name in (*(item.get("requests") or ()), *(item.get("limits") or ()))
    }
    yield "different resources", len(names), limits.POD_RESOURCE_NAMES
    claims = len(spec.get("resourceClaims") or ()) + sum(len(item.get("claims") or ()) for item in resources)
    yield "ResourceClaims and references to them", claims, limits.POD_RESOURCE_CLAIMS
