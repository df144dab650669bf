"""Takes etcd to its new minor version, before any other step writes its unit."""

from kubeforge.change.step import Change, Context, Item, Step
from kubeforge.commands import roles
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Bundles, Machines
from kubeforge.inventory.model import Inventory
from kubeforge.rollout import etcd


class EtcdUpgrade(Change, frozen=True, kw_only=True):
    version: str


class UpgradeEtcd(Step[Observed, EtcdUpgrade]):
    name = "etcd"

    def plan(self, wanted: Inventory, observed: Observed) -> EtcdUpgrade | None:
        if not (versions := [step.version for step in observed.software.etcd_steps]):
            return None
        text = f"back up etcd, and upgrade one member at a time to {', then '.join(versions)}"
        return EtcdUpgrade(
            items=(Item("other", f"{text}; this cannot be rolled back"),), version=versions[-1]
        )

    def run(self, change: EtcdUpgrade, context: Context) -> str:
        machines, bundles = context.results[Machines], context.results[Bundles].by_machine
        roles.publish_state(context)
        # Members may have left since preflight.
        if steps := etcd.plan_etcd_upgrade_steps(machines.inventory, machines.facts, context.report):
            etcd.run(machines.inventory, context.state, bundles, steps, context.reporter, context.now)
        return f"all members run {change.version}"
