"""Evaluates node selectors, node affinity and tolerations for all nodes at once.

Each distinct label value or set of taints is checked once, so the cost barely depends on the number of nodes.
The resulting masks are cached for each equivalence class of pods until the nodes change.

Source: k8s.io/component-helpers/scheduling/corev1 (nodeaffinity, helpers.go).
"""

from collections.abc import Sequence
from typing import Final

import numpy as np

from control_plane.api import tolerations, v1
from control_plane.api.node_affinity import REQUIRED, matches_expression
from control_plane.scheduler.node_table import Ints, Mask, NodeTable
from control_plane.scheduler.pod_info import PodInfo

PREFERRED: Final = "preferredDuringSchedulingIgnoredDuringExecution"


def first_untolerated_taint(info: PodInfo, taints: Sequence[v1.Taint]) -> v1.Taint | None:
    for taint in taints:
        if taint.get("effect") in ("NoSchedule", "NoExecute") and not tolerations.tolerations_tolerate_taint(
            info.tolerations, taint
        ):
            return taint.copy()
    return None


def count_untolerated_prefer_no_schedule(info: PodInfo, taints: Sequence[v1.Taint]) -> int:
    soft_tolerations = tuple(
        item for item in info.tolerations if item.get("effect") in (None, "", "PreferNoSchedule")
    )
    return sum(
        taint.get("effect") == "PreferNoSchedule"
        and not tolerations.tolerations_tolerate_taint(soft_tolerations, taint)
        for taint in taints
    )


UNSCHEDULABLE_TAINT: v1.Taint = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}


def tolerates_unschedulable(info: PodInfo) -> bool:
    return tolerations.tolerations_tolerate_taint(info.tolerations, UNSCHEDULABLE_TAINT)


# --- all nodes at once


def match_expression_mask(expression: v1.NodeSelectorRequirement, table: NodeTable) -> Mask:
    column = table.label_column(expression["key"])
    # The last element is for nodes without the label, whose code is -1.
    match_mask = np.zeros(len(column.numbers) + 1, dtype=np.bool_)
    if expression["operator"] in ("In", "NotIn"):
        for value in expression.get("values") or ():
            value_code = column.numbers.get(value)
            if value_code is not None:
                match_mask[value_code] = True
        if expression["operator"] == "NotIn":
            match_mask = ~match_mask
    else:
        key = expression["key"]
        match_mask[-1] = matches_expression(expression, {})
        for value, value_code in column.numbers.items():
            match_mask[value_code] = matches_expression(expression, {key: value})
    return match_mask[column.codes]  # type: ignore[no-any-return]


def match_field_mask(expression: v1.NodeSelectorRequirement, table: NodeTable) -> Mask:
    """Evaluates a ``matchFields`` requirement. The only supported field is ``metadata.name``."""
    mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
    for value in expression.get("values") or ():
        row = table.row_by_node_name.get(value)
        if row is not None:
            mask[row] = True
    return mask if expression["operator"] == "In" else ~mask


def selector_term_mask(term: v1.NodeSelectorTerm, table: NodeTable) -> Mask:
    """Evaluates a NodeSelectorTerm. An empty term matches no node."""
    expressions, fields = term.get("matchExpressions") or (), term.get("matchFields") or ()
    mask = np.full(len(table.live_rows_mask), bool(expressions or fields), dtype=np.bool_)
    for item in expressions:
        mask &= match_expression_mask(item, table)
    for item in fields:
        mask &= match_field_mask(item, table)
    return mask


def required_affinity_mask(affinity: v1.NodeAffinity, table: NodeTable) -> Mask:
    """Returns the nodes that satisfy the required node affinity."""
    required_affinity = affinity.get(REQUIRED)
    mask = np.full(len(table.live_rows_mask), required_affinity is None, dtype=np.bool_)
    for term in (required_affinity or {}).get("nodeSelectorTerms") or ():
        mask |= selector_term_mask(term, table)
    return mask


def nodes_named_by_affinity(affinity: v1.NodeAffinity) -> set[str] | None:
    """Returns the only nodes that the required affinity could allow, if every term names its nodes."""
    terms = (affinity.get(REQUIRED) or {}).get("nodeSelectorTerms")
    if not terms:
        return None
    node_names: set[str] = set()
    for term in terms:
        fields = term.get("matchFields") or ()
        name_sets = [set(field.get("values") or ()) for field in fields if field["operator"] == "In"]
        if not name_sets:
            return None
        node_names |= set.intersection(*name_sets)
    return node_names


def selector_and_affinity_mask(info: PodInfo, table: NodeTable) -> Mask:
    """Returns the nodes that satisfy both the node selector and the required node affinity."""
    mask = required_affinity_mask(info.node_affinity, table)
    for key, value in info.node_selector.items():
        mask &= match_expression_mask({"key": key, "operator": "In", "values": [value]}, table)
    return mask


def preferred_affinity_weights(affinity: v1.NodeAffinity, table: NodeTable) -> Ints:
    """Sum of the weights of preferred node affinity terms, per node."""
    total = np.zeros(len(table.live_rows_mask), dtype=np.int64)
    for item in affinity.get(PREFERRED) or ():
        total += int(item["weight"]) * selector_term_mask(item["preference"], table)
    return total


def taint_masks(info: PodInfo, table: NodeTable) -> tuple[Mask, Ints]:
    """Returns the tolerated nodes, and each node's count of untolerated PreferNoSchedule taints."""
    tolerated_mask = np.array(
        [first_untolerated_taint(info, taints) is None for taints in table.taint_sets], dtype=np.bool_
    )
    untolerated_counts = np.array(
        [count_untolerated_prefer_no_schedule(info, taints) for taints in table.taint_sets], dtype=np.int64
    )
    return tolerated_mask[table.taint_codes], untolerated_counts[table.taint_codes]
