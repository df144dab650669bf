"""`kubeforge logs`: shows systemd journals from all machines."""

import os
import sys
import threading
from typing import Annotated

import typer

from kubeforge import errors, fan_out, terminal
from kubeforge.cli import common, machine_lookup
from kubeforge.config import decode
from kubeforge.inventory import model
from kubeforge.inventory.features import table as features
from kubeforge.providers import provisioning
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, shell

UNITS = (
    *(
        unit
        for feature in features.FEATURES
        for unit in (*feature.units, *feature.other_units)
        if "." not in unit
    ),
    "strongswan",
)
_COLOURS = (36, 33, 32, 35, 34, 31)


def _complete_unit(incomplete: str) -> list[str]:
    return [unit for unit in UNITS if unit.startswith(incomplete)]


def logs(
    unit: Annotated[
        list[str] | None,
        typer.Option(
            "--unit",
            "-u",
            metavar="UNIT",
            help="Only this systemd unit. Repeatable.",
            autocompletion=_complete_unit,
        ),
    ] = None,
    machine: Annotated[
        list[str] | None,
        typer.Option(
            "--machine",
            "-m",
            metavar="NAME",
            help="Only this machine. Repeatable.",
            autocompletion=common.complete_machine,
        ),
    ] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Keep printing new lines.")] = False,
    lines: Annotated[
        int,
        typer.Option("--lines", "-n", metavar="N", help="How many recent lines to show from each machine."),
    ] = 50,
    since: Annotated[
        str,
        typer.Option("--since", metavar="TIME", help="Only lines since this time, in journalctl's syntax."),
    ] = "",
    inventory: common.InventoryOption = None,
) -> None:
    """Show the journal of the cluster's systemd units from all machines, with each line's machine."""
    cluster_inventory, state = common.open_cluster(inventory)
    connected_inventory = provisioning.with_connections(cluster_inventory, state)
    selected_machines = [
        machine_lookup.find_machine(connected_inventory, name) for name in machine or ()
    ] or list(connected_inventory.machines)
    units = [arg for name in unit or UNITS for arg in ("-u", name)]
    command = [
        "journalctl",
        "--no-pager",
        "-o",
        "short-precise",
        "--no-hostname",
        "-q",
        "-n",
        str(lines),
        *units,
    ]
    command += ["--follow"] if follow else []
    command += ["--since", since] if since else []
    width = max(len(machine.name) for machine in selected_machines)
    output_lock = threading.Lock()
    line_count = 0

    def stream_journal(host_index: int, host: model.Machine) -> None:
        nonlocal line_count
        line_prefix = f"{host.name:<{width}} | "
        if sys.stdout.isatty():
            line_prefix = f"\033[{_COLOURS[host_index % len(_COLOURS)]}m{line_prefix}\033[0m"
        line, password = shell.wrap_as_root(host, command)
        with ssh.connect(host, state.known_hosts) as client:
            remote_command = framing.Command(client, line, None)
            remote_command.send(password, last=True)
            for text in remote_command.stdout:
                with output_lock:
                    line_count += 1
                    sys.stdout.write(line_prefix + terminal.escape(text.decode(errors="replace")))
                    sys.stdout.flush()
            code, problem = remote_command.wait_for_exit()
            if code:
                raise errors.MachineError(
                    [f"{host.name}: {(problem.strip() or 'journalctl failed').splitlines()[-1]}"]
                )

    try:
        outcomes = fan_out.outcomes(
            lambda item: stream_journal(*item),
            enumerate(selected_machines),
            expected=(ssh.Unreachable, errors.MachineError),
            limit=len(selected_machines),
            read_only=True,
        )
    except KeyboardInterrupt:
        # The reader threads block on the network, so exit without waiting for them.
        sys.stdout.flush()
        os._exit(130)
    if problems := [
        outcome.error
        for outcome in outcomes
        if isinstance(outcome.error, ssh.Unreachable | errors.MachineError)
    ]:
        raise errors.MachineError([str(error) for error in problems], hint=problems[0].hint)
    unknown_units = [name for name in unit or () if name.removesuffix(".service") not in UNITS]
    if unknown_units and not line_count:
        raise errors.MachineError(
            [
                f"no machine has logs of a unit named {name}; {decode.did_you_mean(name, UNITS)}"
                for name in unknown_units
            ]
        )
