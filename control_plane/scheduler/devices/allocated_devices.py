"""Tracks the allocated devices and the consumed capacity of shared devices."""

from collections import Counter
from fractions import Fraction

from control_plane.api import quantity
from control_plane.api.meta import Object
from control_plane.scheduler.devices.slices import DeviceId, qualified_name


class AllocatedDevices:
    """The sum of all ResourceClaim allocations, updated one claim at a time."""

    def __init__(self) -> None:
        self._allocation_by_claim: dict[str, Object] = {}
        self.exclusive_devices: Counter[DeviceId] = Counter()
        #: For each shared device, the number of allocations and the capacity that they consume.
        self.share_counts: Counter[DeviceId] = Counter()
        self.consumed_capacity: dict[DeviceId, dict[str, Fraction]] = {}

    def put(self, uid: str, allocation: Object | None) -> None:
        """Replaces a ResourceClaim's allocation. None removes it."""
        old_allocation = self._allocation_by_claim.pop(uid, None)
        if old_allocation is not None:
            self._apply_allocation(old_allocation, -1)
        if allocation is not None:
            self._allocation_by_claim[uid] = allocation
            self._apply_allocation(allocation, 1)

    def is_used(self, device: DeviceId) -> bool:
        return device in self.exclusive_devices or device in self.share_counts

    def remaining_capacity(self, device: DeviceId, name: str, capacity: str) -> Fraction:
        return quantity.parse(capacity) - self.consumed_capacity.get(device, {}).get(name, 0)

    def _apply_allocation(self, allocation: Object, sign: int) -> None:
        for result in (allocation.get("devices") or {}).get("results") or ():
            if result.get("adminAccess"):
                continue
            device = DeviceId(result["driver"], result["pool"], result["device"])
            count = self.share_counts if result.get("shareID") else self.exclusive_devices
            count[device] += sign
            for name, text in (result.get("consumedCapacity") or {}).items():
                consumed_capacity, key = (
                    self.consumed_capacity.setdefault(device, {}),
                    qualified_name(name, device.driver),
                )
                consumed_capacity[key] = consumed_capacity.get(key, Fraction()) + sign * quantity.parse(text)
            if not count[device]:
                del count[device]
                self.consumed_capacity.pop(device, None)
