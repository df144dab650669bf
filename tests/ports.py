"""Free TCP ports for servers of tests."""

import itertools
import os
import socket

#: Below the kernel's range for outgoing connections, one of which could take a port before its server binds.
_FIRST, _COUNT = 12000, 18000
_WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
#: Every process starts elsewhere, and no port comes twice: logs and stores of tests are named after ports.
#: The workers of one run take turns, so that two of them do not get a port before either has bound it.
_offsets = itertools.count(os.getpid() * 97 * _WORKERS + _WORKER, _WORKERS)


def free_port() -> int:
    """A port of 127.0.0.1 that nobody listens on and that this process has not been given before."""
    for offset in itertools.islice(_offsets, _COUNT):
        port = _FIRST + offset % _COUNT
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise AssertionError("no free port")
