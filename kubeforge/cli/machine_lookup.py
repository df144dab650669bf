"""Looks up the machine that a command such as `ssh` or `logs` names."""

from kubeforge import errors
from kubeforge.config import decode
from kubeforge.inventory import model


def find_machine(inventory: model.Inventory, name: str) -> model.Machine:
    """Return the machine called `name`.

    Raises: errors.ConfigError with the nearest name.
    """
    match = inventory.find_machine(name)
    if match is None:
        names = [machine.name for machine in inventory.machines]
        raise errors.ConfigError([f"there is no machine {name!r}; {decode.did_you_mean(name, names)}"])
    return match
