"""Finds the changes of third-party software for `up` and `plan`, with every download verified."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations.upgrade import etcd, upgrade
from kubeforge.stages.preflight import facts
from kubeforge.stages.software import downloads, stage, switching
from kubeforge.state import identity
from kubeforge.state import local as states


class Changes(msgspec.Struct, frozen=True):
    """The changes that need a particular order, or the user's confirmation."""

    etcd_steps: tuple[etcd.Step, ...] = ()
    switch: switching.Switch = switching.Switch()


def prepare_software_changes(
    inventory: model.Inventory,
    facts_by_machine: Mapping[str, facts.Facts],
    state: states.ClusterState,
    progress: downloads.Progress,
) -> Changes:
    """Provide the packages and return the changes. No machine is touched.

    Raises: errors.BundleError, errors.ConfigError.
    """
    programs = {name: machine_facts.programs for name, machine_facts in facts_by_machine.items()}
    switch_plan = switching.plan_switch(
        inventory, programs, portable_containers=identity.has_upstream_container_hashes(state)
    )
    if switch_plan.problems:
        raise errors.ConfigError(switch_plan.problems, hint="nothing was installed")
    if switch_plan.changes and upgrade.plan_upgrade(
        inventory, facts_by_machine, identity.cluster_fingerprint(state)
    ):
        # An upgrade neither goes one machine at a time nor reverts a machine that fails.
        raise errors.ConfigError(
            ["KubeForge cannot be upgraded in the same run that changes the upstream setting"],
            hint="run kubeforge up with the previous value first",
        )
    stage.run(
        inventory,
        {name: machine_facts.arch for name, machine_facts in facts_by_machine.items()},
        state,
        progress,
    )
    return Changes(etcd.plan_etcd_upgrade_steps(inventory, facts_by_machine, progress), switch_plan)
