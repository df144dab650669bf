"""After a failed registration, the kubelet's watch sees the socket appear again."""

import asyncio
import ctypes
import io
import os
import socket

from control_plane.lib.clock import FakeClock
from control_plane.node.storage import registration_retry

#: The events that upstream's kubelet takes for a new file: IN_CREATE and IN_MOVED_TO.
_APPEARS = 0x100 | 0x80


async def test_socket_appears_again_until_the_registration_succeeds(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    libc, clock, error = ctypes.CDLL(None), FakeClock(), "Unauthorized"
    with socket.socket(socket.AF_UNIX) as server, io.FileIO(libc.inotify_init1(os.O_NONBLOCK)) as events:
        server.bind("reg.sock")
        server.listen()
        assert libc.inotify_add_watch(events.fileno(), b".", _APPEARS) > 0
        task = asyncio.create_task(registration_retry.run("reg.sock", lambda: error, clock))
        await clock.settle()
        await clock.advance(2)
        assert b"\0reg.sock" in events.read(4096)
        with socket.socket(socket.AF_UNIX) as client:
            client.connect("reg.sock")
        error = ""
        await clock.advance(60)
        assert events.read(4096) is None
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
