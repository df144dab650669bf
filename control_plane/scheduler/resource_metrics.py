"""Exports pod requests and limits at /metrics/resources.

During a resize, a pod reports the requests that the scheduler accounts for.

Source: k8s.io/kubernetes/pkg/scheduler/metrics/resources.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from prometheus_client.core import GaugeMetricFamily

from control_plane.api import v1
from control_plane.api.meta import name_of, namespace_of
from control_plane.client.informer import Lister
from control_plane.scheduler.requests import pod_limits, pod_requests

_LABELS: Final = ("namespace", "pod", "node", "scheduler", "priority", "resource", "unit")
_UNITS: Final = {"cpu": "cores", "memory": "bytes", "storage": "bytes", "ephemeral-storage": "bytes"}
_HELP_SUFFIX: Final = (
    "broken down by pod. This shows the resource usage the scheduler and kubelet expect per pod for "
    "resources along with the unit for the resource if any."
)


class PodResources:
    """Collects metrics from the pod cache. A standby scheduler has no cache and reports none."""

    PATH: Final = "/metrics/resources"

    def __init__(self) -> None:
        self.pod_lister: Lister[v1.Pod] | None = None

    def collect_metrics(self) -> Iterable[GaugeMetricFamily]:
        return pod_resource_metrics(self.pod_lister.list() if self.pod_lister is not None else ())


def pod_resource_metrics(pods: Sequence[v1.Pod]) -> Iterable[GaugeMetricFamily]:
    """Yields the request and limit metrics. ``pods`` must not include terminated pods."""
    for name, get_amounts, help_text in (
        ("kube_pod_resource_request", pod_requests, "Resources requested by workloads on the cluster"),
        ("kube_pod_resource_limit", pod_limits, "Resources limit for workloads on the cluster"),
    ):
        family = GaugeMetricFamily(name, f"{help_text}, {_HELP_SUFFIX}", labels=_LABELS)
        for pod in pods:
            spec = pod.get("spec") or {}
            priority = spec.get("priority")
            pod_labels = (
                namespace_of(pod),
                name_of(pod),
                str(spec.get("nodeName") or ""),
                str(spec.get("schedulerName") or ""),
                "" if priority is None else str(priority),
            )
            for resource, amount in get_amounts(spec).items():
                if amount:
                    value = amount / 1000 if resource == "cpu" else amount
                    family.add_metric((*pod_labels, resource, _resource_unit(resource)), value)
        if family.samples:
            yield family


def _resource_unit(resource: str) -> str:
    if resource.startswith("hugepages-"):
        return "bytes"
    if resource.startswith("attachable-volumes-"):
        return "integer"
    return _UNITS.get(resource, "")
