"""One machine's part of the cluster lock: a file, locked by a process that we send heartbeats to.

No clocks are compared and nothing needs cleanup. If the admin host crashes, sleeps or loses its network, the
process exits within LEASE and the kernel releases the file. So does a reboot.
"""

import json
from string.templatelib import Template

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, shell

LEASE_SECONDS = 60
"""Seconds without a heartbeat after which the lock is released."""
HEARTBEAT_SECONDS = 10.0
RESPONSE_TIMEOUT_SECONDS = 20.0
FILE = "/run/kubeforge.lock"


def _hold_script(file: str, lease: float) -> Template:
    # The first line identifies the holder. Each further line is a heartbeat and gets a reply.
    return t"""
IFS= read -r told
exec 9<>{file}
if flock -n 9; then
  printf '%s\\n' "$told" >{file}
  echo held
  while read -r -t {lease} _; do echo held; done
  : >{file}
else
  cat {file}
fi
"""


def command(file: str = FILE, lease: float = LEASE_SECONDS) -> list[str]:
    """Return the command that holds the lock. It needs bash, because POSIX `read` has no -t."""
    return ["bash", "-c", shell.render(_hold_script(file, lease))]


class Holder(msgspec.Struct, frozen=True, kw_only=True):
    """The lock's holder. `since` is in UTC, and `run` is unique to each run."""

    who: str
    since: str
    what: str
    run: str

    def locked_error(self) -> errors.StateError:
        return errors.StateError(
            f"{self.who} has been running `kubeforge {self.what}` on this cluster since {self.since}",
            hint=f"wait for it to finish; if that run has died, its lock expires within {LEASE_SECONDS} s",
        )


def read_holder(client: paramiko.SSHClient, machine: model.Machine) -> Holder | None:
    """Return who holds a machine's lock, without waiting for it. Raises: ssh.Unreachable."""
    try:
        return msgspec.json.decode(ssh.run_as_root(client, machine, t"cat {FILE} || true"), type=Holder)
    except msgspec.DecodeError:
        return None


class LockLost(Exception):
    """The connection to the machine was lost, or the lock expired."""


class MachineLock:
    """The lock on one machine, over a connection of its own."""

    def __init__(self, client: paramiko.SSHClient, machine: model.Machine, holder: Holder) -> None:
        """Acquire the lock.

        Raises: LockLost; errors.StateError when somebody else holds it.
        """
        line, password = shell.wrap_as_root(machine, command())
        try:
            self._remote_command = framing.Command(client, line, RESPONSE_TIMEOUT_SECONDS)
            self._remote_command.send(password + json.dumps(msgspec.to_builtins(holder)) + "\n")
            response = self._remote_command.stdout.readline().decode(errors="replace").strip()
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise LockLost(str(error)) from error
        if response == "held":
            return
        try:
            current_holder = msgspec.json.decode(response, type=Holder)
        except msgspec.DecodeError as error:
            raise LockLost(response) from error
        if current_holder.run == holder.run:
            raise LockLost("this run's previous connection is still open")
        raise current_holder.locked_error()

    def send_heartbeat(self) -> None:
        """Send a heartbeat. Raises: LockLost."""
        try:
            self._remote_command.send("\n")
            response = self._remote_command.stdout.readline()
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise LockLost(str(error)) from error
        if not response:
            raise LockLost("the lock has expired")

    def release(self) -> None:
        """Release the lock and wait for the remote process to exit."""
        try:
            self._remote_command.channel.shutdown_write()
            self._remote_command.stdout.read()
        except OSError, EOFError, paramiko.SSHException:
            return  # the lease expires anyway
