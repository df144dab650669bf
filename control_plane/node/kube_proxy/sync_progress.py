"""Whether the rules keep up with the cluster.

Source: k8s.io/kubernetes/pkg/proxy/healthcheck/proxy_health.go.
"""

#: One failure is normal after another program has deleted the rules. Each later attempt rewrites them all.
_PERSISTENT_FAILURES = 3


class Progress:
    """Tracks sync times for health checks, in Unix seconds. 0 means never."""

    def __init__(self) -> None:
        self.last_synced_at = 0.0
        #: When the oldest unapplied change was queued. A failed sync does not reset it.
        self.changes_queued_since = 0.0
        self._failures_in_a_row = 0

    def record_queued(self, now: float) -> None:
        self.changes_queued_since = self.changes_queued_since or now

    def record_synced(self, now: float, *, more: bool) -> None:
        """Records a successful sync. ``more`` means that further changes are already queued."""
        self.last_synced_at = now
        self.changes_queued_since = now if more else 0.0
        self._failures_in_a_row = 0

    def record_failure(self) -> None:
        self._failures_in_a_row += 1

    @property
    def keeps_failing(self) -> bool:
        return self._failures_in_a_row >= _PERSISTENT_FAILURES

    def is_healthy(self, now: float, sync_period: float) -> bool:
        """Rules are in place, and nothing has waited for two sync periods."""
        return bool(self.last_synced_at) and (
            not self.changes_queued_since or now - self.changes_queued_since < 2 * sync_period
        )
