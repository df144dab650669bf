"""Runs the collection's programs on a machine without Ansible."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from kubeforge import resources
from kubeforge.inventory import connection, model
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, sessions

_PROTOCOL_MODULE_PATH = (
    "playbooks/collections/ansible_collections/kubeforge/machine/plugins/plugin_utils/protocol.py"
)


@functools.cache
def _load_protocol_module() -> ModuleType:
    """Load the collection's module, which is not on our import path.

    `runpy.run_path` fails once Ansible has read an inventory, because its import hook claims this path.
    """
    spec = importlib.util.spec_from_file_location("protocol", resources.path(_PROTOCOL_MODULE_PATH))
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


class Process:
    """A Python process on a machine, which runs one program after another as root."""

    def __init__(self, machine: str, command: framing.Command) -> None:
        self._machine, self._command = machine, command

    def call(self, programs: Sequence[str], params: dict[str, Any], *, check: bool = False) -> dict[str, Any]:
        """Load `programs`, and return the result of the last one.

        Raises: ssh.Unreachable.
        """
        protocol = _load_protocol_module()
        self._command.send(f"{protocol.encode_request(tuple(programs), params, check=check).decode()}\n")
        for line in self._command.stdout:
            text = line.decode(errors="replace")
            if text.endswith("\n") and (result := protocol.parse_result(text)) is not None:
                return dict(result)
        code, problems = self._command.wait_for_exit()
        if code == sessions.SSH_FAILED:
            raise ssh.Unreachable(self._machine, "the connection broke", "try again")
        reason = problems.strip().rpartition("\n")[2] or f"exit code {code}"
        raise ssh.Unreachable(
            self._machine, f"as root: {reason}", "use ansible_user: root or allow passwordless sudo"
        )


@contextlib.contextmanager
def start(machine: model.Machine, known_hosts: Path, timeout: float) -> Iterator[Process]:
    """Yield a process that exits after the block. `timeout` is the limit for each call, in seconds.

    Raises: ssh.Unreachable, also if the connection breaks within the block.
    """
    python = str(machine.variables.get("ansible_python_interpreter") or "/usr/bin/python3")
    script = (
        f"{python} -I -c {shlex.quote(_load_protocol_module().START)}"  # It can be `/usr/bin/env python3`.
    )
    command_line, password = connection.wrap_as_root(machine, f"sh -c {shlex.quote(script)}")
    with ssh.connect(machine, known_hosts) as client:
        command = framing.Command(client, command_line, timeout)
        command.send(password)
        yield Process(machine.name, command)
        # The next session on this connection must not exceed the server's MaxSessions.
        command.send("", last=True)
        command.stdout.read()
        command.wait_for_exit()
