"""Allocates devices on one node by backtracking until every request is satisfied.

Source: k8s.io/dynamic-resource-allocation/structured (allocator).
"""

from collections import Counter
from collections.abc import Callable, Sequence
from fractions import Fraction
from typing import Any, Final

from control_plane.api import tolerations
from control_plane.api.meta import key_of
from control_plane.scheduler.devices import capacity
from control_plane.scheduler.devices.allocated_devices import AllocatedDevices
from control_plane.scheduler.devices.device_requests import (
    MAX_DEVICES_PER_CLAIM,
    ChosenDevice,
    ClaimRequests,
    SubRequest,
)
from control_plane.scheduler.devices.slices import INVALID_POOL, Device, DeviceId, NodeDevices, Pool

CANNOT_ALLOCATE: Final = "cannot allocate all claims"
_INVALID_POOLS: Final = "invalid resource pools were encountered"
TIMED_OUT: Final = "timed out trying to allocate devices"


class AllocationFailed(Exception):
    """The devices cannot be allocated on this node. The message says why."""


class InvalidRequest(AllocationFailed):
    """A request is invalid or cannot be evaluated yet, which fails the pod on all nodes."""


class Deadline:
    """A time limit in seconds. It is checked at every step, because a search can take millions."""

    def __init__(self, timer: Callable[[], float], seconds: float) -> None:
        self._timer = timer
        self._end_time = timer() + seconds

    def check(self) -> None:
        """Aborts the search if the time is up.

        Raises: AllocationFailed.
        """
        if self._timer() > self._end_time:
            raise AllocationFailed(TIMED_OUT)


class AllocationSearch:
    """One allocation attempt on one node. After ``run``, ``chosen_devices`` holds each claim's devices."""

    def __init__(
        self, order: ClaimRequests, parts: Sequence[NodeDevices], ledger: AllocatedDevices, deadline: Deadline
    ) -> None:
        self._claim_requests, self._node_devices, self._allocated_devices, self._deadline = (
            order,
            parts,
            ledger,
            deadline,
        )
        self._pool_by_device = {
            device.id: pool_devices.pool for pool_devices in parts for device in pool_devices.devices
        }
        self.chosen_devices: list[list[ChosenDevice]] = [[] for _ in order.claims]
        self._candidates_by_request: dict[int, list[Device]] = {}
        self._has_selector_errors = False
        #: For each device, the claims that it is allocated to in this search.
        self._claims_by_device: dict[DeviceId, list[int]] = {}
        self._shares_by_device: dict[DeviceId, list[capacity.Amounts]] = {}
        self._counters_by_pool: dict[str, dict[tuple[str, str], Fraction]] = {}
        self._constraint_values: dict[tuple[int, int], list[Any]] = {}

    def run(self) -> None:
        """Finds devices for all requests.

        Raises: AllocationFailed.
        """
        if not self._allocate_from_request(0):
            raise AllocationFailed(
                _INVALID_POOLS
                if any(pool_devices.problem == INVALID_POOL for pool_devices in self._node_devices)
                else CANNOT_ALLOCATE
            )

    def _allocate_from_request(self, request_index: int) -> bool:
        """Allocates devices for this request and all later ones."""
        if request_index == len(self._claim_requests.requests):
            return True
        request = self._claim_requests.requests[request_index]
        for subrequest in request.alternatives:
            candidates = self._matching_devices(request.claim, subrequest)
            count = subrequest.count or len(candidates)
            if 0 < count <= min(
                len(candidates), MAX_DEVICES_PER_CLAIM - len(self.chosen_devices[request.claim])
            ) and self._pick_devices(request_index, subrequest, candidates, 0, count):
                return True
            # The search has now considered every device.
            for device in candidates:
                self._check_selectors(request.claim, subrequest, device)
        return False

    def _pick_devices(
        self, request_index: int, subrequest: SubRequest, candidates: list[Device], start: int, count: int
    ) -> bool:
        """Picks ``count`` more candidates from index ``start`` on, since their order does not matter."""
        if not count:
            return self._allocate_from_request(request_index + 1)
        self._deadline.check()
        claim = self._claim_requests.requests[request_index].claim
        for position in range(start, len(candidates) - count + 1):
            if self._try_allocate(claim, subrequest, candidates[position]):
                if self._pick_devices(request_index, subrequest, candidates, position + 1, count - 1):
                    return True
                self._undo_last_allocation(claim)
        return False

    # --- candidate selection

    def _matching_devices(self, claim: int, subrequest: SubRequest) -> list[Device]:
        """Returns the devices that match the request's selectors, or on which a selector fails.

        Such a failure counts only if the search gets to that device.

        Raises: InvalidRequest.
        """
        cached_candidates = self._candidates_by_request.get(id(subrequest))
        if cached_candidates is None:
            cached_candidates = []
            for pool_devices in self._node_devices:
                if not pool_devices.problem:
                    for device in pool_devices.devices:
                        if result := _selector_result(device, subrequest):
                            cached_candidates.append(device)
                            self._has_selector_errors |= result is not True
                elif not subrequest.count:
                    meta = self._claim_requests.claims[claim]["metadata"]
                    raise InvalidRequest(
                        f"claim {meta['namespace']}/{meta['name']}, request {subrequest.name}: "
                        f"asks for all devices, "
                        f"but resource pool {pool_devices.pool.name} is currently {pool_devices.problem}"
                    )
            if not subrequest.count:
                for device in cached_candidates:
                    _raise_selector_error(device, subrequest)
                cached_candidates = [
                    device
                    for device in cached_candidates
                    if self._consumed_capacity(claim, subrequest, device) is not None
                ]
            elif not subrequest.admin:
                cached_candidates = [
                    device
                    for device in cached_candidates
                    if device.id not in self._allocated_devices.exclusive_devices
                ]
            self._candidates_by_request[id(subrequest)] = cached_candidates
        return cached_candidates

    def _is_in_use(self, claim: int, subrequest: SubRequest, device: Device) -> bool:
        users = self._claims_by_device.get(device.id, ())
        return (
            claim in users
            if subrequest.admin
            else bool(users) or device.id in self._allocated_devices.exclusive_devices
        )

    def _check_selectors(self, claim: int, subrequest: SubRequest, device: Device) -> None:
        """Raises InvalidRequest if a selector fails on a device that the request could otherwise get."""
        if self._has_selector_errors and not self._is_in_use(claim, subrequest, device):
            _raise_selector_error(device, subrequest)

    def _try_allocate(self, claim: int, subrequest: SubRequest, device: Device) -> bool:
        """Allocates a device unless its use, taints, capacity, constraints or counters prevent it."""
        if self._is_in_use(claim, subrequest, device):
            return False
        self._check_selectors(claim, subrequest, device)
        if device.taints and _has_untolerated_taint(device, subrequest):
            return False
        amounts: capacity.Amounts = {}
        if device.shared or subrequest.capacity:
            capacity_share = self._consumed_capacity(claim, subrequest, device)
            if capacity_share is None or (device.shared and not self._has_capacity(device, capacity_share)):
                return False
            amounts = capacity_share if device.shared else {}
        if not self._meets_constraints(claim, subrequest, device):
            return False
        # A shared device that is already in use consumes no further counters.
        uses_counters = bool(device.counters) and not (
            device.shared
            and (device.id in self._shares_by_device or device.id in self._allocated_devices.share_counts)
        )
        if uses_counters and not self._try_consume_counters(device):
            return False
        if device.shared:
            self._shares_by_device.setdefault(device.id, []).append(amounts)
        else:
            self._claims_by_device.setdefault(device.id, []).append(claim)
        for key, value in self._constraint_attributes(claim, subrequest, device):
            self._constraint_values.setdefault(key, []).append(value)
        self.chosen_devices[claim].append(ChosenDevice(subrequest, device, amounts, uses_counters))
        return True

    def _consumed_capacity(
        self, claim: int, subrequest: SubRequest, device: Device
    ) -> capacity.Amounts | None:
        """Raises InvalidRequest for a negative amount, which would add capacity for other claims."""
        amounts = capacity.consumed_capacity(device, subrequest.capacity)
        for name, amount in (amounts or {}).items():
            if amount < 0:
                raise InvalidRequest(
                    f"claim {key_of(self._claim_requests.claims[claim])}, request {subrequest.name}: "
                    f"checking capacity for device {device.id}: "
                    f'capacity "{device.capacity[name][0]}": capacity value is negative'
                )
        return amounts

    def _undo_last_allocation(self, claim: int) -> None:
        """Undoes the claim's most recent device allocation."""
        last_choice = self.chosen_devices[claim].pop()
        device = last_choice.device
        for key, _ in self._constraint_attributes(claim, last_choice.wish, device):
            self._constraint_values[key].pop()
        holders: dict[DeviceId, list[Any]] = (
            self._shares_by_device if device.shared else self._claims_by_device
        )
        holders[device.id].pop()
        if not holders[device.id]:
            del holders[device.id]
        if last_choice.counted:
            remaining_counters = self._counters_by_pool[self._pool_by_device[device.id].name]
            for name, amount in device.counters.items():
                remaining_counters[name] += amount

    def _has_capacity(self, device: Device, amounts: capacity.Amounts) -> bool:
        pending_capacity: Counter[str] = Counter()
        for capacity_share in self._shares_by_device.get(device.id, ()):
            pending_capacity.update(capacity_share)
        return all(
            pending_capacity[name] + amount
            <= self._allocated_devices.remaining_capacity(device.id, name, device.capacity[name][1]["value"])
            for name, amount in amounts.items()
        )

    def _try_consume_counters(self, device: Device) -> bool:
        """Deducts the device's consumption from the pool's counters if enough is left."""
        pool = self._pool_by_device[device.id]
        remaining_counters = self._counters_by_pool.get(pool.name)
        if remaining_counters is None:
            remaining_counters = self._counters_by_pool[pool.name] = self._remaining_counters(pool)
        if any(remaining_counters[name] < amount for name, amount in device.counters.items()):
            return False
        for name, amount in device.counters.items():
            remaining_counters[name] -= amount
        return True

    def _remaining_counters(self, pool: Pool) -> dict[tuple[str, str], Fraction]:
        remaining_counters = dict(pool.counters)
        for device in pool.consumers:
            if self._allocated_devices.is_used(device.id):
                for name, amount in device.counters.items():
                    remaining_counters[name] -= amount
        return remaining_counters

    # --- constraints

    def _constraint_attributes(
        self, claim: int, subrequest: SubRequest, device: Device
    ) -> list[tuple[tuple[int, int], Any]]:
        """Returns the device's attribute value for each constraint that applies to the request."""
        return [
            ((claim, number), device.attributes.get(constraint.attribute))
            for number, constraint in enumerate(self._claim_requests.constraints[claim])
            if constraint.applies_to(subrequest)
        ]

    def _meets_constraints(self, claim: int, subrequest: SubRequest, device: Device) -> bool:
        for key, value in self._constraint_attributes(claim, subrequest, device):
            previous_values = self._constraint_values.get(key) or ()
            must_be_distinct = self._claim_requests.constraints[claim][key[1]].distinct
            if value is None or (
                value in previous_values
                if must_be_distinct
                else previous_values and value != previous_values[0]
            ):
                return False
        return True


def _selector_result(device: Device, subrequest: SubRequest) -> bool | str:
    """Returns whether the device matches all selectors of a request, or why one cannot be evaluated."""
    for source, expression in subrequest.selectors:
        result = device.matches_selector(expression)
        if result is not True:
            return result and f"{source} on device {device.id}: {result}"
    return True


def _raise_selector_error(device: Device, subrequest: SubRequest) -> None:
    if isinstance(result := _selector_result(device, subrequest), str):
        raise InvalidRequest(result)


def _has_untolerated_taint(device: Device, subrequest: SubRequest) -> bool:
    return any(
        taint.get("effect") in ("NoSchedule", "NoExecute")
        and not tolerations.tolerations_tolerate_taint(subrequest.tolerations, taint)
        for taint in device.taints
    )
