"""Deletes, recreates and resets machines."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import cast

import msgspec

from kubeforge import data_loss
from kubeforge.config import node_storage
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.converge import playbooks
from kubeforge.destruction import backups, holdings, losses
from kubeforge.destruction.losses import Departure
from kubeforge.effects import assessment, guard, nodes
from kubeforge.effects.model import DataLoss
from kubeforge.inventory import clouds, members, model
from kubeforge.objects import local_volume_cleanup
from kubeforge.providers import interface, provisioning
from kubeforge.state import local as states
lazy from kubeforge.providers.stacks.provider import StackProvider

_RESET = "playbooks/reset.yml"
_EVERYTHING = ("*", ".*")


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """What the `departures` mean for data.

    `notes` name the backups that are moved. `kept` has the patterns of the volumes that a reset leaves.
    """

    departures: Sequence[Departure] = ()
    losses: tuple[DataLoss, ...] = ()
    notes: tuple[str, ...] = ()
    kept: Mapping[str, Sequence[str]] = {}


class Clearance(msgspec.Struct, frozen=True):
    """A verdict without a loss, or whose losses the administrator has accepted. Only `clear` makes one."""

    verdict: Verdict
    warnings: Sequence[str] = ()


def assess(
    inventory: model.Inventory,
    state: states.ClusterState,
    departures: Sequence[Departure],
    *,
    moves_volumes: bool = False,
) -> Verdict:
    """Find the data that goes with the machines. Nothing is changed, and what cannot be read is unknown."""
    if not departures or not assessment.is_installed(state):
        return Verdict(departures=departures)
    objects = holdings.read_objects(state, [departure.name for departure in departures])
    names = {item.name for item in departures if item.loses_volumes and not objects.failure}
    inventory = provisioning.with_connections(inventory, state)
    directories = holdings.read_directories(
        inventory, state, holdings.machines_named(inventory, state, names)
    )
    of_backups = backups.assess(inventory, state, departures)
    of_volumes = (
        loss
        for item in departures
        for loss in losses.of_volumes(
            inventory, item, objects, directories.get(item.name), are_moved=moves_volumes
        )
    )
    return Verdict(
        departures=departures,
        losses=(*of_volumes, *of_backups.losses),
        notes=tuple(of_backups.notes),
        # What has not been looked at stays. An unreachable machine may be back in time for its reset.
        kept={
            name: losses.retained_volumes(objects, name) if name in directories else _EVERYTHING
            for name in (departure.name for departure in departures if not departure.loses_disks)
        },
    )


def clear(
    inventory: model.Inventory,
    state: states.ClusterState,
    departures: Sequence[Departure],
    progress: interface.Progress,
    consent: Consent,
) -> Clearance:
    """Look at the machines once more, just before they go, because volumes can appear during a drain.

    Backups that only these machines have are copied to one that stays.

    Raises: data_loss.Refused.
    """

    def require_consent(found: Sequence[DataLoss]) -> None:
        if not consent.data_loss:
            guard.refuse_losses(found, f"add {data_loss.FLAG}", outcome="no data was destroyed")

    verdict = assess(inventory, state, departures)
    require_consent(verdict.losses)
    if not verdict.notes:
        return Clearance(verdict)
    saved = backups.save(provisioning.with_connections(inventory, state), state, departures, progress)
    require_consent(saved.losses)
    return Clearance(verdict, [*saved.notes, *guard.describe_data(saved.losses)])


def reset(
    inventory: model.Inventory,
    state: states.ClusterState,
    clearance: Clearance,
    names: Sequence[str],
    progress: interface.Progress,
    inventory_file: Path,
) -> None:
    """Uninstall KubeForge from those of the cleared machines that are not deleted.

    Raises: errors.ConvergeError.
    """
    kept = {name: clearance.verdict.kept.get(name, _EVERYTHING) for name in names}
    _play_reset(inventory, state, kept, progress, ("--skip-tags", "save"), inventory_file)


def _play_reset(
    inventory: model.Inventory,
    state: states.ClusterState,
    kept: Mapping[str, Sequence[str]],
    progress: interface.Progress,
    tags: Sequence[str],
    inventory_file: Path | None = None,
) -> None:
    variables = json.dumps({"kubeforge_kept_volumes": kept})
    playbooks.play(
        inventory,
        state,
        progress,
        playbook=_RESET,
        log_name="reset",
        arguments=("--limit", ",".join(sorted(kept)), *tags, "--extra-vars", variables),
        inventory_file=inventory_file,
    )


def delete(provider: interface.Provider, clearance: Clearance, progress: interface.Progress) -> None:
    """Delete the cleared machines that KubeForge has created. Raises: errors.ProvisionFailed."""
    if names := [item.name for item in clearance.verdict.departures if item.fate == "deleted"]:
        try:
            cast(interface.Destroyer, provider).delete_machines(progress, names)
        except interface.ProvisionError as error:
            raise provisioning.to_provision_failure(error) from error


def delete_volume_objects(state: states.ClusterState, clearance: Clearance) -> list[str]:
    """Delete the PVs and snapshots whose data is gone, and return notes about their PVCs."""
    kept = clearance.verdict.kept
    return [
        note
        for departure in clearance.verdict.departures
        if departure.loses_volumes
        for note in local_volume_cleanup.delete_local_volumes(
            state, [departure.name], keeps_retained=departure.name in kept
        )
    ]


def recreations(
    inventory: model.Inventory, state: states.ClusterState, changes: Sequence[interface.Change]
) -> list[Departure]:
    """Return the members that the provider would create again under their names."""
    names = {change.machine for change in changes if change.action == "replace"}
    # These get a successor with another name, and then leave as usual.
    names -= clouds.machines_to_replace(inventory, state).keys()
    return [Departure(name, "recreated") for name in members.read(state) if name in names]


def ensure(
    inventory: model.Inventory,
    state: states.ClusterState,
    provider: interface.Provider,
    progress: interface.Progress,
    consent: Consent = NO_CONSENT,
) -> tuple[interface.Machine, ...]:
    """Create or start the inventory's machines, which can mean that the provider recreates some.

    Raises: data_loss.Refused, interface.ProvisionError.
    """
    specs = provisioning.machine_specs(inventory)
    # A cloud's preview takes as long as its update.
    changes = provider.preview(specs, progress) if _may_have_local_data(inventory, state) else ()
    clear(inventory, state, recreations(inventory, state, changes), progress, consent)
    return cast(interface.Destroyer, provider).ensure(specs, progress)


def _may_have_local_data(inventory: model.Inventory, state: states.ClusterState) -> bool:
    settings = inventory.settings
    if settings.provider == "local" or not assessment.is_installed(state):  # It never recreates a machine.
        return False
    # Its preview is cheap. In a cloud, Pulumi protects the control plane, which has the backups.
    if settings.provider == "libvirt" or node_storage.is_enabled(settings.node_storage, settings.provider):
        return True
    objects, names = holdings.read_objects(state, ()), members.read(state)
    return bool(objects.failure) or any(
        "hostPath" in volume["spec"] or any(nodes.is_only_on(volume, name) for name in names)
        for volume in objects.volumes
    )


# ---- `down`, whose only purpose is to delete, so that its confirmation is the consent


def save_final_snapshot(
    inventory: model.Inventory, state: states.ClusterState, names: Sequence[str], progress: interface.Progress
) -> None:
    """Run only the first part of `reset_cluster`. Raises: errors.ConvergeError."""
    _play_reset(inventory, state, dict.fromkeys(names, _EVERYTHING), progress, ("--tags", "save"))


def reset_cluster(
    inventory: model.Inventory,
    state: states.ClusterState,
    kept: Mapping[str, Sequence[str]],
    progress: interface.Progress,
    *,
    saves: bool,
) -> None:
    """Uninstall KubeForge from the machines in `kept`, and leave those volumes on each.

    Raises: errors.ConvergeError.
    """
    _play_reset(inventory, state, kept, progress, () if saves else ("--skip-tags", "save"))


def destroy_cluster(provider: interface.Provider, progress: interface.Progress, *, disks_stay: bool) -> None:
    """Delete all that the provider has created. Raises: errors.ProvisionFailed."""
    try:
        if isinstance(provider, StackProvider):
            provider.destroy(progress, disks_stay=disks_stay)
        else:
            cast(interface.Destroyer, provider).destroy(progress)
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error
