"""Looks up the machine that a command such as `ssh` or `logs` names."""

from __future__ import annotations

from kubeforge import errors
from kubeforge.config import decode
from kubeforge.inventory import model


def machine(inventory: model.Inventory, name: str) -> model.Machine:
    """Return the machine called `name`.

    Raises: errors.ConfigError with the nearest name.
    """
    found = inventory.machine(name)
    if found is None:
        known = [one.name for one in inventory.machines]
        raise errors.ConfigError([f"there is no machine {name!r}; {decode.nearest(name, known)}"])
    return found
