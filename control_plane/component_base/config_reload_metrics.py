"""Metrics of configuration files that are read again when they change.

Source: k8s.io/apiserver/pkg/server/options/{authentication,authorization,encryption}config/metrics,
pkg/admission/plugin/manifest/metrics.
"""

import base64
import hashlib
import socket
from functools import cache

from prometheus_client import Counter, Gauge


class ReloadMetrics:
    """The ``apiserver_<subject>_config_controller_*`` metrics of one configuration file.

    ``extra_labels`` names additional labels, whose values every call must pass.
    """

    def __init__(self, subject: str, text: str, extra_labels: tuple[str, ...] = ()) -> None:
        prefix = f"apiserver_{subject}_config_controller"
        by_status, by_server = (
            _format_label_names("status", *extra_labels),
            _format_label_names(*extra_labels),
        )
        self._reload_counter = Counter(
            f"{prefix}_automatic_reloads",
            f"Total number of automatic reloads of {text} configuration split by {by_status}.",
            ("status", *extra_labels, "apiserver_id_hash"),
        )
        self._last_reload_gauge = Gauge(
            f"{prefix}_automatic_reload_last_timestamp_seconds",
            f"Timestamp of the last automatic reload of {text} configuration split by {by_status}.",
            ("status", *extra_labels, "apiserver_id_hash"),
        )
        self._config_info_gauge = Gauge(
            f"{prefix}_last_config_info",
            f"Information about the last applied {text} configuration with hash as label, split by "
            f"{by_server}.",
            (*extra_labels, "apiserver_id_hash", "hash"),
        )
        self._current_hashes: dict[tuple[str, ...], str] = {}

    def record_active_config(self, hashed: str, *extra_labels: str) -> None:
        """Records the ``config_hash`` of the active configuration."""
        previous_hash = self._current_hashes.get(extra_labels)
        if previous_hash is not None:
            self._config_info_gauge.remove(*extra_labels, apiserver_id_hash(), previous_hash)
        self._current_hashes[extra_labels] = hashed
        self._config_info_gauge.labels(*extra_labels, apiserver_id_hash(), hashed).set(1)

    def record_reload(self, status: str, *extra_labels: str) -> None:
        """Counts a reload with the status success or failure."""
        self._reload_counter.labels(status, *extra_labels, apiserver_id_hash()).inc()
        self._last_reload_gauge.labels(status, *extra_labels, apiserver_id_hash()).set_to_current_time()


def _format_label_names(*names: str) -> str:
    """Lists the label names for a metric's help text."""
    if not names:
        return "apiserver identity"
    return f"{', '.join(names)}{',' if len(names) > 1 else ''} and apiserver identity"


def config_hash(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


@cache
def reload_metrics(subject: str) -> ReloadMetrics:
    """Returns the metrics for authentication, authorization or encryption, creating them on first use."""
    return ReloadMetrics(subject, subject)


@cache
def manifest_metrics() -> ReloadMetrics:
    """Returns the metrics for admission manifest directories, with a ``plugin`` label."""
    return ReloadMetrics("manifest_admission", "admission manifest", ("plugin",))


@cache
def apiserver_id_hash() -> str:
    """Returns the hash of the API server's identity, which upstream derives from the hostname."""
    name = base64.b32encode(hashlib.sha256(socket.gethostname().encode()).digest()).decode().lower()[:26]
    return f"sha256:{hashlib.sha256(f'apiserver-{name}'.encode()).hexdigest()}"
