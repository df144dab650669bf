"""Runs a command over SSH and separates its output from whatever the login prints.

A greeting in ~/.bashrc, or a wrapper around the shell, writes to the same stream as our commands. So every
command prints a random marker before and after its output, and only what lies between them is read.
"""

import io
import math
import secrets
from collections.abc import Callable
from typing import Any

import paramiko

from kubeforge.ssh import limits, process_client, shell

_CHUNK_BYTES = 1 << 18
_SSH_FAILED = 255
_MAX_LOGIN_OUTPUT_BYTES = 4096
"""Bytes of the login's own output that are kept for error messages."""


def new_marker() -> bytes:
    # The first byte is rare in text, so that a complete line is never held back as a possible marker.
    return b"\x1ekubeforge-" + secrets.token_hex(8).encode()


def wrap_command(command: shell.Script, marker: bytes) -> str:
    """Return a command line for any login shell that runs `command` between two markers."""
    print_marker, code = ["printf", f"\\036{marker[1:].decode()}"], shell.render(command)
    script = t"{print_marker}; {print_marker} >&2; (eval {code}); c=$?; {print_marker}; exit $c"
    return shell.render(["sh", "-c", shell.render(script)])


class UnframedStream(io.RawIOBase):
    """The bytes between two markers of a stream. `receive` returns b"" at the end of that stream."""

    def __init__(self, receive: Callable[[int], bytes], marker: bytes) -> None:
        self._receive, self._marker = receive, marker
        self._unread_bytes = memoryview(b"")
        self._held_back_bytes = b""
        self.login_output = b""
        self.saw_start_marker = self.saw_end_marker = False

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._unread_bytes and not self.saw_end_marker:
            if not (data := self._receive(_CHUNK_BYTES)):
                return 0
            self._feed(data)
        count = min(len(buffer), len(self._unread_bytes))
        buffer[:count], self._unread_bytes = self._unread_bytes[:count], self._unread_bytes[count:]
        return count

    def _feed(self, data: bytes) -> None:
        if not self.saw_start_marker:
            login_text, separator, data = (self.login_output + data).partition(self._marker)
            self.login_output, self.saw_start_marker = login_text[-_MAX_LOGIN_OUTPUT_BYTES:], bool(separator)
        output, separator, _ = (self._held_back_bytes + data).partition(self._marker)
        self.saw_end_marker = bool(separator)
        # The closing marker may arrive in two pieces.
        start = output.rfind(self._marker[:1], -len(self._marker))
        if separator or start < 0 or not self._marker.startswith(output[start:]):
            start = len(output)
        self._unread_bytes, self._held_back_bytes = memoryview(output)[:start], output[start:]


class Command:
    """A command that runs on a machine. `timeout` limits each wait for output, in seconds.

    Every method raises OSError, EOFError or paramiko.SSHException when the connection breaks.
    """

    def __init__(self, client: paramiko.SSHClient, command: shell.Script, timeout: float | None) -> None:
        self._marker = new_marker()
        # paramiko closes the command's input when this file is garbage collected.
        self._stdin, reader, self._stderr = client.exec_command(
            wrap_command(command, self._marker), timeout=timeout
        )
        self.channel = reader.channel
        self._budget = limits.Budget()
        self._unframed_stream = UnframedStream(self._receive, self._marker)
        self.stdout = io.BufferedReader(self._unframed_stream, _CHUNK_BYTES)

    def limit(self, seconds: float | None, max_bytes: float) -> None:
        """Limit the total time and output from now on. Past either, reading and writing raise OSError."""
        self._budget = limits.Budget(seconds or math.inf, max_bytes)
        if isinstance(self.channel, process_client.ProcessChannel):
            self.channel.budget = self._budget

    def _receive(self, size: int) -> bytes:
        data = self.channel.recv(size)
        self._budget.spend(len(data))
        return data

    def send(self, text: str, *, last: bool = False) -> None:
        """Write to the command's input; with `last`, close it afterwards."""
        try:
            self.channel.sendall(text.encode())
        except OSError:
            if not self.channel.exit_status_ready():  # otherwise `wait_for_exit` reports why it exited
                raise
        if last:
            self.channel.shutdown_write()

    def wait_for_exit(self) -> tuple[int, str]:
        """Wait for the command to exit, after its output was read. Return its exit code and error output."""
        login_stderr, separator, command_stderr = self._stderr.read().partition(self._marker)
        code = self.channel.recv_exit_status()
        # Closing `_stdin` would give it a new buffer, which the garbage collector can close before the file.
        self.channel.shutdown_write()
        self.channel.close()
        if not self._unframed_stream.saw_start_marker:
            message = (self._unframed_stream.login_output + login_stderr).decode(errors="replace").strip()
            if code == _SSH_FAILED:
                raise paramiko.SSHException(" ".join(message.split()) or "ssh exited before the command ran")
            return code or 1, f"the login shell did not run our command: {' '.join(message.split())}"
        errors = (command_stderr if separator else login_stderr).decode(errors="replace")
        if not self._unframed_stream.saw_end_marker:
            return code or 1, errors or "the connection closed before the command's output was complete"
        return code, errors
