"""The label that keeps load balancers from sending traffic to a node.

Source: k8s.io/cloud-provider/controllers/service/controller.go (nodeIncludedPredicate).
"""

from collections.abc import Mapping
from typing import Any, Final

from control_plane.api.meta import labels_of

LABEL: Final = "node.kubernetes.io/exclude-from-external-load-balancers"
_FALSE: Final = frozenset(("0", "f", "F", "false", "FALSE", "False"))


def is_excluded(node: Mapping[str, Any]) -> bool:
    """Whether the node has the label with any value other than false, including an empty one."""
    return labels_of(node).get(LABEL, "false") not in _FALSE
