"""Calls to systemd's private socket."""

import asyncio
import socket
from pathlib import Path

import pytest

from control_plane.node.kubelet.node import dbus, systemd


async def test_dbus_begin_is_sent_separately_from_first_call(tmp_path: Path) -> None:
    """systemd leaves a short call unread if it arrives in one read with BEGIN."""
    calls = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if (await reader.read(256)).endswith(b"BEGIN\r\n"):
            writer.write(b"OK 1\r\n")
            decoded = dbus.decode(await reader.read(4096))
            assert decoded is not None
            calls.append((decoded[0].member, decoded[0].values[0]))
            name = "UnitExists" if decoded[0].member == "StartTransientUnit" else "NoSuchUnit"
            kind = dbus.RETURN if decoded[0].member == "SetUnitProperties" else dbus.ERROR
            writer.write(
                dbus.encode(kind, 1, ((4, "s", f"org.freedesktop.systemd1.{name}"), (5, "u", 1)), b"")
            )
        writer.close()

    async with await asyncio.start_unix_server(serve, tmp_path / "private"):
        manager = systemd.Manager(str(tmp_path / "private"))
        await manager.start_slice("a.slice", {"MemoryMax": 1 << 70})
        await manager.stop_slice("a.slice")
    assert calls == [
        (member, "a.slice") for member in ("StartTransientUnit", "SetUnitProperties", "StopUnit")
    ]


async def test_dbus_timeout_error_names_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dbus, "TIMEOUT", 0.01)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "private"))
        listener.listen()
        with pytest.raises(systemd.SystemdError, match=r"no response from .*/private within 0\.01 s"):
            await systemd.Manager(str(tmp_path / "private")).stop_slice("a.slice")
