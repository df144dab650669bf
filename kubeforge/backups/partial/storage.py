"""Decides where each PVC's data comes from, and on which nodes the copies are restored. No I/O."""

import datetime
from collections.abc import Collection, Mapping, Sequence
from typing import Literal

import msgspec

from control_plane.api import meta, quantity
from control_plane.api.meta import Object
from control_plane.lib.volume_copies import records
from kubeforge import errors
from kubeforge.backups.partial import adapting, model, references
from kubeforge.volumes import copies, listing, planning, rebinding
from kubeforge.volumes.observation import Observed


class Source(msgspec.Struct, frozen=True):
    """A new PVC gets a `copy`, or its old `pv`, or else is empty. `text` explains the last two.

    It is `lost` if the PVC had data that nobody has chosen to do without.
    """

    how: Literal["copy", "pv", "empty", "lost"]
    text: str = ""
    copy: records.Copy | None = None
    pv: Object | None = None
    alternatives: tuple[str, ...] = ()


def find_copy(
    pvc: Object, saved: model.Saved, request: model.Request, catalog: copies.Catalog
) -> Source | None:
    """Choose the newest copy, or the one nearest in time to a backup that the administrator has chosen.

    Raises: errors.KubeforgeError.
    """
    old = saved.pv_of(pvc)
    candidates = [
        copy
        for copy in catalog.of(pvc["spec"].get("volumeName") or "")
        if (model.is_bound(old, pvc) if old else str(copy.claim) == str(meta.key_of(pvc)))
    ]
    if not candidates and rebinding.has_other_volumes_data(pvc):  # It was restored, and not copied since.
        candidates = catalog.named(str(meta.key_of(pvc)))
    accepts_live = meta.annotations_of(pvc).get(records.MODE) == "live"
    copy = newest = copies.choose(catalog, candidates, request.at, accepts_live=accepts_live)
    if request.file and not request.at and (time := saved.time):
        nearest_last = sorted(candidates, key=lambda each: -abs(each.time - time))
        copy = copies.choose(catalog, nearest_last, "", accepts_live=accepts_live)
    if not (copy and newest):
        return None
    later = newest.time + datetime.timedelta(seconds=1)
    offer = f"the copy of {listing.format_time(newest.time)}; to use it, add --at {later:%Y-%m-%dT%H:%M:%S%z}"
    return Source("copy", copy=copy, alternatives=(offer,) * (newest != copy))


def choose(
    pvc: Object,
    saved: model.Saved,
    request: model.Request,
    live: model.Live,
    catalog: copies.Catalog,
    observed: Observed | None,
) -> Source:
    """Decide for a PVC that has to be created. A retained volume has newer data than any copy.

    Raises: errors.KubeforgeError.
    """
    name, old = pvc["spec"].get("volumeName") or "", saved.pv_of(pvc)
    if not name or (old and not model.is_bound(old, pvc)):
        return Source("empty", "it had no volume yet")
    copy, present = find_copy(pvc, saved, request, catalog), live.pvs.get(name)
    if present and not request.is_renamed and _is_free(present, pvc):
        node = records.node_of(present)
        if not (copy and (request.at or (observed and not observed.has_files(node, name)))):
            return Source("pv", f"its retained PV {name}, with the data that it has now", pv=present)
    if copy:
        return copy
    if old and not records.node_of(old):
        if request.is_renamed or saved.is_foreign:
            return Source("lost", f"its PV {name} has no copies, and the original may still use its storage")
        is_used = any(_storage(pv) == _storage(old) for pv in live.pvs.values())
        if _is_retained(old) and not present and not is_used:
            return Source("pv", f"its recreated PV {name}, whose storage was retained", pv=old)
        return Source("lost", f"its PV {name} has no copies, and was deleted or has another PVC")
    if records.policy_of(pvc).mode == "off":
        return Source("empty", "it has opted out of backups")
    when = f" from before {request.at}" if request.at else ""
    return Source("lost", f"backup.target has no copy of it{when}" if observed else "backup.volumes is off")


def _is_retained(pv: Object) -> bool:
    return bool(pv["spec"].get("persistentVolumeReclaimPolicy") == "Retain")


def _is_free(pv: Object, pvc: Object) -> bool:
    holder = pv["spec"].get("claimRef") or pvc["metadata"]
    is_own = (holder.get("namespace"), holder.get("name")) == tuple(meta.key_of(pvc))
    return is_own and _is_retained(pv) and not meta.is_deleting(pv)


def _storage(pv: Object) -> object:
    csi = pv["spec"].get("csi")
    return (csi["driver"], csi["volumeHandle"]) if csi else meta.name_of(pv)


def prepare(pvc: Object, source: Source) -> None:
    """Make a new PVC wait for its data, so that no driver provisions an empty volume for it."""
    if source.pv:
        pvc["spec"]["volumeName"] = meta.name_of(source.pv)
    elif copy := source.copy:
        pvc["spec"]["dataSourceRef"] = rebinding.new_pvc(copy.claim, copy)["spec"]["dataSourceRef"]
        pvc["spec"].setdefault("storageClassName", copy.claim.storage_class)
        pvc["spec"].pop("selector", None)
        requests = pvc["spec"]["resources"]["requests"]
        requests["storage"] = max(requests["storage"], copy.claim.size, key=quantity.value)


def place(
    new: Sequence[tuple[Object, Source]],
    replaced: Mapping[str, Source],
    saved: model.Saved,
    target: str,
    observed: Observed,
    *,
    allows_data_loss: bool,
) -> planning.Selection:
    """Plan the transfers into `new` PVCs, and into the present volumes that are `replaced`.

    The backup's pods stand in for those that will be created, so that each finds its volumes on one node.

    Raises: errors.KubeforgeError.
    """
    items, pvcs = dict[str, planning.Item](), dict(observed.pvcs)
    for pvc, source in new:
        assert source.copy is not None
        claim = meta.with_metadata(
            pvc, uid=meta.new_uid(), annotations={"pv.kubernetes.io/bind-completed": "yes"}
        )
        item = planning.Item.restoring(
            rebinding.new_pv(claim, "Delete"), source.copy, "", source.alternatives
        )
        items[meta.name_of(pvc)] = item
        pvcs[str(meta.key_of(pvc))] = claim | {"spec": claim["spec"] | {"volumeName": item.volume}}
    pods = [
        _stand_in(obj, target)
        for key, obj in saved.objects.items()
        if model.kind_of(key) == model.POD and items.keys() & references.claims(obj)
        if not meta.is_deleting(obj) and (obj.get("status") or {}).get("phase") not in ("Succeeded", "Failed")
    ]
    assumed = msgspec.structs.replace(
        observed,
        pvcs=pvcs,
        pvs=observed.pvs | {item.volume: item.pv for item in items.values()},
        pods=[*observed.pods, *pods],
        namespaces={target: {"kubernetes.io/metadata.name": target}} | observed.namespaces,
    )
    placement = planning.Placement(assumed)
    in_place = {
        volume: planning.Item.restoring(observed.pvs[volume], source.copy, "", source.alternatives)
        for volume, source in replaced.items()
        if source.copy
    }
    result = planning.plan_restores(observed, in_place, placement, allows_data_loss=allows_data_loss)
    for group in _groups(items, pods):
        members = [items[name] for name in sorted(group)]
        users = [pod for pod in pods if group.intersection(references.claims(pod))]
        try:
            node = placement.choose(members, users, "")
        except errors.ConfigError:  # The data is worth having, even if its pods have to wait for a node.
            node = placement.choose(members, [], "")
        result.transfers.extend(planning.Transfer(items=(item,), source="", target=node) for item in members)
    return result


def _stand_in(stored: Object, namespace: str) -> Object:
    pod = adapting.clean(stored)
    uid = meta.new_uid()
    pod["metadata"] |= {"namespace": namespace, "uid": uid, "name": f"restored-{uid}"}
    pod["spec"]["volumes"] = [item for item in pod["spec"]["volumes"] if "persistentVolumeClaim" in item]
    return pod | {"status": {"phase": "Pending"}}


def _groups(claims: Collection[str], pods: Sequence[Object]) -> list[set[str]]:
    groups = [{name} for name in sorted(claims)]
    for pod in pods:
        used = set(references.claims(pod))
        joined = set[str]().union(*(group for group in groups if group & used))
        groups = [*(group for group in groups if not group & used), joined]
    return groups
