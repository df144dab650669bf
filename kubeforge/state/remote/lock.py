"""One machine's part of the cluster lock: a file, locked by a process that we send heartbeats to.

No clocks are compared and nothing needs cleanup. If the admin host crashes, sleeps or loses its network, the
process exits within LEASE and the kernel releases the file. So does a reboot.
"""

from __future__ import annotations

import json
import shlex

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.inventory import connection, model
from kubeforge.ssh import framing

LEASE = 60
"""Seconds without a heartbeat after which the lock is released."""
BEAT = 10.0
ANSWER = 20.0
FILE = "/run/kubeforge.lock"
# The first line identifies the holder. Each further line is a heartbeat and gets a reply.
_HOLD = """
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


def command(file: str = FILE, lease: float = LEASE) -> str:
    """Return the command that holds the lock. It needs bash, because POSIX `read` has no -t."""
    return f"bash -c {shlex.quote(_HOLD.format(file=file, lease=lease))}"


class Holder(msgspec.Struct, frozen=True, kw_only=True):
    """The lock's holder. `since` is in UTC, and `run` is unique to each run."""

    who: str
    since: str
    what: str
    run: str

    def refusal(self) -> errors.StateError:
        return errors.StateError(
            f"{self.who} has been running `kubeforge {self.what}` on this cluster since {self.since}",
            hint=f"wait for it to finish; if that run has died, its lock expires within {LEASE} s",
        )


class LockLost(Exception):
    """The connection to the machine was lost, or the lock expired."""


class MachineLock:
    """The lock on one machine, over a connection of its own."""

    def __init__(self, client: paramiko.SSHClient, machine: model.Machine, holder: Holder) -> None:
        """Acquire the lock.

        Raises: LockLost; errors.StateError when somebody else holds it.
        """
        line, password = connection.as_root(machine, command())
        try:
            self._command = framing.Command(client, line, ANSWER)
            self._command.send(password + json.dumps(msgspec.to_builtins(holder)) + "\n")
            answer = self._command.stdout.readline().decode(errors="replace").strip()
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise LockLost(str(error)) from error
        if answer == "held":
            return
        try:
            other = msgspec.json.decode(answer, type=Holder)
        except msgspec.DecodeError as error:
            raise LockLost(answer) from error
        if other.run == holder.run:
            raise LockLost("this run's previous connection is still open")
        raise other.refusal()

    def beat(self) -> None:
        """Send a heartbeat. Raises: LockLost."""
        try:
            self._command.send("\n")
            answer = self._command.stdout.readline()
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise LockLost(str(error)) from error
        if not answer:
            raise LockLost("the lock has expired")

    def release(self) -> None:
        """Release the lock and wait for the remote process to exit."""
        try:
            self._command.channel.shutdown_write()
            self._command.stdout.read()
        except (OSError, EOFError, paramiko.SSHException):
            return  # the lease expires anyway
