"""The `watch` setting. Scaling options use the cluster-autoscaler's names and defaults."""

from __future__ import annotations

import datetime
from typing import Annotated

import msgspec

MINUTE = datetime.timedelta(minutes=1)


class WatchSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of continuous reconciliation.

    A machine that has been unhealthy for `replace_after` is started or replaced. Zero disables that, and a
    `drift_interval` of zero disables drift correction.
    """

    scan_interval: datetime.timedelta = datetime.timedelta(seconds=10)
    drift_interval: datetime.timedelta = 60 * MINUTE
    replace_after: datetime.timedelta = 5 * MINUTE
    scale_down_enabled: bool = True
    scale_down_unneeded_time: datetime.timedelta = 10 * MINUTE
    scale_down_delay_after_add: datetime.timedelta = 10 * MINUTE
    scale_down_utilization_threshold: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.5
    skip_nodes_with_local_storage: bool = True
    skip_nodes_with_system_pods: bool = True
    expendable_pods_priority_cutoff: int = -10
