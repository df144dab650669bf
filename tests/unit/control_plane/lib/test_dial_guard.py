"""The guard with which `kubeforge dev` keeps from dialing simulated addresses cannot be bypassed."""

import asyncio
import re
from pathlib import Path

import pytest

import control_plane
from control_plane.lib import sockets
from control_plane.lib.http.client import Connection, Pool

ROOT = Path(control_plane.__file__).parent
#: The packages that run in a development cluster.
PACKAGES = ("apiserver", "client", "controller_manager", "dev", "lib/http", "lib/grpc", "scheduler")


def test_components_dial_only_through_the_sockets_module() -> None:
    dial = re.compile(r"\.(create_connection|open_connection|sock_connect|urlopen)\(")
    files = {path: path.read_text() for package in PACKAGES for path in (ROOT / package).rglob("*.py")}
    dialing = {path: text for path, text in files.items() if dial.search(text)}
    assert dialing
    assert [path for path, text in dialing.items() if "sockets.resolve(" not in text] == []


async def test_dial_guard_sees_hostname_and_every_address_until_removed() -> None:
    calls: list[tuple[str, str]] = []

    def forbid(host: str, address: str, port: int) -> None:
        calls.append((host, address))
        if address == "127.0.0.1":
            raise ConnectionError("forbidden")

    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with sockets.use_dial_guard(forbid):
            with pytest.raises(ConnectionError, match="forbidden"):
                await sockets.connect(Connection, host="localhost", port=port)
            with pytest.raises(ConnectionError, match="forbidden"):
                await Pool("127.0.0.1", port, None).connect(Connection, None)
        (await sockets.connect(Connection, host="127.0.0.1", port=port)).abort()
    assert calls[0] == ("localhost", "") and ("localhost", "127.0.0.1") in calls
