"""Accessors and predicates for pods, shared across the kubelet.

Source: kubernetes pkg/api/v1/pod/util.go, pkg/kubelet/types/pod_update.go,
pkg/apis/core/v1/helper/qos/qos.go.
"""

from collections.abc import Iterator
from typing import Final, cast

from control_plane.api import meta, qos, resource_claims, v1
from control_plane.node.kubelet import limits

CONFIG_SOURCE: Final = "kubernetes.io/config.source"
CONFIG_HASH: Final = "kubernetes.io/config.hash"
CONFIG_MIRROR: Final = "kubernetes.io/config.mirror"
CONFIG_SEEN: Final = "kubernetes.io/config.seen"
SEEN_FORMAT: Final = "%Y-%m-%dT%H:%M:%S.%fZ"
SYSTEM_CRITICAL_PRIORITY: Final = 2_000_000_000


def spec_of(pod: v1.Pod) -> v1.PodSpec:
    return pod.get("spec") or {}


def containers(pod: v1.Pod) -> list[v1.Container]:
    return spec_of(pod).get("containers") or []


def init_containers(pod: v1.Pod) -> list[v1.Container]:
    return spec_of(pod).get("initContainers") or []


def ephemeral_containers(pod: v1.Pod) -> list[v1.Container]:
    # An EphemeralContainer has every field of a Container.
    entries = cast("list[v1.Container]", spec_of(pod).get("ephemeralContainers") or [])
    return entries[: limits.POD_EPHEMERAL_CONTAINERS]


def all_containers(pod: v1.Pod) -> Iterator[v1.Container]:
    yield from init_containers(pod)
    yield from containers(pod)
    yield from ephemeral_containers(pod)


def find_container(pod: v1.Pod, name: str) -> v1.Container | None:
    return next((container for container in all_containers(pod) if container["name"] == name), None)


def find_container_status(status: v1.PodStatus, name: str) -> v1.ContainerStatus | None:
    for statuses in (
        status.get("containerStatuses"),
        status.get("initContainerStatuses"),
        status.get("ephemeralContainerStatuses"),
    ):
        for entry in statuses or ():
            if entry.get("name") == name:
                return entry
    return None


def container_field_path(pod: v1.Pod, name: str) -> str:
    """Returns a container's field path for events, such as ``spec.containers{name}``."""
    fields = (
        ("containers", containers(pod)),
        ("initContainers", init_containers(pod)),
        ("ephemeralContainers", ephemeral_containers(pod)),
    )
    for field, entries in fields:
        if any(entry["name"] == name for entry in entries):
            return f"spec.{field}{{{name}}}"
    return ""


def back_off_message(pod: v1.Pod, container: str, seconds: float) -> str:
    """Formats the CrashLoopBackOff status message."""
    minutes, remainder = divmod(int(seconds), 60)
    delay = f"{minutes}m{remainder}s" if minutes else f"{remainder}s"
    return f"back-off {delay} restarting failed container={container} pod={format_pod(pod)}"


def without_dra_resources(pod: v1.Pod) -> v1.Pod:
    """Returns the pod without the extended resources that a ResourceClaim provides."""
    if not resource_claims.extended_claim_name(pod):
        return pod

    def strip_dra_resources(container: v1.Container) -> v1.Container:
        claimed_requests = resource_claims.extended_resource_requests(pod, container["name"])
        resources = (container.get("resources") or {}).copy()
        for section in ("requests", "limits"):
            if section in resources:
                resources[section] = {
                    name: amount
                    for name, amount in resources[section].items()
                    if name not in claimed_requests
                }
        return {**container, "resources": resources}

    spec = pod["spec"].copy()
    for field in ("containers", "initContainers"):
        if spec.get(field):
            spec[field] = [strip_dra_resources(container) for container in spec[field]]
    return {**pod, "spec": spec}


def is_sidecar(container: v1.Container) -> bool:
    """Whether an init container is a sidecar."""
    return container.get("restartPolicy") == "Always"


def long_running_containers(pod: v1.Pod) -> list[v1.Container]:
    """Returns the main containers followed by the sidecars."""
    return [*containers(pod), *filter(is_sidecar, init_containers(pod))]


def is_host_network(pod: v1.Pod) -> bool:
    return bool(spec_of(pod).get("hostNetwork"))


def is_static(pod: v1.Pod) -> bool:
    source = meta.annotations_of(pod).get(CONFIG_SOURCE)
    return source is not None and source != "api"


def is_mirror(pod: v1.Pod) -> bool:
    return CONFIG_MIRROR in meta.annotations_of(pod)


def is_critical(pod: v1.Pod) -> bool:
    if is_static(pod) or is_mirror(pod):
        return True
    return int(spec_of(pod).get("priority") or 0) >= SYSTEM_CRITICAL_PRIORITY


def pod_full_name(pod: v1.Pod) -> str:
    """Returns ``<name>_<namespace>``, which matches a static pod to its mirror pod."""
    return f"{meta.name_of(pod)}_{meta.namespace_of(pod)}"


def format_pod(pod: v1.Pod) -> str:
    return f"{meta.name_of(pod)}_{meta.namespace_of(pod)}({meta.uid_of(pod)})"


def phase(pod: v1.Pod) -> str:
    return (pod.get("status") or {}).get("phase") or ""


def is_terminal(pod: v1.Pod) -> bool:
    return phase(pod) in ("Succeeded", "Failed")


def has_privileged_container(pod: v1.Pod) -> bool:
    return any(
        (container.get("securityContext") or {}).get("privileged") for container in all_containers(pod)
    )


def qos_class(pod: v1.Pod) -> str:
    """Returns the QoS class from the pod's status, or else computes it from its CPU and memory resources."""
    reported_qos_class = (pod.get("status") or {}).get("qosClass")
    if reported_qos_class:
        return str(reported_qos_class)
    # Requests default to limits, which the API server has not applied to static pods.
    return qos.class_of_resources(
        [
            {
                **resources,
                "requests": {**(resources.get("limits") or {}), **(resources.get("requests") or {})},
            }
            for resources in qos.effective_resources(spec_of(pod))
        ]
    )
