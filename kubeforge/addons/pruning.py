"""Deletes the objects that an add-on no longer has, in reverse apply order.

Only objects that KubeForge applied and still owns are pruned. Volumes and snapshots are kept, and so are
namespaces and CRDs while they hold other objects.
"""

from collections.abc import Callable, Iterable

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, annotations_of, is_deleting, labels_of, name_of, namespace_of
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, GroupVersionResource
from control_plane.client import rest
from kubeforge import waiting
from kubeforge.addons import kinds, object_order, objects, server_side_apply

_DELETION_TIMEOUT_SECONDS = 60.0
"""How long to wait for finalizers. Deletion then continues in the background."""
_POLL_SECONDS = 0.25
_AUTO_CREATED_OBJECTS = {
    ("ServiceAccount", "default"),
    ("ConfigMap", "kube-root-ca.crt"),
}
_TRANSIENT_KINDS = ("Event", "Lease", "Endpoints", "EndpointSlice", "PodMetrics")
"""Kinds that controllers derive from other objects."""
_DATA_KINDS = {
    ("", "PersistentVolume"),
    ("", "PersistentVolumeClaim"),
    ("snapshot.storage.k8s.io", "VolumeSnapshot"),
    ("snapshot.storage.k8s.io", "VolumeSnapshotContent"),
    ("groupsnapshot.storage.k8s.io", "VolumeGroupSnapshot"),
    ("groupsnapshot.storage.k8s.io", "VolumeGroupSnapshotContent"),
}
_MAX_NAMES_SHOWN = 3


class Removal(msgspec.Struct, frozen=True):
    """An object to prune. If `why` is set, it is kept for that reason."""

    key: objects.Key
    resource: GroupVersionResource
    why: str = ""


async def plan_removals(
    api: rest.Client,
    served_kinds: kinds.DiscoveryCache,
    keys: Iterable[objects.Key],
    also_deleted: Iterable[objects.Key] = (),
    *,
    are_labeled: bool = True,
) -> list[Removal]:
    """Decide which recorded objects can be pruned. `also_deleted` lists others that are deleted with them.

    A chart's objects are not labeled with their add-on.
    """
    sorted_keys = sorted(keys, key=lambda key: -object_order.apply_order_rank(key.kind))
    deleted_keys = {*sorted_keys, *also_deleted}
    removals = []
    claims_by_namespace: dict[str, dict[objects.Key, Object]] = {}
    for key in sorted_keys:
        resource = await served_kinds.resource_for_group_kind(key.group, key.kind)
        obj = await server_side_apply.get_live_object(api, resource, key) if resource else None
        if resource is None or obj is None or is_deleting(obj):
            continue
        if object_order.is_custom_kind(key.kind) and key.namespace not in {"", *claims_by_namespace}:
            claims_by_namespace[key.namespace] = await _list_keys(
                api, PERSISTENT_VOLUME_CLAIMS, key.namespace
            )
        why = _data_in(key, obj, claims_by_namespace.get(key.namespace, {}))
        if are_labeled and objects.LABEL not in labels_of(obj):
            why = "somebody else recreated it"
        if why:
            deleted_keys.discard(key)
            removals.append(Removal(key, resource, why))
            continue
        contents: dict[objects.Key, Object] = {}
        if (key.group, key.kind) == objects.NAMESPACE:
            contents = await _list_namespace_objects(api, served_kinds, key.name)
        elif (key.group, key.kind) == objects.CRD:
            contents = await _list_custom_resources(api, served_kinds, obj)
        # An owner among the contents is judged itself.
        settled_keys = deleted_keys | contents.keys()
        foreign_keys = [
            child_key
            for child_key, child in contents.items()
            if child_key not in deleted_keys
            and not _is_disposable(child_key, child)
            and not await _follows_its_owners(api, served_kinds, child, settled_keys)
        ]
        removals.append(Removal(key, resource, _reason_to_keep(foreign_keys)))
    return removals


def may_be_kept(key: objects.Key) -> bool:
    """Return whether `plan_removals` can keep an object of this kind for what it holds or owns."""
    holders = (objects.NAMESPACE, objects.CRD, *_DATA_KINDS)
    return (key.group, key.kind) in holders or object_order.is_custom_kind(key.kind)


def _data_in(key: objects.Key, obj: Object, claims: dict[objects.Key, Object]) -> str:
    """Return which data deleting an object would lose. A StatefulSet owns PVCs only if it asks for that."""
    kind = f"{key.kind}.{key.group}" if key.group else key.kind
    command = f"kubectl delete {kind} {key.name}{f' -n {key.namespace}' if key.namespace else ''}"
    if (key.group, key.kind) in _DATA_KINDS:
        return f"it holds data; to delete it, run: {command}"
    for claim_key, claim in claims.items() if object_order.is_custom_kind(key.kind) else ():
        if any(
            owner["uid"] == obj["metadata"]["uid"] for owner in claim["metadata"].get("ownerReferences", ())
        ):
            return f"it owns the PVC {claim_key.name}; to delete both, run: {command}"
    return ""


def _reason_to_keep(foreign_keys: list[objects.Key]) -> str:
    if not foreign_keys:
        return ""
    names = ", ".join(map(str, foreign_keys[:_MAX_NAMES_SHOWN]))
    suffix = (
        f" and {len(foreign_keys) - _MAX_NAMES_SHOWN} more" if len(foreign_keys) > _MAX_NAMES_SHOWN else ""
    )
    return f"it contains objects that do not belong to this add-on: {names}{suffix}"


async def _follows_its_owners(
    api: rest.Client, served_kinds: kinds.DiscoveryCache, obj: Object, settled_keys: set[objects.Key]
) -> bool:
    """Return whether an object has owners, and each of them is gone or among `settled_keys`."""
    references = obj["metadata"].get("ownerReferences") or ()
    try:
        for reference in references:
            group = reference["apiVersion"].rpartition("/")[0]
            if (resource := await served_kinds.resource_for_group_kind(group, reference["kind"])) is None:
                return False
            namespace = namespace_of(obj) if resource.namespaced else ""
            key = objects.Key(group, reference["kind"], namespace, reference["name"])
            owner = (
                None if key in settled_keys else await server_side_apply.get_live_object(api, resource, key)
            )
            if owner and owner["metadata"]["uid"] == reference["uid"] and not is_deleting(owner):
                return False
    except api_errors.StatusError:
        return False  # The object's author chose the reference, and it may be invalid.
    return bool(references)


async def _list_namespace_objects(
    api: rest.Client, served_kinds: kinds.DiscoveryCache, name: str
) -> dict[objects.Key, Object]:
    return {
        key: obj
        for resource in await served_kinds.namespaced_resources()
        if resource.kind not in _TRANSIENT_KINDS
        for key, obj in (await _list_keys(api, resource, name)).items()
    }


async def _list_custom_resources(
    api: rest.Client, served_kinds: kinds.DiscoveryCache, crd: Object
) -> dict[objects.Key, Object]:
    resource = await served_kinds.resource_for_group_kind(crd["spec"]["group"], crd["spec"]["names"]["kind"])
    return await _list_keys(api, resource) if resource else {}


async def _list_keys(
    api: rest.Client, resource: GroupVersionResource, namespace: str = ""
) -> dict[objects.Key, Object]:
    """Return the keys of a resource's objects, each with its object."""
    try:
        items = (await api.list(resource, namespace)).items
    except api_errors.StatusError as error:
        # Only a resource that is not served or not listable is empty. An unavailable one may hold user data.
        if error.code in (404, 405):
            return {}
        raise
    return {objects.Key(resource.group, resource.kind, namespace_of(obj), name_of(obj)): obj for obj in items}


def _is_disposable(key: objects.Key, obj: Object) -> bool:
    is_automatic = not key.group and (key.kind, key.name) in _AUTO_CREATED_OBJECTS
    is_left_over = _is_left_by_helm(obj) and (key.group, key.kind) not in _DATA_KINDS
    return is_automatic or is_deleting(obj) or is_left_over


def _is_left_by_helm(obj: Object) -> bool:
    """Return whether this is release history or a hook's object, which Helm leaves behind."""
    return obj.get("type") == "helm.sh/release.v1" or "helm.sh/hook" in annotations_of(obj)


async def remove(
    api: rest.Client, removals: Iterable[Removal], report: Callable[[str], None]
) -> list[server_side_apply.Change]:
    """Delete the objects. Custom resources go first, while their operators can still finalize them."""
    to_delete = [removal for removal in removals if not removal.why]
    custom_removals = [removal for removal in to_delete if object_order.is_custom_kind(removal.key.kind)]
    other_removals = [removal for removal in to_delete if removal not in custom_removals]
    for batch in (custom_removals, other_removals):
        for removal in batch:
            report(f"delete {removal.key}")
            await _delete(api, removal)
        await _wait_for_deletion(api, batch, report)
    return [server_side_apply.Change(action="delete", key=removal.key) for removal in to_delete]


async def _delete(api: rest.Client, removal: Removal) -> None:
    try:
        await api.delete(
            removal.resource, removal.key.name, removal.key.namespace, propagation_policy="Background"
        )
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise


async def _wait_for_deletion(
    api: rest.Client, removals: list[Removal], report: Callable[[str], None]
) -> None:
    """Raises: waiting.TimedOut, so that a controller is not deleted before it has finalized its objects."""
    hint = "check the object's finalizers and their controller, and run the command again"
    wait = waiting.ProgressTimeout(_DELETION_TIMEOUT_SECONDS, _POLL_SECONDS, report=report, hint=hint)
    while removals := [
        removal
        for removal in removals
        if await server_side_apply.get_live_object(api, removal.resource, removal.key)
    ]:
        await wait.sleep(f"waiting until {removals[0].key} is gone", state=len(removals))
