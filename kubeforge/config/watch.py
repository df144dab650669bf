"""The `watch` setting. Scaling options use the cluster-autoscaler's names and defaults."""

import datetime
from typing import Annotated

import msgspec

MINUTE = datetime.timedelta(minutes=1)


class WatchSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of continuous reconciliation."""

    scan_interval: datetime.timedelta = datetime.timedelta(seconds=10)
    """How often [`watch`](watch.md) checks the cluster."""
    drift_interval: datetime.timedelta = 60 * MINUTE
    """How often the machines are compared with the inventory. `0s` means never."""
    replace_after: datetime.timedelta = 5 * MINUTE
    """How long a machine may be unhealthy before it is started or replaced. `0s` means never."""
    scale_down_enabled: bool = True
    """Allows pools to scale down."""
    scale_down_unneeded_time: datetime.timedelta = 10 * MINUTE
    """How long a machine must be unneeded before it is removed."""
    scale_down_delay_after_add: datetime.timedelta = 10 * MINUTE
    """How long scale-down is paused after a pool has grown."""
    scale_down_utilization_threshold: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.5
    """A machine is kept if its pods request more than this share of its GPUs, or without any, of its
    CPU, memory or other devices."""
    skip_nodes_with_local_storage: bool = True
    """Keeps machines whose pods have `emptyDir` or `hostPath` volumes."""
    skip_nodes_with_system_pods: bool = True
    """Keeps machines with `kube-system` pods that have no PDB."""
    expendable_pods_priority_cutoff: int = -10
    """The autoscaler ignores pods with a lower priority."""
