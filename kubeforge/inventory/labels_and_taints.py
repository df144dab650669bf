"""Parses the node labels and taints that an inventory gives a machine."""

import re
from collections.abc import Callable, Mapping
from typing import Any

Report = Callable[[tuple[str, ...], str], None]
"""Records a problem at a location in the inventory."""
_TAINT = re.compile(
    r"^(?P<key>[^=:]+)(?:=(?P<value>[^:]*))?:(?P<effect>NoSchedule|PreferNoSchedule|NoExecute)$"
)
_KUBERNETES_LABEL = re.compile(r"([^/]*\.)?(kubernetes|k8s)\.io/.*")
_KUBELET_LABEL = re.compile(
    r"([^/]*\.)?(kubelet|node)\.kubernetes\.io/.*|kubernetes\.io/(hostname|os|arch)"
    r"|beta\.kubernetes\.io/(instance-type|os|arch)"
    r"|(topology|failure-domain\.beta)\.kubernetes\.io/(zone|region)"
)


def can_kubelet_set_label(label: str) -> bool:
    """Return whether NodeRestriction lets a kubelet register with a label. `up` sets the others itself.

    Source: k8s.io/kubelet/pkg/apis/well_known_labels.go.
    """
    return not _KUBERNETES_LABEL.fullmatch(label) or bool(_KUBELET_LABEL.fullmatch(label))


def parse_labels(report: Report, raw: Any, host_keys: tuple[str, ...]) -> Mapping[str, str]:
    """Return `kubeforge_node_labels` as strings."""
    if raw is None:
        return {}
    if not isinstance(raw, dict):
        report((*host_keys, "kubeforge_node_labels"), "expected a mapping")
        return {}
    return {str(key): "" if value is None else str(value) for key, value in raw.items()}


def parse_taints(
    report: Report, raw: Any, host_keys: tuple[str, ...]
) -> tuple[Mapping[str, str], ...] | None:
    """Return `kubeforge_node_taints`, or None if it is not set."""
    if raw is None:
        return None
    field_keys = (*host_keys, "kubeforge_node_taints")
    taints = []
    for item in raw if isinstance(raw, list) else [raw]:
        match = _TAINT.match(item) if isinstance(item, str) else None
        if match is None:
            report(
                field_keys,
                (f"{item!r} is not a taint; write key=value:NoSchedule (or PreferNoSchedule, NoExecute)"),
            )
            continue
        taints.append({key: value or "" for key, value in match.groupdict().items()})
    return tuple(taints)
