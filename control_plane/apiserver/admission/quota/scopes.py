"""Decides which objects the scopes of a ResourceQuota select.

Source: kubernetes/pkg/quota/v1/evaluator/core, k8s.io/apiserver/pkg/quota/v1 (resources.go,
generic/evaluator.go).
"""

from collections.abc import Mapping
from typing import Any

from control_plane.api import qos
from control_plane.api.meta import Object

# -- scopes


def scopes_of(quota: Object) -> list[Mapping[str, Any]]:
    """A quota's scopes as ``scopedResourceSelectorRequirement``."""
    spec = quota.get("spec") or {}
    selectors = [{"scopeName": scope, "operator": "Exists"} for scope in spec.get("scopes") or ()]
    return [*selectors, *((spec.get("scopeSelector") or {}).get("matchExpressions") or ())]


def matches_scopes(quota: Object, group: str, resource: str, obj: Object) -> bool:
    """Whether a quota's scopes select this object; a quota without scopes selects every one."""
    return all(scope_matches(selector, group, resource, obj) for selector in scopes_of(quota))


def scope_matches(selector: Mapping[str, Any], group: str, resource: str, obj: Object) -> bool:
    """Whether one ``scopedResourceSelectorRequirement`` selects the object; each kind has its own scopes."""
    if (group, resource) == ("", "pods"):
        return _pod_matches_scope(selector, obj)
    if (group, resource) == ("", "persistentvolumeclaims"):
        return selector.get("scopeName") == "VolumeAttributesClass" and any(
            _matches_selector_values(selector, name) for name in _volume_attributes_classes(obj)
        )
    return False


def _volume_attributes_classes(claim: Object) -> set[str]:
    """Returns a PVC's desired, current and pending VolumeAttributesClasses."""
    status = claim.get("status") or {}
    class_names = {
        (claim.get("spec") or {}).get("volumeAttributesClassName") or "",
        status.get("currentVolumeAttributesClassName") or "",
        (status.get("modifyVolumeStatus") or {}).get("targetVolumeAttributesClassName") or "",
    }
    return class_names - {""} or {""}


def _pod_matches_scope(selector: Mapping[str, Any], pod: Object) -> bool:
    spec = pod.get("spec") or {}
    match selector.get("scopeName"):
        case "Terminating":
            return spec.get("activeDeadlineSeconds") is not None
        case "NotTerminating":
            return spec.get("activeDeadlineSeconds") is None
        case "BestEffort":
            return qos.class_of_pod_spec(spec) == "BestEffort"
        case "NotBestEffort":
            return qos.class_of_pod_spec(spec) != "BestEffort"
        case "PriorityClass":
            return _matches_selector_values(selector, spec.get("priorityClassName") or "")
        case "CrossNamespacePodAffinity":
            return _has_cross_namespace_affinity(spec)
    return False


def _matches_selector_values(selector: Mapping[str, Any], value: str) -> bool:
    values = selector.get("values") or ()
    match selector.get("operator"):
        case "In":
            return value in values
        case "NotIn":
            return value not in values
        case "DoesNotExist":
            return not value
    return bool(value)


def _has_cross_namespace_affinity(spec: Object) -> bool:
    affinity = spec.get("affinity") or {}
    for affinity_type in ("podAffinity", "podAntiAffinity"):
        rules = affinity.get(affinity_type) or {}
        terms = list(rules.get("requiredDuringSchedulingIgnoredDuringExecution") or ())
        terms += [
            weighted_term.get("podAffinityTerm") or {}
            for weighted_term in rules.get("preferredDuringSchedulingIgnoredDuringExecution") or ()
        ]
        if any(term.get("namespaces") or term.get("namespaceSelector") is not None for term in terms):
            return True
    return False
