"""Finds the time of the pod or Service change that triggered an endpoints update.

Proxies compare it with the time when their rules take effect, to measure network programming latency.

Source: k8s.io/endpointslice/util/trigger_time_tracker.go.
"""

from collections.abc import Iterable

from control_plane.api import v1
from control_plane.api.meta import ObjectKey, get_condition, metadata, name_of

_SERVICE = ""


class TriggerTimes:
    """Remembers each Service's creation time and the last readiness change of each of its pods."""

    def __init__(self) -> None:
        self._timestamps_by_service: dict[ObjectKey, dict[str, str]] = {}

    def compute_trigger_time(
        self,
        key: ObjectKey,
        service: v1.Service,
        pods: Iterable[v1.Pod],
        changed_pods: Iterable[str] | None = None,
    ) -> str:
        """Returns the earliest timestamp that is new since the last call, or an empty string.

        ``changed_pods`` names the pods that may have changed. ``pods`` are then those of them that are
        selected.
        """
        now = {_SERVICE: str(metadata(service).get("creationTimestamp") or "")}
        for pod in pods:
            ready_condition = get_condition(pod, "Ready")
            if ready_condition is not None:
                now[name_of(pod)] = str(ready_condition.get("lastTransitionTime") or "")
        old_timestamps = self._timestamps_by_service.get(key, {})
        earliest_change = min(
            (timestamp for name, timestamp in now.items() if timestamp > old_timestamps.get(name, "")),
            default="",
        )
        for name in changed_pods or ():
            old_timestamps.pop(name, None)
        self._timestamps_by_service[key] = now if changed_pods is None else old_timestamps | now
        return earliest_change

    def forget(self, key: ObjectKey) -> None:
        self._timestamps_by_service.pop(key, None)
