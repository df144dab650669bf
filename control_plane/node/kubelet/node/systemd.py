"""Starts and stops slices through systemd's private D-Bus socket.

Source: org.freedesktop.systemd1(5).
"""

import contextlib
import signal
from typing import Final

from control_plane.node.kubelet.node import dbus

_SOCKET: Final = "/run/systemd/private"
_MANAGER: Final = dbus.Object(
    "org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"
)
_START: Final = "ssa(sv)a(sa(sv))"
_SET: Final = "sba(sv)"
_SLICE: Final = (
    ("DefaultDependencies", ("b", False)),
    ("MemoryAccounting", ("b", True)),
    ("CPUAccounting", ("b", True)),
    ("IOAccounting", ("b", True)),
    ("TasksAccounting", ("b", True)),
)


def encode_manager_call(serial: int, member: str, signature: str, body: bytes) -> bytes:
    """A complete message for systemd's manager object."""
    return dbus.encode_call(serial, _MANAGER, member, signature, body)


def start_transient_unit_body(name: str, properties: dict[str, int]) -> bytes:
    """Arguments of StartTransientUnit."""
    return dbus.encode_arguments(
        _START, name, "replace", [*_SLICE, *_encode_limit_properties(properties)], []
    )


def set_unit_properties_body(name: str, properties: dict[str, int]) -> bytes:
    """Arguments of SetUnitProperties; runtime only."""
    return dbus.encode_arguments(_SET, name, True, _encode_limit_properties(properties))


def _encode_limit_properties(properties: dict[str, int]) -> list[tuple[str, tuple[str, int]]]:
    # The largest number means "no limit" to systemd.
    return [(key, ("t", min(value, (1 << 64) - 1))) for key, value in properties.items()]


class SystemdError(OSError):
    """systemd rejected a call, or did not respond."""


class Manager:
    """Uses one connection per call: calls are few, and systemd may be restarted at any time.

    Every method raises SystemdError.
    """

    def __init__(self, path: str = _SOCKET) -> None:
        self._socket_path = path
        self._started_slices: dict[str, dict[str, int]] = {}

    async def start_slice(self, name: str, properties: dict[str, int]) -> None:
        """Starts the slice, or changes its limits if it exists."""
        if self._started_slices.get(name) == properties:
            return
        was_created = await self._call(
            "StartTransientUnit", _START, start_transient_unit_body(name, properties), "UnitExists"
        )
        if not was_created and properties:
            await self._call("SetUnitProperties", _SET, set_unit_properties_body(name, properties))
        self._started_slices[name] = dict(properties)

    async def stop_slice(self, name: str) -> None:
        self._started_slices.pop(name, None)
        await self._call("StopUnit", "ss", dbus.encode_strings(name, "replace"), "NoSuchUnit")

    async def send_sighup(self, unit: str) -> None:
        """Makes a unit's processes reload their configuration."""
        await self._call("KillUnit", "ssi", dbus.encode_arguments("ssi", unit, "all", int(signal.SIGHUP)))

    async def _call(self, member: str, signature: str, body: bytes, tolerated_error: str = "") -> bool:
        """Returns False if systemd responds with the error ``tolerated_error``."""
        with contextlib.closing(dbus.Bus(self._socket_path, direct=True)) as connection:
            try:
                await connection.open()
                await connection.call(_MANAGER, member, signature, body)
            except dbus.DBusError as error:
                if error.name != f"{_MANAGER.destination}.{tolerated_error}":
                    raise SystemdError(f"systemd: {error}") from error
                return False
        return True
