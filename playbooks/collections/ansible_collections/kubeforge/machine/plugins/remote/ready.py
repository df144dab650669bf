"""Waits until units are active, and reports why one is not."""

from __future__ import annotations

import time
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import releases, systemd
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

POLL = 0.2
LONGEST_POLL = 2.0
OVERLOADED_POLL = 15.0
OVERLOADED_COST = 1.0
"""A machine is overloaded if one poll takes more seconds than this. It gets twice the timeout."""
RESTARTS = 20
"""A service may restart while it waits for others, but one that exits this often will not come up."""


def should_stop_waiting(before: dict[str, str], now: dict[str, str]) -> bool:
    """Return whether to stop waiting for a unit.

    A unit that was killed during a restart is briefly in the failed state, but its pending job starts it.
    """
    restarts = int(now.get("NRestarts") or 0) - int(before.get("NRestarts") or 0)
    has_failed = now.get("ActiveState") == "failed" and not now.get("Job")
    return has_failed or now.get("LoadState") == "not-found" or restarts > RESTARTS


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Wait for all units and record the release. Check mode skips this, as they may not exist."""
    current_release, new_release = releases.current_release(), params["release"]
    has_changed = bool(new_release) and new_release != current_release
    if not check:
        wait_for_units(params)
        if has_changed:
            releases.write_identity(releases.read_identity() | {"release": new_release})
    diff = {
        "prepared": f"release {current_release} -> {new_release}\n"
        if current_release
        else f"release {new_release}\n"
    }
    return {"changed": has_changed} | ({"diff": diff} if has_changed else {})


def wait_for_units(params: dict[str, Any]) -> None:
    """Wait for as long as units become active. A slow machine is polled less often.

    Raises: Failure with the last journal lines of the units that are not active.
    """
    progressed_at = time.monotonic()
    initial_states = systemd.show_all(params["names"])
    states, cost = initial_states, time.monotonic() - progressed_at
    timeout = params["timeout"]
    while inactive_units := [name for name in states if states[name].get("ActiveState") != "active"]:
        if len(inactive_units) < len(states):
            progressed_at = time.monotonic()
        stalled_seconds = time.monotonic() - progressed_at
        if cost > OVERLOADED_COST:
            timeout = 2 * params["timeout"]
        if stalled_seconds > timeout or any(
            should_stop_waiting(initial_states[name], states[name]) for name in inactive_units
        ):
            reports = [
                f"{name} is {states[name].get('ActiveState')} ({states[name].get('SubState')}, "
                f"{states[name].get('NRestarts')} restarts):\n{systemd.journal(name)}"
                for name in inactive_units
            ]
            raise Failure("not running: " + "\n".join(reports))
        # On an overloaded machine, polling takes CPU time from the services that are starting.
        time.sleep(max(POLL, min(LONGEST_POLL, stalled_seconds / 16), min(OVERLOADED_POLL, 5 * cost)))
        start_time = time.monotonic()
        states = systemd.show_all(inactive_units)
        cost = time.monotonic() - start_time
