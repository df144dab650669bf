"""Default topology spread constraints for pods that belong to a Service or a controller.

Unless the profile sets other defaults, pods are spread over nodes and zones on a best-effort basis.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/podtopologyspread (systemDefaultConstraints),
plugins/helper/spread.go (DefaultSelector).
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from control_plane.api import v1
from control_plane.api.meta import Object, controller_of
from control_plane.api.resources import REPLICA_SETS, REPLICATION_CONTROLLERS, SERVICES, STATEFUL_SETS
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.scheduler.plugin_arguments import PodTopologySpreadArgs, SpreadConstraint
from control_plane.scheduler.pod_info import PodInfo, Spread, parse_spread_constraint

SYSTEM_DEFAULT_CONSTRAINTS = (
    SpreadConstraint(3, "kubernetes.io/hostname", "ScheduleAnyway"),
    SpreadConstraint(5, "topology.kubernetes.io/zone", "ScheduleAnyway"),
)
_MAX_CACHE_ENTRIES = 10_000


class DefaultSpread:
    """Derives and caches default constraints from the selectors of Services and controllers."""

    def __init__(self, informers: SharedInformerFactory) -> None:
        self._service_informer: Informer[v1.Service] = informers.informer(
            SERVICES, transform=_strip_for_cache
        )
        self._owner_informers = {
            "ReplicaSet": informers.informer(REPLICA_SETS, transform=_strip_for_cache),
            "StatefulSet": informers.informer(STATEFUL_SETS, transform=_strip_for_cache),
            "ReplicationController": informers.informer(REPLICATION_CONTROLLERS, transform=_strip_for_cache),
        }
        self.informers: tuple[Informer[Any], ...] = (self._service_informer, *self._owner_informers.values())
        self._constraints_cache: dict[tuple[object, ...], tuple[Spread, ...]] = {}
        for informer in self.informers:
            informer.add_handler(
                on_add=self._clear_cache, on_update=self._on_update, on_delete=self._clear_cache
            )

    def _clear_cache(self, _: Mapping[str, Any]) -> None:
        self._constraints_cache.clear()

    def _on_update(self, old: Mapping[str, Any], new: Mapping[str, Any]) -> None:
        if old["spec"] != new["spec"]:
            self._constraints_cache.clear()

    def default_constraints(self, info: PodInfo, arguments: PodTopologySpreadArgs) -> tuple[Spread, ...]:
        """Returns the pod's default constraints, or none if it has no Service or controller."""
        owner = controller_of(info.pod)
        labels = tuple(sorted(info.labels.items()))
        key = (info.scheduler_name, info.namespace, owner["uid"] if owner else "", labels)
        cached_constraints = self._constraints_cache.get(key)
        if cached_constraints is None:
            if len(self._constraints_cache) >= _MAX_CACHE_ENTRIES:
                self._constraints_cache.clear()
            cached_constraints = self._constraints_cache[key] = self._build_constraints(info, arguments)
        return cached_constraints

    def _build_constraints(self, info: PodInfo, arguments: PodTopologySpreadArgs) -> tuple[Spread, ...]:
        selector = self._default_selector(info)
        if not selector:
            return ()
        is_system = arguments.defaulting_type == "System"
        return tuple(
            parse_spread_constraint(
                msgspec.to_builtins(item) | {"labelSelector": selector},
                info.namespace,
                info.labels,
                default=is_system,
            )
            for item in (SYSTEM_DEFAULT_CONSTRAINTS if is_system else arguments.default_constraints)
        )

    def _default_selector(self, info: PodInfo) -> v1.LabelSelector:
        """Combines the selectors of the pod's Services and its controller."""
        labels: dict[str, str] = {}
        for service in self._service_informer.lister.list(info.namespace):
            service_selector = (service.get("spec") or {}).get("selector")
            if service_selector and all(
                info.labels.get(name) == value for name, value in service_selector.items()
            ):
                labels |= service_selector
        expressions: list[v1.LabelSelectorRequirement] = []
        owner = controller_of(info.pod)
        informer = self._owner_informers.get(owner["kind"]) if owner else None
        # A custom resource, such as an operator's own StatefulSet, can have the same kind and name.
        if owner and informer is not None and owner.get("apiVersion") == informer.resource.api_version:
            controller = informer.lister.get(owner["name"], info.namespace)
            selector = ((controller or {}).get("spec") or {}).get("selector") or {}
            if owner["kind"] == "ReplicationController":
                labels |= selector
            else:
                labels |= selector.get("matchLabels") or {}
                expressions += selector.get("matchExpressions") or ()
        combined_selector: v1.LabelSelector = {}
        if labels:
            combined_selector["matchLabels"] = labels
        if expressions:
            combined_selector["matchExpressions"] = expressions
        return combined_selector


def _strip_for_cache(obj: Object) -> Object:
    """Reduces a Service or controller to its identity and selector, to save memory."""
    meta = obj.get("metadata") or {}
    identity = {key: meta[key] for key in ("name", "namespace", "uid", "resourceVersion") if key in meta}
    return {"metadata": identity, "spec": {"selector": (obj.get("spec") or {}).get("selector")}}
