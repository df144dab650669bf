"""Decides which data goes with a machine, and which stays on its disk. No I/O."""

import shlex
from collections.abc import Collection, Iterator
from typing import Literal

import msgspec

from control_plane.api import meta, node_storage
from control_plane.api.data_sources import MANAGED_BY
from control_plane.api.meta import Object
from control_plane.lib.volume_copies import records
from kubeforge.destruction.holdings import Objects
from kubeforge.effects import data, nodes, requirements
from kubeforge.effects.model import DataLoss, Ref
from kubeforge.inventory import clouds, members, model
from kubeforge.objects import volume_losses

type Fate = Literal["deleted", "recreated", "reset", "rejoins", "replaced"]
"""The provider destroys the disks of the first two. KubeForge is uninstalled from a machine that is `reset`,
and from one that `rejoins` as a node and keeps its volumes. The machine that a new one has `replaced` is
out of our reach."""


class Departure(msgspec.Struct, frozen=True):
    name: str
    fate: Fate

    @property
    def loses_disks(self) -> bool:
        return self.fate in ("deleted", "recreated")

    @property
    def loses_volumes(self) -> bool:
        return self.loses_disks or self.fate == "reset"

    @property
    def cause(self) -> str:
        return f"{self.name} is {self.fate if self.fate in ('recreated', 'replaced') else 'removed'}"


def departure_of(inventory: model.Inventory, member: members.Member, *, rejoins: bool) -> Departure:
    """Machines that KubeForge has created are deleted, unless the inventory gives them another role."""
    if rejoins:
        is_node = any(machine.name == member.name for machine in inventory.cluster)
        return Departure(member.name, "rejoins" if is_node else "reset")
    is_users = member.own or inventory.settings.provider == "none"
    return Departure(member.name, "reset" if is_users else "deleted")


def retained_volumes(objects: Objects, node: str) -> list[str]:
    """Return the directories that a reset leaves on a machine, because their reclaim policy is Retain."""
    volumes = (volume for volume in objects.volumes if records.node_of(volume) == node)
    return list(filter(None, map(volume_losses.retained_directory, volumes)))


def of_volumes(
    inventory: model.Inventory,
    departure: Departure,
    objects: Objects,
    directories: Collection[str] | None,
    *,
    are_moved: bool = False,
) -> Iterator[DataLoss]:
    """Yield what happens to a machine's volumes, except those of node-storage if they `are_moved` first.

    `directories` is None if the machine cannot be reached.
    """
    if departure.fate == "rejoins":
        return
    if objects.failure:
        yield DataLoss(
            type="unknown",
            owner=Ref("Node", "", departure.name),
            volume=f"its volumes, which the API did not list ({objects.failure})",
            cause=departure.cause,
            remedy="repair the API first" if departure.loses_disks else "",
        )
        return
    known, claims = set[str](), {meta.uid_of(claim): claim for claim in objects.claims}
    for volume in _volumes_on(departure, objects):
        is_ours = bool(records.node_of(volume))
        known.add(handle := volume["spec"]["csi"]["volumeHandle"] if is_ours else "")
        if is_ours and meta.is_deleting(volume) and directories is not None and handle not in directories:
            continue  # It went with an earlier machine of this name, and only waits for its PVC's deletion.
        if not (data.is_scratch(volume, claims) or (is_ours and are_moved)):
            yield _of_volume(inventory, departure, volume)
    if not departure.loses_volumes:
        return
    for content in objects.snapshots:
        if meta.labels_of(content).get(MANAGED_BY) == departure.name:
            known.add((content.get("status") or {}).get("snapshotHandle") or "")
            if content["spec"]["driver"] == node_storage.DRIVER or departure.loses_disks:
                yield _of_snapshot(departure, content)
    for name in sorted(set(directories or ()) - known):
        yield DataLoss(
            type="directory",
            owner=Ref("Node", "", departure.name),
            volume=f"{inventory.settings.node_storage.path}/{name}, which no PV uses",
            cause=departure.cause,
            remedy="copy the directories that you need to another machine, and delete them",
        )


def _volumes_on(departure: Departure, objects: Objects) -> Iterator[Object]:
    """A `hostPath` PV without node affinity has its data wherever its pods have run."""
    used = {
        Ref(requirements.PVC, meta.namespace_of(pod), name)
        for pod in objects.pods
        if pod["spec"].get("nodeName") == departure.name and departure.loses_disks
        for name in requirements.claim_names(pod)
    }
    for volume in objects.volumes:
        if nodes.is_only_on(volume, departure.name) or (
            data.is_unshared_host_path(volume) and data.owner_of(volume) in used
        ):
            yield volume


def _of_volume(inventory: model.Inventory, departure: Departure, volume: Object) -> DataLoss:
    cause, remedy, retained = departure.cause, "", volume_losses.retained_directory(volume)
    if not records.node_of(volume):
        if departure.loses_disks:
            remedy = "copy the data of other drivers' volumes to another machine, and delete their PVs"
    elif departure.loses_disks or (departure.fate == "reset" and not retained):
        remedy = _how_to_move(inventory, departure)
    elif departure.fate == "reset":
        directory = f"{inventory.settings.node_storage.path}/{retained}"
        cause += f", and keeps {directory}, because the reclaim policy is Retain"
    size = (volume["spec"].get("capacity") or {}).get("storage", "")
    owner = data.owner_of(volume)
    return DataLoss(
        type="local", owner=owner, volume=f"{size} on {departure.name}", cause=cause, remedy=remedy
    )


def _how_to_move(inventory: model.Inventory, departure: Departure) -> str:
    name = shlex.quote(departure.name)
    command = f"kubeforge remove {name} --move-volumes"
    if clouds.is_cloud_provider(inventory.settings) and departure.loses_disks:
        command = f"kubeforge volumes move --node {name}"
    if inventory.settings.backup.volumes:
        return f"to keep the volumes, run: {command}"
    return (
        f"to keep the volumes, set backup.volumes: true, run kubeforge up with {name} in the inventory, and "
        f"then: {command}"
    )


def _of_snapshot(departure: Departure, content: Object) -> DataLoss:
    snapshot = content["spec"].get("volumeSnapshotRef") or {}
    return DataLoss(
        type="snapshot",
        owner=Ref("VolumeSnapshot", snapshot.get("namespace", ""), snapshot.get("name", "")),
        volume=f"on {departure.name}",
        cause=departure.cause,
        remedy="snapshots cannot be moved, so create PVCs from those that you need, and delete them all",
    )
