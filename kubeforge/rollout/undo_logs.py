"""Reverts what an interrupted rollout of settings has left on machines, before their release changes.

Such a change has not passed its checks. An upgrade would take its harm for an earlier problem and go on, and
after a rollback its undo log would bring back the newer release's files.
"""

import json
import os
from collections.abc import Callable, Sequence

from kubeforge import errors
from kubeforge.converge import playbooks
from kubeforge.health import functions, service_health
from kubeforge.inventory import model
from kubeforge.state import local as states

REVERT = "playbooks/revert.yml"
_API_PORT = 6443


def revert_interrupted(
    inventory: model.Inventory,
    state: states.ClusterState,
    names: Sequence[str],
    progress: Callable[[str, str], None],
) -> None:
    """Give those of the machines that are half changed their previous files back."""
    reports = service_health.read_service_reports(inventory, names, state, functions.Request())
    if not (half_changed := [name for name, report in reports.items() if report.half_changed]):
        return
    settings = {"step": "apply", "held": os.devnull, "api_port": api_port(inventory)}
    arguments = (
        "--limit",
        ",".join(half_changed),
        "--extra-vars",
        json.dumps({"kubeforge_rollout": settings}),
    )
    try:
        playbooks.play(inventory, state, progress, playbook=REVERT, log_name="revert", arguments=arguments)
    except errors.ConvergeError as error:  # The change of release may be what repairs it.
        progress("", f"continuing although the revert of an interrupted rollout has failed: {error.message}")


def api_port(inventory: model.Inventory) -> int:
    """Return the port on which an API server has to respond: our load balancers know only the default."""
    configured_port = inventory.settings.component_flags.get("kube-apiserver", {}).get("secure-port")
    return int(configured_port, 0) if configured_port and not inventory.load_balancer else _API_PORT
