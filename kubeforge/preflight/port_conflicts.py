"""Decides which addresses a machine's services bind, and which existing listeners are in their way."""

from collections.abc import Iterable, Iterator

from kubeforge.config import families
from kubeforge.inventory import model
from kubeforge.inventory.features import table as features
from kubeforge.inventory.features.description import Binding
from kubeforge.preflight import facts

_ALL_ADDRESSES = ("", "*", "0.0.0.0", "::")


def required_bindings(inventory: model.Inventory, machine: model.Machine) -> Iterator[Binding]:
    """Yield what the machine's services will bind."""
    for feature in features.features_on(inventory, machine):
        yield from feature.bindings(inventory, machine)


def describe_port_conflicts(desired: Iterable[Binding], listeners: Iterable[facts.Listener]) -> Iterator[str]:
    """Describe each listener that holds an address which one of our units needs."""
    desired = tuple(desired)
    for listener in listeners:
        port_bindings = [
            binding
            for binding in desired
            if (binding.port, binding.protocol) == (listener.port, listener.protocol)
        ]
        # A unit that belongs on this port moves to its new address when it is restarted.
        if any(_is_held_by_own_unit(binding, listener) for binding in port_bindings):
            continue
        conflicting_binding = next(
            (binding for binding in port_bindings if _addresses_overlap(binding.address, listener.address)),
            None,
        )
        if conflicting_binding:
            location = (
                "" if listener.address in _ALL_ADDRESSES else f" on {families.bracket_ipv6(listener.address)}"
            )
            remedy = f", or {conflicting_binding.remedy}" if conflicting_binding.remedy else ""
            yield (
                f"port {listener.port}{location} is in use by {listener.unit or listener.process}, and "
                f"{conflicting_binding.unit} needs it; stop that program{remedy}"
            )


def _is_held_by_own_unit(binding: Binding, listener: facts.Listener) -> bool:
    """systemd itself holds the port of a socket unit, and shares it with the service while that runs."""
    if binding.unit.endswith(".socket") and listener.address not in _ALL_ADDRESSES:
        return listener.unit in ("", binding.unit.replace(".socket", ".service"))
    return binding.unit == listener.unit


def _addresses_overlap(first_address: str, second_address: str) -> bool:
    return (
        first_address == second_address or first_address in _ALL_ADDRESSES or second_address in _ALL_ADDRESSES
    )
