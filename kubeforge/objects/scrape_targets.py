"""The components that Prometheus scrapes, and where they run; pure."""

from typing import NamedTuple

from kubeforge.config import monitoring
from kubeforge.inventory import model
from kubeforge.inventory.features import table as features


class Target(NamedTuple):
    """A Prometheus job with its port and the machines that serve it."""

    job: str
    port: int
    machines: tuple[model.Machine, ...]


def all_scrape_targets(inventory: model.Inventory) -> list[Target]:
    """Return every job. Those that the cluster does not run have no machines."""
    machines = {
        unit: tuple(machine for machine in inventory.cluster if feature.runs(inventory, machine))
        for feature in features.FEATURES
        for unit in feature.units
    }
    machines |= {"kube-etcd": machines["etcd"], "metrics-relay": inventory.cluster}
    ports = monitoring.DIRECT_PORTS | dict.fromkeys(monitoring.RELAYED_PORTS, monitoring.RELAY_PORT)
    if machines[monitoring.COMPANION]:
        ports[monitoring.COMPANION] = monitoring.RELAY_PORT
    return [Target(job, port, machines.get(job, ())) for job, port in ports.items()]


def enabled_scrape_targets(inventory: model.Inventory) -> list[Target]:
    return [
        target
        for target in all_scrape_targets(inventory)
        if target.machines and inventory.settings.monitoring.enabled
    ]
