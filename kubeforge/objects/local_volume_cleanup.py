"""Deletes the volume and snapshot objects of removed machines, which no driver could finalize."""

from collections.abc import Sequence

from control_plane.api import errors as api_errors
from control_plane.api import node_storage
from control_plane.api.data_sources import CONTENT_BOUND_FINALIZER, MANAGED_BY, SNAPSHOT_CONTENTS
from control_plane.api.meta import Object, name_of
from control_plane.api.resources import PERSISTENT_VOLUMES, GroupVersionResource
from control_plane.client import rest
from control_plane.lib.volume_copies import records
from kubeforge import api_session
from kubeforge.objects import volume_losses
from kubeforge.state import local as states


def delete_local_volumes(
    state: states.ClusterState, names: Sequence[str], *, keeps_retained: bool = False
) -> tuple[str, ...]:
    """Delete the local volumes of the nodes `names`, and return notes about the affected PVCs.

    A PV that is kept, because its directory has stayed, works again when its machine joins again.
    """
    if not names or not state.super_admin_kubeconfig.exists():
        return ()
    try:
        return tuple(api_session.run(state, lambda api: _delete_local_volumes(api, names, keeps_retained)))
    except api_session.ApiError as error:
        return (
            (
                f"the PersistentVolumes on the disks of {', '.join(names)} could not be removed from the "
                f"cluster: {error.reason}"
            ),
        )


async def _delete_local_volumes(api: rest.Client, names: Sequence[str], keeps_retained: bool) -> list[str]:
    notes = [await delete_node_volumes(api, name, keeps_retained=keeps_retained) for name in names]
    return list(filter(None, notes))


async def delete_node_volumes(api: rest.Client, name: str, *, keeps_retained: bool = False) -> str:
    """Delete a node's volume and snapshot objects. A bound volume remains until its PVC is deleted.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    volumes = (await api.list(PERSISTENT_VOLUMES, label_selector=f"{node_storage.NODE_LABEL}={name}")).items
    for volume in volumes:
        # Delete first, because a driver that still runs would restore the finalizer on a live volume.
        if not (keeps_retained and volume_losses.retained_directory(volume)):
            await api.delete(PERSISTENT_VOLUMES, name_of(volume))
        await _remove_finalizer(api, PERSISTENT_VOLUMES, name_of(volume), node_storage.FINALIZER)
    for content in await _list_snapshot_contents(api, name):
        await api.delete(SNAPSHOT_CONTENTS, name_of(content))
        await _remove_finalizer(api, SNAPSHOT_CONTENTS, name_of(content), CONTENT_BOUND_FINALIZER)
    claims = sorted(title for volume in volumes if (title := _bound_pvc_name(volume)))
    if not claims:
        return ""
    restore = f", or restore their copies with: kubeforge volumes restore --node {name}"
    return (
        f"{name} held the volumes of {', '.join(claims)}; delete these PVCs and their pods to start "
        f"with empty volumes elsewhere{restore if any(map(records.last_copy_of, volumes)) else ''}"
    )


async def _list_snapshot_contents(api: rest.Client, node: str) -> list[Object]:
    """Return the VolumeSnapshotContents on a node's disk, or none if the CRD is missing."""
    try:
        contents = (await api.list(SNAPSHOT_CONTENTS, label_selector=f"{MANAGED_BY}={node}")).items
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return []
        raise
    return [content for content in contents if content["spec"]["driver"] == node_storage.DRIVER]


async def _remove_finalizer(
    api: rest.Client, resource: GroupVersionResource, name: str, finalizer: str
) -> None:
    """Remove the driver's finalizer, retrying while other controllers remove theirs."""
    while True:
        try:
            metadata = (await api.get(resource, name))["metadata"]
            remaining_finalizers = [entry for entry in metadata.get("finalizers") or () if entry != finalizer]
            patch = {"finalizers": remaining_finalizers, "resourceVersion": metadata["resourceVersion"]}
            await api.patch(resource, name, {"metadata": patch})
            return
        except api_errors.StatusError as error:
            if api_errors.is_not_found(error):
                return
            if not api_errors.is_conflict(error):
                raise


def _bound_pvc_name(volume: Object) -> str:
    reference = volume["spec"].get("claimRef")
    is_bound = (volume.get("status") or {}).get("phase") == "Bound"
    return f"{reference['namespace']}/{reference['name']}" if reference and is_bound else ""
