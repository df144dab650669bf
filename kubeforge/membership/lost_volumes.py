"""Detects volumes that the cluster still expects on a machine after it was replaced, or after a restore."""

from collections.abc import Collection, Iterator

from kubeforge import fan_out
from kubeforge.inventory import model
from kubeforge.objects import volume_losses
from kubeforge.providers import provisioning
from kubeforge.remote_state import machines
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states


def lost_volume_warnings(
    inventory: model.Inventory, state: states.ClusterState, new_machines: Collection[str]
) -> Iterator[str]:
    """Return a warning for each of `new_machines`, which have no KubeForge yet, that lacks volumes."""
    return _warnings(inventory, state, new_machines, new_machines)


def restored_volume_warnings(
    inventory: model.Inventory, state: states.ClusterState, new_machines: Collection[str]
) -> Iterator[str]:
    """Return a warning for each machine that lacks volumes after a restore.

    A PVC that was deleted after the backup comes back as Bound, although its directory is gone.
    """
    inventory = provisioning.with_connections(inventory, state)
    return _warnings(inventory, state, {machine.name for machine in inventory.cluster}, new_machines)


def _warnings(
    inventory: model.Inventory,
    state: states.ClusterState,
    checked_machines: Collection[str],
    new_machines: Collection[str],
) -> Iterator[str]:
    if state.uninitialized_marker.exists():
        return
    try:
        volumes = volume_losses.find(state, checked_machines)
    except volume_losses.VolumeListError:
        return  # the API server may be among what this run repairs; the kubelet reports the volumes later
    owners = {volume.node for volume in volumes}
    holders = [machine for machine in inventory.cluster if machine.name in owners]
    # New machines are asked too, because a separate data disk survives a reinstallation.
    listings = fan_out.run(lambda machine: _volume_names(inventory, machine, state), holders)
    for machine, on_disk in zip(holders, listings, strict=True):
        missing_volumes = ", ".join(
            volume.title
            for volume in volumes
            if volume.node == machine.name and volume.name not in (on_disk or ())
        )
        if not missing_volumes:
            continue
        remedy = (
            f"Restore it under {inventory.settings.node_storage.path}, or delete these PVCs and their "
            "pods to start with empty volumes"
        )
        if inventory.settings.backup.volumes:
            command = f"kubeforge volumes restore --node {machine.name}"
            if on_disk is not None or machine.name in new_machines:
                yield f"{machine.name} lacks the data of {missing_volumes}. To use copies, run: {command}"
        elif machine.name in new_machines:
            yield (
                f"{machine.name} is a new machine, and the data of {missing_volumes} was on the old one. "
                f"{remedy}"
            )
        elif on_disk is not None:
            yield (
                f"{machine.name} no longer has the data of {missing_volumes}, and backups contain no volume "
                f"data, so pods that use it cannot start. {remedy}"
            )


def _volume_names(
    inventory: model.Inventory, machine: model.Machine, state: states.ClusterState
) -> list[str] | None:
    """Return the names of the volumes on a machine's disk, or None if it is unreachable."""
    script = t"ls {inventory.settings.node_storage.path} 2>/dev/null || true"
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            return machines.as_root(client, machine, script).splitlines()
    except ssh.Unreachable:
        return None
