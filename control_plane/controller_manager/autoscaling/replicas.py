"""Calculates replica counts from metric values, which are in milli-units as in upstream.

Unknown usage is estimated conservatively. Pods without metrics count as fully used when scaling down and as
idle when scaling up. Pods that are still starting count as idle when scaling up, and are otherwise ignored.

Source: k8s.io/kubernetes/pkg/controller/podautoscaler/replica_calculator.go, metrics/utilization.go.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta
from fractions import Fraction
from typing import Any

import msgspec

from control_plane.api import quantity, v1
from control_plane.api.meta import get_condition, is_deleting, name_of, parse_time
from control_plane.controller_manager.pods import is_pod_ready, phase_of

#: The most that the status can hold. A memory request of ``100m`` instead of ``100Mi`` exceeds it.
_MAX_PERCENT = 2**31 - 1
#: Computes the ratio of usage to target from the pods' values.
type Ratio = Callable[[Mapping[str, int]], float]


class NoProposal(Exception):
    """No replica count can be calculated. The message matches upstream's."""


class Sample(msgspec.Struct, frozen=True):
    """One pod's metric in milli-units, measured over the ``window`` seconds before ``taken``."""

    value: int
    taken: datetime
    window: float


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The tolerances, and the startup periods in seconds, for replica calculations.

    A usage ratio between 1 - ``scale_down`` and 1 + ``scale_up`` causes no scaling.
    """

    scale_up: float = 0.1
    scale_down: float = 0.1
    cpu_initialization_period: float = 300.0
    initial_readiness_delay: float = 30.0

    def is_within_tolerance(self, ratio: float) -> bool:
        return 1 - self.scale_down <= ratio <= 1 + self.scale_up


class Proposal(msgspec.Struct, frozen=True):
    """A replica count, with the metric's value in milli-units and as a percentage of requests."""

    replicas: int
    value: int
    utilization: int | None = None


class PodGroups(msgspec.Struct, frozen=True):
    """A target's pods, classified by whether their metrics can be used.

    ``ignored`` pods are still starting, and ``ending`` pods have failed or are terminating.
    """

    ready: int
    ignored: frozenset[str]
    missing: frozenset[str]
    ending: frozenset[str] = frozenset()


def group_pods(
    pods: Iterable[v1.Pod], samples: Mapping[str, Sample], resource: str, settings: Settings, now: datetime
) -> PodGroups:
    """Classifies pods as ready, starting, missing metrics or terminating."""
    ready_count, ignored_pods, missing_pods, terminating_pods = 0, set(), set(), set()
    for pod in pods:
        name, phase = name_of(pod), phase_of(pod)
        if is_deleting(pod) or phase == "Failed":
            terminating_pods.add(name)
        elif phase == "Pending":
            ignored_pods.add(name)
        elif name not in samples:
            missing_pods.add(name)
        elif resource == "cpu" and _is_pod_starting(pod, samples[name], settings, now):
            ignored_pods.add(name)
        else:
            ready_count += 1
    return PodGroups(
        ready_count, frozenset(ignored_pods), frozenset(missing_pods), frozenset(terminating_pods)
    )


def _is_pod_starting(pod: v1.Pod, sample: Sample, settings: Settings, now: datetime) -> bool:
    """Returns whether the pod's CPU sample reflects its startup rather than its load."""
    condition, start_time = get_condition(pod, "Ready"), (pod.get("status") or {}).get("startTime")
    if condition is None or not start_time:
        return True
    started_at, is_unready = parse_time(str(start_time)), condition["status"] == "False"
    transition_time = parse_time(str(condition.get("lastTransitionTime") or start_time))
    if started_at + timedelta(seconds=settings.cpu_initialization_period) > now:
        return is_unready or sample.taken < transition_time + timedelta(seconds=sample.window)
    return is_unready and started_at + timedelta(seconds=settings.initial_readiness_delay) > transition_time


def requests_of(pods: Iterable[v1.Pod], resource: str, container: str = "") -> dict[str, int]:
    """Returns each pod's request in milli-units, optionally for one container.

    Raises: NoProposal.
    """
    requests: dict[str, int] = {}
    for pod in pods:
        spec = pod["spec"]
        if (spec.get("resources") or {}).get("requests") and not container:
            requests[name_of(pod)] = _pod_level_request(pod, resource)
            continue
        sidecars = [
            item for item in spec.get("initContainers") or () if item.get("restartPolicy") == "Always"
        ]
        containers = (*spec["containers"], *sidecars)
        if container and all(item["name"] != container for item in containers):
            raise NoProposal(f"container {container} not found in Pod {name_of(pod)}")
        total = 0
        for item in containers:
            if container and item["name"] != container:
                continue
            request = ((item.get("resources") or {}).get("requests") or {}).get(resource)
            if request is None:
                location = f"container {item['name']} of Pod {name_of(pod)}"
                raise NoProposal(f"missing request for {resource} in {location}")
            total += quantity.milli_value(request)
        requests[name_of(pod)] = total
    return requests


def _pod_level_request(pod: v1.Pod, resource: str) -> int:
    """Returns what the scheduler reserves for a pod that has pod-level requests.

    Raises: NoProposal.
    """

    def milli_request(container: Mapping[str, Any]) -> int:
        return quantity.milli_value(
            ((container.get("resources") or {}).get("requests") or {}).get(resource, 0)
        )

    spec = pod["spec"]
    sidecars = init_peak = 0
    for item in spec.get("initContainers") or ():
        init_peak = max(init_peak, sidecars + milli_request(item))
        if item.get("restartPolicy") == "Always":
            sidecars += milli_request(item)
    total = milli_request(spec) or max(init_peak, sidecars + sum(map(milli_request, spec["containers"])))
    total += quantity.milli_value((spec.get("overhead") or {}).get(resource, 0))
    if not total:
        raise NoProposal(f"missing pod-level request for {resource} in Pod {name_of(pod)}")
    return total


def replicas_for_utilization(
    current: int,
    target: int,
    samples: Mapping[str, Sample],
    requests: Mapping[str, int],
    groups: PodGroups,
    settings: Settings,
) -> Proposal:
    """Calculates replicas for a target that is a percentage of the requests.

    Raises: NoProposal.
    """
    values = usable_metric_values(samples, groups)

    def utilization_ratio(usage: Mapping[str, int]) -> tuple[float, int]:
        usage_by_pod = {name: value for name, value in usage.items() if name in requests}
        total_requests = sum(requests[name] for name in usage_by_pod)
        if not total_requests:
            raise NoProposal("no metrics returned matched known pods")
        percent = min(sum(usage_by_pod.values()) * 100 // total_requests, _MAX_PERCENT)
        return percent / target, percent

    initial_ratio, percent = utilization_ratio(values)
    # If the target is above 100%, a fully used pod is one that is at the target.
    fallback_values = {name: request * max(100, target) // 100 for name, request in requests.items()}
    replicas = _conservative_replicas(
        current,
        initial_ratio,
        values,
        fallback_values,
        groups,
        settings,
        lambda usage: utilization_ratio(usage)[0],
    )
    known_pod_values = [value for name, value in values.items() if name in requests]
    return Proposal(replicas, sum(known_pod_values) // len(known_pod_values), percent)


def replicas_for_average_value(
    current: int, target: int, samples: Mapping[str, Sample], groups: PodGroups, settings: Settings
) -> Proposal:
    """Calculates replicas for a target average value in milli-units.

    Raises: NoProposal.
    """
    values = usable_metric_values(samples, groups)

    def usage_ratio(usage: Mapping[str, int]) -> float:
        return _average(usage) / target

    fallback_values = dict.fromkeys(groups.missing, target)
    replicas = _conservative_replicas(
        current, usage_ratio(values), values, fallback_values, groups, settings, usage_ratio
    )
    return Proposal(replicas, _average(values))


def _average(values: Mapping[str, int]) -> int:
    """Rounds towards zero."""
    return math.trunc(Fraction(sum(values.values()), len(values)))


def usable_metric_values(samples: Mapping[str, Sample], groups: PodGroups) -> dict[str, int]:
    """Returns the values of the pods that are neither starting nor ending. Raises: NoProposal if none is."""
    excluded_pods = groups.ignored | groups.ending
    values = {name: sample.value for name, sample in samples.items() if name not in excluded_pods}
    if not values:
        raise NoProposal("did not receive metrics for targeted pods (pods might be unready)")
    return values


def _conservative_replicas(
    current_replicas: int,
    ratio: float,
    values: Mapping[str, int],
    fallback_values: Mapping[str, int],
    groups: PodGroups,
    settings: Settings,
    recompute_ratio: Ratio,
) -> int:
    """Calculates replicas after estimating the usage of missing and starting pods.

    ``fallback_values`` holds the value at which each pod counts as fully used.
    """
    counts_ignored_pods = bool(groups.ignored) and ratio > 1
    if not counts_ignored_pods and not groups.missing:
        return current_replicas if settings.is_within_tolerance(ratio) else math.ceil(ratio * groups.ready)
    filled_values = dict(values)
    if ratio < 1:
        filled_values |= {name: fallback_values.get(name, 0) for name in groups.missing}
    elif ratio > 1:
        filled_values |= dict.fromkeys(groups.missing, 0)
    if counts_ignored_pods:
        filled_values |= dict.fromkeys(groups.ignored, 0)
    adjusted_ratio = recompute_ratio(filled_values)
    if (
        settings.is_within_tolerance(adjusted_ratio)
        or (ratio < 1 < adjusted_ratio)
        or (adjusted_ratio < 1 < ratio)
    ):
        return current_replicas
    replicas = math.ceil(adjusted_ratio * len(filled_values))
    reverses_direction = (adjusted_ratio < 1 and replicas > current_replicas) or (
        adjusted_ratio > 1 and replicas < current_replicas
    )
    return current_replicas if reverses_direction else replicas


def replicas_for_total_value(
    current: int, total: int, target: int, pods: Iterable[v1.Pod], settings: Settings
) -> Proposal:
    """Calculates replicas for an Object or External metric with a ``value`` target.

    Raises: NoProposal.
    """
    ratio = total / target
    if not current:
        return Proposal(math.ceil(ratio), total)
    if settings.is_within_tolerance(ratio):
        return Proposal(current, total)
    pod_list = list(pods)
    if not pod_list:
        problem = "no pods returned by selector while calculating replica count"
        raise NoProposal(f"unable to calculate ready pods: {problem}")
    ready_count = sum(phase_of(pod) == "Running" and is_pod_ready(pod) for pod in pod_list)
    return Proposal(math.ceil(ratio * ready_count), total)


def replicas_for_per_pod_value(current: int, total: int, target: int, settings: Settings) -> Proposal:
    """Calculates replicas for an Object or External metric with an ``averageValue`` target."""
    if not current:
        return Proposal(math.ceil(total / target), 0)
    replicas = (
        current if settings.is_within_tolerance(total / (target * current)) else math.ceil(total / target)
    )
    return Proposal(replicas, math.ceil(total / current))
