"""Finds the nodes that match a PV's node affinity, a StorageClass's topologies or a label selector."""

from collections.abc import Sequence

import numpy as np

from control_plane.api import v1
from control_plane.api.meta import (
    Object,
)
from control_plane.scheduler import node_matching
from control_plane.scheduler.node_table import Mask, NodeTable


def node_affinity_mask(volume: Object, table: NodeTable) -> Mask:
    """Nodes that the volume's node affinity allows."""
    required_affinity = (volume["spec"].get("nodeAffinity") or {}).get("required")
    if not required_affinity:
        return np.ones(len(table.live_rows_mask), dtype=np.bool_)
    mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
    for term in required_affinity.get("nodeSelectorTerms") or ():
        mask |= node_matching.selector_term_mask(term, table)
    return mask


def topology_mask(terms: Sequence[Object], table: NodeTable) -> Mask:
    """Returns the nodes in a StorageClass's ``allowedTopologies``. An empty list allows all."""
    mask = np.full(len(table.live_rows_mask), not terms, dtype=np.bool_)
    for term in terms:
        expressions: list[v1.NodeSelectorRequirement] = [
            {"key": requirement["key"], "operator": "In", "values": requirement.get("values") or []}
            for requirement in term.get("matchLabelExpressions") or ()
        ]
        mask |= node_matching.selector_term_mask({"matchExpressions": expressions}, table)
    return mask


def selector_mask(selector: v1.LabelSelector | None, table: NodeTable) -> Mask:
    """Returns the nodes that match a label selector. None matches no node, and an empty one all."""
    mask = np.full(len(table.live_rows_mask), selector is not None, dtype=np.bool_)
    match_labels = ((selector or {}).get("matchLabels") or {}).items()
    expressions: list[v1.NodeSelectorRequirement] = [
        {"key": key, "operator": "In", "values": [value]} for key, value in match_labels
    ]
    for requirement in (*expressions, *((selector or {}).get("matchExpressions") or ())):
        mask &= node_matching.match_expression_mask(requirement, table)
    return mask
