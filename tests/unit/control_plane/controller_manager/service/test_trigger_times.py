from typing import Any

from control_plane.api.meta import ObjectKey
from control_plane.controller_manager.service.trigger_times import TriggerTimes

KEY = ObjectKey("shop", "web")
SERVICE = {"metadata": {"name": "web", "creationTimestamp": "2026-01-01T00:00:00Z"}}


def pod(name: str, since: str) -> dict[str, Any]:
    ready = {"type": "Ready", "status": "True", "lastTransitionTime": f"2026-01-01T{since}Z"}
    return {"metadata": {"name": name}, "status": {"conditions": [ready]}}


def test_trigger_time_uses_only_changes_since_last_sync() -> None:
    times = TriggerTimes()
    assert times.compute_trigger_time(KEY, SERVICE, [pod("a", "00:00:05")]) == "2026-01-01T00:00:00Z"
    assert times.compute_trigger_time(KEY, SERVICE, [pod("a", "00:00:05")]) == ""
    later = [pod("a", "00:00:09"), pod("b", "00:00:07")]
    assert times.compute_trigger_time(KEY, SERVICE, later) == "2026-01-01T00:00:07Z"
    # A pod that went has no moment of its own.
    assert times.compute_trigger_time(KEY, SERVICE, later[:1]) == ""
    times.forget(KEY)
    assert times.compute_trigger_time(KEY, SERVICE, []) == "2026-01-01T00:00:00Z"
