"""Applies the roles for the steps that change machines."""

from collections.abc import Sequence

from kubeforge import errors
from kubeforge.change.step import Context
from kubeforge.commands import limited_runs, workload_guard
from kubeforge.commands.results import Bundles, Changed, LeftOut, Machines, inventory_of
from kubeforge.converge import backups
from kubeforge.inventory import members
from kubeforge.membership import deleted_nodes
from kubeforge.rollout import config_rollout, software
from kubeforge.state import encryption, identity, journal, volume_keys


def roll_out(context: Context, drains: Sequence[str] = ()) -> str:
    """Apply the roles, and return a summary of the run's changes on machines so far."""
    machines, state, results = context.results[Machines], context.state, context.results
    inventory, facts = machines.inventory, machines.facts
    # Before the API has first responded, members that have started still wait for the others.
    has_etcd = not state.uninitialized_marker.exists() and any(
        facts[machine.name].has_etcd_data for machine in inventory.etcd
    )
    result = config_rollout.run(
        inventory,
        state,
        results[Bundles].by_machine,
        context.reporter.step,
        has_etcd=has_etcd,
        switch=results[software.Changes].switch,
        scope=context.scope,
        drains=drains,
        check_drain=workload_guard.drain_check(context, inventory, "kubeforge up"),
        opens_firewalls=limited_runs.opens_firewalls(
            context.scope, facts, identity.cluster_fingerprint(state)
        ),
        consent=context.consent,
    )
    results.add(Changed(machines=result.changed), LeftOut(result.left_out))
    counts = Changed.in_total(results).machines
    return "changed: " + (", ".join(f"{name}={count}" for name, count in counts.items()) or "nothing")


def register_deleted_nodes(context: Context) -> None:
    inventory, step = inventory_of(context), context.reporter.step
    for name in deleted_nodes.register_again(inventory, context.state, step, context.scope.limit):
        context.results.add(Changed(otherwise=1))
        context.reporter.note(
            f"{name} had no Node, so its kubelet was restarted. A cordon, and labels or taints that are not "
            "in the inventory, were lost with the old Node"
        )


def publish_state(context: Context) -> None:
    """Copy the state to the control plane before its keys are used, so they are never only local."""
    inventory, state = inventory_of(context), context.state
    members.record_members(state, inventory)
    if inventory.settings.backup.volumes:
        volume_keys.ensure(state)
    elif unfinished := journal.entries(state, journal.VOLUMES):
        # Without the nodes' programs, nothing could release the volumes that it holds.
        raise errors.StateError(
            f"backup.volumes is off, and {unfinished[0].subject} is not finished",
            hint=f"finish it with {unfinished[0].command}",
        )
    if backups.encrypt_keys(inventory.settings, state):
        context.warn(
            "the passphrase has changed, and scheduled backups will need the new one; if that is a mistake, "
            "correct it, and run kubeforge up again"
        )
    if backups.exported_backups_lack_encryption_keys(inventory.settings, state):
        context.warn(
            "scheduled backups do not contain the encryption key of Secrets; set a passphrase: "
            f"{encryption.HINT}"
        )
    if context.held:
        context.held.acquire_locks(inventory.control_plane)  # includes machines that rejoin
        context.held.publish(inventory.settings.name, new=True)
