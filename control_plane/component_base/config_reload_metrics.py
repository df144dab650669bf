"""Metrics of configuration files that are read again when they change.

Source: k8s.io/apiserver/pkg/server/options/{authentication,authorization,encryption}config/metrics,
pkg/admission/plugin/manifest/metrics.
"""

from __future__ import annotations

import base64
import hashlib
import socket
from functools import cache

from prometheus_client import Counter, Gauge


class ReloadMetrics:
    """The ``apiserver_<subject>_config_controller_*`` metrics of one configuration file.

    ``more`` names additional labels, whose values every call must pass.
    """

    def __init__(self, subject: str, text: str, more: tuple[str, ...] = ()) -> None:
        prefix = f"apiserver_{subject}_config_controller"
        by_status, by_server = _split("status", *more), _split(*more)
        self._reloads = Counter(
            f"{prefix}_automatic_reloads",
            f"Total number of automatic reloads of {text} configuration split by {by_status}.",
            ("status", *more, "apiserver_id_hash"),
        )
        self._time = Gauge(
            f"{prefix}_automatic_reload_last_timestamp_seconds",
            f"Timestamp of the last automatic reload of {text} configuration split by {by_status}.",
            ("status", *more, "apiserver_id_hash"),
        )
        self._info = Gauge(
            f"{prefix}_last_config_info",
            f"Information about the last applied {text} configuration with hash as label, split by "
            f"{by_server}.",
            (*more, "apiserver_id_hash", "hash"),
        )
        self._shown: dict[tuple[str, ...], str] = {}

    def applied(self, hashed: str, *more: str) -> None:
        """Records the ``digest`` of the active configuration."""
        before = self._shown.get(more)
        if before is not None:
            self._info.remove(*more, server_id(), before)
        self._shown[more] = hashed
        self._info.labels(*more, server_id(), hashed).set(1)

    def count(self, status: str, *more: str) -> None:
        """Counts a reload with the status success or failure."""
        self._reloads.labels(status, *more, server_id()).inc()
        self._time.labels(status, *more, server_id()).set_to_current_time()


def _split(*names: str) -> str:
    """Lists the label names for a metric's help text."""
    if not names:
        return "apiserver identity"
    return f"{', '.join(names)}{',' if len(names) > 1 else ''} and apiserver identity"


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


@cache
def metrics(subject: str) -> ReloadMetrics:
    """Returns the metrics for authentication, authorization or encryption, creating them on first use."""
    return ReloadMetrics(subject, subject)


@cache
def manifest_metrics() -> ReloadMetrics:
    """Returns the metrics for admission manifest directories, with a ``plugin`` label."""
    return ReloadMetrics("manifest_admission", "admission manifest", ("plugin",))


@cache
def server_id() -> str:
    """Returns the hash of the API server's identity, which upstream derives from the hostname."""
    name = base64.b32encode(hashlib.sha256(socket.gethostname().encode()).digest()).decode().lower()[:26]
    return f"sha256:{hashlib.sha256(f'apiserver-{name}'.encode()).hexdigest()}"
