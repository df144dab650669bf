"""Reuses one Python process on each machine, because starting SSH and Python costs more than most tasks.

This is only an optimization. Without the broker or its response, a request uses the normal connection, which
also reports errors. Tasks are idempotent, so repeating one after a lost response is safe.
"""

import json
import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ansible_collections.kubeforge.machine.plugins.plugin_utils import protocol, threads

BROKER: list[str] = []
"""The broker's socket once the `resident` callback has started it. Forks inherit it."""


def send_to_resident_process(connection: Any, command: str, request: bytes) -> bytes:
    """Return the resident process's response, or nothing if it is unavailable or a password is needed."""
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
        os.fsdecode(argument)
        for argument in connection._build_command(
            connection.get_option("ssh_executable"), "ssh", host, command
        )
    ]
    # Ansible adds a random marker to each command that uses become.
    key = re.sub(r"BECOME-SUCCESS-\w+", "", "\0".join(argv))
    header = {
        "key": key,
        "argv": argv,
        "limits": {
            "max_bytes": protocol.MAX_OUTPUT_BYTES,
            "seconds": protocol.MAX_SECONDS,
            "too_large": protocol.too_large(),
            "too_slow": protocol.too_slow(protocol.MAX_SECONDS),
        },
    }
    try:
        with threads.allow_other_threads(), socket.socket(socket.AF_UNIX) as client:
            client.connect(BROKER[0])
            client.sendall(json.dumps(header).encode() + b"\n" + request + b"\n")
            with client.makefile("rb") as file:
                return file.read()
    except OSError:
        return b""


@contextmanager
def prefer_resident_process(connection: Any) -> Iterator[None]:
    """Try the resident process first for this connection's commands."""
    original_exec = connection.exec_command

    def exec_command(
        cmd: str, in_data: bytes | None = None, sudoable: bool = True
    ) -> tuple[int, bytes, bytes]:
        response = send_to_resident_process(connection, cmd, in_data or b"")
        return (0, response, b"") if response else original_exec(cmd, in_data=in_data, sudoable=sudoable)

    connection.exec_command = exec_command
    try:
        yield
    finally:
        connection.exec_command = original_exec
