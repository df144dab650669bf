"""Reads which volumes and snapshots the API has, and which directories are on the machines' disks."""

import re
from collections.abc import Collection, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.data_sources import SNAPSHOT_CONTENTS
from control_plane.api.meta import Object
from control_plane.client import rest
from control_plane.lib.volume_copies import records
from kubeforge import api_session, fan_out
from kubeforge.inventory import members, model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_API_SECONDS = 30.0
_UID = records.VOLUME_PATTERN.removeprefix("pvc-")
_DATA_DIRECTORY = re.compile(rf"(pvc|snapshot)-{_UID}|replaced-pvc-{_UID}-[\d-]{{1,30}}")


class Objects(msgspec.Struct, frozen=True, kw_only=True):
    """The API's objects about data. If they could not be listed, `failure` says why."""

    volumes: list[Object] = []
    claims: list[Object] = []
    snapshots: list[Object] = []
    pods: list[Object] = []
    """Those of the machines in question, if any PersistentVolume is a `hostPath`."""
    failure: str = ""


def read_objects(state: states.ClusterState, names: Sequence[str]) -> Objects:
    async def read(api: rest.Client) -> Objects:
        volumes = (await api.list(resources.PERSISTENT_VOLUMES)).items
        pods: list[Object] = []
        for name in names if any("hostPath" in volume["spec"] for volume in volumes) else ():
            pods += (await api.list(resources.PODS, field_selector=f"spec.nodeName={name}")).items
        return Objects(
            volumes=volumes,
            claims=(await api.list(resources.PERSISTENT_VOLUME_CLAIMS)).items if volumes else [],
            snapshots=await _list_snapshots(api),
            pods=pods,
        )

    try:
        return api_session.run(state, read, timeout=_API_SECONDS)
    except api_session.ApiError as error:
        return Objects(failure=error.reason)


async def _list_snapshots(api: rest.Client) -> list[Object]:
    try:
        return (await api.list(SNAPSHOT_CONTENTS)).items
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return []
        raise


def machines_named(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str]
) -> list[model.Machine]:
    """Return how to reach the machines, except those whose address another one has by now."""
    addresses = {machine.address for machine in inventory.machines}
    return [
        *(machine for machine in inventory.machines if machine.name in names),
        *(
            members.to_machine(member, inventory)
            for name, member in members.read(state).items()
            if name in names and not inventory.find_machine(name) and member.address not in addresses
        ),
    ]


def read_directories(
    inventory: model.Inventory, state: states.ClusterState, machines: Sequence[model.Machine]
) -> dict[str, list[str]]:
    """Return the directories of volumes, snapshots and replaced files on the machines that can be reached."""
    script = t"ls {inventory.settings.node_storage.path} 2>/dev/null || true"

    def read(machine: model.Machine) -> list[str]:
        with ssh.connect(machine, state.known_hosts) as client:
            return list(filter(_DATA_DIRECTORY.fullmatch, ssh.run_as_root(client, machine, script).split()))

    outcomes = fan_out.outcomes(read, machines, expected=ssh.Unreachable, read_only=True)
    return {outcome.item.name: outcome.result() for outcome in outcomes if not outcome.error}
