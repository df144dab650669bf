"""Reads a machine's services, release and certificate expiry dates."""

from collections.abc import Iterable, Iterator
from string.templatelib import Template

import msgspec

from kubeforge import fan_out
from kubeforge.backups import etcd_health
from kubeforge.health import service_health
from kubeforge.inventory import model
from kubeforge.pki import expiry_report
from kubeforge.preflight import datastore_state, missing_mounts, moved_data
from kubeforge.preflight.missing_mounts import MissingMount
from kubeforge.remote_state import machines
from kubeforge.rollout import machine_updates
from kubeforge.software import end_of_life, installed
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import identity
from kubeforge.state import local as states
from kubeforge.status import adoption_status, waiting_updates
from kubeforge.volumes import usage

BGP_PREFIX = "BGP to "
_READ_RELEASE_COMMAND = t"cat /etc/kubeforge/machine.json 2>/dev/null | tr -d '\\n'; echo"

_BGP_SESSIONS_COMMAND = (
    t"birdc -s /run/kube-network/bird.ctl show protocols 2>/dev/null | "
    t"""awk '$2 == "BGP" && $6 != "Established" {{sub("peer-", "", $1); print "bgp=" $1}}'"""
)
"""Prints the BGP peers that a node has no session with."""


class MachineStatus(msgspec.Struct, frozen=True):
    """A machine's status. `problem` says why it could not be read."""

    problem: str = ""
    down: tuple[str, ...] = ()
    count: int = 0
    release: str = ""
    endings: tuple[expiry_report.Expiry, ...] = ()
    etcd: etcd_health.Report | None = None
    versions: dict[str, str] = {}
    upstream: dict[str, str] = {}
    datastore: datastore_state.State | None = None
    updates: machine_updates.Report = msgspec.field(default_factory=machine_updates.Report)
    missing_mounts: tuple[MissingMount, ...] = ()
    volume_disk: usage.Disk | None = None

    @property
    def waiting_for_mount(self) -> set[str]:
        """The units that start by themselves once their disk is mounted."""
        return {"node-storage"} & {unit for mount in self.missing_mounts for unit in mount.units}


def read(inventory: model.Inventory, machine: model.Machine, state: states.ClusterState) -> MachineStatus:
    """Read a machine's status over SSH."""
    units = service_health.required_units(inventory, machine)
    unconverted = adoption_status.unconverted_components(
        inventory, machine, adoption_status.read_progress(state)
    )
    script = t"{_unit_states_command(units, unconverted)}{_READ_RELEASE_COMMAND}\n{_BGP_SESSIONS_COMMAND}"
    script += t"{end_of_life.SCRIPT}{installed.SCRIPT}{expiry_report.SCRIPT}"
    script += t"\n{moved_data.UNIT_FLAG}{missing_mounts.SCRIPT}{usage.DISK_SCRIPT}"
    is_member = machine in inventory.etcd
    if is_member:
        script += t"\n{etcd_health.SCRIPT}"
    is_control_plane = machine in inventory.control_plane
    if is_control_plane:
        script += datastore_state.SCRIPT
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            lines = machines.as_root(client, machine, script).splitlines()
    except ssh.Unreachable as error:
        return MachineStatus(problem=error.cause)
    inactive_units = tuple(
        unit for unit, unit_state in zip(units, lines, strict=False) if unit_state != "active"
    )
    release_line = lines[len(units)] if len(lines) > len(units) else ""
    return MachineStatus(
        down=(*inactive_units, *(BGP_PREFIX + peer for peer in down_bgp_peers(lines))),
        count=len(units) - len(inactive_units),
        release=identity.parse_release(release_line),
        endings=tuple(expiry_report.read(machine.name, lines)),
        etcd=etcd_health.parse(lines) if is_member else None,
        versions=end_of_life.parse(lines),
        upstream=installed.upstream_versions(installed.parse(lines)),
        datastore=datastore_state.parse(lines) if is_control_plane else None,
        updates=waiting_updates.read(inventory, machine, state),
        missing_mounts=missing_mounts.parse(lines),
        volume_disk=usage.parse_disk(lines),
    )


def _unit_states_command(units: list[str], unconverted: frozenset[str]) -> Template:
    """Return a command that prints each unit's state. The `unconverted` may run as pods instead."""
    if not unconverted:
        return t"systemctl is-active {units}\n"
    # The kernel cuts the names of processes after 15 characters.
    return shell.lines(
        (t"pgrep -x {unit[:15]} >/dev/null && echo active || " if unit in unconverted else t"")
        + t"systemctl is-active {unit}"
        for unit in units
    )


def down_bgp_peers(lines: Iterable[str]) -> Iterator[str]:
    """Extract the addresses of BGP peers without a session from the script's output."""
    return (line.removeprefix("bgp=") for line in lines if line.startswith("bgp="))


def read_all(
    inventory: model.Inventory, state: states.ClusterState, *, limit: int = fan_out.MAX_PARALLEL
) -> dict[str, MachineStatus]:
    """Return the status of every machine by name."""
    statuses = fan_out.run(lambda machine: read(inventory, machine, state), inventory.machines, limit=limit)
    return {machine.name: status for machine, status in zip(inventory.machines, statuses, strict=True)}
