"""`kubeforge ssh`: a shell or one command on a machine."""

import contextlib
import os
import shutil
from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.cli import common, machine_lookup
from kubeforge.inventory import connection
from kubeforge.providers import provisioning
from kubeforge.ssh import trust


def ssh(
    machine: Annotated[
        str,
        typer.Argument(
            metavar="MACHINE",
            help="The name of a machine in the inventory.",
            autocompletion=common.complete_machine,
        ),
    ],
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="[COMMAND]...", help="The command to run instead of a shell."),
    ] = None,
    inventory: common.InventoryOption = None,
) -> None:
    """Open a shell on a machine, or run a command there: `kubeforge ssh cp1 systemctl --failed`."""
    # Accept `--` as the end of the options, as ssh does.
    command = command[1:] if command and command[0] == "--" else command
    cluster_inventory, state = common.open_cluster(inventory)
    machine_lookup.find_machine(cluster_inventory, machine)
    target = machine_lookup.find_machine(provisioning.with_connections(cluster_inventory, state), machine)
    if target.is_admin_host:
        shell = os.environ.get("SHELL") or "/bin/sh"
        os.execv(shell, [shell, *(["-c", " ".join(command)] if command else [])])
    options = ["-l", target.ssh_user, *trust.options(target, state.known_hosts)]
    options += ["-o", "RemoteCommand=none"] if command else []
    program, *arguments = connection.ssh_command(target, *options)
    ssh_path = shutil.which(program)
    if ssh_path is None:
        raise errors.MachineError(
            [f"{program} is not installed on this computer"], hint="install the package openssh-client"
        )
    with contextlib.suppress(errors.StateError):  # ssh reports a host key that it cannot save
        state.create_directory()
    destination = f"{target.ssh_user}@{target.ssh_host}"
    os.execv(ssh_path, [ssh_path, *arguments, destination, *(["--", *command] if command else [])])
