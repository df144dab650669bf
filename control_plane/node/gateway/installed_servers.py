"""Updates the servers of the installed configuration while a newer one cannot be loaded yet; pure.

It needs nothing but the installed files, so it also works after a restart, before anything is compiled.
"""

import re
from collections.abc import Callable, Sequence, Set
from typing import NamedTuple

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway.model import Endpoint, ServicePort
from control_plane.node.gateway import haproxy_config

_SERVER = re.compile(r"^    server s(\d+) (\S++)( disabled)?(.*)", re.MULTILINE)


class Update(NamedTuple):
    """The new text of the configuration, and the old and new slots of the backends that have changed."""

    config: bytes
    before: haproxy_config.Slots
    after: haproxy_config.Slots


def read_sources(listing: bytes, services: Set[ObjectKey]) -> dict[str, ServicePort]:
    """Returns the backends of these Services, from the file ``haproxy_config.SOURCES``."""
    return {
        backend: ServicePort(key, int(port))
        for backend, namespace, name, port in map(str.split, listing.decode().splitlines())
        if (key := ObjectKey(namespace, name)) in services
    }


def update_servers(
    config: bytes,
    sources: dict[str, ServicePort],
    endpoints_of: Callable[[ServicePort], Sequence[Endpoint] | None],
) -> Update:
    """Fills the backends' slots with their current endpoints, or leaves them if those are None.

    The number of slots stays, because changing it takes a reload. Further endpoints are left out.
    """
    sections = config.split(b"\nbackend ")
    before, after = {}, {}
    for position, section in enumerate(sections[1:], 1):
        name = section[: section.find(b"\n")].decode()
        if name not in sources or (endpoints := endpoints_of(sources[name])) is None:
            continue
        text = section.decode()
        old_slots = tuple(
            None if is_disabled else _parse_endpoint(address)
            for _, address, is_disabled, _ in _SERVER.findall(text)
        )
        slots = haproxy_config.fill_slots(old_slots, endpoints, len(old_slots))
        if slots != old_slots:
            before[name], after[name] = old_slots, slots
            sections[position] = _with_slots(text, slots).encode()
    return Update(b"\nbackend ".join(sections), before, after)


def _parse_endpoint(address: str) -> Endpoint:
    host, _, port = address.rpartition(":")
    return Endpoint(host.strip("[]"), int(port))


def _with_slots(section: str, slots: Sequence[Endpoint | None]) -> str:
    return _SERVER.sub(
        lambda line: haproxy_config.server_line(int(line[1]), slots[int(line[1])], line[4]), section
    )
