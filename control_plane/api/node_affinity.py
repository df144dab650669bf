"""Matches node selectors and node affinity, for the scheduler, kubelet and controllers.

Source: k8s.io/component-helpers/scheduling/corev1/nodeaffinity.
"""

from collections.abc import Mapping
from typing import Any, Final

from control_plane.api import v1
from control_plane.api.meta import labels_of, name_of
from control_plane.api.selectors import Requirement

REQUIRED: Final = "requiredDuringSchedulingIgnoredDuringExecution"


def matches_expression(expression: v1.NodeSelectorRequirement, labels: Mapping[str, str]) -> bool:
    values = tuple(expression.get("values") or ())
    return Requirement(expression["key"], expression["operator"], values).matches(labels)


def matches_term(term: Mapping[str, Any], node: Mapping[str, Any]) -> bool:
    """Whether a node matches a NodeSelectorTerm. An empty term matches nothing."""
    expressions, fields = term.get("matchExpressions") or (), term.get("matchFields") or ()
    if not expressions and not fields:
        return False
    labels = labels_of(node)
    return all(matches_expression(expression, labels) for expression in expressions) and all(
        matches_expression(field, {"metadata.name": name_of(node)}) for field in fields
    )


def matches_required_affinity(spec: Mapping[str, Any], node: Mapping[str, Any]) -> bool:
    """Whether a node satisfies a pod spec's node selector and required node affinity."""
    labels = labels_of(node)
    if any(labels.get(key) != value for key, value in (spec.get("nodeSelector") or {}).items()):
        return False
    required_affinity = ((spec.get("affinity") or {}).get("nodeAffinity") or {}).get(REQUIRED)
    return required_affinity is None or any(
        matches_term(term, node) for term in required_affinity.get("nodeSelectorTerms") or ()
    )
