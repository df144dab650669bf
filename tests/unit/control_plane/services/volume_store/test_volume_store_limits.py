"""The limits that keep one client from taking the control plane's connections or disk."""

import contextlib
import os
import socket
from pathlib import Path

import pytest

from control_plane.services.volume_store import connections, storage


def test_oldest_unknown_connection_of_the_busiest_address_makes_way(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "MAX_UNKNOWN", 3)
    tracked, clients = connections.Connections(), []
    with contextlib.ExitStack() as stack:
        for number, address in enumerate(("busy", "quiet", "busy", "busy", "new")):
            server, client = map(stack.enter_context, socket.socketpair())
            clients.append(client)
            tracked.add(server, address)
            assert number or tracked.admit(server, "n1")
        is_open = []
        for client in clients:
            try:
                client.send(b"x")
            except BrokenPipeError:
                is_open.append(False)
            else:
                is_open.append(True)
    assert is_open == [True, True, False, True, True]


def test_pruning_is_admitted_when_the_nodes_have_all_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "MAX_ADMITTED", 1)
    tracked = connections.Connections()
    with socket.socket() as first, socket.socket() as second:
        assert tracked.admit(first, "n1") and tracked.admit(first, "n1")
        assert not tracked.admit(second, "n2") and tracked.admit(second, connections.OWN)


def test_upload_to_object_storage_leaves_space_on_the_disk_of_its_temporary_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    disk = os.statvfs(tmp_path)
    with pytest.raises(OSError, match=f"the disk of {tmp_path} is nearly full"):
        storage.check_free_space(storage.create("s3://backups/test", {}), disk.f_bavail * disk.f_frsize)
