"""Keeps one Python process on each machine and forwards requests to it.

The `resident` callback starts this program. It listens on the socket that is its standard output, and exits
when the playbook closes its standard input. A client sends a JSON line with `key` (the machine and user) and
`argv` (how to start Python there), then a line with its request. It gets the response, if any.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections import defaultdict

MARK = b"kubeforge-result:"


class Machine:
    """The Python process on one machine. It starts on first use and restarts after it exits."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.process: subprocess.Popen[bytes] | None = None

    def send_request(self, argv: list[str], request: bytes) -> bytes:
        """Return the response line, or nothing if the process exited first."""
        with self.lock:
            if response := self.exchange_with_process(argv, request):
                return response
            # The pipes close before the process is reported as exited, so discard it before the next request.
            self.stop_process()
            return b""

    def exchange_with_process(self, argv: list[str], request: bytes) -> bytes:
        if self.process is None:
            self.process = subprocess.Popen(
                argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
            )
        assert self.process.stdin is not None and self.process.stdout is not None
        try:
            self.process.stdin.write(request)
            self.process.stdin.flush()
        except OSError:
            return b""
        return next((line for line in self.process.stdout if line.startswith(MARK)), b"")

    def stop_process(self) -> None:
        process, self.process = self.process, None
        if process is not None:
            process.kill()
            process.wait()

    # Names from earlier releases.
    answer = exchange_with_process
    ask = send_request
    end = stop_process


def serve_client(client: socket.socket, machines: defaultdict[str, Machine]) -> None:
    """Answer one client."""
    with client, client.makefile("rwb") as file:
        header_line, request = file.readline(), file.readline()
        if request.endswith(b"\n"):
            header = json.loads(header_line)
            file.write(machines[header["key"]].send_request(header["argv"], request))


def accept_clients(listener: socket.socket, machines: defaultdict[str, Machine]) -> None:
    while True:
        client, _ = listener.accept()
        threading.Thread(target=serve_client, args=(client, machines), daemon=True).start()


def main() -> None:
    # The playbook handles Ctrl-C, and this process exits with it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    machines: defaultdict[str, Machine] = defaultdict(Machine)
    listener = socket.socket(fileno=os.dup(1))
    threading.Thread(target=accept_clients, args=(listener, machines), daemon=True).start()
    sys.stdin.buffer.read()
    for machine in machines.values():
        machine.stop_process()
    os._exit(0)


# Names from earlier releases.
accept = accept_clients
serve = serve_client

if __name__ == "__main__":
    main()
