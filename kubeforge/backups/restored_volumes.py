"""Warns about restored PersistentVolumes whose data is on a node's disk, and so not in the backup."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

from control_plane.api import node_storage
from control_plane.api.meta import Object, name_of
from control_plane.lib.volume_copies import records

_NODE_KEYS = (node_storage.NODE_LABEL, "kubernetes.io/hostname", "metadata.name")
_MAX_NAMES_SHOWN = 10


def _pinned_nodes(volume: Object) -> tuple[str, ...]:
    """Return the nodes that a volume is tied to by name, or none if others can use it too."""
    required_affinity = ((volume.get("spec") or {}).get("nodeAffinity") or {}).get("required") or {}
    names: set[str] = set()
    for term in required_affinity.get("nodeSelectorTerms") or ():
        rules = (*(term.get("matchExpressions") or ()), *(term.get("matchFields") or ()))
        node_lists = [
            rule["values"] for rule in rules if rule["key"] in _NODE_KEYS and rule["operator"] == "In"
        ]
        if not node_lists:
            return ()
        names.update(*node_lists)
    return tuple(sorted(names))


def node_local_volume_warnings(
    volumes: Iterable[Object], nodes: Collection[str], *, foreign: bool, restores_copies: bool = False
) -> Iterator[str]:
    """Yield a warning for each node whose volumes are unusable. A `foreign` backup is another cluster's."""
    titles = defaultdict[tuple[str, ...], list[str]](list)
    for volume in volumes:
        if (owners := _pinned_nodes(volume)) and not (restores_copies and records.last_copy_of(volume)):
            claim = volume["spec"].get("claimRef")
            titles[owners].append(
                name_of(volume) + (f" (PVC {claim['namespace']}/{claim['name']})" if claim else "")
            )
    for owners, names in sorted(titles.items()):
        names_text = ", ".join(names[:_MAX_NAMES_SHOWN]) + (
            f" and {len(names) - _MAX_NAMES_SHOWN} more" if names[_MAX_NAMES_SHOWN:] else ""
        )
        node = " or ".join(owners)
        if not any(owner in nodes for owner in owners):
            yield (
                f"these local PersistentVolumes belong to {node}, which this cluster lacks, so their pods "
                f"stay Pending: {names_text}. Add a machine of that name with their data, or delete them and "
                "their PVCs"
            )
        elif foreign:
            yield (
                f"the backup does not contain the data of the local PersistentVolumes of {node}: "
                f"{names_text}. Unless the machine has kept its disk, copy the data there, or delete them "
                "and their PVCs"
            )
