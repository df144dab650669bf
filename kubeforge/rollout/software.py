"""Finds the changes of third-party software for `up` and `plan`, with every download verified."""

from collections.abc import Collection, Iterator, Mapping

import msgspec

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.inventory import upstream as selection
from kubeforge.preflight import facts
from kubeforge.rollout import api_usage, etcd, kubernetes_version, upgrade
from kubeforge.software import downloads, switching, version_skew
from kubeforge.software import selection as stage
from kubeforge.software.base_tree import locations
from kubeforge.software.base_tree import locks as base_tree
from kubeforge.software.bundle import cpython
from kubeforge.state import identity
from kubeforge.state import local as states

_NAMED_CHANGES = 3


class Changes(msgspec.Struct, frozen=True):
    """The changes that need a particular order, or the user's confirmation.

    `base_trees` has the bundled system packages, and `pythons` the services' Python, by CPU architecture.
    """

    etcd_steps: tuple[etcd.Step, ...] = ()
    switch: switching.Switch = switching.Switch()
    base_trees: dict[str, base_tree.Lock] = {}
    pythons: dict[str, cpython.Lock] = {}
    python_changes: tuple[str, ...] = ()


def prepare_software_changes(
    inventory: model.Inventory,
    facts_by_machine: Mapping[str, facts.Facts],
    state: states.ClusterState,
    progress: downloads.Progress,
    *,
    limit: Collection[str] | None = None,
    kept_packages: stage.PackagesByMachine | None = None,
    updates_packages: bool = False,
) -> Changes:
    """Provide the packages and return the changes. No machine is touched.

    `limit` has the only machines that the run may change. The machines already have the `kept_packages`.

    Raises: errors.BundleError, errors.ConfigError, errors.UsageError.
    """
    programs = {name: machine_facts.programs for name, machine_facts in facts_by_machine.items()}
    switch_plan = switching.plan_switch(
        inventory, programs, portable_containers=identity.has_upstream_container_hashes(state)
    )
    if switch_plan.problems:
        raise errors.ConfigError(switch_plan.problems, hint="nothing was installed")
    if problem := kubernetes_version.limit_problem(switch_plan, limit):
        raise errors.UsageError(f"--limit cannot be used, because {problem}", hint="run it without --limit")
    release_upgrade = upgrade.plan_upgrade(inventory, facts_by_machine, identity.cluster_fingerprint(state))
    if switch_plan.changes and release_upgrade:
        # An upgrade neither goes one machine at a time nor reverts a machine that fails.
        raise errors.ConfigError(
            [
                "KubeForge cannot be upgraded in the same run that changes the upstream setting",
                *(f"{name}: {text}" for name, text in switch_plan.changes[:_NAMED_CHANGES]),
            ],
            hint="run kubeforge up with the previous value first",
        )
    api_minors = (*switch_plan.api_minors, *_own_api_minors(inventory, release_upgrade))
    stage.run(
        inventory,
        {name: machine_facts.arch for name, machine_facts in facts_by_machine.items()},
        state,
        progress,
        kept_packages,
        programs,
    )
    if api_minors:
        progress("checking which APIs the cluster uses")
        findings = (
            finding
            for old, new in api_minors
            for finding in api_usage.compatibility_findings(inventory, state, old, new)
        )
        switch_plan = msgspec.structs.replace(
            switch_plan, risks=(*switch_plan.risks, *dict.fromkeys(findings))
        )
    bundled = {name: found for name, found in facts_by_machine.items() if found.uses_base_tree}
    architectures = {found.arch for found in bundled.values()}
    locks = base_tree.choose_locks(inventory, state, architectures, progress, updates=updates_packages)
    locations.write(
        state,
        {
            name: locations.Location(
                directory=locks[found.arch].location,
                has_apt=found.has_apt and not inventory.settings.software.air_gap,
                launchers="/opt/bin" if found.provides.has_read_only_usr else "/usr/local/bin",
            )
            for name, found in bundled.items()
        },
    )
    nodes = (facts_by_machine[item.name] for item in inventory.cluster if item.name in facts_by_machine)
    pythons = cpython.choose_locks(
        inventory.settings.software, state, {found.arch for found in nodes}, updates=updates_packages
    )
    etcd_steps = etcd.plan_etcd_upgrade_steps(inventory, facts_by_machine, progress)
    return Changes(etcd_steps, switch_plan, locks, pythons, tuple(cpython.describe_changes(state, pythons)))


def _own_api_minors(
    inventory: model.Inventory, release_upgrade: upgrade.Upgrade | None
) -> Iterator[tuple[int, int]]:
    """Yield the old and new minor versions of our API servers, if a release of KubeForge changes them.

    Raises: errors.ConfigError if it would skip one.
    """
    if release_upgrade is None:
        return
    new = version_skew.minor_version_of_release(release_upgrade.to)
    old_minors = {
        version_skew.minor_version_of_release(release_upgrade.releases[machine.name])
        for machine in inventory.control_plane
        if machine.name in release_upgrade.releases
        and "kube-apiserver" not in selection.upstream_components(inventory, machine)
    }
    for old in sorted(old_minors - {new}):
        if problem := version_skew.skipped_version_problem("the cluster", old, new):
            release = version_skew.FIRST_RELEASES[old + 1]
            raise errors.ConfigError(
                [problem], hint=f"KubeForge {release} has that version; nothing was changed"
            )
        yield old, new
