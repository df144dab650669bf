"""Names the PVCs whose data a command is about to destroy, or that were lost with a machine."""

import re
from collections.abc import Collection, Iterable, Iterator

import msgspec

from control_plane.api import node_storage
from control_plane.api.meta import Object, annotations_of, labels_of, name_of
from control_plane.api.resources import PERSISTENT_VOLUMES
from control_plane.lib.volume_copies import records
from kubeforge import api_session
from kubeforge.state import local as states

TIMEOUT = 10.0
"""Seconds. A cluster that is being removed often has an API server that no longer responds."""


class Volume(msgspec.Struct, frozen=True, order=True):
    """A PersistentVolume. `node` is the machine whose disk holds it, or "" for external storage.

    `retained` is the name of its directory, if that stays on a machine that is only uninstalled.
    """

    node: str
    title: str
    name: str
    retained: str = ""


class VolumeListError(Exception):
    """The API server could not list the volumes."""


def retained_directory(volume: Object) -> str:
    """Return the directory of a local volume whose reclaim policy is Retain, or an empty string."""
    if volume["spec"].get("persistentVolumeReclaimPolicy") != "Retain" or not records.node_of(volume):
        return ""
    # A node writes its own PVs, and this name goes into a playbook.
    handle: str = volume["spec"]["csi"]["volumeHandle"]
    return handle if re.fullmatch(records.VOLUME_PATTERN, handle) else ""


def volumes_at_risk(
    volumes: Iterable[Object], nodes: Collection[str] | None, *, cloud: bool = False
) -> list[Volume]:
    """Return the volumes on the disks of `nodes`. With None, return all that go with the whole cluster.

    In a `cloud` those include the provisioned disks whose reclaim policy is Delete.
    """
    at_risk_volumes = []
    for volume in volumes:
        spec, node = volume["spec"], labels_of(volume).get(node_storage.NODE_LABEL, "")
        is_cloud_disk = (
            cloud and "csi" in spec and "pv.kubernetes.io/provisioned-by" in annotations_of(volume)
        )
        is_deleted = bool(node) or (is_cloud_disk and spec["persistentVolumeReclaimPolicy"] == "Delete")
        if is_deleted if nodes is None else node in nodes:
            claim, size = spec.get("claimRef"), spec["capacity"]["storage"]
            title = f"PVC {claim['namespace']}/{claim['name']}" if claim else f"PV {name_of(volume)}"
            at_risk_volumes.append(
                Volume(node, f"{title} ({size})", name_of(volume), retained_directory(volume))
            )
    return sorted(at_risk_volumes)


def find(state: states.ClusterState, nodes: Collection[str] | None, *, cloud: bool = False) -> list[Volume]:
    """List the cluster's volumes and filter them with `volumes_at_risk`. Raises: Unknown."""

    if not state.super_admin_kubeconfig.exists() or (nodes is not None and not nodes):
        return []
    try:
        volumes = api_session.run(state, lambda api: api.list(PERSISTENT_VOLUMES), timeout=TIMEOUT)
    except api_session.ApiError as error:
        raise VolumeListError(error.reason) from error
    return volumes_at_risk(volumes.items, nodes, cloud=cloud)


def data_loss_warnings(state: states.ClusterState, *, cloud: bool, kept: Collection[str]) -> Iterator[str]:
    """Return the lines that come before the confirmation prompt of `down`, which leaves the `Retain`
    volumes of the machines in `kept`."""
    try:
        volumes = [
            item for item in find(state, None, cloud=cloud) if not (item.retained and item.node in kept)
        ]
    except VolumeListError as error:
        yield f"Volumes on the machines' disks will be deleted. The API server could not list them: {error}"
        return
    if volumes:
        yield "The data of these volumes will be lost:"
    for volume in volumes:
        yield f"  {volume.title}{f' on {volume.node}' if volume.node else ''}"
