"""Metrics for work queues, API requests, informers and leader election.

Source: k8s.io/component-base/metrics/prometheus (workqueue, restclient, clientgo).
"""

from collections.abc import Callable
from typing import Final

from prometheus_client import Gauge

from control_plane.client.informer import Informer
from control_plane.lib.metrics.rest_client import observe_request as observe_request
from control_plane.lib.metrics.workqueue import QueueMetrics as QueueMetrics

IS_LEADER: Final = Gauge(
    "leader_election_master_status",
    "Gauge of if the reporting system is master of the relevant lease, 0 indicates backup, 1 indicates "
    "master. 'name' is the string used to identify the lease.",
    ["name"],
)
_STORE_VERSION: Final = Gauge(
    "informer_store_resource_version",
    "The 15 least significant digits of the resource version of the store.",
    ["name", "group", "version", "resource"],
)


def informer_metrics_hook(component: str) -> Callable[[Informer], None]:
    """Returns an ``on_created`` callback that exports each informer's resourceVersion."""

    def export_resource_version(informer: Informer) -> None:
        resource = informer.resource
        gauge = _STORE_VERSION.labels(component, resource.group, resource.version, resource.resource)
        gauge.set_function(lambda: _resource_version_gauge_value(informer.resource_version))

    return export_resource_version


def _resource_version_gauge_value(version: str) -> int:
    """Returns the last 15 digits of a resourceVersion, which a float holds exactly."""
    return int(version[-15:]) if version.isdecimal() else 0
