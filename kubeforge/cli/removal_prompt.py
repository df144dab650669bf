"""Asks for confirmation before an inventory change removes machines from the cluster."""

from __future__ import annotations

import sys

from kubeforge import errors
from kubeforge.cli import common, output
from kubeforge.inventory import clouds, members, model
from kubeforge.operations.membership import credentials, removal_plan
from kubeforge.stages.builtin_objects import drain, volume_losses
from kubeforge.state import local as states


def confirm_removals(inventory: model.Inventory, state: states.ClusterState, *, yes: bool) -> None:
    """Ask the user to confirm the removal or replacement of machines.

    Workers whose Nodes were deleted by hand have already left, and only lose their credentials and records.

    Raises: errors.ConfigError if there is no terminal.
    """
    current_members = members.read(state)
    removals = removal_plan.find_removals(inventory, current_members)
    replaced_machines = clouds.machines_to_replace(inventory, state)
    # Preflight finds out later whether the machines at new addresses have moved or are new ones.
    readdressed = [member.name for member in removal_plan.with_new_address(inventory, current_members)]
    if not (removals or replaced_machines) or all(
        removal_plan.removal_problems(inventory, current_members, replaced) for replaced in ((), readdressed)
    ):
        return  # the problems are reported later, with all others
    nodes = drain.list_node_members(state)
    nodeless_workers = [
        member.name
        for member in removals.gone
        if member.roles == ("workers",) and nodes and member.name not in nodes
    ]
    common.print_warnings(credentials.revoke(inventory, state, nodeless_workers))
    members.remove_members(state, nodeless_workers)
    lines = [f"{name} is replaced by a new machine: {cause}" for name, cause in replaced_machines.items()]
    lines += [
        f"{member.name} {removal_plan.describe_removal(member, inventory)}"
        for member in removals.all_members
        if member.name not in nodeless_workers and member.name not in replaced_machines
    ]
    if yes or not lines:
        return
    lines += volume_losses.data_loss_warnings(
        state, {*replaced_machines, *(member.name for member in removals.all_members)}
    )
    if not sys.stdin.isatty():
        raise errors.ConfigError(lines, hint="confirm with --yes, or revert the change to the inventory")
    common.print_lines(lines)
    if not output.confirm("Continue? Their pods are evicted, and KubeForge's services and data are removed."):
        common.exit_declined("nothing was changed")
