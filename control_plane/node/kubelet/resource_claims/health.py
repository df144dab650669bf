"""Tracks the device health that a DRA driver reports. It is imported only for such drivers.

Source: k8s.io/kubelet/pkg/apis/dra-health, kubernetes pkg/kubelet/cm/dra/healthinfo.go.
"""

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from control_plane.api import v1
from control_plane.lib.clock import Clock
from control_plane.lib.grpc import messages
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import limits
from control_plane.node.kubelet.resource_claims.driver import Driver
from control_plane.node.kubelet.resource_claims.proto import dra_pb2 as dra

log = logging.getLogger(__name__)

_STATES: Final = {1: "Healthy", 2: "Unhealthy"}
#: Health becomes Unknown after this long without a report, unless the driver sets a timeout.
_DEFAULT_HEALTH_TIMEOUT_SECONDS: Final = 30
_MAX_MESSAGE_BYTES: Final = 1024


class _HealthReport(msgspec.Struct):
    """A health report that expires at ``until``."""

    state: str
    message: str
    until: float


class Health:
    """One driver's device health. ``changed`` receives the pool and name of each changed device."""

    def __init__(self, clock: Clock, changed: Callable[[set[tuple[str, str]]], None]) -> None:
        self._clock, self._on_health_change = clock, changed
        self._reports_by_device: dict[tuple[str, str], _HealthReport] = {}

    def device_health(self, pool: str, device: str) -> v1.ResourceHealth:
        """Returns a device's health for the pod status."""
        report = self._reports_by_device.get((pool, device))
        if report is None:
            return {"health": "Unknown"}
        return {"health": report.state, **({"message": report.message} if report.message else {})}

    async def watch_reports(self, driver: Driver) -> None:
        """Reads health reports until the instance closes the stream."""
        channel, method = Channel(f"unix://{driver.socket}"), f"/{driver.health_service}/NodeWatchResources"
        stream = channel.start_stream(method, b"", end=True)
        try:
            while (message := await stream.read()) is not None:
                self.apply_report(messages.decode(dra.NodeWatchResourcesResponse, message))
        except RpcError as error:
            log.info("%s ended: %s", method, error.go_message)
            if error.code == Code.UNIMPLEMENTED:
                driver.health_service = ""
        finally:
            stream.cancel()
            await channel.close()
            dropped_devices, self._reports_by_device = set(self._reports_by_device), {}
            self._on_health_change(dropped_devices)

    def apply_report(self, response: dra.NodeWatchResourcesResponse) -> None:
        """Applies a report. Devices that it omits keep their health until that expires."""
        now, changed_devices = self._clock.monotonic(), set()
        for device in response.devices:
            key = (device.device.pool_name, device.device.device_name)
            if (
                key not in self._reports_by_device
                and len(self._reports_by_device) >= limits.DRA_HEALTH_DEVICES
            ):
                continue
            seconds = device.health_check_timeout_seconds
            state = _STATES.get(device.health, "Unknown")
            report = _HealthReport(
                state,
                _truncate_message(device.message),
                now + (seconds if seconds > 0 else _DEFAULT_HEALTH_TIMEOUT_SECONDS),
            )
            old_report, self._reports_by_device[key] = self._reports_by_device.get(key), report
            if old_report is None or (old_report.state, old_report.message) != (report.state, report.message):
                changed_devices.add(key)
        if changed_devices:
            self._on_health_change(changed_devices)

    def expire_reports(self) -> None:
        """Drops expired reports."""
        now = self._clock.monotonic()
        expired_keys = {key for key, report in self._reports_by_device.items() if report.until < now}
        for key in expired_keys:
            del self._reports_by_device[key]
        if expired_keys:
            self._on_health_change(expired_keys)


def _truncate_message(message: str) -> str:
    if len(message.encode()) <= _MAX_MESSAGE_BYTES:
        return message
    return message.encode()[: _MAX_MESSAGE_BYTES - 3].decode(errors="ignore") + "..."
