"""Saves the backups and the copies of volumes that are only on control-plane machines which leave."""

import shlex
from collections.abc import Callable, Iterator, Sequence

import msgspec

from kubeforge import errors
from kubeforge.backups import evacuation as datastore
from kubeforge.destruction import holdings
from kubeforge.destruction.losses import Departure
from kubeforge.effects.model import DataLoss, Ref
from kubeforge.inventory import members, model
from kubeforge.providers import interface, provisioning
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import evacuation as copies
from kubeforge.workloads import controllers

type Progress = Callable[[str, str], None]
_START_IT = "to save its backups, start {} and run the command again"


class Findings(msgspec.Struct, frozen=True):
    """What cannot be saved, and `notes` about what is."""

    losses: Sequence[DataLoss] = ()
    notes: Sequence[str] = ()


def _holders(
    inventory: model.Inventory, state: states.ClusterState, departures: Sequence[Departure]
) -> list[Departure]:
    """Return the departures after which the cluster no longer reads a machine's backups."""
    recorded, staying = members.read(state), {machine.name for machine in inventory.control_plane}
    return [
        item
        for item in departures
        if item.name in recorded and "control_plane" in recorded[item.name].roles
        if item.loses_volumes or (item.fate == "rejoins" and item.name not in staying)
        if not _is_already_deleted(inventory, state, item)
    ]


def _is_already_deleted(inventory: model.Inventory, state: states.ClusterState, departure: Departure) -> bool:
    """Return whether an interrupted removal has deleted the machine, and so has dealt with its backups."""
    is_repeated = departure.fate == "deleted" and departure.name in journal.removing(state)
    provider = (
        provisioning.provider(inventory, state) if is_repeated and inventory.settings.is_hosted else None
    )
    if provider is None:
        return False
    try:
        return all(machine.name != departure.name for machine in provider.describe())
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error


def assess(
    inventory: model.Inventory, state: states.ClusterState, departures: Sequence[Departure]
) -> Findings:
    """Say what `save` would do."""
    if not (leaving := _holders(inventory, state, departures)):
        return Findings()
    stranded = _find_stranded(inventory, state, leaving)
    volumes = copies.assess(agent_calls.Agents(inventory, state), [item.name for item in leaving])
    losses, notes = list[DataLoss](), list[str]()
    for item in leaving:
        losses += _unknown(inventory, item, stranded, volumes)
        if count := sum(backup.machine.name == item.name for backup in stranded.backups):
            notes.append(f"the backups that only {item.name} has ({count}) move to another machine first")
        if titles := controllers.list_names(
            {each.title for each in volumes.stranded if each.machine == item.name}
        ):
            if inventory.settings.backup.volumes:
                notes.append(f"the copies of {titles} on {item.name} move to another machine first")
            else:
                remedy = "to move the copies, set backup.volumes: true, and run kubeforge up first"
                losses.append(_loss(item, f"the copies of {titles}", remedy))
    return Findings(losses, notes)


def save(
    inventory: model.Inventory,
    state: states.ClusterState,
    departures: Sequence[Departure],
    progress: Progress,
) -> Findings:
    """Copy them to a machine that stays. Nothing is deleted, so this can be interrupted and repeated."""
    leaving, losses, notes = _holders(inventory, state, departures), list[DataLoss](), list[str]()

    def not_moved(what: str, error: errors.KubeforgeError) -> None:
        losses.extend(
            _loss(item, f"{what}, which were not moved ({error.message})", error.hint) for item in leaving
        )

    try:
        notes += datastore.evacuate(inventory, state, _find_stranded(inventory, state, leaving), progress)
    except errors.MachineError as error:
        not_moved("its backups", error)
    if inventory.settings.backup.volumes:
        try:
            copies.move(agent_calls.Agents(inventory, state), [item.name for item in leaving], progress)
        except errors.ConvergeError as error:
            not_moved("its copies of volumes", error)
    return Findings(losses, notes)


def _find_stranded(
    inventory: model.Inventory, state: states.ClusterState, leaving: Sequence[Departure]
) -> datastore.Stranded:
    machines = holdings.machines_named(inventory, state, {item.name for item in leaving})
    return datastore.find_stranded(inventory, state, machines)


def _unknown(
    inventory: model.Inventory, departure: Departure, stranded: datastore.Stranded, volumes: copies.Assessment
) -> Iterator[DataLoss]:
    """Each control-plane machine takes the same backups of the datastore, but only one gets a volume's."""
    remedy, settings = _START_IT.format(shlex.quote(departure.name)), inventory.settings.backup
    if departure.name in volumes.unknown:
        last = controllers.list_names(set(volumes.unaccounted or ()))
        what = f"the last copies of {last}" if last else "any copies of volumes"
        yield _loss(departure, f"{what}, because it cannot be reached", remedy)
    is_on_machines = bool(settings.schedule) and settings.machine_target.startswith("/")
    if departure.name in stranded.unreachable and is_on_machines and not stranded.others_have_backups:
        yield _loss(
            departure, "any backups, because it cannot be reached and no other machine has one", remedy
        )


def _loss(departure: Departure, what: str, remedy: str) -> DataLoss:
    """A reset leaves the directory of the backups, so only deleting the machine needs consent."""
    return DataLoss(
        type="backup",
        owner=Ref("Node", "", departure.name),
        volume=what,
        cause=departure.cause,
        remedy=(remedy or "correct that, and run the command again") if departure.loses_disks else "",
    )
