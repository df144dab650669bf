"""Closes the ports and removes the features that the machines have kept until their successors work."""

from kubeforge import waiting
from kubeforge.addons import dns_pods
from kubeforge.change.step import Change, Context, Step
from kubeforge.commands import roles
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import inventory_of, set_inventory
from kubeforge.commands.steps import objects
from kubeforge.inventory.model import Inventory
from kubeforge.rollout import feature_removal, gateway_ports


class ClosePorts(Step[Observed, Change]):
    """Sends the gateway's traffic to its new ports, and then closes the ports that nothing uses any more."""

    name = "close_ports"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        has_previous_ports = observed.inventory != observed.inventory.without_previous_ports()
        return Change() if has_previous_ports and observed.request.scope.limit is None else None

    def run(self, change: Change, context: Context) -> str:
        inventory = inventory_of(context)
        set_inventory(context, inventory.without_previous_ports())
        if inventory.derived.previous_gateway_ports is not None:
            objects.apply(context)
            waiting.sleep_sync(gateway_ports.SETTLE_SECONDS)
        return roles.roll_out(context)


class LeavingFeatures(Change, frozen=True, kw_only=True):
    by_machine: feature_removal.Leaving


class RemoveFeatures(Step[Observed, LeavingFeatures]):
    """Stops the features that are turned off, and only then deletes their files and objects."""

    def __init__(self, name: str, stops: str) -> None:
        self.name, self._stops = name, stops

    def plan(self, wanted: Inventory, observed: Observed) -> LeavingFeatures | None:
        leaving = feature_removal.due(observed.inventory, self._stops, observed.request.scope)
        return LeavingFeatures(by_machine=leaving) if leaving else None

    def run(self, change: LeavingFeatures, context: Context) -> str:
        inventory, state, step = inventory_of(context), context.state, context.reporter.step
        has_dns_pods = inventory.settings.dns.provider == "coredns"
        if has_dns_pods and feature_removal.stops_cluster_dns(inventory, change.by_machine):
            dns_pods.wait_until_ready(state, step)
        set_inventory(context, feature_removal.run(inventory, state, change.by_machine, step))
        summary = roles.roll_out(context)
        objects.apply(context)
        return summary
