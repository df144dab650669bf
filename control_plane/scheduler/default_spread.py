"""Default topology spread constraints for pods that belong to a Service or a controller.

Unless the profile sets other defaults, pods are spread over nodes and zones on a best-effort basis.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/podtopologyspread (systemDefaultConstraints),
plugins/helper/spread.go (DefaultSelector).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from control_plane.api import v1
from control_plane.api.meta import Object, controller_of
from control_plane.api.resources import REPLICA_SETS, REPLICATION_CONTROLLERS, SERVICES, STATEFUL_SETS
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.scheduler.plugin_arguments import PodTopologySpreadArgs, SpreadConstraint
from control_plane.scheduler.pod_info import PodInfo, Spread, spread_of

SYSTEM = (
    SpreadConstraint(3, "kubernetes.io/hostname", "ScheduleAnyway"),
    SpreadConstraint(5, "topology.kubernetes.io/zone", "ScheduleAnyway"),
)
_KNOWN = 10_000


class DefaultSpread:
    """Derives and caches default constraints from the selectors of Services and controllers."""

    def __init__(self, informers: SharedInformerFactory) -> None:
        self._services: Informer[v1.Service] = informers.informer(SERVICES, transform=_slim)
        self._owners = {
            "ReplicaSet": informers.informer(REPLICA_SETS, transform=_slim),
            "StatefulSet": informers.informer(STATEFUL_SETS, transform=_slim),
            "ReplicationController": informers.informer(REPLICATION_CONTROLLERS, transform=_slim),
        }
        self.informers: tuple[Informer[Any], ...] = (self._services, *self._owners.values())
        self._known: dict[tuple[object, ...], tuple[Spread, ...]] = {}
        for informer in self.informers:
            informer.add_handler(on_add=self._forget, on_update=self._on_update, on_delete=self._forget)

    def _forget(self, _: Mapping[str, Any]) -> None:
        self._known.clear()

    def _on_update(self, old: Mapping[str, Any], new: Mapping[str, Any]) -> None:
        if old["spec"] != new["spec"]:
            self._known.clear()

    def constraints(self, info: PodInfo, arguments: PodTopologySpreadArgs) -> tuple[Spread, ...]:
        """Returns the pod's default constraints, or none if it has no Service or controller."""
        owner = controller_of(info.pod)
        labels = tuple(sorted(info.labels.items()))
        key = (info.scheduler_name, info.namespace, owner["uid"] if owner else "", labels)
        found = self._known.get(key)
        if found is None:
            if len(self._known) >= _KNOWN:
                self._known.clear()
            found = self._known[key] = self._constraints(info, arguments)
        return found

    def _constraints(self, info: PodInfo, arguments: PodTopologySpreadArgs) -> tuple[Spread, ...]:
        selector = self._selector(info)
        if not selector:
            return ()
        system = arguments.defaulting_type == "System"
        return tuple(
            spread_of(
                msgspec.to_builtins(item) | {"labelSelector": selector},
                info.namespace,
                info.labels,
                default=system,
            )
            for item in (SYSTEM if system else arguments.default_constraints)
        )

    def _selector(self, info: PodInfo) -> v1.LabelSelector:
        """Combines the selectors of the pod's Services and its controller."""
        labels: dict[str, str] = {}
        for service in self._services.lister.list(info.namespace):
            wanted = (service.get("spec") or {}).get("selector")
            if wanted and all(info.labels.get(name) == value for name, value in wanted.items()):
                labels |= wanted
        expressions: list[v1.LabelSelectorRequirement] = []
        owner = controller_of(info.pod)
        informer = self._owners.get(owner["kind"]) if owner else None
        if owner and informer is not None:
            found = informer.lister.get(owner["name"], info.namespace)
            selector = ((found or {}).get("spec") or {}).get("selector") or {}
            if owner["kind"] == "ReplicationController":
                labels |= selector
            else:
                labels |= selector.get("matchLabels") or {}
                expressions += selector.get("matchExpressions") or ()
        chosen: v1.LabelSelector = {}
        if labels:
            chosen["matchLabels"] = labels
        if expressions:
            chosen["matchExpressions"] = expressions
        return chosen


def _slim(obj: Object) -> Object:
    """Reduces a Service or controller to its identity and selector, to save memory."""
    meta = obj.get("metadata") or {}
    kept = {key: meta[key] for key in ("name", "namespace", "uid", "resourceVersion") if key in meta}
    return {"metadata": kept, "spec": {"selector": (obj.get("spec") or {}).get("selector")}}
