"""Decides how long a container may take to stop.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_container.go (setTerminationGracePeriod).
"""

from collections.abc import Mapping
from typing import Final, cast

from control_plane.api import meta, v1
from control_plane.node.kubelet import (
    pod_util,
)

#: The runtime waits at least this long after SIGTERM, even if a preStop hook used up the grace period.
MIN_SECONDS: Final = 2


def grace_period(pod: v1.Pod, spec: v1.Container | None, probe: str = "") -> int:
    """Returns the grace period in seconds from the deletion, else the failed probe, else the pod."""
    deletion_grace = meta.metadata(pod).get("deletionGracePeriodSeconds")
    if deletion_grace is not None:
        return int(deletion_grace)
    probes = cast("Mapping[str, v1.Probe]", spec or {})
    probe_grace = (probes.get(probe) or {}).get("terminationGracePeriodSeconds")
    if probe_grace is not None:
        return int(probe_grace)
    grace = pod_util.spec_of(pod).get("terminationGracePeriodSeconds")
    return 30 if grace is None else int(grace)
