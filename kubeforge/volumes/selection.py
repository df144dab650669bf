"""Turns what the administrator has named into transfers, and finds the data that no volume uses."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from control_plane.api import meta, resources
from control_plane.client import rest
from control_plane.lib.volume_copies import messages, records
from kubeforge import api_session, errors
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import copies, listing, observation, planning, rebinding
from kubeforge.volumes.planning import Selection
from kubeforge.workloads import controllers

_PVC_NAME = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?/[a-z0-9]([-a-z0-9.]*[a-z0-9])?")


def moves(
    agents: agent_calls.Agents,
    observed: observation.Observed,
    names: Sequence[str],
    nodes: Collection[str],
    to: str = "",
) -> Selection:
    """Move the named volumes, and all of `nodes`. Named ones whose files only `to` has get those.

    Raises: errors.KubeforgeError.
    """
    named, placement = [*map(observed.find, names)], planning.Placement(observed, to, nodes)
    volumes = [*named, *(volume for node in nodes for volume in observed.local_volumes(node))]
    groups, switches = list[list[str]](), list[planning.Transfer]()
    for group in observed.groups(volume for volume in volumes if records.node_of(observed.pvs[volume]) != to):
        if named and all(to in observed.other_holders(volume) for volume in group):
            switches.append(planning.plan_switch(observed, group, placement))
        else:
            groups.append(group)
    return Selection(switches) + _measured_moves(agents, observed, groups, placement)


def _measured_moves(
    agents: agent_calls.Agents,
    observed: observation.Observed,
    groups: Sequence[Sequence[str]],
    placement: planning.Placement,
) -> Selection:
    observed = observation.measure(agents, observed, [volume for group in groups for volume in group])
    return planning.plan_moves(observed, groups, placement)


def evacuation(
    agents: agent_calls.Agents,
    observed: observation.Observed,
    nodes: Collection[str],
    *,
    imports_keys: bool = False,
) -> Selection:
    """Move all volumes off `nodes`, and restore those of the lost ones.

    Raises: errors.KubeforgeError.
    """
    placement, present, lost = planning.Placement(observed, excluded=nodes), list[str](), list[str]()
    for node in nodes:
        for volume in observed.local_volumes(node):
            (lost if observed.is_lost(node) else present).append(volume)
    result = _measured_moves(agents, observed, observed.groups(present), placement)
    if lost:
        catalog = copies.read_catalog(agents, imports_keys=imports_keys)
        result += restores(observed, catalog, lost, placement=placement)
    return result


def restores(
    observed: observation.Observed,
    catalog: copies.Catalog,
    volumes: Sequence[str],
    at: str = "",
    to: str = "",
    placement: planning.Placement | None = None,
    *,
    allows_data_loss: bool = False,
) -> Selection:
    """Restore existing volumes, and those of a lost node that share a pod with them.

    If it `allows_data_loss`, present files whose size was measured may be deleted to make room.

    Raises: errors.KubeforgeError.
    """
    chosen, problems = dict[str, planning.Item](), list[str]()
    lost = [volume for volume in volumes if observed.is_lost(records.node_of(observed.pvs[volume]))]
    for volume in dict.fromkeys([*volumes, *(volume for group in observed.groups(lost) for volume in group)]):
        claim, own = records.claim_of(observed.pvs[volume]), catalog.of(volume)
        earlier = [copy for copy in catalog.named(str(claim)) if copy.volume != volume]
        # Only on request does a PVC get the data of an earlier one that had its name.
        candidates = sorted([*own, *(earlier if at else ())], key=lambda copy: copy.time)
        offers = [offer_earlier_copy(earlier)] if earlier and not at else []
        if copy := copies.choose(catalog, candidates, at, accepts_live=observed.accepts_live_copies(volume)):
            alternatives = [*_newer_copy(copy, candidates, at), *offers]
            chosen[volume] = planning.Item.restoring(observed.pvs[volume], copy, at, alternatives)
        elif offers:
            problems.append(f"PVC {claim} was recreated, and has only {offers[0]}")
        else:
            problems.append(f"PVC {claim} has no copy{f' from before {at}' if at else ''}")
    placement = placement or planning.Placement(observed, to)
    planned = planning.plan_restores(observed, chosen, placement, allows_data_loss=allows_data_loss)
    return Selection([], problems) + planned


def offer_earlier_copy(earlier: Sequence[records.Copy]) -> str:
    """Describe the copies of the PVCs that had one name before, and how to restore the best of them."""
    copy = copies.choose(copies.Catalog([]), earlier, "")
    assert copy is not None
    count = "1 copy" if len(earlier) == 1 else f"{len(earlier)} copies"
    return (
        f"{count} of an earlier PVC of this name; for that of {listing.summarize(copy)}, run: "
        f"kubeforge volumes restore {copy.claim} --at {copy.id[:8]}"
    )


def _newer_copy(chosen: records.Copy, candidates: Sequence[records.Copy], at: str) -> Iterator[str]:
    if (newest := copies.choose(copies.Catalog([]), candidates, at, accepts_live=True)) and newest != chosen:
        yield (
            f"the newer copy of {listing.format_time(newest.time)}, whose files were changing; to use it, "
            f"add --at {newest.id[:8]}"
        )


def is_restored_by(finished: planning.Transfer, name: str, into: str, at: str, to: str) -> bool:
    """Return whether a transfer has done exactly what a restore with these options asks for."""
    for item in finished.items:
        if item.copy is None or item.at != at or to not in ("", finished.target):
            continue
        claim, origin = records.claim_of(item.pv), (item.copy.volume, str(item.copy.claim))
        if finished.source:
            is_same = not into and name in (item.volume, str(claim))
        else:
            is_same = name in origin and _new_pvc_key(item.copy, into) == str(claim)
        if is_same:
            return True
    return False


def _new_pvc_key(copy: records.Copy, into: str) -> str:
    return into if "/" in into else f"{copy.claim.namespace}/{into or copy.claim.name}"


def missing_volumes(observed: observation.Observed, node: str) -> list[str]:
    """Return the volumes whose directory a node is not known to have."""
    return [volume for volume in observed.local_volumes(node) if not observed.has_files(node, volume)]


def stranded_volumes(observed: observation.Observed, node: str) -> list[str]:
    """Return the problem of a node that is not ready, but still has the files of volumes."""
    volumes = [volume for volume in observed.local_volumes(node) if observed.has_files(node, volume)]
    if not volumes or observed.is_ready(node):
        return []
    names = controllers.list_names(records.claim_of(observed.pvs[volume]) for volume in volumes)
    return [
        f"{node} is not ready, but it can be reached, and still has the files of {names}, which may be "
        f"newer than their copies. Repair it, or move them with: kubeforge volumes move --node {node}. To "
        "use the copies instead, power it off, and run this command again"
    ]


def new_volume(
    observed: observation.Observed, catalog: copies.Catalog, name: str, into: str, at: str = "", to: str = ""
) -> Selection:
    """Restore a copy of `name` into a PVC that does not exist. `create_pvc` completes the transfer.

    Raises: errors.KubeforgeError.
    """
    bound = (observed.pvcs.get(name) or {"spec": {}})["spec"].get("volumeName")
    candidates = [copy for copy in catalog.copies if copy.volume in (bound, name) or str(copy.claim) == name]
    accepts_live = bound in observed.pvs and observed.accepts_live_copies(bound)
    if (copy := copies.choose(catalog, candidates, at, accepts_live=accepts_live)) is None:
        return Selection([], [f"{name} has no copy{f' from before {at}' if at else ''}"])
    key = _new_pvc_key(copy, into)
    namespace, _, pvc_name = key.partition("/")
    if not _PVC_NAME.fullmatch(key):
        raise errors.UsageError(f"--into: {into} is not the name of a PVC")
    if namespace not in observed.namespaces:
        raise errors.ConfigError([f"the namespace {namespace} does not exist"], hint="create it first")
    if key in observed.pvcs and not rebinding.awaits_restore(observed.pvcs[key]):
        raise errors.ConfigError([f"PVC {key} already exists"], hint="name a new PVC with --into")
    pvc = rebinding.new_pvc(msgspec.structs.replace(copy.claim, namespace=namespace, name=pvc_name), copy)
    item = planning.Item.restoring(
        rebinding.new_pv(pvc, "Delete"), copy, at, _newer_copy(copy, candidates, at)
    )
    # Pods that already wait for the PVC decide where it may be, as if it were bound.
    pvc["spec"]["volumeName"] = item.volume
    pvc["metadata"]["annotations"] = {"pv.kubernetes.io/bind-completed": "yes"}
    assumed = msgspec.structs.replace(
        observed, pvcs=observed.pvcs | {key: pvc}, pvs=observed.pvs | {item.volume: item.pv}
    )
    target = planning.Placement(assumed, to).choose([item], assumed.users([item.volume]), "")
    return Selection([planning.Transfer(items=(item,), source="", target=target)])


def create_pvc(agents: agent_calls.Agents, transfer: planning.Transfer) -> planning.Transfer:
    """Create the PVC of `new_volume`, after which its volume is named.

    Raises: errors.KubeforgeError.
    """
    (item,) = transfer.items
    claim, copy = records.claim_of(item.pv), item.copy
    assert copy is not None

    async def create(api: rest.Client) -> meta.Object:
        pvcs = resources.PERSISTENT_VOLUME_CLAIMS
        pvc = await rebinding.get_or_none(api, pvcs, claim.name, claim.namespace)
        pvc = pvc or await api.create(pvcs, rebinding.new_pvc(claim, copy), claim.namespace)
        if not rebinding.awaits_restore(pvc):
            raise errors.ConfigError([f"PVC {claim} already exists"], hint="name a new PVC with --into")
        storage_class = await rebinding.get_or_none(
            api, resources.STORAGE_CLASSES, claim.storage_class or "-"
        )
        return rebinding.new_pv(pvc, (storage_class or {}).get("reclaimPolicy") or "Retain")

    pv = api_session.run(agents.state, create, doing=f"creating PVC {claim}", repeatable=True)
    return msgspec.structs.replace(transfer, items=(msgspec.structs.replace(item, pv=pv),))


def after_cluster_restore(
    observed: observation.Observed, catalog: copies.Catalog, members: Collection[str]
) -> tuple[Selection, list[str]]:
    """Restore what a restored cluster lacks. Nothing is replaced, and no machine is taken for lost.

    Also return advice on the volumes that may have newer files, which only the administrator can choose.

    Raises: errors.KubeforgeError.
    """
    volumes, advice, unknown = list[str](), list[str](), set[str]()
    for volume in observed.local_volumes():
        node, own = records.node_of(observed.pvs[volume]), catalog.of(volume)
        if holders := [name for name in observed.other_holders(volume) if catalog.may_be_on(volume, name)]:
            pv = observed.pvs[volume]
            advice += (
                f"PVC {records.claim_of(pv)} is on {node} in the backup, but {holder} has files of it. "
                f"If it was moved there since, run: {planning.switch_command(pv, holder)}"
                for holder in holders
            )
        elif own and own[-1].node != node and observed.has_files(own[-1].node, volume):
            advice.append(
                f"PVC {own[-1].claim} is on {node} in the backup, but {own[-1].node} has made its last copy "
                f"and may have newer files. To use that copy, run: kubeforge volumes restore {own[-1].claim}"
            )
        elif own and node in members and node not in observed.disks:
            unknown.add(node)
        elif own and not observed.has_files(node, volume):
            volumes.append(volume)
    problems = [
        f"{node} may lack volumes, but {observed.failures.get(node, 'it cannot be reached')}"
        for node in sorted(unknown)
    ]
    return Selection([], problems) + restores(observed, catalog, volumes), advice


def to_forget(catalog: copies.Catalog, name: str, existing: Mapping[str, str]) -> set[str]:
    """Return the volumes whose copies `name` stands for. `existing` has the PVC of each present volume.

    Raises: errors.ConfigError if it could also mean a deleted PVC, whose name or volume is in use again.
    """
    if records.is_volume_name(name):
        return {name}  # An interrupted run leaves files without a record, which only this name finds.
    last_copies = {copy.volume: copy for copy in catalog.named(name)}
    if any(
        volume in existing and (existing[volume] != name or len(last_copies) > 1) for volume in last_copies
    ):
        lines = [
            f"  {volume} "
            + (f"still exists, as PVC {existing[volume]}" if volume in existing else "was deleted")
            for volume in last_copies
        ]
        raise errors.ConfigError(
            [f"{name} is ambiguous, because PVCs of that name have had these volumes:", *lines],
            hint="name the PersistentVolume instead",
        )
    return set(last_copies)


def unused_directories(
    disks: Mapping[str, messages.Reply], node_by_volume: Mapping[str, str], path: str
) -> Iterator[tuple[str, str]]:
    """Yield the node and the path of replaced files, and of volumes that the cluster does not have there."""
    for node, disk in disks.items():
        stale = [volume for volume in disk.volumes if node_by_volume.get(volume) != node]
        yield from ((node, f"{path}/{name}") for name in (*stale, *disk.kept))
