"""Applies the inventory to a cluster so that a bad setting stops at the first machine it breaks.

A first run of the playbook changes, on all machines at once, whatever cannot cause an outage: new machines,
new services and services that are down. It holds back every change to a service that works. The machines with
such changes then follow in waves. A wave that fails gets its previous files back, and the rest is untouched.
"""

from __future__ import annotations

import json
import tempfile
from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from pathlib import Path

from kubeforge.inventory import model
from kubeforge.operations.upgrade import rollout, unfinished, waves
from kubeforge.stages.bundle import stage as bundles
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.software import switching
from kubeforge.state import local as states

REVERT = "playbooks/revert.yml"
_API_PORT = 6443


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    bundle_of: Mapping[str, bundles.Bundle],
    progress: rollout.Progress,
    *,
    has_etcd: bool = False,
    switch: switching.Switch | None = None,
) -> converge.Result:
    """Converge all machines. `has_etcd`: a machine holds etcd data, so no new etcd cluster may be started.

    Raises: errors.ConvergeError, errors.VerifyError; the hint says which machines were changed.
    """
    converge.prepare(inventory, state, bundle_of)
    changed = Counter[str]()
    with tempfile.TemporaryDirectory(prefix="kubeforge-rollout-") as directory:
        held = Path(directory, "held")

        def play(playbook: str, log_name: str, step: str, *arguments: str) -> None:
            variables = {
                "kubeforge_rollout": {"step": step, "held": str(held), "api_port": api_port(inventory)},
                "etcd_cluster_exists": has_etcd,
            }
            arguments += ("--extra-vars", json.dumps(variables)) if step else ()
            done = converge.play(
                inventory, state, progress, playbook=playbook, log_name=log_name, arguments=arguments
            )
            changed.update(done.changed)

        def on(wave: waves.Wave, playbook: str, name: str) -> None:
            play(playbook, f"{name}-{wave.machines[0]}", "apply", "--limit", ",".join(wave.machines))

        play(converge.SITE, "converge", "hold")
        if units := _read(held):
            rollout.run(
                state,
                order(inventory, units, switch),
                lambda wave: on(wave, converge.SITE, "rollout"),
                progress,
                "the rollout",
                revert=lambda wave: on(wave, REVERT, "revert"),
                restarts_kubelet={name for name in units if "kubelet" in units[name]},
                checks=rollout.Checks(inventory=inventory, changed=units, runs_canary=True),
            )
            play(converge.SITE, "wait", "", "--tags", "wait")
    unfinished.clear(state)  # also if the inventory has returned to what the machines have
    return converge.Result(changed=dict(changed))


def _read(held: Path) -> dict[str, set[str]]:
    """Return the units with changes that were held back, by machine."""
    units = defaultdict[str, set[str]](set)
    for line in held.read_text().splitlines() if held.exists() else ():
        machine, unit = line.split()
        units[machine].add(unit)
    return dict(units)


def order(
    inventory: model.Inventory, names: Collection[str], switch: switching.Switch | None = None
) -> tuple[waves.Wave, ...]:
    """Return the waves of an upgrade, but with one worker ahead: workers can have settings that no
    control-plane machine has tested. A switch to or from upstream's binaries goes one machine at a time."""
    if switch and switch.changes:
        return waves.order(inventory.machines, names, 1, back=switch.nodes_first)
    workers = [
        one.name for one in inventory.machines if one.name in names and waves.kind_of(one) == "workers"
    ]
    batch = inventory.settings.upgrade.batch
    first = waves.order(inventory.machines, set(names) - set(workers[1:]), batch)
    return (*first, *waves.order(inventory.machines, workers[1:], batch))


def api_port(inventory: model.Inventory) -> int:
    """Return the port on which an API server has to respond: our load balancers know only the default."""
    own = inventory.settings.component_flags.get("kube-apiserver", {}).get("secure-port")
    return int(own, 0) if own and not inventory.load_balancer else _API_PORT
