"""What `--limit` cannot leave out, and what it leaves for a later run. No I/O."""

from collections.abc import Collection, Iterator, Mapping

import msgspec

from kubeforge import errors
from kubeforge.converge.selection import Scope
from kubeforge.inventory import members, model
from kubeforge.membership import removal_plan
from kubeforge.preflight import facts, ownership
from kubeforge.rollout.upgrade import Upgrade
from kubeforge.rollout.waves import Wave
from kubeforge.state import identity

_MAX_NAMES_SHOWN = 10


def _format_names(names: Collection[str]) -> str:
    suffix = f" and {len(names) - _MAX_NAMES_SHOWN} more" if len(names) > _MAX_NAMES_SHOWN else ""
    return f"{', '.join(list(names)[:_MAX_NAMES_SHOWN])}{suffix}"


def _api_critical_machines(inventory: model.Inventory) -> list[str]:
    """Return the machines on which the API depends."""
    machines = (*inventory.load_balancer, *inventory.etcd, *inventory.control_plane)
    return list(dict.fromkeys(machine.name for machine in machines))


def opens_firewalls(
    scope: Scope, facts_by_name: Mapping[str, facts.Facts], fingerprint: identity.Fingerprint
) -> bool:
    """Return whether the limit has a new machine, which the firewalls of the others have to accept."""
    return bool(scope.limit) and any(
        scope.includes_machine(name) and not ownership.belongs_to_cluster(found, fingerprint)
        for name, found in facts_by_name.items()
    )


def check(
    inventory: model.Inventory,
    scope: Scope,
    *,
    new: Collection[str],
    leaving: Collection[str],
    upgrades_etcd: bool,
    moving: Collection[str] = (),
    changes_tunnel: bool = False,
) -> None:
    """Raises: errors.UsageError if the run would have to change machines outside the limit."""
    if scope.limit is None:
        return
    excluded_names = [name for name in _api_critical_machines(inventory) if name not in scope.limit]

    def limit_conflicts() -> Iterator[str]:
        if leaving:
            yield f"removing {_format_names(leaving)} changes the other machines too"
        if moving and excluded_names:
            yield f"the new address of {_format_names(moving)} also changes {_format_names(excluded_names)}"
        if changes_tunnel and not all(scope.includes_machine(machine.name) for machine in inventory.cluster):
            yield "a new mode or port of the pod network has to reach all nodes at once"
        if joining_names := [
            name for name in _api_critical_machines(inventory) if name in new and excluded_names
        ]:
            yield f"{_format_names(joining_names)} is new, which also changes {_format_names(excluded_names)}"
        if upgrades_etcd and any(machine.name in excluded_names for machine in inventory.etcd):
            yield "a new minor version of etcd has to reach all members in one run"

    if reason := next(limit_conflicts(), ""):
        raise errors.UsageError(f"--limit cannot be used, because {reason}", hint="run it without --limit")


def without_moves_outside_limit(
    inventory: model.Inventory, recorded: Mapping[str, members.Member], scope: Scope
) -> model.Inventory:
    """Return the inventory in which the workers outside the limit still have their recorded addresses."""
    staying = {
        member.name: member.address
        for member in removal_plan.with_new_address(inventory, recorded)
        if not scope.includes_machine(member.name) and member.name not in _api_critical_machines(inventory)
    }
    machines = (
        msgspec.structs.replace(item, address=staying.get(item.name, item.address))
        for item in inventory.machines
    )
    return msgspec.structs.replace(inventory, machines=tuple(machines)) if staying else inventory


def upgrade_within_limit(inventory: model.Inventory, scope: Scope, upgrade: Upgrade | None) -> Upgrade | None:
    """Return the part of an upgrade for the machines in the limit.

    Raises: errors.UsageError if nodes would become newer than the control plane.
    """
    if upgrade is None or scope.limit is None:
        return upgrade
    waves = [Wave(wave.kind, tuple(filter(scope.includes_machine, wave.machines))) for wave in upgrade.waves]
    outdated_names = [name for wave in upgrade.waves for name in wave.machines]
    excluded_names = [
        name
        for name in _api_critical_machines(inventory)
        if name in outdated_names and name not in scope.limit
    ]
    if excluded_names and any(scope.includes_machine(machine.name) for machine in inventory.workers):
        raise errors.UsageError(
            f"workers cannot get release {upgrade.to} before {_format_names(excluded_names)}",
            hint="add those machines to --limit, or upgrade them first",
        )
    waves = [wave for wave in waves if wave.machines]
    return msgspec.structs.replace(upgrade, waves=tuple(waves)) if waves else None


def machines_within_limit(inventory: model.Inventory, scope: Scope) -> model.Inventory:
    """Return the inventory with only the machines in the limit, for steps that treat each one separately."""
    return msgspec.structs.replace(
        inventory,
        machines=tuple(machine for machine in inventory.machines if scope.includes_machine(machine.name)),
    )


def remaining_work_message(names: Collection[str]) -> str:
    return (
        f"Outside --limit, {_format_names(names)} still {'has' if len(names) == 1 else 'have'} "
        "changes to get; run kubeforge up without --limit"
    )
