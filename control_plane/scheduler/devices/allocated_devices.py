"""Tracks the allocated devices and the consumed capacity of shared devices."""

from __future__ import annotations

from collections import Counter
from fractions import Fraction

from control_plane.api import quantity
from control_plane.api.meta import Object
from control_plane.scheduler.devices.slices import DeviceId, full_name


class AllocatedDevices:
    """The sum of all ResourceClaim allocations, updated one claim at a time."""

    def __init__(self) -> None:
        self._allocations: dict[str, Object] = {}
        self.taken: Counter[DeviceId] = Counter()
        #: For each shared device, the number of allocations and the capacity that they consume.
        self.sharers: Counter[DeviceId] = Counter()
        self.used: dict[DeviceId, dict[str, Fraction]] = {}

    def put(self, uid: str, allocation: Object | None) -> None:
        """Replaces a ResourceClaim's allocation. None removes it."""
        before = self._allocations.pop(uid, None)
        if before is not None:
            self._add(before, -1)
        if allocation is not None:
            self._allocations[uid] = allocation
            self._add(allocation, 1)

    def is_used(self, device: DeviceId) -> bool:
        return device in self.taken or device in self.sharers

    def left(self, device: DeviceId, name: str, capacity: str) -> Fraction:
        return quantity.parse(capacity) - self.used.get(device, {}).get(name, 0)

    def _add(self, allocation: Object, sign: int) -> None:
        for result in (allocation.get("devices") or {}).get("results") or ():
            if result.get("adminAccess"):
                continue
            device = DeviceId(result["driver"], result["pool"], result["device"])
            count = self.sharers if result.get("shareID") else self.taken
            count[device] += sign
            for name, text in (result.get("consumedCapacity") or {}).items():
                used, key = self.used.setdefault(device, {}), full_name(name, device.driver)
                used[key] = used.get(key, Fraction()) + sign * quantity.parse(text)
            if not count[device]:
                del count[device]
                self.used.pop(device, None)
