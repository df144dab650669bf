"""Changes the Kubernetes minor version in the order of the version skew policy.

No client may be newer than any API server. So an upgrade has two rollouts: all API servers, and then the
other components. A downgrade has them in the opposite order. Until its turn, a component keeps the binary
that its machine already has. No progress is recorded, because the running binaries show what is left.

Source: https://kubernetes.io/releases/version-skew-policy/#supported-component-upgrade-order
"""

import contextlib
import datetime
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

import msgspec

from kubeforge.config import software
from kubeforge.inventory import model, upstream
from kubeforge.preflight import facts
from kubeforge.rollout import rollout, upgrade
from kubeforge.software import packages, selection, switching
from kubeforge.state import local as states


def _describe_components(changes: Collection[switching.VersionChange]) -> str:
    return ", ".join(dict.fromkeys(change.component for change in changes))


def describe_steps(inventory: model.Inventory, switch: switching.Switch) -> Iterator[str]:
    """Yield the steps of a change of the minor version, for `plan`."""
    if switch.changes_minor_version:
        yield "back up the datastore before the Kubernetes version changes"
    drained_nodes = nodes_to_drain(inventory, switch)
    for number, changes in enumerate(switch.phases, 1):
        machines = dict.fromkeys(change.machine for change in changes)
        drains = any(change.component == "kubelet" for change in changes) and drained_nodes
        yield (
            f"Kubernetes {changes[0].new}, step {number}: restart {_describe_components(changes)} on "
            f"{', '.join(machines)} in a rolling update; "
            + (
                "each node is drained first, within its PodDisruptionBudgets"
                if drains
                else "pods keep running"
            )
        )


def nodes_to_drain(inventory: model.Inventory, switch: switching.Switch) -> list[str]:
    """Return the nodes whose kubelet gets another minor version, if the settings ask to drain them."""
    return [
        change.machine
        for phase in switch.phases
        for change in phase
        if change.component == "kubelet" and inventory.settings.upgrade.drain == "always"
    ]


def limit_problem(switch: switching.Switch, limit: Collection[str] | None) -> str:
    """Return why a run that changes only the machines in `limit` would break the order, or ""."""
    if limit is None or len(switch.phases) < 2:
        return ""
    first, second = switch.phases
    if any(change.machine in limit for change in second) and (
        excluded := [change for change in first if change.machine not in limit]
    ):
        machines = ", ".join(dict.fromkeys(change.machine for change in excluded))
        return f"{_describe_components(excluded)} on {machines} must get Kubernetes {first[0].new} first"
    return ""


def save_backup(
    inventory: model.Inventory,
    state: states.ClusterState,
    facts_by_machine: Mapping[str, facts.Facts],
    progress: rollout.Progress,
    now: datetime.datetime,
) -> Path:
    """Back up the datastore.

    These earlier backups are kept: the first one of an interrupted change, the one from before the upgrade
    that a downgrade reverts, and those from before KubeForge's last upgrade.
    """
    running_versions = {
        (name, program.version)
        for name, machine_facts in facts_by_machine.items()
        for component, program in machine_facts.programs.items()
        if component.startswith("kube")
    }
    members = {name for name, _ in running_versions} | {
        name for name, machine_facts in facts_by_machine.items() if machine_facts.has_etcd_data
    }
    machines = tuple(machine for machine in inventory.machines if machine.name in members)
    target = (inventory.settings.upstream.version or inventory.settings.kubernetes_version).removeprefix("v")
    backups = sorted(state.backups_dir.glob("before-upgrade-*.db"))
    keep = [file for file in backups if "-to-kubernetes-" not in file.name]
    for version in {version for _, version in running_versions if version}:
        if software.parse_version(version) > software.parse_version(target):
            keep += [file for file in backups if file.name.endswith(f"-to-kubernetes-{version}.db")][:1]
    change = upgrade.Upgrade(releases={}, to=f"kubernetes-{target}", waves=())
    return upgrade.save_backup(
        msgspec.structs.replace(inventory, machines=machines), state, progress, now, change, keep
    )


def second_rollout(
    inventory: model.Inventory, switch: switching.Switch
) -> tuple[switching.VersionChange, ...]:
    """Return the changes that have to wait for a first rollout, if there are any.

    When an upgrade continues, the clients wait even if all API servers have the new version: a run begins by
    reverting an interrupted wave, which gives that machine its older API server back.
    """
    if len(switch.phases) != 1:
        return switch.phases[-1] if switch.phases else ()
    upgrades_clients = all(
        change.component != "kube-apiserver" and change.is_upgrade for change in switch.phases[0]
    )
    is_continued = upgrades_clients and upstream.uses_upstream(inventory, "kube-apiserver")
    return switch.phases[0] if is_continued else ()


@contextlib.contextmanager
def holding_back(
    changes: Collection[switching.VersionChange],
    facts_by_machine: Mapping[str, facts.Facts],
    state: states.ClusterState,
) -> Iterator[None]:
    """Let the components in `changes` keep their binaries in the rollouts that run in the block."""
    wanted_packages, held_packages = selection.read(state), selection.read(state)
    for change in changes:
        program = facts_by_machine[change.machine].programs[change.component]
        held_packages[change.machine][change.component] = packages.installed_package(
            change.component, program.version, program.directory
        )
    selection.write(state, held_packages)
    try:
        yield
    finally:
        selection.write(state, wanted_packages)
