"""Resolves a PVC's data source to a node and a volume or snapshot handle."""

from typing import NamedTuple

from control_plane.api import data_sources, errors, meta
from control_plane.api.node_storage import DRIVER, NODE_LABEL
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, GroupVersionResource
from control_plane.client import rest


class Origin(NamedTuple):
    """The location of a data source. ``node`` is empty if it was not recorded."""

    node: str
    handle: str


class UnusableSource(Exception):
    """The PVC's data source cannot be used in its current state."""


async def resolve_data_source(client: rest.Client, claim: meta.Object, source: data_sources.Source) -> Origin:
    """Looks up the snapshot or volume from which a PVC is populated.

    Raises: UnusableSource, StatusError, Unavailable.
    """
    prefix = f"error getting handle for DataSource Type {source.kind} by Name {source.name}: "
    if source.is_snapshot:
        snapshot = await _get_or_none(client, data_sources.SNAPSHOTS, source.name, meta.namespace_of(claim))
        if snapshot is None:
            raise UnusableSource(f"{prefix}error getting snapshot {source.name} from api server: not found")
        bound_content_name = (snapshot.get("status") or {}).get("boundVolumeSnapshotContentName")
        content = (
            await _get_or_none(client, data_sources.SNAPSHOT_CONTENTS, str(bound_content_name))
            if bound_content_name
            else None
        )
        reason = data_sources.restore_error(claim, snapshot, content, DRIVER)
        if reason or content is None:
            raise UnusableSource(f"{prefix}{reason}")
        node = meta.labels_of(content).get(data_sources.MANAGED_BY, "")
        return Origin(node, str(content["status"]["snapshotHandle"]))
    source_pvc = await _get_or_none(client, PERSISTENT_VOLUME_CLAIMS, source.name, meta.namespace_of(claim))
    if source_pvc is None:
        description = f'PVC {source.name} (namespace "{meta.namespace_of(claim)}")'
        raise UnusableSource(f"{prefix}error getting {description} from api server: not found")
    bound_content_name = source_pvc["spec"].get("volumeName")
    volume = (
        await _get_or_none(client, PERSISTENT_VOLUMES, str(bound_content_name))
        if bound_content_name
        else None
    )
    reason = data_sources.clone_error(claim, source_pvc, volume, DRIVER)
    if reason or volume is None:
        raise UnusableSource(f"{prefix}{reason}")
    return Origin(meta.labels_of(volume).get(NODE_LABEL, ""), str(volume["spec"]["csi"]["volumeHandle"]))


async def _get_or_none(
    client: rest.Client, resource: GroupVersionResource, name: str, namespace: str = ""
) -> meta.Object | None:
    try:
        return await client.get(resource, name, namespace)
    except errors.StatusError as error:
        if errors.is_not_found(error):
            return None
        raise
