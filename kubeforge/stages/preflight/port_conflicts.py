"""Decides which TCP addresses a machine's services bind, and which existing listeners are in their way."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from kubeforge.config import bgp, families, gateway, monitoring
from kubeforge.inventory import model
from kubeforge.stages.preflight import facts

_ALL_ADDRESSES = ("", "*", "0.0.0.0", "::")


class Binding(msgspec.Struct, frozen=True):
    """A port that a unit binds. An empty address means all of the machine's addresses."""

    port: int
    unit: str
    address: str = ""


def required_bindings(inventory: model.Inventory, machine: model.Machine) -> Iterator[Binding]:
    """Return what the machine's services will bind. The addresses follow playbooks/group_vars/all.yml."""
    settings = inventory.settings
    is_control_plane, is_balancer = machine in inventory.control_plane, machine in inventory.load_balancer
    if machine in inventory.cluster:
        yield Binding(10250, "kubelet.service")
        if settings.kube_proxy:
            yield Binding(10256, "kube-proxy.service")
        if settings.network.bgp.peers_for_labels(machine.labels):
            yield Binding(bgp.PORT, f"{bgp.UNIT}.service")
        if settings.monitoring.enabled:
            yield Binding(monitoring.RELAY_PORT, "metrics-relay.service")
        if settings.gateway.enabled:
            yield from (Binding(port, "gateway-haproxy.service") for port in gateway.PORTS)
    if is_balancer:
        # Next to an API server, HAProxy binds only the virtual IP, so both can use port 6443.
        address = str(settings.api.vip) if is_control_plane and settings.api.vip else ""
        yield Binding(settings.api.port, "haproxy.service", address)
    if is_control_plane:
        yield Binding(10257, "kube-controller-manager.service")
        yield Binding(10259, "kube-scheduler.service")
        yield Binding(6443, "kube-apiserver.service", machine.address if is_balancer else "")
        if inventory.cloud_provider:
            yield Binding(10258, "cloud-controller-manager.service")
    if machine in inventory.etcd:
        yield Binding(2379, "etcd.service", "127.0.0.1")
        yield Binding(2379, "etcd.service", machine.address)
        yield Binding(2380, "etcd.service", machine.address)


def describe_port_conflicts(desired: Iterable[Binding], listeners: Iterable[facts.Listener]) -> Iterator[str]:
    """Describe each listener that holds an address which one of our units needs."""
    desired = tuple(desired)
    for listener in listeners:
        port_bindings = [binding for binding in desired if binding.port == listener.port]
        # A unit that belongs on this port moves to its new address when it is restarted.
        if any(binding.unit == listener.unit for binding in port_bindings):
            continue
        conflicting_binding = next(
            (binding for binding in port_bindings if _addresses_overlap(binding.address, listener.address)),
            None,
        )
        if conflicting_binding:
            location = (
                "" if listener.address in _ALL_ADDRESSES else f" on {families.bracket_ipv6(listener.address)}"
            )
            yield (
                f"port {listener.port}{location} is in use by {listener.unit or listener.process}, and "
                f"{conflicting_binding.unit} needs it; stop that program"
            )


def _addresses_overlap(first_address: str, second_address: str) -> bool:
    return (
        first_address == second_address or first_address in _ALL_ADDRESSES or second_address in _ALL_ADDRESSES
    )
