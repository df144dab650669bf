"""An SSH server on loopback that runs commands locally, for tests that only need SSH to a machine."""

import contextlib
import os
import socket
import subprocess
import threading
from collections.abc import Mapping
from typing import IO

import paramiko


class _SessionHandler(paramiko.ServerInterface):
    def __init__(self, environment: Mapping[str, str], login_shell: str) -> None:
        self._environment, self._login_shell = environment, login_shell

    def check_auth_password(self, username: str, password: str) -> int:
        return paramiko.AUTH_SUCCESSFUL if password == "secret" else paramiko.AUTH_FAILED

    def get_allowed_auths(self, username: str) -> str:
        return "password"

    def check_channel_request(self, kind: str, chanid: int) -> int:
        return paramiko.OPEN_SUCCEEDED

    def check_channel_exec_request(self, channel: paramiko.Channel, command: bytes) -> bool:
        threading.Thread(target=self._run_command, args=(channel, command), daemon=True).start()
        return True

    def _run_command(self, channel: paramiko.Channel, command: bytes) -> None:
        process = subprocess.Popen(
            ["sh", "-c", self._login_shell.format(command.decode())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
            env={**os.environ, **self._environment},
        )
        assert process.stdin and process.stdout and process.stderr
        with process.stdin, process.stdout, process.stderr:
            feeding = threading.Thread(target=self._forward_stdin, args=(channel, process.stdin), daemon=True)
            feeding.start()
            with contextlib.suppress(OSError, EOFError, paramiko.SSHException):  # the client has gone
                while data := process.stdout.read(1 << 16):
                    channel.sendall(data)
                channel.sendall_stderr(process.stderr.read())
                channel.send_exit_status(process.wait())
                channel.close()
            feeding.join()
            process.wait()

    def _forward_stdin(self, channel: paramiko.Channel, target: IO[bytes]) -> None:
        with contextlib.suppress(OSError):  # it has ended, or the client has
            while data := channel.recv(1 << 16):
                while data:
                    data = data[target.write(data) :]
        target.close()


class SshServer:
    """Accepts `root` with the password `secret`. `environment` is the commands' environment.

    `login` is the script that the login shell runs, with `{}` for the command.
    """

    def __init__(self, environment: Mapping[str, str], login: str = "{}") -> None:
        self._environment, self._login_shell = environment, login
        self._key = paramiko.ECDSAKey.generate()
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port = self._socket.getsockname()[1]
        self._transports: list[paramiko.Transport] = []
        self._thread = threading.Thread(target=self._accept_connections, daemon=True)
        self._thread.start()

    def _accept_connections(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            transport = paramiko.Transport(connection)
            transport.add_server_key(self._key)
            self._transports.append(transport)
            transport.start_server(
                server=_SessionHandler(self._environment, self._login_shell), event=threading.Event()
            )

    def stop_listening(self) -> None:
        """Keeps the open connections, as a stopped sshd does."""
        if self._socket.fileno() >= 0:
            self._socket.shutdown(socket.SHUT_RDWR)
            self._socket.close()
            self._thread.join()

    def close(self) -> None:
        self.stop_listening()
        for transport in self._transports:
            transport.close()
