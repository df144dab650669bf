"""Finds devices for claims on one node: the first way to give every request its own.

Source: k8s.io/dynamic-resource-allocation/structured (allocator).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from fractions import Fraction
from typing import Any, Final

from control_plane.api import tolerations
from control_plane.scheduler.devices import capacity
from control_plane.scheduler.devices.allocated_devices import Ledger
from control_plane.scheduler.devices.device_requests import MOST, Given, Order, Wish
from control_plane.scheduler.devices.slices import INVALID, Device, DeviceId, Part, Pool

IMPOSSIBLE: Final = "cannot allocate all claims"
_INVALID: Final = "invalid resource pools were encountered"
TIMED_OUT: Final = "timed out trying to allocate devices"


class Refused(Exception):
    """Nothing can be allocated on the node; the text says why."""


class Mistaken(Refused):
    """Something is wrong with what is asked for, or nobody can tell yet: no node gets the pod, not even one
    that would do."""


class Deadline:
    """``seconds`` from the first look on; the clock is asked at every step, since steps may be millions."""

    def __init__(self, timer: Callable[[], float], seconds: float) -> None:
        self._timer = timer
        self._end = timer() + seconds

    def check(self) -> None:
        """Raises Refused."""
        if self._timer() > self._end:
            raise Refused(TIMED_OUT)


class Search:
    """For one order on one node. ``given`` has the devices of each claim, once ``run`` has found them."""

    def __init__(self, order: Order, parts: Sequence[Part], ledger: Ledger, deadline: Deadline) -> None:
        self._order, self._parts, self._ledger, self._deadline = order, parts, ledger, deadline
        self._pools = {device.id: part.pool for part in parts for device in part.devices}
        self.given: list[list[Given]] = [[] for _ in order.claims]
        self._candidates: dict[int, list[Device]] = {}
        #: By the claims that get them here.
        self._users: dict[DeviceId, list[int]] = {}
        self._shares: dict[DeviceId, list[capacity.Amounts]] = {}
        self._counters: dict[str, dict[tuple[str, str], Fraction]] = {}
        self._values: dict[tuple[int, int], list[Any]] = {}

    def run(self) -> None:
        """Raises Refused."""
        if not self._request(0):
            raise Refused(_INVALID if any(part.problem == INVALID for part in self._parts) else IMPOSSIBLE)

    def _request(self, number: int) -> bool:
        """Devices for this request and all after it."""
        if number == len(self._order.requests):
            return True
        request = self._order.requests[number]
        for wish in request.alternatives:
            candidates = self._suitable(request.claim, wish)
            count = wish.count or len(candidates)
            if 0 < count <= min(len(candidates), MOST - len(self.given[request.claim])) and self._devices(
                number, wish, candidates, 0, count
            ):
                return True
        return False

    def _devices(self, number: int, wish: Wish, candidates: list[Device], start: int, count: int) -> bool:
        """So many more of the candidates, from one on: in which order a request gets them does not matter."""
        if not count:
            return self._request(number + 1)
        self._deadline.check()
        claim = self._order.requests[number].claim
        for place in range(start, len(candidates) - count + 1):
            if self._take(claim, wish, candidates[place]):
                if self._devices(number, wish, candidates, place + 1, count - 1):
                    return True
                self._put_back(claim)
        return False

    # --- what may be chosen

    def _suitable(self, claim: int, wish: Wish) -> list[Device]:
        """Devices that the selectors want, whoever has them. Raises Mistaken."""
        found = self._candidates.get(id(wish))
        if found is None:
            found = []
            for part in self._parts:
                if not part.problem:
                    found += [device for device in part.devices if _is_wanted(device, wish)]
                elif not wish.count:
                    meta = self._order.claims[claim]["metadata"]
                    raise Mistaken(
                        f"claim {meta['namespace']}/{meta['name']}, request {wish.name}: "
                        f"asks for all devices, "
                        f"but resource pool {part.pool.name} is currently {part.problem}"
                    )
            if not wish.count:
                found = [device for device in found if capacity.taken(device, wish.capacity) is not None]
            elif not wish.admin:
                found = [device for device in found if device.id not in self._ledger.taken]
            self._candidates[id(wish)] = found
        return found

    def _take(self, claim: int, wish: Wish, device: Device) -> bool:
        """Gives a device, unless something speaks against it."""
        users = self._users.get(device.id, ())
        if claim in users if wish.admin else (users or device.id in self._ledger.taken):
            return False
        if device.taints and _is_repelled(device, wish):
            return False
        amounts: capacity.Amounts = {}
        if device.shared or wish.capacity:
            possible = capacity.taken(device, wish.capacity)
            if possible is None or (device.shared and not self._has_left(device, possible)):
                return False
            amounts = possible if device.shared else {}
        if not self._agrees(claim, wish, device):
            return False
        # Who shares a device that is in use takes nothing more from the counters.
        counted = bool(device.counters) and not (
            device.shared and (device.id in self._shares or device.id in self._ledger.sharers)
        )
        if counted and not self._count(device):
            return False
        if device.shared:
            self._shares.setdefault(device.id, []).append(amounts)
        else:
            self._users.setdefault(device.id, []).append(claim)
        for key, value in self._attributes(claim, wish, device):
            self._values.setdefault(key, []).append(value)
        self.given[claim].append(Given(wish, device, amounts, counted))
        return True

    def _put_back(self, claim: int) -> None:
        """The last one that the claim got."""
        last = self.given[claim].pop()
        device = last.device
        for key, _ in self._attributes(claim, last.wish, device):
            self._values[key].pop()
        holders: dict[DeviceId, list[Any]] = self._shares if device.shared else self._users
        holders[device.id].pop()
        if not holders[device.id]:
            del holders[device.id]
        if last.counted:
            left = self._counters[self._pools[device.id].name]
            for name, amount in device.counters.items():
                left[name] += amount

    def _has_left(self, device: Device, amounts: capacity.Amounts) -> bool:
        here: Counter[str] = Counter()
        for share in self._shares.get(device.id, ()):
            here.update(share)
        return all(
            here[name] + amount <= self._ledger.left(device.id, name, device.capacity[name][1]["value"])
            for name, amount in amounts.items()
        )

    def _count(self, device: Device) -> bool:
        """Takes from the pool's counters what the device needs, if there is as much."""
        pool = self._pools[device.id]
        left = self._counters.get(pool.name)
        if left is None:
            left = self._counters[pool.name] = self._left_in(pool)
        if any(left[name] < amount for name, amount in device.counters.items()):
            return False
        for name, amount in device.counters.items():
            left[name] -= amount
        return True

    def _left_in(self, pool: Pool) -> dict[tuple[str, str], Fraction]:
        left = dict(pool.counters)
        for device in pool.consumers:
            if self._ledger.is_used(device.id):
                for name, amount in device.counters.items():
                    left[name] -= amount
        return left

    # --- constraints

    def _attributes(self, claim: int, wish: Wish, device: Device) -> list[tuple[tuple[int, int], Any]]:
        """What the constraints that are about a wish look at."""
        return [
            ((claim, number), device.attributes.get(constraint.attribute))
            for number, constraint in enumerate(self._order.constraints[claim])
            if constraint.is_about(wish)
        ]

    def _agrees(self, claim: int, wish: Wish, device: Device) -> bool:
        for key, value in self._attributes(claim, wish, device):
            others = self._values.get(key) or ()
            distinct = self._order.constraints[claim][key[1]].distinct
            if value is None or (value in others if distinct else others and value != others[0]):
                return False
        return True


def _is_wanted(device: Device, wish: Wish) -> bool:
    """Raises Mistaken: a selector that fails says nothing, so that any choice might be wrong."""
    for what, expression in wish.selectors:
        found = device.selected(expression)
        if found is False:
            return False
        if found is not True:
            raise Mistaken(f"{what} on device {device.id}: {found}")
    return True


def _is_repelled(device: Device, wish: Wish) -> bool:
    return any(
        taint.get("effect") in ("NoSchedule", "NoExecute")
        and not tolerations.any_tolerates(wish.tolerations, taint)
        for taint in device.taints
    )
