"""Runs a command through an ssh master's control socket, without starting another ssh process.

The master copies the command's input and output to file descriptors that we pass to it.

Source: OpenSSH's PROTOCOL.mux, version 4, which has not changed since OpenSSH 5.4.
"""

import socket
import struct
import threading
from collections.abc import Sequence
from pathlib import Path

import paramiko

SSH_FAILED = 255
"""The exit code if the connection broke or a signal killed the command, as with ssh itself."""
_HELLO, _VERSION = 0x00000001, 4
_NEW_SESSION, _EXIT_MESSAGE, _SESSION_OPENED = 0x10000002, 0x80000004, 0x80000006
_FAILURE = 0x80000003
_NO_ESCAPE_CHARACTER = 0xFFFFFFFF


class Refused(paramiko.SSHException):
    """The server has refused to open a session, so the command has not started."""


def _string(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


class Session:
    """A command on a machine. Closing the session closes the command's input and output."""

    def __init__(
        self,
        control_socket: Path,
        command: str,
        files: Sequence[int],
        timeout: float,
        *,
        terminal: bool = False,
    ) -> None:
        """Start `command` with `files` as its input, output and error output.

        Raises: TimeoutError, paramiko.SSHException.
        """
        self._received = b""
        self._exit_code = SSH_FAILED
        self._has_ended = False
        self._lock = threading.Lock()
        self._socket = socket.socket(socket.AF_UNIX)
        # The fields are the request's number, a reserved string, and then the flags for a terminal, X11, the
        # agent and a subsystem.
        request = struct.pack(">8I", _NEW_SESSION, 0, 0, terminal, 0, 0, 0, _NO_ESCAPE_CHARACTER)
        request += _string(b"vt100") + _string(command.encode())
        try:
            self._socket.settimeout(timeout)
            self._socket.connect(str(control_socket))
            self._socket.sendall(_string(struct.pack(">II", _HELLO, _VERSION)))
            self._read_message()
            self._socket.sendall(_string(request))
            for file in files:
                socket.send_fds(self._socket, [b"\0"], [file])
            kind, body = self._read_message()
            if kind == _FAILURE:
                raise Refused("sshd refused to open a session; check its MaxSessions")
            if kind != _SESSION_OPENED:
                raise paramiko.SSHException(
                    body[8:].decode(errors="replace") or "ssh has lost the connection"
                )
        except BaseException as error:
            self._socket.close()
            if isinstance(error, TimeoutError):
                raise TimeoutError(f"no response within {timeout:g} s") from error
            if isinstance(error, OSError):
                raise paramiko.SSHException(f"ssh has lost the connection ({error.strerror})") from error
            raise

    def _read_message(self) -> tuple[int, bytes]:
        """Return the type and body of the next message. The type is 0 once the master has hung up."""
        while len(self._received) < (end := 4 + int.from_bytes(self._received[:4])):
            try:
                data = self._socket.recv(4096)
            except ConnectionError:
                data = b""
            if not data:
                return 0, b""
            self._received += data
        message, self._received = self._received[4:end], self._received[end:]
        return int.from_bytes(message[:4]), message[4:]

    def wait(self, timeout: float | None) -> int | None:
        """Return the exit code once all output was delivered, or None after `timeout` seconds."""
        with self._lock:
            while not self._has_ended:
                self._socket.settimeout(timeout)
                try:
                    kind, body = self._read_message()
                except TimeoutError, BlockingIOError:
                    return None
                if kind == _EXIT_MESSAGE:
                    self._exit_code = int.from_bytes(body[4:8])
                self._has_ended = not kind
            return self._exit_code

    def close(self) -> None:
        self._has_ended = True
        self._socket.close()
