"""Matches tolerations to taints, for the scheduler, kubelet and controllers.

Source: k8s.io/api/core/v1/toleration.go (ToleratesTaint).
"""

from collections.abc import Iterable, Mapping
from typing import Any

from control_plane.api.validation_names import is_decimal_integer

_INT64 = 1 << 63


def tolerates_taint(toleration: Mapping[str, Any], taint: Mapping[str, Any]) -> bool:
    """Whether a toleration matches. An empty effect or key matches all; ``Gt`` and ``Lt`` are numeric."""
    if toleration.get("effect") and toleration["effect"] != taint.get("effect"):
        return False
    if toleration.get("key") and toleration["key"] != taint.get("key"):
        return False
    operator = toleration.get("operator") or "Equal"
    if operator == "Exists":
        return True
    limit, value = toleration.get("value") or "", taint.get("value") or ""
    if operator == "Equal":
        return bool(limit == value)
    if is_decimal_integer(limit) or is_decimal_integer(value):
        return False
    if not (-_INT64 <= int(limit) < _INT64 and -_INT64 <= int(value) < _INT64):
        return False
    return int(value) > int(limit) if operator == "Gt" else operator == "Lt" and int(value) < int(limit)


def tolerations_tolerate_taint(tolerations: Iterable[Mapping[str, Any]], taint: Mapping[str, Any]) -> bool:
    return any(tolerates_taint(toleration, taint) for toleration in tolerations)
