"""The steps that follow machines to their new addresses.

`move_machines` repairs what the roles cannot reach: firewalls that keep a moved machine out, and etcd's
peers. It stops the other services of moved machines, so that the rollout configures them first and all at
once. The members stay marked as moving until `finish_moves`, so the next run finishes an interrupted one.
"""

from collections.abc import Sequence

import msgspec

from kubeforge import errors, fan_out
from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands import decision, system_packages
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Changed, Machines
from kubeforge.converge import playbooks, selection
from kubeforge.inventory import connection, members, model
from kubeforge.inventory.features import table as features
from kubeforge.membership import etcd_peers, removal_plan
from kubeforge.preflight import ownership
from kubeforge.rollout import upgrade
from kubeforge.ssh import client as ssh
from kubeforge.state import identity

_KEEP_RUNNING = ("etcd", "containerd", "kubeforge-", "cluster-backup")
"""Prefixes of the units that `etcd_peers` restarts, or that use no address."""


class Moves(Change, frozen=True, kw_only=True):
    names: tuple[str, ...]


class ApiStopped(msgspec.Struct, frozen=True):
    """The result of a move after which an upgrade cannot go in waves."""


class MoveMachines(Step[Observed, Moves]):
    """Records the new addresses, and brings back the datastore."""

    name = "move_machines"

    def plan(self, wanted: model.Inventory, observed: Observed) -> Moves | None:
        if not (moving := decision.membership_of(observed).moving):
            return None
        inventory = observed.inventory
        items = [Item("machine", f"{it.name} {removal_plan.describe_move(it, inventory)}") for it in moving]
        if etcd_count := sum("etcd" in member.roles for member in moving):
            text = "update etcd's peer URLs"
            if 2 * etcd_count >= len(inventory.etcd) > 1:
                text += "; if no quorum forms, the member with the newest data starts alone, and the others"
                text += " rejoin it"
            items.append(Item("other", text))
        # Only the machines can show whether they have moved, or are new ones.
        return Moves(items=tuple(items if observed.facts else ()), names=tuple(it.name for it in moving))

    def run(self, change: Moves, context: Context) -> str:
        _move(context, context.results[Machines], change.names)
        return pluralize(len(change.names), "machine")


class FinishMoves(Step[Observed, Moves]):
    """Records that every service has the new addresses."""

    name = "finish_moves"

    def plan(self, wanted: model.Inventory, observed: Observed) -> Moves | None:
        names = tuple(member.name for member in decision.membership_of(observed).moving)
        return Moves(names=names) if names else None

    def run(self, change: Moves, context: Context) -> str:
        machines = context.results[Machines]
        if _moves_etcd(machines, change.names):
            _peers(context, machines).confirm()
        members.finish_moves(context.state, change.names)
        context.publish(machines.inventory)
        return pluralize(len(change.names), "machine")


def _move(context: Context, seen: Machines, moving: Sequence[str]) -> None:
    system_packages.install(context)  # The firewall's unit names the tree.
    inventory, state, step = seen.inventory, context.state, context.reporter.step
    fingerprint, recorded = identity.cluster_fingerprint(state), members.read(state)
    installed = [
        machine
        for machine in inventory.machines
        if ownership.belongs_to_cluster(seen.facts[machine.name], fingerprint)
        and context.scope.includes_machine(machine.name)
    ]
    moved = [
        machine
        for machine in installed
        if machine.name in moving and recorded[machine.name].address != machine.address
    ]
    for machine in moved:
        context.reporter.note(
            f"{machine.name} {removal_plan.describe_move(recorded[machine.name], inventory)}"
        )
    stopped: set[str] = set()

    def stop(machines: Sequence[model.Machine]) -> None:
        limit = connection.parallel_connections(inventory)
        fan_out.run(lambda machine: _stop_services(context, inventory, machine), machines, limit=limit)
        stopped.update(machine.name for machine in machines)

    stop(moved)
    members.record_moves(state, inventory, moving)
    context.publish(inventory)
    playbooks.write_ansible_inventory(inventory, state, {})
    if installed:
        firewalls = selection.Selection(
            tuple(machine.name for machine in installed), frozenset({"base_firewall"})
        )
        arguments = (*firewalls.playbook_arguments(), "--skip-tags", "wait")
        playbooks.play(
            inventory, state, step, playbook=playbooks.SITE_PLAYBOOK, log_name="firewall", arguments=arguments
        )
    api_servers = [machine for machine in inventory.control_plane if machine in installed]
    peers = _peers(context, seen)
    if _moves_etcd(seen, moving) and not peers.move(moving, lambda: stop(api_servers)):
        context.warn("etcd has no quorum, so its peer URLs are updated after the rollout")
    else:
        # The rest of their removal has to wait for the API.
        absent = members.read(state).keys() - {machine.name for machine in installed}
        peers.remove([name for name in absent if "etcd" in recorded[name].roles])
    facts = seen.facts | {name: msgspec.structs.replace(seen.facts[name], listeners=()) for name in stopped}
    context.results.add(Machines(inventory, facts), Changed(otherwise=len(moving)))
    if not upgrade.plan_upgrade(inventory, facts, fingerprint):
        context.results.add(ApiStopped())


def _moves_etcd(seen: Machines, moving: Sequence[str]) -> bool:
    return any(
        machine.name in moving and seen.facts[machine.name].has_etcd_data for machine in seen.inventory.etcd
    )


def _peers(context: Context, seen: Machines) -> etcd_peers.Peers:
    names = [name for name, member in members.read(context.state).items() if "etcd" in member.roles]
    machines = [
        machine
        for machine in seen.inventory.etcd
        if machine.name in names and "etcd" in seen.facts[machine.name].own_units
    ]
    holders = [machine.name for machine in machines if seen.facts[machine.name].has_etcd_data]
    return etcd_peers.Peers(machines, len(names), holders, context.state, context.reporter.step)


def _stop_services(context: Context, inventory: model.Inventory, machine: model.Machine) -> None:
    """Stop the services that have a previous address or data. Pods keep running."""
    context.reporter.step(machine.name, "stopping the services that use the previous addresses")
    units = [unit for unit in features.units_on(inventory, machine) if not unit.startswith(_KEEP_RUNNING)]
    script = (
        t"set --; for unit in {units}; do "
        t'systemctl cat "$unit" >/dev/null 2>&1 && set -- "$@" "$unit"; done; '
        t'[ $# = 0 ] || systemctl stop "$@"'
    )
    try:
        with ssh.connect(machine, context.state.known_hosts) as client:
            ssh.run_as_root(client, machine, script)
    except ssh.Unreachable as error:
        raise errors.MachineError([str(error)], hint="correct that, and run kubeforge up again") from error
