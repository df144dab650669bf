"""paramiko's client interface for commands that run through an ssh process, or on this computer.

As with paramiko, errors of the connection have no errno, which distinguishes them from local errors.
"""

import contextlib
import math
import os
import selectors
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import paramiko
from paramiko import channel as channels

from kubeforge.ssh import limits, masters, processes, shell

_CHUNK_BYTES = 1 << 18
_EXIT_POLL_SECONDS = 0.05
_LOGIN_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class _Command(Protocol):
    def wait(self, timeout: float | None) -> int | None:
        """Return the exit code, or None after `timeout` seconds."""

    def close(self) -> None: ...


class _LocalCommand:
    """A command on this computer, in an environment like that of an SSH login."""

    def __init__(self, command: str, files: Sequence[int]) -> None:
        # The user's virtual environment, proxy and locale must not reach the machine's programs.
        environment = {"PATH": _LOGIN_PATH, "HOME": str(Path.home()), "LANG": "C.UTF-8"}
        environment["SHLVL"] = "1"  # A top-level bash reads ~/.bashrc if its input is a socket.
        self._process = processes.start(
            ["/bin/sh", "-c", command],
            stdin=files[0],
            stdout=files[1],
            stderr=files[2],
            environment=environment,
            directory="/",
        )

    def wait(self, timeout: float | None) -> int | None:
        try:
            return self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            return None

    def close(self) -> None:
        processes.stop(self._process)


class ProcessChannel(paramiko.Channel):
    """One command, which `start` runs with the given file descriptors for its input, output and errors."""

    def __init__(self, start: Callable[[Sequence[int]], _Command]) -> None:
        super().__init__(0)
        self._output = bytearray()
        self._has_output_ended = False
        self._errors = bytearray()
        self._have_errors_ended = False
        self.budget = limits.Budget()
        self._stdin, child_stdin = socket.socketpair()
        self._stdout, child_stdout = socket.socketpair()
        error_pipe = os.pipe()
        self._stderr, child_stderr = os.fdopen(error_pipe[0], "rb", 0), os.fdopen(error_pipe[1], "wb", 0)
        self._stdin.setblocking(False)
        os.set_blocking(self._stderr.fileno(), False)
        with child_stdin, child_stdout, child_stderr:
            try:
                self._command = start([child_stdin.fileno(), child_stdout.fileno(), child_stderr.fileno()])
            except BaseException:
                self._close_files()
                raise

    def _wait(self, *, for_input: bool = False) -> bool:
        """Wait for output and buffer it. With `for_input`, return whether the command accepts input."""
        if self.closed:
            raise OSError("the channel is closed")
        deadline = self._deadline()
        while True:
            with selectors.PollSelector() as selector:
                if not self._has_output_ended:
                    selector.register(self._stdout, selectors.EVENT_READ)
                if not self._have_errors_ended:
                    selector.register(self._stderr, selectors.EVENT_READ)
                if for_input:
                    selector.register(self._stdin, selectors.EVENT_WRITE)
                seconds = None if deadline == math.inf else deadline - time.monotonic()
                ready = [key.fileobj for key, _ in selector.select(seconds)]
            if self._stderr in ready:
                self._read_errors()
            if self._stdout in ready:
                data = self._stdout.recv(_CHUNK_BYTES)
                self._output += data
                self._has_output_ended = not data
                limits.check_size(len(self._output), limits.MAX_OUTPUT_BYTES)
            self.budget.spend(0)
            if self._stdin in ready or self._stdout in ready:
                return self._stdin in ready
            if time.monotonic() >= deadline:
                raise self._timeout_error()

    def _deadline(self) -> float:
        return min(
            self.budget.deadline, math.inf if self.timeout is None else time.monotonic() + self.timeout
        )

    def _read_errors(self) -> None:
        """Buffer the error output that has arrived. A daemon may keep that stream open, so never wait."""
        with contextlib.suppress(BlockingIOError):
            while not (self._have_errors_ended or self.closed):
                data = os.read(self._stderr.fileno(), _CHUNK_BYTES)
                self._errors += data
                self._have_errors_ended = not data
                limits.check_size(len(self._errors), limits.MAX_OUTPUT_BYTES)

    def _timeout_error(self) -> TimeoutError:
        return TimeoutError(f"no response within {self.timeout:g} s")

    def send(self, s: Any) -> int:
        if self._stdin.fileno() < 0:
            raise OSError("the command's input is closed")
        while not self._wait(for_input=True):
            pass
        try:
            return self._stdin.send(s.encode() if isinstance(s, str) else s)
        except BlockingIOError:
            return 0
        except ConnectionError:
            self.recv_exit_status()  # Callers ask for it next, to report the command's own error.
            raise OSError("the command has closed its input") from None

    def sendall(self, s: Any) -> None:
        remaining = memoryview(s.encode() if isinstance(s, str) else s)
        while remaining:
            remaining = remaining[self.send(remaining) :]

    def shutdown(self, how: int) -> None:
        if how != socket.SHUT_RD:
            self._stdin.close()

    def recv(self, nbytes: int) -> bytes:
        while not (self._output or self._has_output_ended or self.closed):
            self._wait()
        data = bytes(self._output[:nbytes])
        del self._output[:nbytes]
        return data

    def recv_ready(self) -> bool:
        if not (self._output or self._has_output_ended or self.closed):
            with selectors.PollSelector() as selector:
                selector.register(self._stdout, selectors.EVENT_READ)
                if selector.select(0):
                    self._wait()
        return bool(self._output)

    def recv_stderr(self, nbytes: int) -> bytes:
        if not self.recv_stderr_ready():
            self.recv_exit_status()
        if not self.recv_stderr_ready():
            return b""
        data = bytes(self._errors[:nbytes])
        del self._errors[:nbytes]
        self.budget.spend(len(data))
        return data

    def recv_stderr_ready(self) -> bool:
        self._read_errors()
        return not self.closed and bool(self._errors)

    def exit_status_ready(self) -> bool:
        return self._command.wait(0) is not None

    def recv_exit_status(self) -> int:
        while not (self._has_output_ended or self.closed):
            self._wait()
        deadline = self._deadline()
        # The command cannot exit while it is blocked on its error output.
        while (code := self._command.wait(_EXIT_POLL_SECONDS)) is None:
            self._read_errors()
            self.budget.spend(0)
            if time.monotonic() >= deadline:
                raise self._timeout_error()
        return code

    def close(self) -> None:
        if not self.closed:
            self._close_files()
            self._command.close()

    def _close_files(self) -> None:
        self.closed = True
        self._stdin.close()
        self._stdout.close()
        self._stderr.close()


class ProcessClient(paramiko.SSHClient):
    """Runs each command in a `ProcessChannel`, and stops those that are left when it is closed."""

    def __init__(self) -> None:
        super().__init__()
        self._open_channels: list[ProcessChannel] = []
        self._is_closed = False

    def _start(self, command: str, *, terminal: bool) -> ProcessChannel:
        raise NotImplementedError

    def exec_command(
        self,
        command: str,
        bufsize: int = -1,
        timeout: float | None = None,
        get_pty: bool = False,
        environment: Mapping[str, str] | None = None,
    ) -> tuple[channels.ChannelStdinFile, channels.ChannelFile, channels.ChannelStderrFile]:
        if self._is_closed:
            raise paramiko.SSHException("the connection is closed")
        if environment:
            assignments = [f"{name}={value}" for name, value in environment.items()]
            command = shell.render(t"env {assignments} sh -c {command}")
        channel = self._start(command, terminal=get_pty)
        channel.settimeout(timeout)
        self._open_channels.append(channel)
        return (
            channel.makefile_stdin("wb", bufsize),
            channel.makefile("r", bufsize),
            channel.makefile_stderr("r", bufsize),
        )

    def close(self) -> None:
        self._is_closed = True
        while self._open_channels:
            self._open_channels.pop().close()
        super().close()


class OpenSshClient(ProcessClient):
    """Runs commands through an ssh master. `log_in` connects paramiko if a caller needs its transport."""

    def __init__(self, master: masters.Master, log_in: Callable[[paramiko.SSHClient], None]) -> None:
        super().__init__()
        self._master, self._log_in = master, log_in

    def _start(self, command: str, *, terminal: bool) -> ProcessChannel:
        return ProcessChannel(lambda files: self._master.open_session(command, files, terminal=terminal))

    def get_transport(self) -> paramiko.Transport | None:
        if super().get_transport() is None and not self._is_closed:
            self._log_in(self)
        return super().get_transport()

    def open_sftp(self) -> paramiko.SFTPClient:
        self.get_transport()
        return super().open_sftp()

    def invoke_shell(self, *args: Any, **kwargs: Any) -> paramiko.Channel:
        self.get_transport()
        return super().invoke_shell(*args, **kwargs)


class LocalClient(ProcessClient):
    """Runs commands on this computer."""

    def _start(self, command: str, *, terminal: bool) -> ProcessChannel:
        if terminal:
            raise paramiko.SSHException("commands of a local connection cannot have a terminal")
        return ProcessChannel(lambda files: _LocalCommand(command, files))
