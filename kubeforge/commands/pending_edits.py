"""Keeps `rotate`, `restore` and `rollback` from applying edits of the inventory that `up` has not applied.

They work from the record in `inventory.applied`. Where that cannot say what the machines have, the stages
get the inventory's settings and check them as `up` would.
"""

import functools
from collections.abc import Collection

import msgspec

from kubeforge import errors
from kubeforge.commands import up
from kubeforge.converge import playbooks
from kubeforge.inventory import applied, members, model
from kubeforge.providers import provisioning
from kubeforge.state import local as states

_MAX_NAMED_EDITS = 10
_ROLE_STEPS = ("preflight", "pki", "bundle", "etcd", "upgrade", "converge", "builtin_objects", "encryption")


class HeldBack(msgspec.Struct, frozen=True, kw_only=True):
    """The `inventory` that a command applies, and `warnings` about the edits that it leaves out.

    If it `is_exact`, all machines have that inventory. `fixed_edits` are still in it.
    """

    inventory: model.Inventory
    warnings: tuple[str, ...] = ()
    is_exact: bool = False
    fixed_edits: tuple[str, ...] = ()


def hold_back(
    inventory: model.Inventory,
    state: states.ClusterState,
    *,
    runs_roles: bool,
    current_settings: Collection[str] = (),
    current_machines: bool = False,
) -> HeldBack:
    """Take the pending edits out of an inventory, except those that belong to the command's purpose.

    An unfinished `up` may have failed because of a setting. A command that `runs_roles` would fail in the
    same way, so it gets the inventory's settings then.

    Raises: errors.StateError.
    """
    if not (record := applied.read(state)):
        warning = (
            "the inventory that was last applied is not recorded, so pending edits cannot be named; "
            "see them with kubeforge plan"
        )
        return HeldBack(inventory=inventory.derive(is_held_back=True), warnings=(warning,))
    warnings = [] if record.is_finished else ["the last kubeforge up did not finish on all machines"]
    if runs_roles and not record.is_finished:
        current_settings = applied.ALL_SETTINGS
    without_edits = functools.partial(
        applied.hold_back, record, inventory, state, current_machines=current_machines
    )
    try:
        result = without_edits(current_settings=current_settings)
    except errors.StateError:
        if not current_machines:
            raise
        # The old machines may be gone, and `up` cannot run without their datastore.
        warnings.append(
            "the settings that were last applied do not fit these machines, so the inventory's apply"
        )
        result = without_edits(current_settings=applied.ALL_SETTINGS)
    fixed_edits = applied.fixed_edits(record, inventory)
    edits = [*applied.differences(result, inventory), *(() if runs_roles else fixed_edits)]
    if not current_machines:
        edits += [
            f"the removal of {name}" for name in members.read(state) if not inventory.find_machine(name)
        ]
    if edits:
        warnings.append(
            f"the inventory has pending edits, which this command does not apply: {_listed(edits)}. "
            "See them with kubeforge plan, and apply them with kubeforge up"
        )
    return HeldBack(
        inventory=result,
        warnings=tuple(warnings),
        is_exact=record.is_finished,
        fixed_edits=tuple(fixed_edits),
    )


def refuse_fixed_edits(edits: Collection[str]) -> None:
    """Raise errors.ConfigError for edits that the stages would apply, because they cannot be held back."""
    if edits:
        raise errors.ConfigError(
            [f"the inventory has pending edits, which this command would apply: {_listed(edits)}"],
            hint="nothing was changed; apply them with kubeforge up first, or take them back",
        )


def connect_playbooks(held_back: HeldBack, state: states.ClusterState) -> model.Inventory:
    """Return the inventory with connection details, for a command that runs playbooks without the stages.

    An admin host that has fetched the state has generated Ansible's inventory with the pending edits.
    """
    inventory = provisioning.with_connections(held_back.inventory, state)
    if held_back.warnings and applied.read(state):
        playbooks.write_ansible_inventory(inventory, state, {})
    return inventory


def role_steps(*more: str) -> up.Steps:
    """Return the steps that bring existing machines in line, and `more`. They read no add-ons or images."""
    return up.steps_named(*_ROLE_STEPS, *more)


def _listed(edits: Collection[str]) -> str:
    more = len(edits) - _MAX_NAMED_EDITS
    return ", ".join(list(edits)[:_MAX_NAMED_EDITS]) + (f" and {more} more" if more > 0 else "")
