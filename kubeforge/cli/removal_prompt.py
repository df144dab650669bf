"""Asks for confirmation before an inventory change removes machines from the cluster."""

from __future__ import annotations

import sys

import typer

from kubeforge import errors
from kubeforge.cli import common
from kubeforge.inventory import clouds, members, model
from kubeforge.operations.membership import removal_plan
from kubeforge.stages.builtin_objects import drain, volume_losses
from kubeforge.state import local as states


def confirm(inventory: model.Inventory, state: states.ClusterState, *, yes: bool) -> None:
    """Ask the user to confirm the removal or replacement of machines.

    Workers whose Nodes were deleted by hand have already left, so only their records are dropped.

    Raises: errors.ConfigError if there is no terminal.
    """
    present = members.read(state)
    found = removal_plan.departures(inventory, present)
    replaced = clouds.replaced(inventory, state)
    if not (found or replaced) or removal_plan.problems(inventory, present):
        return  # the problems are reported later, with all others
    nodes = drain.nodes(state)
    left = [one.name for one in found.gone if one.roles == ("workers",) and nodes and one.name not in nodes]
    members.leave(state, left)
    lines = [f"{name} is replaced by a new machine: {why}" for name, why in replaced.items()]
    lines += [
        f"{one.name} {removal_plan.describe_removal(one, inventory)}"
        for one in found.all
        if one.name not in left and one.name not in replaced
    ]
    if yes or not lines:
        return
    lines += volume_losses.warnings(state, {*replaced, *(one.name for one in found.all)})
    if not sys.stdin.isatty():
        raise errors.ConfigError(lines, hint="confirm with --yes, or revert the change to the inventory")
    common.show(lines)
    if not typer.confirm("Continue? Their pods are evicted, and KubeForge's services and data are removed."):
        common.declined("nothing was changed")
