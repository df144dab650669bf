"""Keeps one Python process on each machine and forwards requests to it.

The `resident` callback starts this program. It listens on the socket that is its standard output, and exits
when the playbook closes its standard input. A client sends a JSON line with `key` (the machine and user),
`argv` (how to start Python there) and `limits`, then a line with its request. It gets the response, if any.
"""

import json
import math
import os
import selectors
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import defaultdict
from typing import NamedTuple

MARK = b"kubeforge-result:"
_CHUNK_BYTES = 1 << 16
_POLL_SECONDS = 60.0


class Limits(NamedTuple):
    """How much a machine may print for one request and how long it may take, with the error for each."""

    max_bytes: float = math.inf
    seconds: float = math.inf
    too_large: str = ""
    too_slow: str = ""


NO_LIMITS = Limits()


class LimitExceeded(Exception):
    pass


class Machine:
    """The Python process on one machine. It starts on first use and restarts after it exits."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.process: subprocess.Popen[bytes] | None = None

    def send_request(self, argv: list[str], request: bytes, limits: Limits = NO_LIMITS) -> bytes:
        """Return the response line, or nothing if the process exited first."""
        with self.lock:
            try:
                if response := self.exchange_with_process(argv, request, limits):
                    return response
            except LimitExceeded as error:
                response = MARK + json.dumps({"failed": True, "msg": str(error)}).encode() + b"\n"
            # The pipes close before the process is reported as exited, so discard it before the next request.
            self.stop_process()
            return response

    def exchange_with_process(self, argv: list[str], request: bytes, limits: Limits = NO_LIMITS) -> bytes:
        """Raises: LimitExceeded."""
        if self.process is None:
            self.process = subprocess.Popen(
                argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0
            )
        stdin, stdout = self.process.stdin, self.process.stdout
        assert stdin is not None and stdout is not None
        os.set_blocking(stdin.fileno(), False)
        deadline, unsent = time.monotonic() + limits.seconds, memoryview(request)
        line, received_bytes = bytearray(), 0
        with selectors.PollSelector() as selector:
            selector.register(stdin, selectors.EVENT_WRITE)
            selector.register(stdout, selectors.EVENT_READ)
            while (remaining := deadline - time.monotonic()) > 0:
                ready = [key.fileobj for key, _ in selector.select(min(remaining, _POLL_SECONDS))]
                if stdin in ready:
                    try:
                        unsent = unsent[stdin.write(unsent) or 0 :]
                    except OSError:
                        return b""
                    if not unsent:
                        selector.unregister(stdin)
                if stdout in ready:
                    if not (data := stdout.read(_CHUNK_BYTES)):
                        return b""
                    if (received_bytes := received_bytes + len(data)) > limits.max_bytes:
                        raise LimitExceeded(limits.too_large)
                    *endings, rest = data.split(b"\n")
                    for ending in endings:
                        if (line := line + ending).startswith(MARK):
                            return bytes(line + b"\n")
                        line.clear()
                    line += rest
        raise LimitExceeded(limits.too_slow)

    def stop_process(self) -> None:
        process, self.process = self.process, None
        if process is not None:
            process.kill()
            process.wait()


def serve_client(client: socket.socket, machines: defaultdict[str, Machine]) -> None:
    """Answer one client."""
    with client, client.makefile("rwb") as file:
        header_line, request = file.readline(), file.readline()
        if request.endswith(b"\n"):
            header = json.loads(header_line)
            limits = Limits(**header.get("limits", {}))
            file.write(machines[header["key"]].send_request(header["argv"], request, limits))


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


if __name__ == "__main__":
    main()
