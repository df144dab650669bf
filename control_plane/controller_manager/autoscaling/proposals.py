"""Computes a replica recommendation and a status entry for each metric of an HPA.

Source: k8s.io/kubernetes/pkg/controller/podautoscaler/horizontal.go (computeReplicasForMetric).
"""

import contextlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import datetime
from fractions import Fraction
from typing import NamedTuple

import msgspec

from control_plane.api import quantity, selectors, v1
from control_plane.api.errors import StatusError
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client, Unavailable
from control_plane.controller_manager.autoscaling import references, replicas
from control_plane.controller_manager.autoscaling.metrics import MetricsClient
from control_plane.controller_manager.selector_text import describe_selector


class Target(msgspec.Struct, frozen=True):
    """The scaled workload, with its desired and current replicas, its pods and its selector."""

    namespace: str
    wanted: int
    present: int
    pods: Sequence[v1.Pod]
    selector: str


class MetricProposal(NamedTuple):
    """One metric's recommendation, its name for messages and its entry in ``currentMetrics``."""

    replicas: int
    metric: str
    status: v1.MetricStatus


class MetricFailed(Exception):
    """A metric could not be evaluated. ``reason`` is used for the Event and the condition."""

    def __init__(self, reason: str, message: str, subject: str = "", context: str = "") -> None:
        super().__init__(message)
        self.reason = reason
        #: The message with the metric's name, for the Event that covers all metrics.
        self.summary = f"failed to get {subject} metric value: {context}{message}" if subject else message


def _metric_description(metric: v1.MetricSpec) -> str:
    match metric["type"]:
        case "Resource":
            return f"{metric['resource']['name']} resource"
        case "ContainerResource":
            return f"{metric['containerResource']['container']} container"
        case "External":
            return f"{metric['external']['metric']['name']} external"
    return metric["type"].lower()


def _failure_context(metric: v1.MetricSpec) -> str:
    """Returns what the Event that covers all metrics adds before an Object or External metric's error."""
    if metric["type"] == "External":
        name, by_share = metric["external"]["metric"]["name"], "averageValue" in metric["external"]["target"]
        return (
            f"failed to get {name} external metric: "
            if by_share
            else f"failed to get external metric {name}: "
        )
    if metric["type"] == "Object" and "averageValue" in _object_target(metric["object"]):
        return f"failed to get {metric['object']['metric']['name']} object metric: "
    return ""


def _object_target(source: v1.ObjectMetricSource) -> v1.MetricTarget:
    """Returns only the value that applies. If both are set, the target's type decides."""
    target = source["target"]
    if "value" in target and (target.get("type") == "Value" or "averageValue" not in target):
        return {"value": target["value"]}
    return {"averageValue": target["averageValue"]}


@contextlib.contextmanager
def _prefix_error_message(prefix: str) -> Iterator[None]:
    """Adds to a failure's message what was being done."""
    try:
        yield
    except replicas.NoProposal as error:
        raise replicas.NoProposal(f"{prefix}{error}") from error


def _group_target_pods(
    target: Target,
    samples: dict[str, replicas.Sample],
    resource: str,
    settings: replicas.Settings,
    now: datetime,
) -> replicas.PodGroups:
    if not target.pods:
        raise replicas.NoProposal("no pods returned by selector while calculating replica count")
    return replicas.group_pods(target.pods, samples, resource, settings, now)


def _format_milli_quantity(value: int) -> str:
    return quantity.render(Fraction(value, 1000))


class Proposals:
    """Fetches each type of metric and passes it to the matching replica calculation."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._metrics_client = MetricsClient(client)
        self._compute_by_metric_type: dict[
            str, Callable[[v1.MetricSpec, Target, replicas.Settings, datetime], Awaitable[MetricProposal]]
        ] = {
            "Resource": self._compute_for_resource_metric,
            "ContainerResource": self._compute_for_resource_metric,
            "Pods": self._compute_for_pods_metric,
            "Object": self._compute_for_object_metric,
            "External": self._compute_for_external_metric,
        }

    async def compute_for_metric(
        self, metric: v1.MetricSpec, target: Target, settings: replicas.Settings, now: datetime
    ) -> MetricProposal:
        """Returns the recommendation for one entry of ``spec.metrics``.

        Raises: MetricFailed.
        """
        metric_type = str(metric["type"])
        source = self._compute_by_metric_type.get(metric_type)
        if source is None:
            raise MetricFailed("InvalidMetricSourceType", f'unknown metric source type "{metric_type}"')
        try:
            return await source(metric, target, settings, now)
        except (replicas.NoProposal, selectors.SelectorError) as error:
            raise MetricFailed(
                f"FailedGet{metric_type}Metric",
                str(error),
                _metric_description(metric),
                _failure_context(metric),
            ) from error

    async def _compute_for_resource_metric(
        self, metric_spec: v1.MetricSpec, target: Target, settings: replicas.Settings, now: datetime
    ) -> MetricProposal:
        metric_type = metric_spec["type"]
        spec = metric_spec["resource"] if metric_type == "Resource" else metric_spec["containerResource"]
        container = (
            "" if metric_type == "Resource" else metric_spec["containerResource"].get("container") or ""
        )
        resource, metric_target = spec["name"], spec["target"]
        by_value = metric_target.get("averageValue") is not None
        with _prefix_error_message(f"failed to get {resource} {'usage' if by_value else 'utilization'}: "):
            samples = await self._metrics_client.get_resource_metric(
                resource, target.namespace, target.selector, container
            )
            groups = _group_target_pods(target, samples, resource, settings, now)
            if by_value:
                target_value = quantity.milli_value(metric_target["averageValue"])
                proposal = replicas.replicas_for_average_value(
                    target.wanted, target_value, samples, groups, settings
                )
                name = f"{resource} resource"
            else:
                replicas.usable_metric_values(samples, groups)  # Missing metrics are reported first.
                requests = replicas.requests_of(target.pods, resource, container)
                target_value = int(metric_target["averageUtilization"])
                proposal = replicas.replicas_for_utilization(
                    target.wanted, target_value, samples, requests, groups, settings
                )
                scope = "container resource" if container else "resource"
                name = f"{resource} {scope} utilization (percentage of request)"
        quantity_format = quantity.Format.BINARY_SI if resource == "memory" else quantity.Format.DECIMAL_SI
        current_value: v1.MetricValueStatus = {
            "averageValue": quantity.render(Fraction(proposal.value, 1000), quantity_format)
        }
        if proposal.utilization is not None:
            current_value["averageUtilization"] = proposal.utilization
        status: v1.MetricStatus = {"type": metric_type}
        if metric_type == "Resource":
            status["resource"] = {"name": resource, "current": current_value}
        else:
            status["containerResource"] = {"name": resource, "container": container, "current": current_value}
        return MetricProposal(proposal.replicas, name, status)

    async def _compute_for_pods_metric(
        self, metric_spec: v1.MetricSpec, target: Target, settings: replicas.Settings, now: datetime
    ) -> MetricProposal:
        spec = metric_spec["pods"]
        metric = spec["metric"]
        with _prefix_error_message(f"unable to get metric {metric['name']}: "):
            samples = await self._metrics_client.get_pods_metric(
                metric["name"], target.namespace, target.selector, _metric_selector_text(metric)
            )
        groups = _group_target_pods(target, samples, "", settings, now)
        target_value = quantity.milli_value(spec["target"]["averageValue"])
        proposal = replicas.replicas_for_average_value(target.wanted, target_value, samples, groups, settings)
        status: v1.PodsMetricStatus = {
            "metric": metric,
            "current": {"averageValue": _format_milli_quantity(proposal.value)},
        }
        return MetricProposal(
            proposal.replicas, f"pods metric {metric['name']}", {"type": "Pods", "pods": status}
        )

    async def _compute_for_object_metric(
        self, metric_spec: v1.MetricSpec, target: Target, settings: replicas.Settings, now: datetime
    ) -> MetricProposal:
        spec = metric_spec["object"]
        metric, described_object = spec["metric"], spec["describedObject"]
        name, kind, metric_target = metric["name"], described_object["kind"], _object_target(spec)
        prefix = f"unable to get metric {name} on {kind} {target.namespace}/{described_object['name']}: "
        with _prefix_error_message(prefix):
            resource = await self._described_resource(described_object)
            value = await self._metrics_client.get_object_metric(
                name, target.namespace, resource, described_object["name"], _metric_selector_text(metric)
            )
        proposal, current_value = _compute_for_total_value(value, metric_target, target, settings)
        status: v1.ObjectMetricStatus = {
            "metric": metric,
            "describedObject": described_object,
            "current": current_value,
        }
        description = f"{kind} metric {name}" if "value" in metric_target else _describe_external(metric)
        return MetricProposal(proposal.replicas, description, {"type": "Object", "object": status})

    async def _described_resource(self, reference: v1.CrossVersionObjectReference) -> GroupVersionResource:
        prefix = "unable to fetch metrics from custom metrics API: "
        try:
            return await references.resource_of(self._client, reference)
        except references.UnknownKind as error:
            problem = f"unable to map kind {error.qualified_kind} to resource: {error}"
            raise replicas.NoProposal(prefix + problem) from error
        except (StatusError, Unavailable) as error:
            raise replicas.NoProposal(f"{prefix}{error}") from error

    async def _compute_for_external_metric(
        self, metric_spec: v1.MetricSpec, target: Target, settings: replicas.Settings, now: datetime
    ) -> MetricProposal:
        spec = metric_spec["external"]
        metric = spec["metric"]
        name, selector = metric["name"], _metric_selector_text(metric)
        series = f"{target.namespace}/{name}/{describe_selector(metric.get('selector'))}"
        with _prefix_error_message(f"unable to get external metric {series}: "):
            value = await self._metrics_client.get_external_metric(name, target.namespace, selector)
        proposal, current_value = _compute_for_total_value(value, spec["target"], target, settings)
        status: v1.MetricStatus = {
            "type": "External",
            "external": {"metric": metric, "current": current_value},
        }
        return MetricProposal(proposal.replicas, _describe_external(metric), status)


def _describe_external(metric: v1.MetricIdentifier) -> str:
    return f"external metric {metric['name']}({describe_selector(metric.get('selector'))})"


def _metric_selector_text(metric: v1.MetricIdentifier) -> str:
    """The text of a metric's selector, empty for none."""
    return str(selectors.from_label_selector(metric["selector"])) if metric.get("selector") else ""


def _compute_for_total_value(
    value: int, metric_target: v1.MetricTarget, target: Target, settings: replicas.Settings
) -> tuple[replicas.Proposal, v1.MetricValueStatus]:
    """Evaluates an Object or External metric against an ``averageValue`` or ``value`` target."""
    if metric_target.get("averageValue") is not None:
        proposal = replicas.replicas_for_per_pod_value(
            target.present, value, quantity.milli_value(metric_target["averageValue"]), settings
        )
        return proposal, {"averageValue": _format_milli_quantity(proposal.value)}
    proposal = replicas.replicas_for_total_value(
        target.wanted, value, quantity.milli_value(metric_target["value"]), target.pods, settings
    )
    return proposal, {"value": _format_milli_quantity(proposal.value)}
