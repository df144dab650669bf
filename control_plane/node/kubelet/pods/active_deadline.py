"""Decides when a pod has exceeded its ``activeDeadlineSeconds``.

Source: kubernetes pkg/kubelet/active_deadline.go.
"""

from datetime import datetime
from typing import Final

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util

REASON: Final = "DeadlineExceeded"
MESSAGE: Final = "Pod was active on the node longer than the specified deadline"


def remaining_seconds(pod: v1.Pod, status: v1.PodStatus, now: datetime) -> float | None:
    """Returns the seconds until the deadline, or None if the pod has none or has not started."""
    limit = pod_util.spec_of(pod).get("activeDeadlineSeconds")
    if limit is None or not status.get("startTime"):
        return None
    started_at = meta.parse_time(status["startTime"])
    return float(limit) - (now - started_at).total_seconds()
