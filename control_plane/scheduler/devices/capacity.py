"""Computes how much device capacity a request consumes, rounded up by the device's policy.

Source: k8s.io/dynamic-resource-allocation/structured (consumable_capacity.go), KEP-5075.
"""

import math
from collections.abc import Mapping
from fractions import Fraction

from control_plane.api import quantity
from control_plane.api.meta import Object
from control_plane.scheduler.devices.slices import Device, qualified_name

type Amounts = dict[str, Fraction]


def consumed_capacity(device: Device, requested: Mapping[str, str]) -> Amounts | None:
    """Returns the consumed amounts by qualified name, or None if even an idle device is too small."""
    amounts_by_name = {
        qualified_name(name, device.id.driver): quantity.parse(text) for name, text in requested.items()
    }
    if len(amounts_by_name) < len(requested) or not amounts_by_name.keys() <= device.capacity.keys():
        return None
    amounts = {}
    for name, (_, capacity) in device.capacity.items():
        amount = _round_up_to_policy(amounts_by_name.get(name), capacity)
        if amount is None or amount > quantity.parse(capacity["value"]):
            return None
        amounts[name] = amount
    return amounts


def format_amounts(device: Device, amounts: Amounts) -> dict[str, str]:
    """Formats amounts for a ResourceClaim's status, under the names that the driver published."""
    return {
        device.capacity[name][0]: quantity.render(
            amount, quantity.format_of(device.capacity[name][1]["value"])
        )
        for name, amount in amounts.items()
    }


def _round_up_to_policy(requested_amount: Fraction | None, capacity: Object) -> Fraction | None:
    """Rounds a request up to a valid amount, or returns None if it exceeds the policy's maximum."""
    policy = capacity.get("requestPolicy") or {}
    if requested_amount is None:
        return quantity.parse(policy.get("default") or capacity["value"])
    values = [quantity.parse(value) for value in policy.get("validValues") or ()]
    if values:
        return next((value for value in values if value >= requested_amount), None)
    valid_range = policy.get("validRange")
    if not valid_range:
        return requested_amount
    minimum = quantity.parse(valid_range.get("min") or "0")
    amount = max(requested_amount, minimum)
    if valid_range.get("step"):
        step = quantity.parse(valid_range["step"])
        amount = minimum + math.ceil((amount - minimum) / step) * step
    if valid_range.get("max") and amount > quantity.parse(valid_range["max"]):
        return None
    return amount
