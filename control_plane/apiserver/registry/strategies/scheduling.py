"""Strategies for PodGroups and Workloads.

Source: kubernetes/pkg/registry/scheduling/{podgroup,workload}/strategy.go, pkg/apis/scheduling/v1beta1.
"""

from control_plane.api.meta import Object
from control_plane.apiserver.registry.strategy import ALL_METADATA, Strategy
from control_plane.apiserver.registry.validation import pod_groups

_GROUP = "scheduling.k8s.io"


def _default_disruption_mode(spec: Object) -> None:
    if spec.get("disruptionMode") is None:
        spec["disruptionMode"] = {"single": {}}


def _default_pod_group(obj: Object) -> None:
    _default_disruption_mode(obj.setdefault("spec", {}))


def _default_workload(obj: Object) -> None:
    for template in (obj.get("spec") or {}).get("podGroupTemplates") or ():
        _default_disruption_mode(template)


STRATEGIES = {
    (_GROUP, "podgroups"): Strategy(
        default=_default_pod_group,
        validate=pod_groups.validate_pod_group,
        validate_update=pod_groups.validate_pod_group_update,
        validate_status=pod_groups.validate_pod_group_status_update,
        status_keeps=ALL_METADATA,
        unconditional_update=False,
    ),
    (_GROUP, "workloads"): Strategy(
        default=_default_workload,
        validate=pod_groups.validate_workload,
        validate_update=pod_groups.validate_workload_update,
        unconditional_update=False,
    ),
}
