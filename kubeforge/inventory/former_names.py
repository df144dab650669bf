"""Stops an inventory that now gives an installed cluster another name, and so would install a second one.

Up to 0.7, only the last `kubeforge` block counted, and a name such as `010` was read as a number.
"""

import contextlib
from collections.abc import Iterator

import yaml

from control_plane.api import yaml_merges
from kubeforge import errors
from kubeforge.inventory import members, model
from kubeforge.state import local as states


def problems(inventory: model.Inventory, last_block_name: str | None) -> Iterator[str]:
    """Yield the errors. `last_block_name` is the name without merging, if there are several blocks."""
    name = inventory.settings.name
    if last_block_name not in (None, name) and _is_installed(inventory, str(last_block_name)):
        yield (
            f"the merged kubeforge blocks name the cluster {name}, but it was installed as {last_block_name} "
            f"when only the last block counted; to keep that cluster, write `name: {last_block_name}` here. "
            f"If you mean another cluster, also write `name: {name}` in the last block"
        )
    with contextlib.suppress(yaml.YAMLError, ValueError):
        number = yaml_merges.safe_load(name) if name[:1].isdigit() else None
        if (
            isinstance(number, int)
            and _is_installed(inventory, str(number))
            and not _is_installed(inventory, name)
        ):
            yield (
                f"the cluster was installed as {number}, because {name} was read as a number; "
                f"to keep that cluster, write `name: {number}`"
            )


def _is_installed(inventory: model.Inventory, name: str) -> bool:
    """Return whether a cluster of this name exists, unless it clearly has other machines."""
    try:
        recorded = members.read(states.ClusterState.for_inventory(inventory.path, name))
    except errors.StateError:
        return True
    if inventory.settings.provider != "none":
        return bool(recorded)
    addresses = {machine.address for machine in inventory.machines}
    return any(member.address in addresses for member in recorded.values())
