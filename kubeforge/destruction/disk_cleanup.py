"""Deletes PersistentVolumes' disks before the cluster, since they are untracked and cost money."""

import contextlib
import functools
from collections.abc import Callable, Collection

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
from kubeforge import errors, waiting
from kubeforge.objects import creation_block

type Progress = Callable[[str, str], None]
TIMEOUT_SECONDS = 300.0
"""Seconds for pods to stop and the cloud to delete the next disk. It usually takes a minute."""
PROVISIONING_SECONDS = 60.0
"""Seconds for a driver to finish a disk that it has been asked for. Some PVCs never get one."""
POLL_SECONDS = 1.0
UNFINISHED = "unfinished:"
"""Begins the name of a disk that a driver was still creating, and that may therefore exist."""
_PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"


async def delete_provisioned_disks(api: rest.Client, progress: Progress) -> dict[str, int]:
    """Delete the provisioned disks and wait for that. Return those that remain, with their GiB.

    Raises: errors.VerifyError after TIMEOUT_SECONDS without progress;
    rest.Unavailable, api_errors.StatusError.
    """
    await _wait_for_provisioning(api, progress)
    if not _deletable_volumes(await _list_provisioned_volumes(api)):
        return await _remaining_disk_sizes(api)
    # Without a StorageClass, pods that restart meanwhile get no new disks.
    drivers = {
        volume["spec"]["csi"]["driver"] for volume in _deletable_volumes(await _list_provisioned_volumes(api))
    }
    for storage_class in (await api.list(STORAGE_CLASSES)).items:
        if storage_class["provisioner"] in drivers:
            await _try_delete(api, STORAGE_CLASSES, storage_class)
    wait = waiting.ProgressTimeout(TIMEOUT_SECONDS, POLL_SECONDS, report=functools.partial(progress, ""))
    served_claims: set[str] = set()
    while volumes := _deletable_volumes(await _list_provisioned_volumes(api)):
        served_claims |= _claim_uids(volumes)
        await _delete_pvcs_and_pods(api, volumes)
        error = errors.VerifyError(
            f"these disks still exist after {wait.elapsed:.0f} s: "
            f"{', '.join(sorted(map(_volume_handle, volumes)))}",
            hint="see: kubectl describe pv; volumes with persistentVolumeReclaimPolicy Retain are never "
            "deleted",
        )
        names = ", ".join(sorted(map(_display_name, volumes)))
        await wait.sleep(f"deleting the disks of {names}", state=len(volumes), error=error)
    return await _remaining_disk_sizes(api, served_claims)


async def _wait_for_provisioning(api: rest.Client, progress: Progress) -> None:
    """Wait for the disks that are being created, because they exist before their PersistentVolumes do."""
    wait = waiting.ProgressTimeout(PROVISIONING_SECONDS, POLL_SECONDS, report=functools.partial(progress, ""))
    while claims := await _list_claims_without_volume(api):
        names = sorted(map(_claim_name, claims))
        try:
            await wait.sleep(f"waiting for the disks that are being created for {', '.join(names)}")
        except waiting.TimedOut as error:  # A PVC that can never be provisioned must not block `down`.
            progress("", error.message)
            return


async def _list_claims_without_volume(api: rest.Client) -> list[Object]:
    """Return the PVCs for which a driver has been asked to create a disk, and has not finished."""
    owners = _claim_uids((await api.list(PERSISTENT_VOLUMES)).items)
    return [
        claim
        for claim in (await api.list(PERSISTENT_VOLUME_CLAIMS)).items
        if creation_block.PROVISIONER_ANNOTATION in annotations_of(claim)
        and not claim["spec"].get("volumeName")
        and uid_of(claim) not in owners
    ]


async def _remaining_disk_sizes(api: rest.Client, served_claims: Collection[str] = ()) -> dict[str, int]:
    """Return the GiB of the retained disks, and of those that were not created in time to be deleted."""
    # In this order, a disk that is finished meanwhile is in at least one of the lists.
    claims = [pvc for pvc in await _list_claims_without_volume(api) if uid_of(pvc) not in served_claims]
    volumes = sorted(await _list_provisioned_volumes(api), key=_volume_handle)
    sizes = {}
    for volume in volumes:
        prefix = "" if volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain" else UNFINISHED
        sizes[prefix + _volume_handle(volume)] = _gibibytes(volume["spec"]["capacity"])
    for claim in claims:
        # The provisioner names a disk after its PVC's UID.
        name = f"{UNFINISHED}pvc-{uid_of(claim)} for {_claim_name(claim)}"
        sizes[name] = _gibibytes(claim["spec"]["resources"]["requests"])
    return sizes


async def has_deletable_disks(api: rest.Client) -> bool:
    """Return whether `delete_provisioned_disks` would delete a disk."""
    return bool(_deletable_volumes(await _list_provisioned_volumes(api)))


async def _list_provisioned_volumes(api: rest.Client) -> list[Object]:
    """Return the dynamically provisioned CSI volumes."""
    return [
        volume
        for volume in (await api.list(PERSISTENT_VOLUMES)).items
        if "csi" in volume["spec"] and _PROVISIONED_BY in annotations_of(volume)
    ]


def _deletable_volumes(volumes: list[Object]) -> list[Object]:
    return [volume for volume in volumes if volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"]


def _gibibytes(resources: Object) -> int:
    return -(-quantity.value(resources["storage"]) // 2**30)


def _claim_uids(volumes: list[Object]) -> set[str]:
    return {(volume["spec"].get("claimRef") or {}).get("uid", "") for volume in volumes}


def _claim_name(claim: Object) -> str:
    return f"{claim['metadata']['namespace']}/{name_of(claim)}"


def _volume_handle(volume: Object) -> str:
    return str(volume["spec"]["csi"]["volumeHandle"])


def _display_name(volume: Object) -> str:
    claim = volume["spec"].get("claimRef")
    return f"{claim['namespace']}/{claim['name']}" if claim else name_of(volume)


async def _delete_pvcs_and_pods(api: rest.Client, volumes: list[Object]) -> None:
    """Delete the volumes' PVCs and the pods that use them. Controllers and the driver do the rest."""
    owners = _claim_uids(volumes)
    claims = [pvc for pvc in (await api.list(PERSISTENT_VOLUME_CLAIMS)).items if uid_of(pvc) in owners]
    names = {(claim["metadata"]["namespace"], name_of(claim)) for claim in claims}
    for claim in claims:
        await _try_delete(api, PERSISTENT_VOLUME_CLAIMS, claim)
    for pod in (await api.list(PODS)).items:
        used_pvcs = {
            (pod["metadata"]["namespace"], volume["persistentVolumeClaim"]["claimName"])
            for volume in pod["spec"].get("volumes", ())
            if "persistentVolumeClaim" in volume
        }
        used_pvcs |= {
            (pod["metadata"]["namespace"], f"{name_of(pod)}-{volume['name']}")
            for volume in pod["spec"].get("volumes", ())
            if "ephemeral" in volume
        }
        if used_pvcs & names:
            await _try_delete(api, PODS, pod)


async def _try_delete(api: rest.Client, resource: GroupVersionResource, obj: Object) -> None:
    """Request deletion and ignore errors, because an object that remains is listed again."""
    if not is_deleting(obj):
        with contextlib.suppress(api_errors.StatusError):
            await api.delete(resource, name_of(obj), obj["metadata"].get("namespace", ""))
