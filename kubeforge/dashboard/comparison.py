"""Runs `kubeforge plan` when the user asks the dashboard for the drift."""

import asyncio
import time
from collections.abc import Callable

import msgspec

from kubeforge import errors
from kubeforge.commands import plan
from kubeforge.dashboard import rows
from kubeforge.inventory import model
from kubeforge.state import local as states


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """The progress and result of a comparison."""

    running: bool = False
    step: str = ""
    time: float = 0.0
    error: str = ""
    items: tuple[rows.Row, ...] = ()


async def run(
    inventory: model.Inventory, state: states.ClusterState, report: Callable[[Comparison], None]
) -> None:
    """Compute what `kubeforge up` would change, and report each step and the result."""
    loop = asyncio.get_running_loop()

    def report_progress(machine: str, step: str) -> None:
        text = f"{machine}: {step}" if machine else step
        loop.call_soon_threadsafe(report, Comparison(running=True, step=text))

    try:
        result = await asyncio.to_thread(
            plan.run, inventory, state, rows.to_datetime(time.time()), report_progress
        )
    except (errors.KubeforgeError, OSError) as error:
        report(Comparison(time=time.time(), error=str(error)))
        return
    items = tuple(
        {"machine": name, "kind": item.kind, "text": item.text, "diff": item.diff}
        for name, changes in (*result.plan.machines, ("", result.plan.cluster))
        for item in changes
    )
    report(Comparison(time=time.time(), items=items))
