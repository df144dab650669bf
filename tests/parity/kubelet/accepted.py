"""Recognizes the kubelet's entries of ``accepted_differences.yaml`` in a pair of outcomes."""

import re
from collections.abc import Mapping

from tests.parity.kubelet.scenarios import Scenario

type Outcome = Mapping[str, str]


def differences(scenario: Scenario, upstream: Outcome, ours: Outcome) -> dict[str, str | None]:
    """Returns the keys that differ, each with the name of the accepted difference that explains it."""
    return {
        key: _find_accepted_difference(scenario, key, upstream, ours)
        for key in sorted(upstream.keys() | ours.keys())
        if upstream.get(key) != ours.get(key)
    }


def unexplained_differences(scenario: Scenario, upstream: Outcome, ours: Outcome) -> list[str]:
    return [key for key, name in differences(scenario, upstream, ours).items() if name is None]


def _find_accepted_difference(scenario: Scenario, key: str, upstream: Outcome, ours: Outcome) -> str | None:
    stage, _, field = key.partition(".")
    upstream_value, our_value = upstream.get(key, ""), ours.get(key, "")
    if (
        field == "target.lastState"
        and scenario.kind in ("init", "sidecar")
        and scenario.fault == "sandbox-dead"
        and not upstream_value
        and our_value.startswith("terminated")
    ):
        return "init-last-state"
    if (
        field == "target.restartCount"
        and scenario.fault == "unknown"
        and (upstream_value, our_value) == ("2", "1")
    ):
        return "restart-counted-twice"
    if (
        field == "target.lastState"
        and scenario.fault == "stuck-created"
        and (upstream_value, our_value) == ("waiting", "")
    ):
        return "waiting-last-state"
    if (
        field == "podIPs"
        and not upstream_value
        and ours.get(f"{stage}.phase", "").startswith(("Succeeded", "Failed"))
    ):
        return "finished-pod-ip"
    if key == "deletion.calls" and scenario.deletion == "orphaned":
        is_safe = not re.search(r"Node.*Stop", our_value)
        return (
            "orphan-unmount-order"
            if is_safe and _normalize_call_order(upstream_value) == _normalize_call_order(our_value)
            else None
        )
    if (
        stage == "deletion"
        and field not in ("calls", "events", "exists")
        and _reports_earlier_exit(upstream, ours)
    ):
        return "final-status-race"
    if scenario.name == "http-hooks-host" and key in ("deletion.calls", "deletion.events"):
        expected = (
            f"HTTP hook, {upstream_value}"
            if field == "calls"
            else upstream_value.replace("FailedPreStopHook{target} ", "")
        )
        return "host-network-hooks" if our_value == expected else None
    if scenario.name == "hook-kinds" and field in ("events", "pod.warnings"):
        others = re.sub("LifecycleHTTPFallback |request to HTTPS lifecycle hook .* succeeded", "", our_value)
        return "hook-fallback-event" if others == upstream_value else None
    if scenario.name in ("secret-opaque", "secret-malformed"):
        started = ["Started" in outcome.get(f"{stage}.events", "") for outcome in (upstream, ours)]
        return f"pull-{scenario.name}" if started == [False, True] else None
    if scenario.name == "container-never-reboot" and stage != "start":
        stays_exited = ours.get(f"{stage}.target.state") == "terminated Unknown 255"
        return "never-container-after-reboot" if stays_exited else None
    return None


def _reports_earlier_exit(upstream: Outcome, ours: Outcome) -> bool:
    """Whether upstream's final status, and only upstream's, has gone back to the target's first container."""
    has_restarted = any(f"{stage}.target.restartCount" in upstream for stage in ("start", "fault", "restart"))
    final_count = "deletion.target.restartCount"
    earlier_exit = upstream.get("deletion.target.state", "") == ours.get("deletion.target.lastState")
    return has_restarted and earlier_exit and final_count in ours and final_count not in upstream


def _normalize_call_order(calls: str) -> list[str]:
    """Moves the CSI calls to the end. An orphan's containers stop in parallel, so those calls are sorted."""
    names = calls.split(", ")
    stops = sorted(call for call in names if call.startswith("StopContainer"))
    return stops + sorted(
        (call for call in names if call not in stops), key=lambda call: call.startswith("Node")
    )
