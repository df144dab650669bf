"""A rejected eviction says why the PodDisruptionBudget does not allow it."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.registry.subresources.eviction import decrement_disruptions_allowed

BLOCKED = "does not allow evicting pods currently"


@pytest.mark.parametrize(
    ("healthy", "reason", "message", "expected"),
    [
        (0, "SyncFailed", "no scale", f"{BLOCKED} because it failed sync: no scale"),
        (1, "InsufficientPods", "", "needs 1 healthy pods and has 1 currently"),
        (1, "Custom", "frozen", "needs 1 healthy pods and has 1 currently"),
        (2, "Custom", "frozen", f"{BLOCKED} (Custom): frozen"),
        (2, "InsufficientPods", "", BLOCKED),
    ],
)
def test_rejected_eviction_explains_why_pdb_allows_none(healthy, reason, message, expected):
    condition = {"type": "DisruptionAllowed", "status": "False", "reason": reason, "message": message}
    status = {"currentHealthy": healthy, "desiredHealthy": 1, "conditions": [condition]}
    with pytest.raises(StatusError) as raised:
        decrement_disruptions_allowed(
            {"metadata": {"name": "b"}, "status": status}, "p", "2026-01-01T00:00:00Z"
        )
    assert raised.value.details["causes"][0]["message"] == f"The disruption budget b {expected}"
