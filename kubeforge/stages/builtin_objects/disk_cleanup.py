"""Deletes PersistentVolumes' disks before the cluster, since they are untracked and cost money."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from control_plane.api import errors as api_errors
from control_plane.api import quantity
from control_plane.api.meta import Object, annotations_of, is_deleting, name_of, uid_of
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    STORAGE_CLASSES,
    GroupVersionResource,
)
from control_plane.client import rest
from kubeforge import errors

Progress = Callable[[str, str], None]
DEADLINE = 300.0
"""Seconds for pods to stop and the cloud to delete their disks. It usually takes a minute."""
POLL = 1.0
_PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"


async def delete_all(api: rest.Client, progress: Progress) -> dict[str, int]:
    """Delete the provisioned disks and wait for that. Return the retained ones with their GiB.

    Raises: errors.VerifyError after DEADLINE; rest.Unavailable, api_errors.StatusError.
    """
    if not _deletable(await _volumes(api)):
        return _retained(await _volumes(api))
    # Without a StorageClass, pods that restart meanwhile get no new disks.
    drivers = {volume["spec"]["csi"]["driver"] for volume in _deletable(await _volumes(api))}
    for one in (await api.list(STORAGE_CLASSES)).items:
        if one["provisioner"] in drivers:
            await _delete(api, STORAGE_CLASSES, one)
    try:
        async with asyncio.timeout(DEADLINE):
            while made := _deletable(await _volumes(api)):
                progress("", f"deleting the disks of {', '.join(sorted(map(_title, made)))}")
                await _delete_claims(api, made)
                await asyncio.sleep(POLL)
    except TimeoutError:
        left = _deletable(await _volumes(api))
        raise errors.VerifyError(
            (f"these disks still exist after {DEADLINE:.0f} s: {', '.join(sorted(map(_handle, left)))}"),
            hint=(
                "see: kubectl describe pv; volumes with persistentVolumeReclaimPolicy Retain are never "
                "deleted"
            ),
        ) from None
    return _retained(await _volumes(api))


async def _volumes(api: rest.Client) -> list[Object]:
    """Return the dynamically provisioned CSI volumes."""
    return [
        volume
        for volume in (await api.list(PERSISTENT_VOLUMES)).items
        if "csi" in volume["spec"] and _PROVISIONED_BY in annotations_of(volume)
    ]


def _deletable(volumes: list[Object]) -> list[Object]:
    return [volume for volume in volumes if volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"]


def _retained(volumes: list[Object]) -> dict[str, int]:
    return {
        _handle(one): -(-quantity.value(one["spec"]["capacity"]["storage"]) // 2**30)
        for one in sorted(volumes, key=_handle)
        if one["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
    }


def _handle(volume: Object) -> str:
    return str(volume["spec"]["csi"]["volumeHandle"])


def _title(volume: Object) -> str:
    claim = volume["spec"].get("claimRef")
    return f"{claim['namespace']}/{claim['name']}" if claim else name_of(volume)


async def _delete_claims(api: rest.Client, volumes: list[Object]) -> None:
    """Delete the volumes' PVCs and the pods that use them. Controllers and the driver do the rest."""
    owners = {volume["spec"]["claimRef"]["uid"] for volume in volumes if volume["spec"].get("claimRef")}
    claims = [one for one in (await api.list(PERSISTENT_VOLUME_CLAIMS)).items if uid_of(one) in owners]
    names = {(claim["metadata"]["namespace"], name_of(claim)) for claim in claims}
    for claim in claims:
        await _delete(api, PERSISTENT_VOLUME_CLAIMS, claim)
    for pod in (await api.list(PODS)).items:
        used = {
            (pod["metadata"]["namespace"], volume["persistentVolumeClaim"]["claimName"])
            for volume in pod["spec"].get("volumes", ())
            if "persistentVolumeClaim" in volume
        }
        used |= {
            (pod["metadata"]["namespace"], f"{name_of(pod)}-{volume['name']}")
            for volume in pod["spec"].get("volumes", ())
            if "ephemeral" in volume
        }
        if used & names:
            await _delete(api, PODS, pod)


async def _delete(api: rest.Client, resource: GroupVersionResource, obj: Object) -> None:
    """Request deletion and ignore errors, because an object that remains is listed again."""
    if not is_deleting(obj):
        with contextlib.suppress(api_errors.StatusError):
            await api.delete(resource, name_of(obj), obj["metadata"].get("namespace", ""))
