"""The stages that follow machines to their new addresses.

`move_machines` repairs what the roles cannot reach: firewalls that keep a moved machine out, and etcd's
peers. It stops the other services of moved machines, so that the rollout configures them first and all at
once. The members stay marked as moving until `finish_moves`, so the next run finishes an interrupted one.
"""

from collections.abc import Sequence

import msgspec

from kubeforge import errors, fan_out
from kubeforge.commands import system_packages
from kubeforge.commands.context import Context, Outcome, update_outcome
from kubeforge.converge import playbooks as converge
from kubeforge.converge import selection
from kubeforge.inventory import connection, members, model
from kubeforge.inventory.features import table as features
from kubeforge.membership import etcd_peers, removal_plan
from kubeforge.preflight import ownership
from kubeforge.rollout import upgrade
from kubeforge.ssh import client as ssh
from kubeforge.state import identity

_KEEP_RUNNING = ("etcd", "containerd", "kubeforge-", "cluster-backup")
"""Prefixes of the units that `etcd_peers` restarts, or that use no address."""


def move_machines(context: Context, outcome: Outcome) -> Outcome:
    """Record the new addresses, and bring back the datastore."""
    system_packages.install(context, outcome)  # The firewall's unit names the tree.
    inventory, state, step = outcome.inventory, context.state, context.reporter.step
    fingerprint, recorded = identity.cluster_fingerprint(state), members.read(state)
    installed = [
        machine
        for machine in inventory.machines
        if ownership.belongs_to_cluster(outcome.facts[machine.name], fingerprint)
        and context.scope.includes_machine(machine.name)
    ]
    moved = [
        machine
        for machine in installed
        if machine.name in outcome.moving and recorded[machine.name].address != machine.address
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
    members.record_moves(state, inventory, outcome.moving)
    _publish(context, inventory)
    converge.write_ansible_inventory(inventory, state, {})
    if installed:
        firewalls = selection.Selection(
            tuple(machine.name for machine in installed), frozenset({"base_firewall"})
        )
        arguments = (*firewalls.playbook_arguments(), "--skip-tags", "wait")
        converge.play(
            inventory, state, step, playbook=converge.SITE_PLAYBOOK, log_name="firewall", arguments=arguments
        )
    api_servers = [machine for machine in inventory.control_plane if machine in installed]
    peers = _peers(context, outcome)
    if _moves_etcd(outcome) and not peers.move(outcome.moving, lambda: stop(api_servers)):
        context.reporter.note("warning: etcd has no quorum, so its peer URLs are updated after the rollout")
    else:
        # The rest of their removal has to wait for the API.
        absent = members.read(state).keys() - {machine.name for machine in installed}
        peers.remove([name for name in absent if "etcd" in recorded[name].roles])
    # An upgrade goes in waves only while an API server runs.
    fresh_facts = {name: msgspec.structs.replace(outcome.facts[name], listeners=()) for name in stopped}
    is_rolling = upgrade.plan_upgrade(inventory, outcome.facts | fresh_facts, fingerprint)
    return update_outcome(
        outcome, facts=outcome.facts | fresh_facts, upgrade=outcome.upgrade if is_rolling else None
    )


def finish_moves(context: Context, outcome: Outcome) -> Outcome:
    """Record that every service has the new addresses."""
    if _moves_etcd(outcome):
        _peers(context, outcome).confirm()
    members.finish_moves(context.state, outcome.moving)
    _publish(context, outcome.inventory)
    return outcome


def _publish(context: Context, inventory: model.Inventory) -> None:
    if context.held:
        context.held.publish(inventory.settings.name, new=False)


def _moves_etcd(outcome: Outcome) -> bool:
    return any(
        machine.name in outcome.moving and outcome.facts[machine.name].has_etcd_data
        for machine in outcome.inventory.etcd
    )


def _peers(context: Context, outcome: Outcome) -> etcd_peers.Peers:
    names = [name for name, member in members.read(context.state).items() if "etcd" in member.roles]
    machines = [
        machine
        for machine in outcome.inventory.etcd
        if machine.name in names and "etcd" in outcome.facts[machine.name].own_units
    ]
    holders = [machine.name for machine in machines if outcome.facts[machine.name].has_etcd_data]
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
