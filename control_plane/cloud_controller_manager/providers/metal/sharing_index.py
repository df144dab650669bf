"""Finds the addresses that a Service could share, without comparing it with every other Service."""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator

from control_plane.api.load_balancer_annotations import ANY_NAMESPACE, Sharing
from control_plane.cloud_controller_manager import limits


class SharingIndex:
    """The shared addresses by their key and local selector, which all Services on an address agree on."""

    def __init__(self) -> None:
        self._groups: dict[Hashable, _Group] = {}

    def add(self, address: int, sharing: Sharing, pool: str) -> None:
        if key := _group_key(sharing):
            self._groups.setdefault(key, _Group()).count(address, _traits(sharing, pool), 1)

    def remove(self, address: int, sharing: Sharing, pool: str) -> None:
        if key := _group_key(sharing):
            self._groups[key].count(address, _traits(sharing, pool), -1)
            if self._groups[key].is_empty:
                del self._groups[key]

    def candidates(self, sharing: Sharing, pools: Iterable[str]) -> Iterator[int]:
        """Yields at least the addresses of these pools on which no Service conflicts with this one."""
        group = self._groups.get(_group_key(sharing))
        if group is None:
            return
        bits = group.having(("pool", pool) for pool in pools) & ~group.having(("full", *sharing.ports))
        admitting = group.having(("admits", name) for name in (sharing.namespace, ANY_NAMESPACE))
        if ANY_NAMESPACE not in sharing.namespaces:
            admitting &= group.having(("namespace", name) for name in sharing.namespaces)
        yield from group.addresses(bits & (admitting | group.having([("namespace", sharing.namespace)])))


class _Group:
    """Each address has a bit, and each trait has the bits of the addresses where a Service has it."""

    def __init__(self) -> None:
        self._addresses: list[int] = []
        self._positions: dict[int, int] = {}
        self._counts: Counter[tuple[int, Hashable]] = Counter()
        self._bits: dict[Hashable, int] = {}

    @property
    def is_empty(self) -> bool:
        return not self._counts

    def count(self, address: int, traits: Iterable[Hashable], change: int) -> None:
        if address not in self._positions:
            self._positions[address] = len(self._addresses)
            self._addresses.append(address)
        bit = 1 << self._positions[address]
        for trait in (*traits, "full"):
            self._counts[address, trait] += change
            count, bits = self._counts[address, trait], self._bits.pop(trait, 0) & ~bit
            if count >= (limits.SERVICES_PER_ADDRESS if trait == "full" else 1):
                bits |= bit
            if bits:
                self._bits[trait] = bits
            if not count:
                del self._counts[address, trait]

    def having(self, traits: Iterable[Hashable]) -> int:
        """Returns the bits of the addresses that have any of the traits."""
        bits = 0
        for trait in traits:
            bits |= self._bits.get(trait, 0)
        return bits

    def addresses(self, bits: int) -> Iterator[int]:
        while bits:
            lowest = bits & -bits
            yield self._addresses[lowest.bit_length() - 1]
            bits ^= lowest


def _group_key(sharing: Sharing) -> Hashable:
    """Returns None for a Service that can share with no other."""
    if not sharing.key or sharing.local_selector == {}:
        return None
    selector = sharing.local_selector
    return sharing.key, selector and (sharing.namespace, frozenset(selector.items()))


def _traits(sharing: Sharing, pool: str) -> Iterator[Hashable]:
    yield from (("pool", pool), ("namespace", sharing.namespace), *sharing.ports)
    yield from (("admits", name) for name in sharing.namespaces)
