"""One Python process per machine runs a playbook's tasks. Without it, they run the usual way."""

import os
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.plugin_utils import broker, protocol, resident

SLEEPY = """
import os, time
def run(params, check):
    return {"changed": False, "pid": os.getpid(), "read": os.read(0, 100).decode()}
"""


class Connection:
    """The parts of Ansible's SSH connection that `resident` uses. This computer is the machine."""

    transport = "ssh"
    become = None

    def __init__(self, password: str = "") -> None:
        self.password = password
        self.plain_commands: list[str] = []

    def get_option(self, name: str) -> str:
        return {"password": self.password, "host": "m1", "ssh_executable": "ssh"}[name]

    def _build_command(self, program: str, kind: str, host: str, command: str) -> list[bytes]:
        return [word.encode() for word in shlex.split(command)]

    def exec_command(
        self, cmd: str, in_data: bytes | None = None, sudoable: bool = True
    ) -> tuple[int, bytes, bytes]:
        self.plain_commands.append(cmd)
        return 0, b"the ordinary way", b""


@pytest.fixture
def running(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """The broker, as the callback starts it."""
    path = str(tmp_path / "broker")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        process = subprocess.Popen(
            [sys.executable, "-I", broker.__file__], stdin=subprocess.PIPE, stdout=listener
        )
    resident.BROKER[:] = [path]
    yield process
    resident.BROKER.clear()
    process.communicate(timeout=10)


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[str, ...]:
    (tmp_path / "who.py").write_text(SLEEPY)
    (tmp_path / "failure.py").write_text((protocol.PROGRAMS / "failure.py").read_text())
    monkeypatch.setattr(protocol, "PROGRAMS", tmp_path)
    return ("who",)


def call_program(connection: Connection, program: tuple[str, ...]) -> Any:
    command = f'{sys.executable} -I -c "{protocol.START}"'
    with resident.prefer_resident_process(connection):
        _, output, _ = connection.exec_command(
            command, in_data=protocol.encode_request(program, {}, check=False)
        )
    return protocol.parse_result(output.decode())


def test_playbook_steps_share_one_resident_process(running: object, program: tuple[str, ...]) -> None:
    connections = [Connection(), Connection()]
    pids = {call_program(connection, program)["pid"] for connection in connections for _ in range(3)}
    assert len(pids) == 1
    assert not any(connection.plain_commands for connection in connections)


def test_step_subprocess_cannot_read_next_request_from_stdin(
    running: object, program: tuple[str, ...]
) -> None:
    assert call_program(Connection(), program)["read"] == ""


def test_exited_resident_process_is_replaced(running: object, program: tuple[str, ...]) -> None:
    connection = Connection()
    pids = set()
    for _ in range(5):
        pids.add(pid := call_program(connection, program)["pid"])
        os.kill(pid, signal.SIGKILL)
        assert call_program(connection, program) is None
    assert len(pids) == 5
    assert len(connection.plain_commands) == 5


def test_password_connections_bypass_resident_process(running: object, program: tuple[str, ...]) -> None:
    connection = Connection(password="x")
    assert call_program(connection, program) is None
    assert len(connection.plain_commands) == 1


def test_steps_fall_back_to_plain_ssh_without_broker(program: tuple[str, ...]) -> None:
    connection = Connection()
    assert call_program(connection, program) is None
    assert len(connection.plain_commands) == 1


def test_broker_stops_resident_processes_when_playbook_ends(
    running: subprocess.Popen[bytes], program: tuple[str, ...]
) -> None:
    pid = call_program(Connection(), program)["pid"]
    running.communicate(timeout=10)
    assert running.returncode == 0
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
