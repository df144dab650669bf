"""Finds out whether a user's sudo works without a password, and whether it hangs on name resolution."""

import paramiko

from kubeforge.inventory import model
from kubeforge.ssh import client as ssh

_SLOW_SECONDS = 4
# sudo may not be killed by its caller, so only the wait for it is limited.
PROBE = t"""
timeout {_SLOW_SECONDS} sh -c 'sudo -n true </dev/null >/dev/null 2>&1 & wait $!'
code=$?
if [ $code = 124 ]; then
  timeout {_SLOW_SECONDS} getent hosts "$(uname -n)" >/dev/null || {{ echo "unresolved $(uname -n)"; exit; }}
  sudo -n true 2>/dev/null
  code=$?
fi
[ $code = 0 ] && echo passwordless || echo no
"""


def is_passwordless(client: paramiko.SSHClient, machine: model.Machine) -> bool:
    """Return whether the SSH user can run sudo without a password.

    Raises: ssh.Unreachable when every sudo waits for a name server; OSError, paramiko.SSHException.
    """
    probe_result, _, hostname = ssh.run(client, PROBE).stdout.strip().partition(" ")
    if probe_result == "unresolved":
        raise ssh.Unreachable(
            machine.name,
            f"sudo is slow because the machine's own hostname {hostname} does not resolve",
            f"add the line `127.0.1.1 {hostname}` to /etc/hosts on {machine.name}, or fix its name servers",
        )
    return probe_result == "passwordless"


def requiretty_remedy(machine: model.Machine) -> str:
    """Return what to do about `requiretty`. A terminal would corrupt the programs and archives on stdin."""
    return (
        f"add the line `Defaults:{machine.ssh_user} !requiretty` with visudo on {machine.name}, "
        "or use ansible_user: root"
    )
