"""Decides what a restore keeps of the cluster's present data, and what that does to workloads."""

from collections.abc import Mapping
from typing import Final

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.lib.datastore_files import entries, keys
from kubeforge.backups import restored_objects
from kubeforge.backups.carry import controllers, datasets, pods, surroundings, volumes
from kubeforge.objects import restore_leftovers

_PREFIXES: Final = (
    *(datasets.PODS, datasets.NODES, datasets.NAMESPACES),
    *controllers.PREFIXES,
    *volumes.PREFIXES,
    *surroundings.PREFIXES,
)
_MAX_VALUE_BYTES: Final = 1_560_000
"""etcd rejects requests over 1.5 MiB, and would do so after the switch, with the API servers stopped."""
_MAX_CARRIED_BYTES: Final = 1_500_000


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """All `changes` to the backup's data. `obstacle` says why the running pods are unknown, if they are.

    `new_nodes` are those whose kubelets have to register again, or have to learn their Node's UID.
    """

    changes: Mapping[str, bytes | None]
    new_nodes: frozenset[str]
    warnings: tuple[str, ...] = ()
    effects: tuple[datasets.Effect, ...] = ()
    kept_pod_count: int = 0
    obstacle: str = ""


def read_nodes(live: entries.Entries, ciphers: keys.Keys) -> dict[str, Object]:
    """Return the Nodes in a datastore's file by name, or none if it is damaged."""
    dataset = datasets.Dataset(live, ciphers)
    try:
        dataset.load(lambda key: key.startswith(datasets.NODES))
        return {meta.name_of(node): node for node in dataset.objects.values()}
    except Exception:  # `decide` meets the same error, and reports it.
        return {}


def decide(
    saved: entries.Entries,
    adaptation: restored_objects.Adaptation,
    target: restored_objects.Cluster,
    live: entries.Entries | None,
) -> Plan:
    """Merge the adapted backup with the cluster's data, which is None if it is lost.

    A restore is the way out of a disaster, so an error only costs the running pods, as an `obstacle`.
    """
    unmerged = Plan(changes=adaptation.changes, new_nodes=target.nodes, warnings=adaptation.notes)
    if adaptation.foreign:
        return msgspec.structs.replace(unmerged, obstacle="the backup is another cluster's")
    try:
        return _merge(unmerged, saved, target, live)
    except Exception as error:
        obstacle = f"the present data cannot be merged ({type(error).__name__}: {error})"
        return msgspec.structs.replace(unmerged, obstacle=obstacle)


def _merge(
    unmerged: Plan, saved: entries.Entries, target: restored_objects.Cluster, live: entries.Entries | None
) -> Plan:
    merge = datasets.Merge(
        datasets.Dataset(saved, target.keys, unmerged.changes), datasets.Dataset(live or (), target.keys)
    )
    try:
        for dataset in (merge.saved, merge.live):
            dataset.load(lambda key: key.startswith(_PREFIXES), is_required=True)
    except datasets.Unreadable as error:
        return msgspec.structs.replace(unmerged, obstacle=f"the {error} in the datastore cannot be decrypted")
    new_nodes = frozenset(name for name in target.nodes if _is_new_node(merge, datasets.NODES + name))
    if not merge.live.below(datasets.NODES):
        return msgspec.structs.replace(
            unmerged, new_nodes=new_nodes, obstacle="the datastore is down or lost"
        )
    key = f"{datasets.NAMESPACES}kube-system"
    if len({meta.uid_of(dataset.objects.get(key, {})) for dataset in (merge.saved, merge.live)}) > 1:
        # What it lacks was lost, not deleted. A PVC must get its saved volume back, for example.
        return msgspec.structs.replace(unmerged, obstacle="the datastore has started empty since the backup")
    _omit_largest(merge)
    owners = controllers.Owners(merge)
    continuing = controllers.merge_controllers(merge, owners)
    running = pods.merge_pods(merge, owners, continuing, target.nodes)
    volumes.merge_volumes(merge, owners, running)
    surroundings.merge_nodes(merge, running)
    surroundings.merge_endpoints(merge)
    surroundings.merge_records(merge)
    surroundings.keep_dependencies(merge, running)
    examples, changes = merge.saved.examples | merge.live.examples, dict(unmerged.changes)
    for key, obj in merge.changes.items():
        example = examples[datasets.resource_of(key)]
        # Parts of it may be from an earlier release, so it is not marked as canonical.
        value = None if obj is None else target.encrypt(example, key, entries.encode(obj, b""))
        if len(value or b"") > _MAX_VALUE_BYTES:
            raise ValueError(f"{key} is too large")
        changes[key] = value
    return Plan(
        changes=changes,
        new_nodes=new_nodes,
        warnings=unmerged.warnings,
        effects=tuple(merge.effects),
        kept_pod_count=sum(
            not restore_leftovers.workload_of(pod) and not meta.is_deleting(pod) for pod in running
        ),
    )


def _omit_largest(merge: datasets.Merge) -> None:
    """Ignore the workloads' live objects that may not fit into etcd once they are merged."""
    for key, live in merge.live.below(datasets.PODS, *controllers.CONTROLLERS).items():
        if len(entries.encode(live, b"")) > _MAX_CARRIED_BYTES:
            del merge.live.objects[key]
            if key not in merge.saved.all_keys:
                merge.report("stops", f"{datasets.title(live)}: it is too large to be kept")


def _is_new_node(merge: datasets.Merge, key: str) -> bool:
    saved, live = merge.saved.objects.get(key), merge.live.objects.get(key)
    return saved is None or (live is not None and meta.uid_of(live) != meta.uid_of(saved))
