"""Decides which pod is evicted first under node pressure.

Source: kubernetes pkg/kubelet/eviction/helpers.go.
"""

from collections.abc import Mapping, Sequence

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util, resource_conversion


def rank_for_eviction(pods: Sequence[v1.Pod], usage: Mapping[str, int], resource: str) -> list[v1.Pod]:
    """Sorts pods for eviction: usage above the request first, then lowest priority, then largest excess.

    ``usage`` maps UIDs to the use of the scarce resource. PIDs and inodes have no requests. For PIDs, the
    order is by priority and then by process count.
    """

    def eviction_sort_key(pod: v1.Pod) -> tuple[bool, int, int]:
        pod_usage, request = usage.get(meta.uid_of(pod), 0), pod_resource_request(pod, resource)
        within_request = resource != "pids" and pod_usage <= request
        return within_request, int(pod_util.spec_of(pod).get("priority") or 0), request - pod_usage

    return sorted(pods, key=eviction_sort_key)


def pod_resource_request(pod: v1.Pod, name: str) -> int:
    amount = resource_conversion.pod_requests(pod).get(name)
    return resource_conversion.ceil_value(amount) if amount is not None else 0
