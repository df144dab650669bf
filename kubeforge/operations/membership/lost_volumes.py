"""Detects volumes that the cluster still expects on a machine that was reinstalled or replaced."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator

from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.stages.builtin_objects import volume_losses
from kubeforge.state import local as states
from kubeforge.state.remote import machines


def lost_volume_warnings(
    inventory: model.Inventory, state: states.ClusterState, new_machines: Collection[str]
) -> Iterator[str]:
    """Return a warning for each of `new_machines`, which have no KubeForge yet, that lacks volumes."""
    if state.uninitialized_marker.exists():
        return
    try:
        volumes = volume_losses.find(state, new_machines)
    except volume_losses.VolumeListError:
        return  # the API server may be among what this run repairs; the kubelet reports the volumes later
    for machine in inventory.cluster:
        expected_volumes = [volume for volume in volumes if volume.node == machine.name]
        # A separate data disk survives a reinstallation.
        on_disk = _volume_names(inventory, machine, state) if expected_volumes else []
        if missing_volumes := [volume.title for volume in expected_volumes if volume.name not in on_disk]:
            yield (
                f"{machine.name} is a new machine, and the data of "
                f"{', '.join(missing_volumes)} was on the old one. "
                f"Restore it under {inventory.settings.node_storage.path}, or delete these PVCs and their "
                "pods to start with empty volumes"
            )


def _volume_names(
    inventory: model.Inventory, machine: model.Machine, state: states.ClusterState
) -> list[str]:
    script = f"ls {shlex.quote(inventory.settings.node_storage.path)} 2>/dev/null || true"
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            return machines.as_root(client, machine, script).splitlines()
    except ssh.Unreachable:
        return []
