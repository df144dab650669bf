"""How the devices of one driver are, as it tells: imported for drivers that do.

Source: k8s.io/kubelet/pkg/apis/dra-health, kubernetes pkg/kubelet/cm/dra/healthinfo.go.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from control_plane.api import v1
from control_plane.lib.clock import Clock
from control_plane.lib.grpc import messages
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import RpcError
from control_plane.node.kubelet.resource_claims.proto import dra_pb2 as dra

log = logging.getLogger(__name__)

_STATES: Final = {1: "Healthy", 2: "Unhealthy"}
#: Without news for so long nobody knows, unless the driver says another time.
_SILENCE_SECONDS: Final = 30
_LONGEST_MESSAGE: Final = 1024


class _Told(msgspec.Struct):
    """``until``: from then on it is old news."""

    state: str
    message: str
    until: float


class Health:
    """``changed`` is called with pools and names of devices that are not as they were."""

    def __init__(self, service: str, clock: Clock, changed: Callable[[set[tuple[str, str]]], None]) -> None:
        self._method = f"/{service}/NodeWatchResources"
        self._clock, self._changed = clock, changed
        self._devices: dict[tuple[str, str], _Told] = {}

    def of(self, pool: str, device: str) -> v1.ResourceHealth:
        """As a pod's status has it."""
        told = self._devices.get((pool, device))
        if told is None:
            return {"health": "Unknown"}
        return {"health": told.state, **({"message": told.message} if told.message else {})}

    async def follow(self, socket: str) -> None:
        """Returns when the driver ends the call."""
        channel = Channel(f"unix://{socket}")
        stream = channel.stream(self._method, b"", end=True)
        try:
            while (message := await stream.read()) is not None:
                self.learn(messages.decode(dra.NodeWatchResourcesResponse, message))
        except RpcError as error:
            log.info("%s ended: %s", self._method, error.told)
        finally:
            stream.cancel()
            await channel.close()
            gone, self._devices = set(self._devices), {}
            self._changed(gone)

    def learn(self, response: dra.NodeWatchResourcesResponse) -> None:
        """What is not named stays as it was, until that is too old."""
        now, different = self._clock.monotonic(), set()
        for one in response.devices:
            key = (one.device.pool_name, one.device.device_name)
            seconds = one.health_check_timeout_seconds
            state = _STATES.get(one.health, "Unknown")
            told = _Told(state, _cut(one.message), now + (seconds if seconds > 0 else _SILENCE_SECONDS))
            before, self._devices[key] = self._devices.get(key), told
            if before is None or (before.state, before.message) != (told.state, told.message):
                different.add(key)
        if different:
            self._changed(different)

    def look(self) -> None:
        """Forgets what is too old."""
        now = self._clock.monotonic()
        old = {key for key, told in self._devices.items() if told.until < now}
        for key in old:
            del self._devices[key]
        if old:
            self._changed(old)


def _cut(message: str) -> str:
    if len(message.encode()) <= _LONGEST_MESSAGE:
        return message
    return message.encode()[: _LONGEST_MESSAGE - 3].decode(errors="ignore") + "..."
