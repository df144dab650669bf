"""Applies changes of endpoints to the running HAProxy while the agent is busy with a new configuration.

Compiling and validating one can take seconds, and the reload may have to wait for memory. Meanwhile the
old configuration would send requests to pods that are gone.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence, Set

from control_plane.api.meta import Object, ObjectKey
from control_plane.client.controller import Controller
from control_plane.lib.clock import Clock
from control_plane.lib.gateway import references
from control_plane.lib.gateway.endpoint_selection import ServiceBackends, SlicesOf
from control_plane.lib.gateway.model import Endpoint, ServicePort
from control_plane.node.gateway import haproxy_config, installed_servers
from control_plane.node.gateway.haproxy_process import HAProxyError, Process

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0


class EndpointUpdater:
    """Works from its start and after ``take_over``, until ``stand_by``.

    Whoever changes the installed files or HAProxy's servers holds ``lock``. ``running_slots`` are HAProxy's
    servers, if they are known.
    """

    def __init__(
        self,
        process: Process,
        service_of: Callable[[ObjectKey], Object | None],
        snapshot_slices: Callable[[Iterable[ObjectKey]], SlicesOf],
        clock: Clock,
    ) -> None:
        self._process, self._service_of, self._snapshot_slices = process, service_of, snapshot_slices
        self._controller: Controller[str] = Controller(
            "gateway-endpoints", self.reconcile, workers=1, clock=clock
        )
        self._is_active = True
        self._changed: set[ObjectKey] = set()
        self.lock = asyncio.Lock()
        self.running_slots: haproxy_config.Slots | None = None

    async def run(self) -> None:
        await self._controller.run()

    def mark_changed(self, service: ObjectKey) -> None:
        self._changed.add(service)
        if self._is_active:
            self._controller.enqueue("sync")

    def take_over(self) -> None:
        self._is_active = True
        self._controller.enqueue("sync")

    def stand_by(self, slots: haproxy_config.Slots, changed: Set[ObjectKey]) -> None:
        """Notes that HAProxy has these slots, which lack the latest endpoints of the ``changed`` Services."""
        self._is_active, self.running_slots, self._changed = False, slots, set(changed)

    async def reconcile(self, _: str) -> float | None:
        async with self.lock:
            if not (self._is_active and self._changed):
                return None
            changed, self._changed = self._changed, set()
            try:
                await self._update(changed)
            except (HAProxyError, OSError, ValueError) as error:
                log.debug("cannot update the servers of the running configuration: %s", error)
                self.running_slots = None
                self._changed |= changed
                return _RETRY_SECONDS
        return None

    async def catch_up(self, slots: haproxy_config.Slots, changed: Set[ObjectKey]) -> haproxy_config.Slots:
        """Gives files that were just installed the latest endpoints, and returns their slots.

        Otherwise they would bring back pods that were removed in the meantime. Raises: OSError.
        """
        if not (self._is_active and changed and (update := await self._plan_update(set(changed)))):
            return slots
        self._process.replace_installed_config(update.config)
        return {**slots, **update.after}

    async def _update(self, changed: Set[ObjectKey]) -> None:
        """Raises: HAProxyError, OSError, and ValueError for files that a power cut has damaged."""
        if not (update := await self._plan_update(changed)):
            return
        if await self._process.running_config_id() != self._process.installed_config_id():
            raise HAProxyError("HAProxy has not loaded the installed files")
        await self._process.send_commands(haproxy_config.runtime_api_commands(update.before, update.after))
        self._process.replace_installed_config(update.config)
        if self.running_slots is not None:
            self.running_slots = {**self.running_slots, **update.after}

    async def _plan_update(self, changed: Set[ObjectKey]) -> installed_servers.Update | None:
        """Returns None if the installed files have these Services' current endpoints."""
        listing = self._process.read_installed_file(haproxy_config.SOURCES) or b""
        if not (sources := await asyncio.to_thread(installed_servers.read_sources, listing, changed)):
            return None
        services = {source.service: self._service_of(source.service) for source in sources.values()}
        resolver = ServiceBackends(self._snapshot_slices(services))

        def endpoints_of(source: ServicePort) -> Sequence[Endpoint] | None:
            if (service := services[source.service]) is None:
                return ()
            # What such a change of the Service means is decided by the next compilation.
            port = resolver.find_port(service, {"number": source.port})
            if port is None or references.leads_to_gateway(service):
                return None
            return resolver.backend(service, port).endpoints

        config = self._process.read_installed_file(haproxy_config.CONFIG) or b""
        update = await asyncio.to_thread(installed_servers.update_servers, config, sources, endpoints_of)
        return update if update.after else None
