"""The kinds that tests of server-side apply go through."""

from typing import Any

from control_plane.api import scheme
from tests.unit.control_plane.apiserver.registry.good_objects import GOOD, NEED_CRYPTOGRAPHY

APPLY = {"Content-Type": "application/apply-patch+yaml"}
#: Where a good object says nothing, admission adds to what it says, or an empty list becomes null.
STATED: dict[str, dict[str, Any]] = {
    "nodes": {"spec": {"podCIDR": "10.244.0.0/24"}},
    "roles": {"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]},
    "clusterroles": {"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]},
}
KINDS = [
    r
    for r in scheme.RESOURCES
    if r.is_stored and r.group_resource in GOOD and r.group_resource not in NEED_CRYPTOGRAPHY
]
