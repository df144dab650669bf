"""The node port allocator.

Ports are bits in ``/registry/ranges/servicenodeports``, which is updated by compare-and-swap. Dynamic
allocation prefers the upper band of the range and leaves the lower band for explicit requests.

Source: kubernetes/kubernetes pkg/registry/core/service/portallocator, allocator (bitmap.go), KEP-3668.
"""

import base64
import random
from collections.abc import Callable, Iterable

from control_plane.api.meta import Object
from control_plane.apiserver.registry.services.cluster_ips import AllocationError
from control_plane.apiserver.storage.interface import Store

PREFIX = "ranges"
NAME = "servicenodeports"
ALREADY_ALLOCATED = "provided port is already allocated"
_BAND_STEP, _BAND_MIN, _BAND_MAX = 32, 16, 128


def static_band_size(size: int) -> int:
    """Returns the size of the lower band, which is preferred for static assignment."""
    return 0 if size <= _BAND_MIN else min(max(size // _BAND_STEP, _BAND_MIN), _BAND_MAX)


def decode_port_bitmap(data: str | None) -> int:
    """The bitmap as one number: bit n is the range's nth port."""
    return int.from_bytes(base64.b64decode(data or ""), "big")


def encode_port_bitmap(bits: int) -> str:
    return base64.b64encode(bits.to_bytes((bits.bit_length() + 7) // 8, "big")).decode()


class PortAllocator:
    """Allocates ports from an inclusive range."""

    def __init__(self, store: Store, first: int, last: int) -> None:
        self._store = store
        self.first_port = first
        self.last_port = last
        self.port_count = last - first + 1

    async def allocate(self, wanted: Iterable[int], any_count: int, *, dry_run: bool) -> list[int]:
        """Atomically allocates the ``wanted`` ports and ``any_count`` more, and returns the latter.

        Raises: PortError.
        """
        requested_ports = list(wanted)
        for port in requested_ports:
            if not self.first_port <= port <= self.last_port:
                text = (
                    "provided port is not in the valid range. The range of valid ports is "
                    f"{self.first_port}-{self.last_port}"
                )
                raise PortError(port, text)
        allocated_ports: list[int] = []

        def mark_ports_allocated(bits: int) -> int:
            allocated_ports.clear()
            for port in requested_ports:
                bit = 1 << (port - self.first_port)
                if bits & bit:
                    raise PortError(port, ALREADY_ALLOCATED)
                bits |= bit
            for _ in range(any_count):
                offset = self._find_free_port(bits)
                bits |= 1 << offset
                allocated_ports.append(self.first_port + offset)
            return bits

        if dry_run:
            mark_ports_allocated(await self.read_bitmap())
        elif requested_ports or any_count:
            await self.update(mark_ports_allocated)
        return list(allocated_ports)

    def _find_free_port(self, bits: int) -> int:
        band_end = static_band_size(self.port_count)
        for low_offset, high_offset in ((band_end, self.port_count), (0, band_end)):
            span = high_offset - low_offset
            if span <= 0:
                continue
            start = random.randrange(span)
            for step in range(span):
                offset = low_offset + (start + step) % span
                if not bits >> offset & 1:
                    return offset
        raise PortError(0, "range is full")

    async def release(self, ports: Iterable[int]) -> None:
        freed_bits = 0
        for port in ports:
            if self.first_port <= port <= self.last_port:
                freed_bits |= 1 << (port - self.first_port)
        if freed_bits:
            await self.update(lambda bits: bits & ~freed_bits)

    async def read_bitmap(self) -> int:
        entry = await self._store.get(PREFIX, "", NAME)
        return decode_port_bitmap(entry.decode().get("data")) if entry is not None else 0

    async def update(self, change: Callable[[int], int]) -> None:
        """Applies ``change`` to the bitmap, and retries on a conflict."""

        async def apply_bitmap_change(current_allocation: Object | None, revision: int) -> Object:
            bits = decode_port_bitmap(current_allocation.get("data")) if current_allocation is not None else 0
            new_bits = change(bits)
            if current_allocation is not None and new_bits == bits:
                return current_allocation
            return {
                "kind": "RangeAllocation",
                "apiVersion": "v1",
                "metadata": (current_allocation or {}).get("metadata") or {},
                "range": f"{self.first_port}-{self.last_port}",
                "data": encode_port_bitmap(new_bits),
            }

        await self._store.update(PREFIX, "", NAME, apply_bitmap_change, upsert=True)


class PortError(AllocationError):
    """A port could not be allocated. ``port`` is 0 for a dynamic allocation."""

    def __init__(self, port: int, text: str) -> None:
        super().__init__(text)
        self.port = port
