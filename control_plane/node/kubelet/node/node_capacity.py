"""Computes a node's capacity and allocatable resources.

Source: kubernetes pkg/kubelet/nodestatus/setters.go (MachineInfo).
"""

import math
from fractions import Fraction

from control_plane.api import quantity, v1
from control_plane.node.kubelet.node.node_status_input import NodeStatusInput


def compute_capacity(inputs: NodeStatusInput) -> dict[str, str]:
    storage = inputs.ephemeral_storage
    return {
        "cpu": str(inputs.machine.cpus),
        "memory": f"{inputs.machine.memory // 1024}Ki",
        **({} if storage is None else {"ephemeral-storage": quantity.render(Fraction(storage))}),
        **{
            name: quantity.render(Fraction(amount), quantity.Format.BINARY_SI)
            for name, amount in inputs.machine.huge_pages.items()
        },
        "pods": str(inputs.max_pods),
        **inputs.extended,
        **{name: str(count) for name, (count, _) in inputs.devices.items()},
    }


def extended_resources(node: v1.Node | None) -> dict[str, str]:
    """Returns what others have added to the node's capacity, which status updates must preserve.

    Besides extended resources, some schedulers add names such as ``kubernetes.io/batch-cpu``.
    """
    capacity_ = ((node or {}).get("status") or {}).get("capacity") or {}
    return {name: amount for name, amount in capacity_.items() if "/" in name}


def excess_reservation_message(inputs: NodeStatusInput) -> str:
    """Describes the reservations that exceed the capacity."""
    capacity = compute_capacity(inputs)
    return " ".join(
        f'Resource "{name}" has a reservation of {amount} but capacity of {capacity[name]}. '
        "Expected capacity >= reservation."
        for name, amount in inputs.reserved.items()
        if name in capacity and quantity.parse(amount) > quantity.parse(capacity[name])
    )


def allocatable(inputs: NodeStatusInput) -> dict[str, str]:
    """Capacity less what is reserved for the system, the kubelet and hard eviction; never below 0."""
    result = {}
    huge_page_bytes = sum(inputs.machine.huge_pages.values())
    for name, amount in compute_capacity(inputs).items():
        reserved_amount = inputs.reserved.get(name)
        if name == "memory" and huge_page_bytes:
            # Huge pages are unavailable as regular memory, even when unused.
            reserved_amount = str(math.ceil(quantity.parse(reserved_amount or "0")) + huge_page_bytes)
        if reserved_amount is None:
            result[name] = amount
            continue
        remaining_amount = max(quantity.parse("0"), quantity.parse(amount) - quantity.parse(reserved_amount))
        result[name] = (
            f"{int(remaining_amount * 1000)}m"
            if name == "cpu" and remaining_amount * 1000 % 1000
            else str(int(remaining_amount))
        )
        if name == "ephemeral-storage":
            result[name] = quantity.render(Fraction(int(remaining_amount)))
        elif name == "memory" and int(remaining_amount) % 1024 == 0:
            result[name] = f"{int(remaining_amount) // 1024}Ki"
    return result | {name: str(healthy_count) for name, (_, healthy_count) in inputs.devices.items()}
