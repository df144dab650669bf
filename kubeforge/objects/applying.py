"""Writes one built-in object with server-side apply, which removes the fields that are no longer desired."""

from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.data_sources import SNAPSHOT_CLASSES
from control_plane.api.meta import Object, name_of, namespace_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from kubeforge import waiting
from kubeforge.api_session import FIELD_MANAGER
from kubeforge.objects import field_ownership, manifests, ownership

BUILTIN_MANAGER = ownership.BUILTIN_MANAGER
CONFLICT_ATTEMPTS = 8
_CRD_SERVED_SECONDS = 20.0
_POLL_SECONDS = 0.1
_INVALID = 422
_APPLY = "application/apply-patch+yaml"


async def create(api: rest.Client, obj: Object, manager: str) -> None:
    """Create an object, retrying until the API servers serve its new CRD."""
    is_custom = _resource(obj).group == SNAPSHOT_CLASSES.group
    wait = waiting.ProgressTimeout(_CRD_SERVED_SECONDS, _POLL_SECONDS)
    while True:
        try:
            await _send(api, "PATCH", obj, manager, dry_run=False)
            return
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error) or not is_custom:
                raise
            await wait.sleep("waiting until the CRD is served", error=error)


def is_current(obj: Object, actual: Object, manager: str) -> bool:
    """Return whether applying `obj` is certain to change neither the content nor the owners of `actual`."""
    fields = field_ownership.applied_fields(actual, manager)
    return bool(
        fields
        and not manifests.merge_patch(obj, actual)
        and not field_ownership.patched_fields(actual)
        and field_ownership.are_all_desired(fields, obj, actual)
    )


async def update(api: rest.Client, obj: Object, actual: Object, manager: str, *, dry_run: bool) -> Object:
    """Update `actual` to `obj`, and return the difference as a merge patch, which is empty for no change."""
    if is_current(obj, actual, manager):
        return {}
    patch: Object = manifests.merge_patch(obj, actual) or {}
    try:
        result = await _apply(api, obj, actual, manager, dry_run=dry_run)
    except api_errors.StatusError as error:
        if error.code != _INVALID or not patch:
            raise
        # Somebody's edit cannot be merged with ours, such as a port of the same name with another number.
        # A merge patch replaces such a list.
        if dry_run:
            return patch
        patched = await api.patch(
            _resource(obj), name_of(obj), patch, namespace_of(obj), field_manager=FIELD_MANAGER
        )
        result = await _apply(api, obj, patched, manager, dry_run=False)
    return _difference(_content(actual), _content(result))


async def _apply(api: rest.Client, obj: Object, actual: Object, manager: str, *, dry_run: bool) -> Object:
    if not dry_run:
        await _take_over(api, actual, manager)
        return await _send(api, "PATCH", obj, manager, dry_run=False)
    result = await _send(api, "PATCH", obj, manager, dry_run=True)
    # A dry run cannot take fields over first. Remove them here, and let the server put its defaults back.
    pruned = field_ownership.without_patched_fields(result)
    if pruned == result:
        return result
    for _ in range(CONFLICT_ATTEMPTS - 1):
        try:
            return await _send(api, "PUT", pruned, manager, dry_run=True)
        except api_errors.StatusError as error:
            if not api_errors.is_conflict(error):
                raise
        pruned = field_ownership.without_patched_fields(await _send(api, "PATCH", obj, manager, dry_run=True))
    return await _send(api, "PUT", pruned, manager, dry_run=True)


async def _take_over(api: rest.Client, actual: Object, manager: str) -> None:
    """Give `manager` the fields that an earlier release created or patched."""
    resource, name, namespace = _resource(actual), name_of(actual), namespace_of(actual)
    for attempts_left in reversed(range(CONFLICT_ATTEMPTS)):
        if not field_ownership.patched_fields(actual):
            return
        metadata = {
            "managedFields": field_ownership.entries_after_takeover(actual, manager),
            "resourceVersion": actual["metadata"]["resourceVersion"],
        }
        try:
            await api.patch(resource, name, {"metadata": metadata}, namespace)
            return
        except api_errors.StatusError as error:
            if not api_errors.is_conflict(error) or not attempts_left:
                raise
        actual = await api.get(resource, name, namespace)


async def _send(api: rest.Client, method: str, obj: Object, manager: str, *, dry_run: bool) -> Object:
    is_apply = method == "PATCH"
    params = {"fieldManager": manager} | ({"force": "true"} if is_apply else {})
    response = await api.raw(
        method,
        _resource(obj).object_path(namespace_of(obj), name_of(obj)),
        params=params | ({"dryRun": "All"} if dry_run else {}),
        body=msgspec.json.encode(obj),
        content_type=_APPLY if is_apply else "application/json",
    )
    result: Object = msgspec.json.decode(response)
    return result


def _resource(obj: Object) -> GroupVersionResource:
    return manifests.RESOURCES[obj["apiVersion"], obj["kind"]]


def _content(obj: Object) -> Object:
    """Return an object without its status and the metadata that the server sets."""
    metadata = {key: obj["metadata"].get(key) or {} for key in ("labels", "annotations")}
    return {key: value for key, value in obj.items() if key != "status"} | {"metadata": metadata}


def _difference(old: Object, new: Object) -> Object:
    patch: dict[str, Any] = {key: None for key in old if key not in new}
    for key, value in new.items():
        if key not in old or old[key] != value:
            are_maps = isinstance(value, dict) and isinstance(old.get(key), dict)
            patch[key] = _difference(old[key], value) if are_maps else value
    return patch
