"""Detects and delays a system shutdown through systemd-logind.

Source: systemd's inhibitor locks (org.freedesktop.login1(5)), kubernetes pkg/kubelet/nodeshutdown/systemd.
"""

import contextlib
import os
import pathlib
from collections.abc import AsyncIterator
from typing import Final

from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.node import dbus, systemd

_LOGIND: Final = dbus.Object(
    "org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"
)
_PROPERTIES: Final = dbus.Object(_LOGIND.destination, _LOGIND.path, "org.freedesktop.DBus.Properties")
#: logind reads drop-ins in the order of their names, and the last value wins. Upstream's 99-kubelet.conf
#: loses to unattended-upgrades-logind-maxdelay.conf, which Debian and Ubuntu install.
_DROP_IN: Final = "/etc/systemd/logind.conf.d/zz-kubelet.conf"
_TRIES, _PAUSE = 20, 0.1


class Logind:
    """A logind client. Its methods raise OSError, after which the caller must close it."""

    def __init__(self, clock: Clock, *, bus: str = "", drop_in: str = _DROP_IN) -> None:
        self._clock, self._drop_in_path = clock, drop_in
        self._bus = dbus.Bus(bus)
        self._inhibitor_fd = -1

    async def open(self) -> None:
        await self._bus.open()
        match = (
            f"type='signal',sender='{_LOGIND.destination}',interface='{_LOGIND.interface}',"
            f"member='PrepareForShutdown',path='{_LOGIND.path}'"
        )
        await self._bus.call(dbus.BUS, "AddMatch", "s", dbus.encode_strings(match))

    async def max_inhibit_delay(self) -> float:
        """Returns logind's maximum inhibitor delay in seconds."""
        arguments = dbus.encode_strings(_LOGIND.interface, "InhibitDelayMaxUSec")
        response = await self._bus.call(_PROPERTIES, "Get", "ss", arguments)
        _, microseconds = response.values[0]
        return float(microseconds) / 1e6

    async def allow(self, seconds: float) -> float:
        """Asks logind to wait this long. Returns how long it will: less, if another file overrides ours."""
        if (max_delay := await self.max_inhibit_delay()) >= seconds:
            return max_delay
        path = pathlib.Path(self._drop_in_path)
        path.parent.mkdir(parents=True, exist_ok=True)
        text = f"# Written by the kubelet\n[Login]\nInhibitDelayMaxSec={seconds:.0f}\n"
        atomic_write.write(path, text.encode(), mode=0o644)
        await systemd.Manager().send_sighup("systemd-logind.service")
        for _ in range(_TRIES):
            if (max_delay := await self.max_inhibit_delay()) >= seconds:
                break
            await self._clock.sleep(_PAUSE)
        return max_delay

    async def acquire_inhibitor(self) -> None:
        """Takes an inhibitor lock, which delays shutdown until ``release_inhibitor``."""
        arguments = dbus.encode_strings(
            "shutdown", "kubelet", "Kubelet needs time to handle node shutdown", "delay"
        )
        await self._bus.call(_LOGIND, "Inhibit", "ssss", arguments)
        self.release_inhibitor()
        self._inhibitor_fd = self._bus.take_file_descriptor()

    def release_inhibitor(self) -> None:
        if self._inhibitor_fd >= 0:
            with contextlib.suppress(OSError):
                os.close(self._inhibitor_fd)
            self._inhibitor_fd = -1

    async def shutdown_events(self) -> AsyncIterator[bool]:
        """Yields True when a shutdown starts and False when it is cancelled."""
        async for signal in self._bus.iter_signals():
            if signal.member == "PrepareForShutdown":
                yield bool(signal.values[0])

    def close(self) -> None:
        self.release_inhibitor()
        self._bus.close()
