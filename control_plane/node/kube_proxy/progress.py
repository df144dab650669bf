"""Whether the rules keep up with the cluster.

Source: k8s.io/kubernetes/pkg/proxy/healthcheck/proxy_health.go.
"""

from __future__ import annotations


class Progress:
    """Moments in seconds since 1970; 0 for never."""

    def __init__(self) -> None:
        self.last_synced = 0.0
        #: Since when the oldest change that is not in force has waited. A failed attempt does not move it.
        self.waiting_since = 0.0

    def queued(self, now: float) -> None:
        self.waiting_since = self.waiting_since or now

    def synced(self, now: float, *, more: bool) -> None:
        """``more``: something changed in the meantime."""
        self.last_synced = now
        self.waiting_since = now if more else 0.0

    def is_healthy(self, now: float, sync_period: float) -> bool:
        """Rules are in place, and nothing has waited for two sync periods."""
        return bool(self.last_synced) and (
            not self.waiting_since or now - self.waiting_since < 2 * sync_period
        )
