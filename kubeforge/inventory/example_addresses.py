"""Detects the documentation addresses that `kubeforge init` writes, so that none is contacted."""

from kubeforge import errors
from kubeforge.inventory import model

_NETWORKS = ("192.0.2.", "198.51.100.", "203.0.113.", "2001:db8:")
"""Source: RFC 5737, RFC 3849."""


def reject_example_addresses(inventory: model.Inventory) -> None:
    """Raise errors.ConfigError if machines or the virtual IP still have an example address."""
    problems = [
        f"{inventory.path}: {machine.name}: {machine.ssh_host} is an example address"
        for machine in inventory.machines
        if has_example_address(inventory, machine)
    ]
    vip = str(inventory.settings.api.vip or "")
    # A test lab can use a documentation network for its machines and its virtual IP alike.
    in_real_network = not any(machine.address.startswith(_NETWORKS) for machine in inventory.machines)
    if vip.startswith(_NETWORKS) and in_real_network and not problems:
        raise errors.ConfigError(
            [f"{inventory.path}: api.vip: {vip} is an example address"],
            hint="set api.vip to an unused address in the subnet of the control-plane machines",
        )
    if problems:
        raise errors.ConfigError(
            problems, hint="put your machines' own names and addresses into the inventory"
        )


def has_example_address(inventory: model.Inventory, machine: model.Machine) -> bool:
    return inventory.settings.provider == "none" and machine.ssh_host.startswith(_NETWORKS)
