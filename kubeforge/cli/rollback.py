"""`kubeforge rollback`: returns the cluster to the release from before the last upgrade."""

from __future__ import annotations

from typing import Annotated

import typer

from kubeforge.cli import common
from kubeforge.operations.upgrade import rollback as rollouts
from kubeforge.operations.upgrade import waves
from kubeforge.stages.preflight import stage as preflight
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import identity


def rollback(
    inventory: common.InventoryOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> None:
    """Return to the release from before the last upgrade, in a rolling update. Data is not changed."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_converged(cluster_inventory, state)
    connected_inventory = provisioning.with_connections(cluster_inventory, state)
    with common.working(cluster_inventory, state, "rollback"):
        view = common.create_reporter()
        try:
            view.stage_started("preflight")
            facts_by_name = preflight.run(
                connected_inventory, state.known_hosts, view.step, identity.cluster_fingerprint(state)
            )
        finally:
            view.close()
        target_release = rollouts.plan_rollback(
            connected_inventory, facts_by_name, identity.cluster_fingerprint(state)
        )
        common.console.print(
            f"Rollback from {target_release.now} to {target_release.to}, in this order:", soft_wrap=True
        )
        for line in waves.describe_waves(target_release.waves):
            common.console.print(f"  {line}", soft_wrap=True)
        common.console.print(
            (
                "Settings return to their values before the upgrade. Objects, volumes and keys are not "
                "changed."
            ),
            soft_wrap=True,
        )
        if not yes and not typer.confirm("Roll back?"):
            common.exit_declined("nothing was changed")
        view = common.create_reporter()
        try:
            view.stage_started("rollback")
            rollouts.run(connected_inventory, state, target_release, view.step)
        finally:
            view.close()
    common.console.print(
        (
            f"Cluster {cluster_inventory.settings.name} runs "
            f"{target_release.to}. Use that release of kubeforge "
            "for further changes, because this one's `up` would upgrade it again."
        ),
        soft_wrap=True,
    )
