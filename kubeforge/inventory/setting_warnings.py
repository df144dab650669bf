"""Collects the warnings about a valid inventory, for the commands that plan or apply it."""

from collections.abc import Iterator

from kubeforge.config import network_plugins
from kubeforge.inventory import harmful_flags, model


def inventory_warnings(inventory: model.Inventory) -> Iterator[str]:
    """Yield a warning for each risky setting, and one for the variables that KubeForge does not read."""
    yield from inventory.tolerated_values
    yield from harmful_flags.flag_warnings(inventory)
    yield from network_plugins.plugin_warnings(
        inventory.settings, prefers_dns_pods=inventory.prefers_dns_pods
    )
    lines = [f"{name}: {advice}" for name, advice in inventory.unread.items() if advice]
    if unknown_variables := sorted(name for name, advice in inventory.unread.items() if not advice):
        lines.append(", ".join(unknown_variables))
    if lines:
        yield "\n  ".join(["the inventory sets variables that KubeForge does not read:", *lines])
