"""Chooses the pods to preempt when a critical pod does not fit.

It prefers few victims with small requests, in the order BestEffort, Burstable, Guaranteed.

Source: kubernetes pkg/kubelet/preemption/preemption.go.
"""

from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Final

from control_plane.api import quantity, v1, validation_names
from control_plane.node.kubelet import pod_util, resource_conversion

MESSAGE: Final = "Preempted in order to admit critical pod"
_CLASSES: Final = ("Guaranteed", "Burstable", "BestEffort")

type Amounts = dict[str, Fraction]


class NoVictims(Exception):
    """No set of preemptible pods would free enough resources."""


def _pod_resource_requests(pod: v1.Pod) -> Amounts:
    return {**resource_conversion.pod_requests(pod_util.without_dra_resources(pod)), "pods": Fraction(1)}


def resource_shortfall(pod: v1.Pod, other_pods: Sequence[v1.Pod], allocatable: Mapping[str, str]) -> Amounts:
    """Returns the shortfall of each resource if the pod were added to ``other_pods``."""
    used_resources = [_pod_resource_requests(other_pod) for other_pod in other_pods]
    resource_shortfall = {}
    for name, requested_amount in _pod_resource_requests(pod).items():
        if requested_amount and (name in allocatable or not validation_names.is_extended_resource(name)):
            total = sum((amounts.get(name, Fraction(0)) for amounts in used_resources), requested_amount)
            resource_shortfall[name] = total - quantity.parse(allocatable.get(name, "0"))
    return {name: amount for name, amount in resource_shortfall.items() if amount > 0}


def select_victims(pod: v1.Pod, other_pods: Sequence[v1.Pod], shortfall: Amounts) -> list[v1.Pod]:
    """Returns the pods to preempt to cover ``shortfall``.

    Raises: NoVictims.
    """
    preemptible_pods = [other_pod for other_pod in other_pods if _can_preempt(pod, other_pod)]
    if remaining_shortfall := _shortfall_after_removing(shortfall, preemptible_pods):
        amounts = "".join(
            f"(res: {name}, q: {int(amount * (1000 if name == 'cpu' else 1))}), "
            for name, amount in remaining_shortfall.items()
        )
        raise NoVictims(f"no set of running pods found to reclaim resources: [{amounts}]")
    selected_pods: list[v1.Pod] = []
    for rank, qos in enumerate(_CLASSES):
        # Take from this QoS class only what the lower classes cannot free.
        lower_qos_pods = [
            other_pod
            for other_pod in preemptible_pods
            if pod_util.qos_class(other_pod) in _CLASSES[rank + 1 :]
        ]
        pods_in_class = [other_pod for other_pod in preemptible_pods if pod_util.qos_class(other_pod) == qos]
        selected_pods += _pick_pods_by_distance(
            pods_in_class, _shortfall_after_removing(shortfall, [*lower_qos_pods, *selected_pods])
        )
    return selected_pods


def _can_preempt(pod: v1.Pod, other_pod: v1.Pod) -> bool:
    if not pod_util.is_critical(other_pod):
        return True
    priority, other_priority = (pod_util.spec_of(candidate).get("priority") for candidate in (pod, other_pod))
    return priority is not None and other_priority is not None and int(priority) > int(other_priority)


def _shortfall_after_removing(resource_shortfall: Amounts, removed_pods: Sequence[v1.Pod]) -> Amounts:
    """Returns the shortfall that remains after removing these pods."""
    freed_requests = [_pod_resource_requests(pod) for pod in removed_pods]
    remaining_shortfall = {
        name: amount - sum((amounts.get(name, Fraction(0)) for amounts in freed_requests), Fraction(0))
        for name, amount in resource_shortfall.items()
    }
    return {name: amount for name, amount in remaining_shortfall.items() if amount > 0}


def _pick_pods_by_distance(pods: Sequence[v1.Pod], resource_shortfall: Amounts) -> list[v1.Pod]:
    """Repeatedly picks the pod whose requests are closest to the shortfall, until it is covered."""
    remaining_pods, selected_pods = list(pods), []

    def distance_to_shortfall(pod: v1.Pod) -> tuple[Fraction, Fraction, Fraction]:
        requests, zero = _pod_resource_requests(pod), Fraction(0)
        parts = (
            max(zero, amount - requests.get(name, zero)) / amount
            for name, amount in resource_shortfall.items()
        )
        return (
            sum((fraction * fraction for fraction in parts), zero),
            requests.get("memory", zero),
            requests.get("cpu", zero),
        )

    while resource_shortfall:
        best_pod = min(remaining_pods, key=distance_to_shortfall)
        remaining_pods.remove(best_pod)
        selected_pods.append(best_pod)
        resource_shortfall = _shortfall_after_removing(resource_shortfall, [best_pod])
    return selected_pods
