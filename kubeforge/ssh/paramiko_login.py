"""Logs in with paramiko itself, for callers that need its transport, such as for SFTP or port forwarding.

KubeForge's own commands do not use this, because paramiko understands only a part of ssh_config(5).
"""

from pathlib import Path

import paramiko

from kubeforge.config import families
from kubeforge.inventory import connection, model
from kubeforge.ssh import host_keys, trust
from kubeforge.ssh import private_key_checks as private_keys


def log_in(client: paramiko.SSHClient, machine: model.Machine, known_hosts: Path, timeout: float) -> None:
    """Connect `client` to `machine`.

    Raises: OSError, EOFError, paramiko.SSHException.
    """
    host, port, user, keys, channel = _connection_parameters(machine)
    # OpenSSH has logged in before, and has checked and pinned the key.
    name = trust.user_trust(machine).name
    host_keys.configure_host_key_checking(client, known_hosts, host, port, pinned_as=name)
    password = machine.variables.get("ansible_password")
    passphrase = machine.variables.get("ansible_ssh_private_key_passphrase")
    client.connect(
        host,
        port=port,
        username=user,
        key_filename=keys or None,
        password=str(password) if password else None,
        passphrase=str(passphrase) if passphrase else None,
        sock=channel,
        timeout=timeout,
        banner_timeout=3 * timeout,
        auth_timeout=6 * timeout,
    )


def _connection_parameters(
    machine: model.Machine,
) -> tuple[str, int, str, list[str], paramiko.ProxyCommand | None]:
    """Return host, port, user, key files and proxy. The inventory overrides ~/.ssh/config."""
    config = paramiko.SSHConfig()
    file = Path("~/.ssh/config").expanduser()
    if file.exists():
        with file.open() as lines:
            config.parse(lines)
    host_config = config.lookup(machine.ssh_host)
    host = host_config.get("hostname", machine.ssh_host)
    user = str(machine.variables.get("ansible_user") or host_config.get("user") or "root")
    port = int(machine.variables.get("ansible_port") or host_config.get("port") or 22)
    keys = [str(machine.ssh_key)] if machine.ssh_key else list(host_config.get("identityfile", []))
    if machine.ssh_key and private_keys.is_public_key(machine.ssh_key.read_bytes()):
        keys = []
    command = connection.proxy_command(machine) or host_config.get("proxycommand")
    if command is None and (hops := host_config.get("proxyjump")):
        command = (
            connection.jump_to_proxy_command(hops, f"{families.bracket_ipv6(host)}:{port}")
            if hops != "none"
            else None
        )
    channel = paramiko.ProxyCommand(command) if command and command != "none" else None
    return host, port, user, keys, channel
