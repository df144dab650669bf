"""Stops the features that the inventory has turned off, as carefully as any other change.

Their unit files are the record that they are still there. Until this rollout has passed, they keep their
files, open ports and API objects, so a failed or interrupted run starts them again.
"""

import contextlib
from collections.abc import Collection, Mapping

import msgspec

from kubeforge.converge import rendered_calls, selection
from kubeforge.inventory import model
from kubeforge.inventory.features import table as features
from kubeforge.inventory.features.description import Feature
from kubeforge.preflight import facts
from kubeforge.rollout import config_rollout, rollout, waves
from kubeforge.state import local as states

type Leaving = Mapping[str, list[Feature]]
"""Features by machine."""


def with_leaving_features(
    inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts]
) -> model.Inventory:
    """Return the inventory with the features that each machine has and should not have."""

    def leaving_on(machine: model.Machine) -> tuple[str, ...]:
        units = facts_by_name[machine.name].own_units
        return tuple(
            feature.name
            for feature in features.STOPPED_IN_WAVES
            if not units.isdisjoint(feature.units) and not feature.runs(inventory, machine)
        )

    machines = tuple(
        msgspec.structs.replace(machine, leaving_features=leaving_on(machine))
        for machine in inventory.machines
    )
    return msgspec.structs.replace(inventory, machines=machines)


def due(inventory: model.Inventory, stops: str, scope: selection.Scope | None = None) -> Leaving:
    """Return the leaving features that stop at this point of the run."""
    by_machine = {
        machine.name: [feature for feature in features.leaving_features(machine) if feature.stops == stops]
        for machine in inventory.machines
        if scope is None or scope.includes_machine(machine.name)
    }
    return {name: leaving for name, leaving in by_machine.items() if leaving}


def stops_cluster_dns(inventory: model.Inventory, leaving: Leaving) -> bool:
    """Return whether DNS is affected. What a worker reports about itself does not count."""
    return any(
        feature.name == "cluster-dns"
        for machine in inventory.control_plane
        for feature in leaving.get(machine.name, ())
    )


def run(
    inventory: model.Inventory, state: states.ClusterState, leaving: Leaving, progress: rollout.Progress
) -> model.Inventory:
    """Stop the features in waves, and return the inventory with which the roles remove them.

    Raises: errors.ConvergeError, errors.VerifyError, after starting them again in the wave that failed.
    """
    names = sorted({feature.name for items in leaving.values() for feature in items})
    # An external server may come from an add-on that needs the name of our Service.
    is_dns_given_up = stops_cluster_dns(inventory, leaving) and inventory.settings.dns.provider == "external"
    units = {name: [unit for feature in items for unit in feature.units] for name, items in leaving.items()}
    settings = {"step": "apply", "api_port": config_rollout.api_port(inventory)}

    def stop(wave: waves.Wave) -> None:
        for name in wave.machines:
            commands = [feature.cleanup.command for feature in leaving[name] if feature.cleanup.command]
            calls.stop(name, units[name], commands)

    def commit(wave: waves.Wave) -> None:
        for name in wave.machines:
            calls.commit(name)

    def revert(wave: waves.Wave) -> None:
        for name in wave.machines:
            calls.revert(name)

    with contextlib.closing(rendered_calls.RenderedCalls(inventory, state, settings, progress)) as calls:
        rollout.run(
            state,
            config_rollout.plan_waves(inventory, units),
            stop,
            progress,
            f"the removal of {', '.join(names)}",
            revert=revert,
            commit=commit,
            checks=rollout.Checks(
                inventory=inventory,
                changed=units,
                runs_canary=not is_dns_given_up,
                runs_probes=True,
                is_removal=True,
            ),
        )
    return _without(inventory, {name: [feature.name for feature in items] for name, items in leaving.items()})


def _without(inventory: model.Inventory, stopped: Mapping[str, Collection[str]]) -> model.Inventory:
    machines = tuple(
        msgspec.structs.replace(
            machine,
            leaving_features=tuple(
                name for name in machine.leaving_features if name not in stopped.get(machine.name, ())
            ),
        )
        for machine in inventory.machines
    )
    return msgspec.structs.replace(inventory, machines=machines)
