"""Streams a snapshot of the cluster's datastore from a control-plane machine over SSH."""

import inspect
from collections.abc import Generator
from pathlib import Path

import paramiko

from control_plane.lib.datastore_files import snapshot
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, shell

_TIMEOUT = 120.0
"""Seconds without data. It leaves time to try every etcd member."""
_CHUNK = 1 << 20


def stream_snapshot(machine: model.Machine, source: snapshot.Source, known_hosts: Path) -> Generator[bytes]:
    """Yield the output of `snapshot.write_to_stdout` in parts.

    Raises: errors.MachineError, also after the first part.
    """
    script = inspect.getsource(snapshot)
    # The credentials are part of the input, because other users can read a command line.
    main_call = f"\nwrite_to_stdout({source!r})\n"
    command, password = shell.python_as_root(machine, ["-I", "-"])
    try:
        with ssh.connect(machine, known_hosts) as client:
            remote_command = framing.Command(client, command, _TIMEOUT)
            remote_command.send(password + script + main_call, last=True)
            while chunk := remote_command.stdout.read(_CHUNK):
                yield chunk
            code, output = remote_command.wait_for_exit()
    except ssh.Unreachable as error:
        raise errors.MachineError([str(error)]) from error
    except (OSError, EOFError, paramiko.SSHException) as error:
        cause = str(error) or type(error).__name__
        raise errors.MachineError([f"{machine.name}: the connection broke: {cause}"]) from error
    if code:
        lines = output.strip().splitlines() or [f"exit code {code}"]
        raise errors.MachineError([f"{machine.name}: cannot take a snapshot: {lines[-1]}"])
