"""Keeps a compiled plan and its files up to date with endpoints, without compiling it again."""

from collections.abc import Iterable, Iterator, Mapping, Set

import msgspec

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway.endpoint_selection import ServiceBackends, SlicesOf
from control_plane.lib.gateway.model import Plan
from control_plane.node.gateway import haproxy_config


class TrackedServices(Mapping[ObjectKey, Object]):
    """A snapshot of the Services that records which ones a compilation looked for, even in vain."""

    def __init__(self, services: dict[ObjectKey, Object]) -> None:
        self._services = services
        self.requested: set[ObjectKey] = set()

    def __getitem__(self, key: ObjectKey) -> Object:
        self.requested.add(key)
        return self._services[key]

    def __iter__(self) -> Iterator[ObjectKey]:
        return iter(self._services)

    def __len__(self) -> int:
        return len(self._services)


class Configuration:
    """A plan with its server slots and files. ``caps`` is as in ``haproxy_config.server_caps``."""

    def __init__(
        self,
        plan: Plan,
        old_slots: haproxy_config.Slots,
        settings: haproxy_config.Settings,
        default_certificate: bytes,
        budget_percent: int = 100,
    ) -> None:
        self._budget_percent, self.faults = budget_percent, plan.faults
        self._plan, self._settings, self._default_certificate = plan, settings, default_certificate
        self.backends = list(plan.backends)
        self._positions: dict[ObjectKey, list[int]] = {}
        """The positions of each Service's backends."""
        for position, backend in enumerate(self.backends):
            if backend.source is not None:
                self._positions.setdefault(backend.source.service, []).append(position)
        self.caps = haproxy_config.server_caps(self.backends, self._budget_percent)
        self.slots = haproxy_config.assign_server_slots(old_slots, self.backends, self.caps)
        self.files = haproxy_config.render(plan, self.slots, settings, default_certificate)

    def affected_services(self, changed: Set[ObjectKey]) -> list[ObjectKey]:
        """Returns the changed Services that are in use, and those that share a full budget with them."""
        used = {key for key in changed if key in self._positions}
        if full_namespaces := {key.namespace for key in used} & self.caps.keys():
            used |= {key for key in self._positions if key.namespace in full_namespaces}
        return sorted(used)

    def update_endpoints(
        self, changed: Iterable[ObjectKey], services: Mapping[ObjectKey, Object], slices_of: SlicesOf
    ) -> None:
        """Reads these Services' endpoints again. All files are rendered only if a backend is resized."""
        resolver = ServiceBackends(slices_of)
        positions = sorted(position for key in changed for position in self._positions[key])
        for position in positions:
            backend = self.backends[position]
            assert backend.source is not None
            service = services[backend.source.service]
            port = resolver.find_port(service, {"number": backend.source.port})
            assert port is not None
            endpoints = resolver.backend(service, port).endpoints
            self.backends[position] = msgspec.structs.replace(backend, endpoints=endpoints)
        old_caps, self.caps = self.caps, haproxy_config.server_caps(self.backends, self._budget_percent)
        backends = [self.backends[position] for position in positions]
        backends = backends if self.caps == old_caps else self.backends
        new_slots = haproxy_config.assign_server_slots(self.slots, backends, self.caps)
        is_resized = any(len(slots) != len(self.slots[name]) for name, slots in new_slots.items())
        self.slots = {**self.slots, **new_slots}
        if is_resized:
            plan = msgspec.structs.replace(self._plan, backends=tuple(self.backends))
            self.files = haproxy_config.render(plan, self.slots, self._settings, self._default_certificate)
        else:
            self.files = haproxy_config.replace_servers(self.files, backends, self.slots, self._settings)
