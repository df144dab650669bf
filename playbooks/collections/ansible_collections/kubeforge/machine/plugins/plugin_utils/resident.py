"""One Python process on each machine for a whole playbook, where SSH and Python would start for every step.

That start costs more than most steps.  It is a short cut only: without the broker, or when it has no answer,
a request goes the ordinary way, which also tells what is wrong with a machine.  Steps can be repeated, so
nothing is lost when one was done and its answer was not.
"""

from __future__ import annotations

import json
import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ansible_collections.kubeforge.machine.plugins.plugin_utils import threads

BROKER: list[str] = []
"""The broker's socket, once the callback `resident` has started it: known to all forks of the playbook."""


def ask(connection: Any, command: str, request: bytes) -> bytes:
    """Return what the machine's process answers, or nothing: when there is none, or a password is needed."""
    become = connection.become
    if (
        not BROKER
        or connection.transport != "ssh"
        or connection.get_option("password")
        or (become and become.get_option("become_pass"))
    ):
        return b""
    host = connection.get_option("host")
    argv = [
        os.fsdecode(word)
        for word in connection._build_command(connection.get_option("ssh_executable"), "ssh", host, command)
    ]
    # Ansible marks the output of each escalated command with a word of its own.
    key = re.sub(r"BECOME-SUCCESS-\w+", "", "\0".join(argv))
    try:
        with threads.waiting(), socket.socket(socket.AF_UNIX) as client:
            client.connect(BROKER[0])
            client.sendall(json.dumps({"key": key, "argv": argv}).encode() + b"\n" + request + b"\n")
            with client.makefile("rb") as file:
                return file.read()
    except OSError:
        return b""


@contextmanager
def preferred(connection: Any) -> Iterator[None]:
    """Let commands of this connection go to the machine's process first."""
    ordinary = connection.exec_command

    def exec_command(
        cmd: str, in_data: bytes | None = None, sudoable: bool = True
    ) -> tuple[int, bytes, bytes]:
        answer = ask(connection, cmd, in_data or b"")
        return (0, answer, b"") if answer else ordinary(cmd, in_data=in_data, sudoable=sudoable)

    connection.exec_command = exec_command
    try:
        yield
    finally:
        connection.exec_command = ordinary
