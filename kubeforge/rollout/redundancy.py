"""Decides whether etcd, the API and its address can do without a machine for a while. No I/O."""

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from kubeforge.health import service_health
from kubeforge.inventory import model

type Working = Mapping[str, Collection[str]]
"""The units that do their job, by machine. One that could not be checked is missing."""


class Duty(NamedTuple):
    """Something that works while the `units` work on `needed` of its `machines`."""

    machines: tuple[str, ...]
    units: tuple[str, ...]
    needed: int
    loss: str

    def is_done_by(self, name: str, working: Working) -> bool:
        return all(unit in working.get(name, ()) for unit in self.units)


def duties_of(inventory: model.Inventory, name: str) -> list[Duty]:
    etcd, servers, balancers = (
        tuple(machine.name for machine in group)
        for group in (inventory.etcd, inventory.control_plane, inventory.load_balancer)
    )
    balancer_units = ("haproxy", "keepalived") if inventory.has_virtual_ip else ("haproxy",)
    duties = [
        Duty(etcd, ("etcd",), len(etcd) // 2 + 1, "etcd would lose its quorum"),
        Duty(servers, ("kube-apiserver",), 1, "no API server would be left"),
        Duty(balancers, balancer_units, 1, "no load balancer would serve the API's address"),
    ]
    return [duty for duty in duties if name in duty.machines]


def working_units(report: service_health.Report) -> list[str]:
    """An etcd member that is over its quota still votes."""
    return [
        unit
        for unit, service in report.services.items()
        if not service_health.with_essential_functions(service).problem
        or (unit == "etcd" and "space exceeded" in service.problem)
    ]


def is_irreplaceable(inventory: model.Inventory, name: str) -> bool:
    """Return whether the API is unavailable without a machine, however healthy the others are."""
    machine = inventory.find_machine(name)
    has_address = machine and not inventory.has_virtual_ip and machine.address == inventory.api_host
    return bool(has_address) or any(len(duty.machines) <= duty.needed for duty in duties_of(inventory, name))


def is_failing(inventory: model.Inventory, name: str, working: Working) -> bool:
    return not all(duty.is_done_by(name, working) for duty in duties_of(inventory, name))


def problems(
    inventory: model.Inventory, name: str, working: Working, repaired: Collection[str] = ()
) -> Iterator[str]:
    """Yield what stops working without a machine only because others, except the `repaired`, have failed."""
    for duty in duties_of(inventory, name):
        others = [other for other in duty.machines if other != name]
        failed = [other for other in others if other not in repaired and not duty.is_done_by(other, working)]
        may_do_it = name not in working or duty.is_done_by(name, working)
        if may_do_it and len(others) >= duty.needed > len(others) - len(failed):
            yield (
                f"{name} cannot be rebooted: {duty.loss}, because {' or '.join(duty.units)} does not work "
                f"on {', '.join(failed)}"
            )
