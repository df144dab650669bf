"""Discovers plugin sockets in ``<root>/plugins_registry`` and tracks the registered CSI drivers.

A plugin is registered when its socket appears and deregistered when it disappears. A failed registration is
reported to the plugin and retried.

Source: kubernetes pkg/kubelet/pluginmanager (plugin_watcher.go, reconciler.go, operation_generator.go),
pkg/volume/csi/csi_plugin.go (RegistrationHandler).
"""

import asyncio
import contextlib
import itertools
import logging
import math
import os
import stat
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, Protocol

import msgspec

from control_plane.api import errors
from control_plane.client import rest
from control_plane.lib import tasks
from control_plane.lib.backoff import Backoff
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.volumes.csi import client
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration

log = logging.getLogger(__name__)

_SCAN_SECONDS: Final = 1.0
_FIRST_SCAN_WAIT_SECONDS: Final = 10.0
_KIND: Final = "CSIPlugin"


class RegistrationFailed(Exception):
    """A plugin was rejected. The message is sent to it."""


class DriverPublisher(Protocol):
    """Publishes the node's drivers to the API server."""

    async def install(self, driver: str, info: csi.NodeGetInfoResponse) -> None: ...

    async def uninstall(self, driver: str) -> None: ...


class PluginHandler(Protocol):
    """Handles the registration of a plugin type other than CSI."""

    async def register(self, name: str, endpoint: str, versions: Sequence[str]) -> None:
        """Registers a plugin instance.

        Raises: RegistrationFailed.
        """

    async def forget(self, name: str, endpoint: str = "") -> None:
        """One instance of a plugin is gone. During a rolling update there are several."""


class _Socket(msgspec.Struct):
    """A discovered socket. ``driver`` is empty until it registers, and ``order`` is the registration
    sequence.
    """

    made: tuple[int, int]
    driver: str = ""
    kind: str = _KIND
    endpoint: str = ""
    order: int = 0
    next_try: float = 0.0
    attempt: asyncio.Task[None] | None = None

    def is_due(self, now: float) -> bool:
        return not self.driver and self.next_try <= now and (self.attempt is None or self.attempt.done())


class Drivers:
    """The registry of CSI drivers, kept in sync with the socket directory."""

    def __init__(
        self,
        root_dir: str,
        cluster: DriverPublisher,
        clock: Clock,
        refresh_seconds: Callable[[str], float],
        plugin_handlers: Mapping[str, PluginHandler],
    ) -> None:
        """Creates the registry. ``plugin_handlers`` holds the handlers for other plugin types.

        ``refresh_seconds`` returns how often to refresh a driver's volume limit, or 0 for never.
        """
        self._plugins_registry_dir = os.path.join(root_dir, "plugins_registry")
        self._driver_publisher = cluster
        self._clock = clock
        self._refresh_seconds = refresh_seconds
        self._plugin_handlers = plugin_handlers
        self._sockets: dict[str, _Socket] = {}
        self._drivers: dict[str, client.Driver] = {}
        self._last_refresh: dict[str, float] = {}
        self._backoff = Backoff(0.5, 120.0)
        self._first_scan_done = asyncio.Event()
        self._registration_counter = itertools.count(1)

    async def get(self, name: str) -> client.Driver | None:
        """Returns a registered driver or None. After startup, it briefly waits for the first scan."""
        if name not in self._drivers:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_FIRST_SCAN_WAIT_SECONDS):
                    await self._first_scan_done.wait()
        return self._drivers.get(name)

    def republish_drivers(self) -> None:
        """Publishes all drivers again, after the Node was registered."""
        for name in self._last_refresh:
            self._last_refresh[name] = -math.inf

    def refresh_soon(self, name: str) -> None:
        """Refreshes a driver's volume limit at the next scan, because it proved wrong."""
        if name in self._last_refresh:
            self._last_refresh[name] = -math.inf

    async def run(self) -> None:
        os.makedirs(self._plugins_registry_dir, mode=0o750, exist_ok=True)
        try:
            while True:
                await self.scan_sockets(
                    _SCAN_SECONDS if self._first_scan_done.is_set() else _FIRST_SCAN_WAIT_SECONDS
                )
                self._first_scan_done.set()
                await self._clock.sleep(_SCAN_SECONDS)
        finally:
            await tasks.stop(*(entry.attempt for entry in self._sockets.values()))
            for driver in self._drivers.values():
                await driver.close()

    async def scan_sockets(self, wait_seconds: float | None = None) -> None:
        """Scans the directory, and registers or deregisters plugins.

        A registration that takes longer than ``wait_seconds`` goes on without holding up the other plugins.
        """
        current_sockets = _find_sockets(self._plugins_registry_dir)
        for path, tracked_socket in sorted(self._sockets.items(), key=lambda item: item[1].order):
            if current_sockets.get(path) != tracked_socket.made:
                del self._sockets[path]
                await tasks.stop(tracked_socket.attempt)
                # A restarted registrar recreates its socket, which is not a deregistration.
                if tracked_socket.driver and path not in current_sockets:
                    await self._run_logging_errors(
                        self._deregister_socket(tracked_socket), f"cannot deregister {tracked_socket.driver}"
                    )
        now = self._clock.monotonic()
        entries = [
            (path, self._sockets.setdefault(path, _Socket(identity)))
            for path, identity in current_sockets.items()
        ]
        attempts = []
        for path, entry in entries:
            if entry.is_due(now):
                entry.attempt = tasks.start_job(f"register-{path}", self._try_register_plugin(path, entry))
                attempts.append(entry.attempt)
        if attempts:
            await asyncio.wait(attempts, timeout=wait_seconds)
        for name, driver in list(self._drivers.items()):
            period = self._refresh_seconds(name)
            if now - self._last_refresh[name] >= (period or math.inf):
                self._last_refresh[name] = now
                await self._run_logging_errors(
                    self._refresh_driver_info(name, driver), f"cannot get the volume limits of {name}"
                )

    async def _try_register_plugin(self, path: str, entry: _Socket) -> None:
        plugin = client.Registration(path)
        try:
            info = await plugin.get_info()
            problem = ""
            try:
                if info.type in self._plugin_handlers:
                    endpoint = info.endpoint or path
                    await self._plugin_handlers[info.type].register(
                        info.name, endpoint, info.supported_versions
                    )
                else:
                    await self._register_plugin(path, info)
                entry.driver, entry.kind = info.name, info.type
                entry.endpoint, entry.order = info.endpoint or path, next(self._registration_counter)
            except (RegistrationFailed, client.DriverError, errors.StatusError, rest.Unavailable) as error:
                problem = f"plugin registration failed with err: {error}"
                log.warning("%s: %s", path, problem)
            await plugin.notify_registration_status(problem)
        except client.DriverError as error:
            log.info("%s does not respond: %s", path, error)
            if entry.driver:
                # The plugin has not learned that it is registered, and may wait for that forever.
                registered_socket, entry.driver = msgspec.structs.replace(entry), ""
                await self._run_logging_errors(
                    self._deregister_socket(registered_socket),
                    f"cannot deregister {registered_socket.driver}",
                )
        finally:
            await plugin.close()
        if entry.driver:
            self._backoff.forget_keys_with_prefix(path)
        else:
            now = self._clock.monotonic()
            self._backoff.record_attempt(path, now)
            entry.next_try = now + self._backoff.current_delay(path)

    async def _register_plugin(self, path: str, info: registration.PluginInfo) -> None:
        if info.type != _KIND:
            raise RegistrationFailed(f"no handler registered for plugin type: {info.type} at socket {path}")
        if not any(version.lstrip("v").split(".")[0] == "1" for version in info.supported_versions):
            versions = " ".join(info.supported_versions)
            raise RegistrationFailed(
                f"none of the CSI versions reported by this driver are supported: [{versions}]"
            )
        endpoint, previous_driver = info.endpoint or path, self._drivers.get(info.name)
        driver = (
            previous_driver
            if previous_driver is not None and previous_driver.socket_path == endpoint
            else client.Driver(info.name, endpoint)
        )
        driver.clear_capability_cache()
        try:
            await self._driver_publisher.install(info.name, await driver.get_info())
        except BaseException:
            if driver is not previous_driver:
                await driver.close()
            raise
        self._drivers[info.name] = driver
        self._last_refresh[info.name] = self._clock.monotonic()
        log.info("registered the CSI driver %s at %s", info.name, endpoint)
        if previous_driver is not None and driver is not previous_driver:
            await previous_driver.close()

    async def _deregister_socket(self, removed_socket: _Socket) -> None:
        name = removed_socket.driver
        instances = [
            socket
            for socket in self._sockets.values()
            if (socket.driver, socket.kind) == (name, removed_socket.kind)
        ]
        if any(instance.endpoint == removed_socket.endpoint for instance in instances):
            return
        was_newest = all(instance.order < removed_socket.order for instance in instances)
        if was_newest:
            # A rolling update has failed: the instances that it was to replace register again.
            for instance in instances:
                instance.driver = ""
        if removed_socket.kind in self._plugin_handlers:
            await self._plugin_handlers[removed_socket.kind].forget(name, removed_socket.endpoint)
            return
        if not was_newest:
            return
        driver = self._drivers.pop(name, None)
        if driver is not None:
            await driver.close()
        log.info("the CSI driver %s was unregistered", name)
        await self._driver_publisher.uninstall(name)

    async def _refresh_driver_info(self, name: str, driver: client.Driver) -> None:
        await self._driver_publisher.install(name, await driver.get_info())

    async def _run_logging_errors(self, operation: Awaitable[None], description: str) -> None:
        try:
            await operation
        except (client.DriverError, errors.StatusError, rest.Unavailable, RegistrationFailed) as error:
            log.warning("%s: %s", description, error)


def _find_sockets(directory: str) -> dict[str, tuple[int, int]]:
    """Returns all sockets by path, each with an identity that changes when it is recreated."""
    by_path: dict[str, tuple[int, int]] = {}
    for base_dir, _, names in os.walk(directory):
        for name in names:
            path = os.path.join(base_dir, name)
            try:
                file_stat = os.lstat(path)
            except FileNotFoundError:
                continue
            if stat.S_ISSOCK(file_stat.st_mode) and not name.startswith("."):
                by_path[path] = (file_stat.st_ino, file_stat.st_ctime_ns)
    return by_path
