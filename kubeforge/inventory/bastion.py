"""SSH access to private cloud machines, through the bastion or the cloud's tunnel command."""

import shlex
import shutil

from kubeforge.config import cloud, providers
from kubeforge.inventory import ssh_options
from kubeforge.state import local as states

TUNNELS = {provider.tunnel.mode: provider.tunnel for provider in providers.CLOUDS.values() if provider.tunnel}
"""The clouds' SSH tunnels, by `cloud.access.mode`."""


def missing_tunnel_program(settings: cloud.CloudSettings) -> str:
    """Return the first program that the tunnel needs and that is not installed, if any."""
    tunnel = TUNNELS.get(settings.access.mode)
    return next(
        (program for program in (tunnel.programs if tunnel else ()) if shutil.which(program) is None), ""
    )


def ssh_arguments(
    machine: cloud.CloudMachine,
    settings: cloud.CloudSettings,
    outputs: cloud.CloudOutputs,
    state: states.ClusterState,
    key: str,
) -> str:
    """Return the ssh arguments to reach a machine, which are empty for a direct connection."""
    bastion = next((machine for machine in outputs.machines if machine.group == "bastion"), None)
    if tunnel := TUNNELS.get(settings.access.mode):
        command = tunnel.command(machine, settings)
    elif bastion and machine.name != bastion.name:
        # A ProxyCommand, because ProxyJump would connect to the bastion without our key and our known hosts.
        files = (*ssh_options.identity_file_args(key), *ssh_options.known_hosts_args(state.known_hosts))
        # The outer ssh expands percent signs once more.
        command = ["ssh", "-W", "%h:%p", "-q", *(argument.replace("%", "%%") for argument in files)]
        command += ["-o", "IdentitiesOnly=yes", "-o", "StrictHostKeyChecking=accept-new"]
        command += ["-o", "ServerAliveInterval=5", f"{outputs.ssh_user}@{bastion.public_address}"]
    else:
        return ""
    return shlex.join(["-o", f"ProxyCommand={shlex.join(command)}"])
