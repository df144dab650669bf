"""Changes machines one wave at a time, and stops at a wave that does not recover."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Mapping, Sequence

from control_plane.api import errors as api_errors
from control_plane.api.resources import NODES
from control_plane.client import rest
from kubeforge import errors
from kubeforge.operations.upgrade import health_gate
from kubeforge.operations.upgrade.waves import Wave
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.verify import stage as verify
from kubeforge.state import local as states

Progress = Callable[[str, str], None]
Change = Callable[[Wave], None]
DEADLINE = 120.0
"""Seconds that nodes may take to be Ready again, and the API to answer."""
POLL = 0.5


def run(
    state: states.ClusterState,
    waves: Sequence[Wave],
    change: Change,
    progress: Progress,
    what: str,
    *,
    revert: Change | None = None,
    restarts_kubelet: Collection[str] = (),
) -> None:
    """Call `change` for each wave in turn, and `revert` for a wave that fails.

    `what` names the operation in errors. Nodes in `restarts_kubelet` must report again, because a silent node
    stays Ready for a while.

    Raises: errors.ConvergeError or errors.VerifyError, with a hint that says how far the rollout got.
    """
    before = health(state)
    for number, wave in enumerate(waves):
        progress("", f"{number + 1} of {len(waves)}: {', '.join(wave.machines)}")
        restarted = [name for name in wave.machines if name in restarts_kubelet]
        beats = health(state).heartbeats if restarted else {}
        try:
            change(wave)
            _wait(state, wave, before, {name: beats[name] for name in restarted if name in beats})
        except (errors.ConvergeError, errors.VerifyError) as error:
            done = [name for one in waves[:number] for name in one.machines]
            left = [name for one in waves[number + 1 :] for name in one.machines]
            if revert is not None:
                error.hint = _reverted(revert, wave, error)
            error.hint = "; ".join(filter(None, (error.hint, _stopped(what, done, left))))
            raise


def _reverted(revert: Change, wave: Wave, cause: errors.KubeforgeError) -> str:
    """Revert the wave, and return the hint that says how that went."""
    names = ", ".join(wave.machines)
    try:
        revert(wave)
    except errors.ConvergeError as error:
        return f"{cause.hint}; the previous configuration did not come back either ({error.message})"
    return f"the previous configuration is restored on {names}; fix the cause and run the command again"


def _stopped(what: str, done: Sequence[str], left: Sequence[str]) -> str:
    """Describe which machines a stopped rollout has changed and which it has not."""
    parts = (f"done: {', '.join(done)}" if done else "", f"untouched: {', '.join(left)}" if left else "")
    return f"{what} stopped here ({'; '.join(filter(None, parts)) or 'no other machine is affected'})"


def _wait(
    state: states.ClusterState, wave: Wave, before: health_gate.Health, stale: Mapping[str, str]
) -> None:
    """Wait until the wave's machines are as healthy as before.

    Raises: errors.VerifyError.
    """
    deadline = time.monotonic() + DEADLINE
    while problem := health_gate.problem(wave.machines, before, health(state), stale):
        if time.monotonic() > deadline:
            raise errors.VerifyError(problem, hint=f"see: kubeforge logs -m {wave.machines[0]}")
        time.sleep(POLL)


def health(state: states.ClusterState) -> health_gate.Health:
    """Read the nodes' health from the API."""
    return asyncio.run(_health(state))


async def _health(state: states.ClusterState) -> health_gate.Health:
    async with admin_client.client(state) as api:
        try:
            found = (await api.list(NODES)).items
        except rest.Unavailable as error:
            return health_gate.Health(silent=admin_client.reason(error))
        except api_errors.StatusError as error:
            return health_gate.Health(silent=error.message)
    return health_gate.Health(
        not_ready={node.name: node.reason for node in map(verify.node_info, found) if not node.ready},
        heartbeats={
            node["metadata"]["name"]: condition.get("lastHeartbeatTime", "")
            for node in found
            for condition in (node.get("status") or {}).get("conditions") or ()
            if condition["type"] == "Ready"
        },
    )
