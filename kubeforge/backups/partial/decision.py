"""Decides what a restore creates, replaces and leaves out, and in which order. No I/O."""

from collections.abc import Collection, Mapping
from typing import Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge import helm_records
from kubeforge.addons import object_order
from kubeforge.addons.objects import Key
from kubeforge.backups.partial import adapting, helm, model, omissions, references, storage
from kubeforge.volumes import copies, rebinding
from kubeforge.volumes.observation import Observed

_STARTS_PODS = (
    "Pod",
    "ReplicaSet",
    "ReplicationController",
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "CronJob",
)
_LAST = ("HorizontalPodAutoscaler", "ResourceQuota")
"""A new quota rejects everything until its usage is computed, and may have been lowered below the usage."""
_NEVER_REPLACED = (model.POD, model.JOB, model.PVC)
_ESSENTIAL = (model.CRD, model.STORAGE_CLASS)


class Write(msgspec.Struct, frozen=True, kw_only=True):
    """An object to write, from the `stored` one. An interrupted run has created one that is to `finish`.

    `fields` are those in which a replaced object differs. A PVC is bound to `pv`.
    """

    key: Key
    action: Literal["create", "finish", "replace"]
    body: Object
    stored: Object
    fields: tuple[str, ...] = ()
    pv: Object | None = None

    @property
    def is_early(self) -> bool:
        """Whether it comes before the volumes' data, because neither it nor an operator starts a pod."""
        return not model.is_custom(self.key) and self.key.kind not in (*_STARTS_PODS, *_LAST)


class Decision(msgspec.Struct, kw_only=True):
    """`writes` are in their order. `kept` objects differ in some fields, and stay as they are.

    By the name of a PVC, `sources` has the data of the new ones, and `overwritten` that of present ones.
    `missing` cluster-wide objects are not restored, and `problems` prevent the restore.
    """

    writes: list[Write] = []
    unchanged: list[Key] = []
    kept: dict[Key, tuple[str, ...]] = {}
    omitted: dict[Key, str] = {}
    sources: dict[str, storage.Source] = {}
    overwritten: dict[str, storage.Source] = {}
    missing: list[Key] = []
    problems: list[str] = []
    warnings: list[str] = []


class Volumes(msgspec.Struct, frozen=True):
    """The copies, and the nodes' disks. Both are empty if volume backups are off."""

    catalog: copies.Catalog = msgspec.field(default_factory=lambda: copies.Catalog([]))
    observed: Observed | None = None


def decide(
    saved: model.Saved,
    request: model.Request,
    live: model.Live,
    volumes: Volumes,
    created: Collection[Key] = (),
    filled: Collection[str] = (),
) -> Decision:
    """An interrupted run has `created` some objects, and has `filled` some present PVCs.

    Raises: errors.KubeforgeError.
    """
    result, existing = Decision(), live.objects.keys() - created
    reasons = omissions.find(saved, request, existing)
    namespaced = {kind for kind, resource in model.BUILTIN.items() if resource.namespaced}
    namespaced |= set(map(model.kind_of, filter(model.is_custom, saved.objects)))
    if meta.is_deleting(live.namespace or {}):
        result.problems.append(
            f"the namespace {request.target} is still being deleted; wait until it is gone"
        )
        return result
    for key in omissions.select(saved, request, existing):
        if key in reasons:
            result.omitted[key] = reasons[key]
            continue
        stored, present = saved.objects[key], live.objects.get(key)
        body = adapting.clean(stored)
        if request.is_renamed:
            adapting.rename(body, request.namespace, request.target)
        try:
            helm.adapt(body, request, namespaced)
        except helm_records.Malformed as error:
            result.omitted[key] = str(error)
            continue
        write = Write(key=key, action="finish" if present else "create", body=body, stored=stored)
        if present and meta.is_deleting(present):
            result.problems.append(f"{key} is still being deleted; wait until it is gone")
        elif model.kind_of(key) == model.PVC:
            _decide_claim(
                result,
                write,
                saved,
                request,
                live,
                volumes,
                is_created=key in created,
                is_filled=key.name in filled,
            )
        elif not present or (key in created and not _has_other_data(body, present)):
            result.writes.append(write)
        elif not (fields := tuple(adapting.differences(body, present))):
            result.unchanged.append(key)
        elif request.keeps_existing or model.kind_of(key) in _NEVER_REPLACED:
            result.kept[key] = fields
        else:
            result.writes.append(msgspec.structs.replace(write, action="replace", fields=fields))
    _decide_cluster_objects(result, saved, request, live, created)
    _warn_about_owners(result, live)
    depths = _depths(saved.objects)
    result.writes.sort(key=lambda write: _position(write, depths.get(write.key, 0)))
    return result


def _has_other_data(body: Object, present: Object) -> bool:
    """Return whether somebody else has created a Secret or a ConfigMap since a restore was interrupted."""
    return any(field.startswith("data.") for field in adapting.differences(body, present))


def _decide_claim(
    result: Decision,
    write: Write,
    saved: model.Saved,
    request: model.Request,
    live: model.Live,
    volumes: Volumes,
    *,
    is_created: bool,
    is_filled: bool,
) -> None:
    key, present = write.key, live.objects.get(write.key)
    volume = present["spec"].get("volumeName") if present else None
    if not present or rebinding.awaits_restore(present):
        source = storage.choose(write.stored, saved, request, live, volumes.catalog, volumes.observed)
        if present and not source.copy:
            result.problems.append(f"{key} waits for a copy, but would not get one; delete it first")
        storage.prepare(write.body, source)
        result.sources[key.name] = source
        result.writes.append(msgspec.structs.replace(write, pv=source.pv))
        return
    copy = storage.find_copy(write.stored, saved, request, volumes.catalog)
    has_old_volume = bool(volume) and volume == write.stored["spec"].get("volumeName")
    # After an interruption, a StatefulSet may have created an empty PVC of that name.
    if is_created and (has_old_volume or not copy or rebinding.has_other_volumes_data(present)):
        source = storage.choose(write.stored, saved, request, live, volumes.catalog, volumes.observed)
        result.writes.append(msgspec.structs.replace(write, pv=source.pv if has_old_volume else None))
    elif is_filled:
        result.unchanged.append(key)
    elif request.keeps_existing or not copy:
        result.kept[key] = ("its data",)
    elif (
        volumes.observed
        and volume in volumes.observed.local_volumes()
        and model.is_bound(volumes.observed.pvs[volume], present)
    ):
        result.overwritten[key.name] = copy
    else:
        result.problems.append(f"{key} exists without a local volume for its copy; delete it first")


def needed_cluster_objects(saved: model.Saved, keys: Collection[Key], request: model.Request) -> set[Key]:
    """Return the cluster-wide objects that some objects need, apart from their PVs."""
    kinds = set(map(model.kind_of, keys))
    needed = {other for key in keys for other in references.cluster_objects(saved.objects[key])}
    for key, obj in saved.shared.items():
        if model.kind_of(key) == model.CRD:
            needed |= {key} if (obj["spec"]["group"], obj["spec"]["names"]["kind"]) in kinds else set()
        elif not request.is_renamed and references.service_accounts(obj, request.namespace).intersection(
            keys
        ):
            needed |= {key, *references.cluster_objects(obj)}
    return needed


def _decide_cluster_objects(
    result: Decision, saved: model.Saved, request: model.Request, live: model.Live, created: Collection[Key]
) -> None:
    keys, served = [write.key for write in result.writes], set[model.Kind]()
    for key in sorted(needed_cluster_objects(saved, keys, request)):
        stored = saved.shared.get(key)
        if stored and model.kind_of(key) == model.CRD and key not in live.objects:
            served.add((stored["spec"]["group"], stored["spec"]["names"]["kind"]))
        if key in live.objects and key not in created:
            continue
        if stored and request.cluster_objects:
            action: Literal["create", "finish"] = "finish" if key in live.objects else "create"
            body = adapting.clean(stored)
            if model.kind_of(key) == references.CLUSTER_ROLE_BINDING:
                # The others may have lost their permissions on purpose, or belong to another cluster.
                body["subjects"] = [
                    it for it in body["subjects"] if references.is_account_of(it, request.namespace)
                ]
            result.writes.append(Write(key=key, action=action, body=body, stored=stored))
        elif stored and key not in live.objects:
            result.missing.append(key)
        elif not stored:
            result.warnings.append(f"{key} is used, but neither the cluster nor the backup has it")
    result.problems += (
        f"the API does not serve {kind}.{group}; install its CRD, or add --exclude {kind.lower()}"
        for group, kind in sorted(live.unserved.intersection(map(model.kind_of, keys)) - served)
    )
    if request.is_renamed:
        result.warnings += (
            f"{key} gives permissions only to the original's ServiceAccounts"
            for key, obj in saved.shared.items()
            if references.service_accounts(obj, request.namespace).intersection(keys)
        )


def is_essential(key: Key) -> bool:
    """Return whether objects cannot be restored without this cluster-wide one."""
    return model.kind_of(key) in _ESSENTIAL


def _warn_about_owners(result: Decision, live: model.Live) -> None:
    present = live.objects.keys() | {write.key for write in result.writes}
    result.warnings += (
        f"{write.key} is restored without its owner {owner}, which does not exist"
        for write in result.writes
        for owner in model.owners_of(write.stored)
        if write.action == "create" and owner not in present
    )


def _depths(objects: Mapping[Key, Object]) -> dict[Key, int]:
    """Return the length of each object's longest chain of owners. References may form a cycle."""
    owners = {key: model.owners_of(obj) for key, obj in objects.items()}
    depths = dict.fromkeys(objects, 0)
    for _ in range(10):
        depths = {key: max((depths.get(it, -1) + 1 for it in owners[key]), default=0) for key in objects}
    return depths


def _position(write: Write, depth: int) -> tuple[bool, bool, bool, int, int, Key]:
    """Dependents come before their owners, or an operator would create new ones, such as another password."""
    is_namespaced, rank = bool(meta.namespace_of(write.body)), object_order.apply_order_rank(write.key.kind)
    height = 0 if write.is_early else -depth
    return not write.is_early, is_namespaced, write.key.kind in _LAST, height, rank, write.key
