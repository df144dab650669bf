"""Deletes the objects that an add-on no longer has, in reverse apply order.

Only objects that KubeForge applied and still owns are pruned. Namespaces and CRDs are kept while they hold
other objects.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, annotations_of, is_deleting, labels_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from kubeforge.stages.addons import kinds, object_order, objects, server_side_apply

_DELETION_TIMEOUT_SECONDS = 60.0
"""How long to wait for finalizers. Deletion then continues in the background."""
_POLL_SECONDS = 0.25
_AUTO_CREATED_OBJECTS = {
    ("ServiceAccount", "default"),
    ("ConfigMap", "kube-root-ca.crt"),
}
_TRANSIENT_KINDS = ("Event", "Lease", "Endpoints", "EndpointSlice", "PodMetrics")
"""Kinds that controllers derive from other objects."""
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
) -> list[Removal]:
    """Decide which recorded objects can be pruned. `also_deleted` lists others that are deleted with them."""
    sorted_keys = sorted(keys, key=lambda key: -object_order.apply_order_rank(key.kind))
    deleted_keys = {*sorted_keys, *also_deleted}
    removals = []
    for key in sorted_keys:
        resource = await served_kinds.resource_for_group_kind(key.group, key.kind)
        obj = await server_side_apply.get_live_object(api, resource, key) if resource else None
        if resource is None or obj is None or is_deleting(obj):
            continue
        if objects.LABEL not in labels_of(obj):
            removals.append(Removal(key, resource, "somebody else recreated it"))
            continue
        contained_keys: list[objects.Key] = []
        if (key.group, key.kind) == objects.NAMESPACE:
            contained_keys = await _list_namespace_objects(api, served_kinds, key.name)
        elif (key.group, key.kind) == objects.CRD:
            contained_keys = await _list_custom_resources(api, served_kinds, obj)
        removals.append(
            Removal(
                key,
                resource,
                _reason_to_keep([child for child in contained_keys if child not in deleted_keys]),
            )
        )
    return removals


def _reason_to_keep(foreign_keys: list[objects.Key]) -> str:
    if not foreign_keys:
        return ""
    names = ", ".join(map(str, foreign_keys[:_MAX_NAMES_SHOWN]))
    suffix = (
        f" and {len(foreign_keys) - _MAX_NAMES_SHOWN} more" if len(foreign_keys) > _MAX_NAMES_SHOWN else ""
    )
    return f"it contains objects that do not belong to this add-on: {names}{suffix}"


async def _list_namespace_objects(
    api: rest.Client, served_kinds: kinds.DiscoveryCache, name: str
) -> list[objects.Key]:
    """Return the objects that users put in a namespace. Owned objects follow their owner."""
    return [
        key
        for resource in await served_kinds.namespaced_resources()
        if resource.kind not in _TRANSIENT_KINDS
        for key in await _list_keys(api, resource, name)
        if (key.kind, key.name) not in _AUTO_CREATED_OBJECTS
    ]


async def _list_custom_resources(
    api: rest.Client, served_kinds: kinds.DiscoveryCache, crd: Object
) -> list[objects.Key]:
    resource = await served_kinds.resource_for_group_kind(crd["spec"]["group"], crd["spec"]["names"]["kind"])
    return await _list_keys(api, resource) if resource else []


async def _list_keys(
    api: rest.Client, resource: GroupVersionResource, namespace: str = ""
) -> list[objects.Key]:
    try:
        items = (await api.list(resource, namespace)).items
    except api_errors.StatusError as error:
        # Only a resource that is not served or not listable is empty. An unavailable one may hold user data.
        if error.code in (404, 405):
            return []
        raise
    return [
        objects.Key(
            resource.group, resource.kind, obj["metadata"].get("namespace", ""), obj["metadata"]["name"]
        )
        for obj in items
        if not is_deleting(obj) and not obj["metadata"].get("ownerReferences") and not _is_left_by_helm(obj)
    ]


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
    deadline = time.monotonic() + _DELETION_TIMEOUT_SECONDS
    remaining_removals = removals
    while remaining_removals and time.monotonic() < deadline:
        remaining_removals = [
            removal
            for removal in remaining_removals
            if await server_side_apply.get_live_object(api, removal.resource, removal.key)
        ]
        if remaining_removals:
            report(f"waiting until {remaining_removals[0].key} is gone")
            await asyncio.sleep(_POLL_SECONDS)
